//! Collects the acknowledgements of one pop into a *bundle*, on the node that delivered its messages.
//!
//! Official clients acknowledge each message in its own request, usually in a burst. Forwarded as they arrive, these
//! take several RPCs and at least two log entries per pop. So the node counts the messages that each pop delivered, and
//! a bundle stays open until it has all their acknowledgements or times out. The acknowledgement of a pop's only message
//! never waits, and at most one bundle per pop times out.
//!
//! The counts are hints in a table of fixed size. A lost or wrong count changes only when a bundle is forwarded.

use std::collections::HashMap;
use std::sync::Arc;

use flotilla_errors::Failure;
use flotilla_state::PopAck;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::hash;

/// Maximum messages per node whose acknowledgements are pending. Further ones are rejected.
const PENDING_MAX: usize = 128 * 1_024;
/// The size of the tables of pops and of consumer groups.
const SLOTS: usize = 1_024;
/// After this many timeouts in a row, a consumer group probably waits for each response before it acknowledges the next
/// message. The acknowledgements of its next [`SKIPPED_POPS`] pops do not wait.
const TIMEOUTS_MAX: u32 = 3;
const SKIPPED_POPS: u32 = 64;

/// Receives the result of one acknowledgement.
pub type AckOutcome = oneshot::Receiver<Result<(), Failure>>;

/// An acknowledgement whose caller waits for the result.
#[derive(Debug)]
pub struct PendingAck {
    pub ack: PopAck,
    responder: oneshot::Sender<Result<(), Failure>>,
    _permit: OwnedSemaphorePermit,
}

impl PendingAck {
    pub fn respond(self, outcome: Result<(), Failure>) {
        // The caller may be gone.
        let _ = self.responder.send(outcome);
    }

    fn key(&self) -> (u32, i64, &str, &str) {
        (self.ack.queue, self.ack.pop_time, &self.ack.topic, &self.ack.group)
    }
}

/// A bundle that was just opened. Its receiver must soon [`AckBundles::take`] it.
#[derive(Debug)]
pub struct OpenedBundle {
    pub id: u64,
    /// Closes when no further acknowledgement is expected.
    pub complete: oneshot::Receiver<()>,
}

#[derive(Debug)]
struct AckBundle {
    acks: Vec<PendingAck>,
    /// Held while further acknowledgements are expected.
    incomplete: Option<oneshot::Sender<()>>,
}

#[derive(Debug)]
struct BundleTable {
    /// The id of a recent pop, and the number of its messages that are not acknowledged yet.
    pops: Vec<(u64, usize)>,
    /// By consumer group: timeouts in a row, plus the pops skipped since [`TIMEOUTS_MAX`] was reached.
    timeouts: Vec<u32>,
    /// By the id of their pop.
    open: HashMap<u64, AckBundle>,
}

impl BundleTable {
    fn unacknowledged(&mut self, id: u64) -> Option<&mut usize> {
        let (known, messages) = &mut self.pops[slot(id)];
        (*known == id).then_some(messages)
    }
}

/// The open bundles of one node.
#[derive(Debug)]
pub struct AckBundles {
    table: Mutex<BundleTable>,
    capacity: Arc<Semaphore>,
}

impl Default for AckBundles {
    fn default() -> Self {
        Self {
            table: Mutex::new(BundleTable {
                pops: vec![(0, 0); SLOTS],
                timeouts: vec![0; SLOTS],
                open: HashMap::new(),
            }),
            capacity: Arc::new(Semaphore::new(PENDING_MAX)),
        }
    }
}

impl AckBundles {
    /// Records that an unordered pop delivered this many messages. Pops of the same millisecond count as one.
    pub fn record_pop(&self, consumer_group: &str, topic: &str, pop_time: i64, messages: usize) {
        if messages < 2 {
            return;
        }
        let id = pop_id(consumer_group, topic, pop_time);
        let mut table = self.table.lock();
        let timeouts = &mut table.timeouts[slot(hash(consumer_group))];
        if (TIMEOUTS_MAX..TIMEOUTS_MAX + SKIPPED_POPS).contains(&*timeouts) {
            *timeouts += 1;
            return;
        }
        *timeouts = (*timeouts).min(TIMEOUTS_MAX - 1);
        let earlier = table.unacknowledged(id).map_or(0, |earlier| *earlier);
        table.pops[slot(id)] = (id, earlier + messages);
    }

    /// Adds an acknowledgement to the bundle of its pop. Also returns the bundle if this call opened it.
    pub fn add(&self, ack: PopAck) -> Result<(AckOutcome, Option<OpenedBundle>), Failure> {
        let messages = ack.offsets.len();
        let permits = u32::try_from(messages).unwrap_or(u32::MAX);
        let Ok(permit) = self.capacity.clone().try_acquire_many_owned(permits) else {
            return Err(Failure::Busy("too many acknowledgements are pending".to_owned()));
        };
        let id = pop_id(&ack.group, &ack.topic, ack.pop_time);
        let (responder, outcome) = oneshot::channel();
        let mut table = self.table.lock();
        let expected = table.unacknowledged(id).map_or(0, |left| {
            *left = (*left).saturating_sub(messages);
            *left
        });
        let mut opened = None;
        let bundle = table.open.entry(id).or_insert_with(|| {
            let (incomplete, complete) = oneshot::channel();
            opened = Some(OpenedBundle { id, complete });
            AckBundle {
                acks: Vec::with_capacity(1 + expected),
                incomplete: Some(incomplete),
            }
        });
        bundle.acks.push(PendingAck {
            ack,
            responder,
            _permit: permit,
        });
        if expected == 0 {
            bundle.incomplete = None;
        }
        Ok((outcome, opened))
    }

    /// Removes a bundle. Returns its acknowledgements, grouped by queue; no group is empty.
    pub fn take(&self, id: u64) -> Vec<Vec<PendingAck>> {
        let mut table = self.table.lock();
        let AckBundle { mut acks, incomplete } = table.open.remove(&id).expect("each bundle is taken once");
        let timeouts = &mut table.timeouts[slot(hash(acks[0].ack.group.as_str()))];
        if incomplete.is_some() {
            *timeouts += 1;
            if let Some(left) = table.unacknowledged(id) {
                *left = 0;
            }
        } else if acks.len() > 1 {
            *timeouts = 0;
        }
        drop(table);
        acks.sort_by(|one, other| one.key().cmp(&other.key()));
        let mut queues: Vec<Vec<PendingAck>> = Vec::new();
        for pending in acks {
            match queues.last_mut() {
                Some(last) if last[0].key() == pending.key() => last.push(pending),
                _ => queues.push(vec![pending]),
            }
        }
        queues
    }
}

fn pop_id(consumer_group: &str, topic: &str, pop_time: i64) -> u64 {
    hash((consumer_group, topic, pop_time))
}

fn slot(hash: u64) -> usize {
    hash as usize % SLOTS
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn ack(pop_time: i64, queue: u32, offset: i64) -> PopAck {
        PopAck {
            group: "G".to_owned(),
            topic: "T".to_owned(),
            queue,
            pop_time,
            offsets: vec![offset],
        }
    }

    fn open(bundles: &AckBundles, ack: PopAck) -> OpenedBundle {
        bundles.add(ack).unwrap().1.expect("a new bundle")
    }

    fn waits(bundle: &mut OpenedBundle) -> bool {
        bundle.complete.try_recv() == Err(TryRecvError::Empty)
    }

    /// Pops two messages and acknowledges one after the other. Returns whether the first acknowledgement waited.
    fn acknowledge_sequentially(bundles: &AckBundles, pop_time: i64) -> bool {
        bundles.record_pop("G", "T", pop_time, 2);
        let waited = [0, 1].map(|offset| {
            let mut bundle = open(bundles, ack(pop_time, 0, offset));
            let waited = waits(&mut bundle);
            bundles.take(bundle.id);
            waited
        });
        assert!(!waited[1]);
        waited[0]
    }

    #[test]
    fn a_bundle_is_complete_with_the_last_message_of_its_pop() {
        let bundles = AckBundles::default();
        bundles.record_pop("G", "T", 7, 3);
        let mut bundle = open(&bundles, ack(7, 1, 10));
        let (mut outcome, opened) = bundles.add(ack(7, 0, 5)).unwrap();
        assert!(opened.is_none() && waits(&mut bundle));
        assert!(!waits(&mut open(&bundles, ack(8, 1, 12))), "of an unknown pop");
        bundles.add(ack(7, 1, 11)).unwrap();
        assert!(!waits(&mut bundle));

        let mut queues = bundles.take(bundle.id);
        let offsets = |acks: &Vec<PendingAck>| acks.iter().map(|pending| pending.ack.offsets[0]).collect();
        let offsets: Vec<Vec<i64>> = queues.iter().map(offsets).collect();
        assert_eq!(offsets, [vec![5], vec![10, 11]]);
        queues[0].remove(0).respond(Ok(()));
        assert_eq!(outcome.try_recv(), Ok(Ok(())));
    }

    #[test]
    fn a_pop_times_out_only_once() {
        let bundles = AckBundles::default();
        bundles.record_pop("G", "T", 7, 3);
        bundles.take(open(&bundles, ack(7, 0, 0)).id);
        assert!(!waits(&mut open(&bundles, ack(7, 0, 1))));
    }

    #[test]
    fn sequential_acknowledgements_rarely_wait() {
        let bundles = AckBundles::default();
        let mut pop_times = 1..;
        let mut waited = || acknowledge_sequentially(&bundles, pop_times.next().unwrap());
        assert!((0..TIMEOUTS_MAX).all(|_| waited()));
        for _ in 0..2 {
            assert!((0..SKIPPED_POPS).all(|_| !waited()));
            assert!(waited());
        }
        let concurrent = open(&bundles, ack(0, 0, 0));
        bundles.add(ack(0, 0, 1)).unwrap();
        bundles.take(concurrent.id);
        assert!(waited(), "concurrent acknowledgements end the backoff");
    }

    #[test]
    fn acknowledgements_count_against_the_limit_until_they_have_a_result() {
        let bundles = AckBundles::default();
        let all = PopAck {
            offsets: vec![0; PENDING_MAX],
            ..ack(7, 0, 0)
        };
        let taken = bundles.take(open(&bundles, all).id);
        assert!(matches!(bundles.add(ack(7, 0, 1)), Err(Failure::Busy(_))));
        drop(taken);
        assert!(bundles.add(ack(7, 0, 1)).is_ok());
    }
}
