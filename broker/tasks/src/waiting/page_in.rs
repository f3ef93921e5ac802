//! Brings paged messages back into memory before they are due ([`flotilla_state::waiting::paged`]).
//!
//! They are written to the log again in the order of their due times, so delivery reads them sequentially.

use std::io;
use std::ops::ControlFlow;

use anyhow::Context;
use bytes::Bytes;
use flotilla_base::process::runner::{Next, Outcome};
use flotilla_cluster::context::Broker;
use flotilla_replica::Replica;
use flotilla_state::records::QueueId;
use flotilla_state::set_back::is_ahead;
use flotilla_state::waiting::paged::{PagedChange, PagedKey, PagedMessage, PagedRead};
use flotilla_state::{Command, FrameHead, Refusal, Reply};
use flotilla_store::machine::{PagedFront, StateReader};

use super::{SOON, carry, next_at};

/// Maximum messages in one entry, and its bytes. The last message may exceed them.
const MESSAGES_MAX: usize = 2_000;
const BYTES_MAX: usize = 1024 * 1024;
/// Messages that a queue gets at a time if it has nothing else to deliver, although the memory for reading ahead is used.
const URGENT_MESSAGES: usize = 256;
/// A queue whose delivery is behind by this many messages gains nothing from more.
const BACKLOG_MAX: usize = 16_384;
/// Maximum queues that one round reads.
const QUEUES_MAX: usize = 256;
/// Records that one round examines for times from a wrong clock.
const EXAMINED_MAX: usize = 100_000;

/// Returns how many messages each queue gets now. `capacity` is what may be read ahead.
fn plan(fronts: &[PagedFront], mut capacity: usize, is_full: bool, now_ms: i64) -> Vec<(QueueId, usize)> {
    let share = (MESSAGES_MAX / fronts.len().max(1)).max(URGENT_MESSAGES);
    let counts = fronts.iter().filter_map(|front| {
        let is_next = front.first_in_memory_ms.is_none_or(|first| front.due_ms < first);
        let is_behind = front.in_memory >= BACKLOG_MAX && front.first_in_memory_ms.is_some_and(|first| first <= now_ms);
        let count = match (is_next && front.due_ms <= now_ms, is_full) {
            // Delivery keeps the order of due times, so the queue stands still until it gets this message.
            (true, true) => 1,
            (true, false) => capacity.clamp(URGENT_MESSAGES, share),
            (false, _) if is_behind => 0,
            (false, _) => capacity.min(share),
        };
        capacity = capacity.saturating_sub(count);
        (count > 0).then_some((front.queue, count))
    });
    counts.take(QUEUES_MAX).collect()
}

/// The frames of one entry.
#[derive(Default)]
struct PageInEntry {
    frames: Vec<Bytes>,
    bytes: usize,
}

impl PageInEntry {
    fn is_full(&self) -> bool {
        self.frames.len() >= MESSAGES_MAX || self.bytes >= BYTES_MAX
    }

    fn add(&mut self, paged: &PagedMessage<'_>, log_index: u64, topic: &str, now_ms: i64) {
        let key = paged.key;
        let head = FrameHead::PageIn {
            what: paged.kind,
            read: PagedRead { key, log_index },
        };
        // A time from a wrong clock stays, so that `future_timestamps.rs` corrects the message.
        let frame = carry::frame(
            &head,
            topic,
            key.queue.queue(),
            paged.since_ms.max(now_ms),
            paged.message,
        );
        self.bytes += frame.len();
        self.frames.push(frame);
    }

    /// Returns false if a message was recalled or paged in meanwhile, or may have been.
    async fn propose(self, replica: &Replica) -> io::Result<bool> {
        if self.frames.is_empty() {
            return Ok(true);
        }
        let proposed = replica.group.propose(self.frames).await.map_err(io::Error::other)?;
        match proposed.replies.iter().find(|reply| **reply != Reply::Done) {
            None => Ok(true),
            Some(Reply::Refused(Refusal::NotWaiting)) => Ok(false),
            Some(reply) => Err(io::Error::other(format!("unexpected reply {reply:?}"))),
        }
    }
}

fn topic_of(state: &StateReader, queue: QueueId) -> Option<String> {
    state.with(|state| Some(state.topics.by_id(queue.topic())?.config.name.clone()))
}

/// Pages in one entry's worth of messages, or says when that is next needed.
pub(super) async fn round(broker: &Broker, replica: &Replica) -> Outcome {
    let (now_ms, window_ms) = (broker.clock.now_ms(), broker.settings.policy.delay_memory_ms());
    // Starting at half of the window makes a steady stream of messages arrive in batches.
    let lead_ms = window_ms / 2;
    let (fronts, next_ms) = replica.state.paged_fronts(now_ms + lead_ms);
    if fronts.is_empty() {
        return Ok(next_at(
            next_ms.map(|next_ms| next_ms - lead_ms),
            replica.clock.now_ms(),
        ));
    }
    let budget = broker.replicas.waiting_budget(replica);
    let mut wanted = plan(&fronts, budget.page_in_capacity(), budget.is_full(), now_ms);
    if broker.condition.is_disk_full() {
        wanted.clear();
    }
    if wanted.is_empty() {
        return Ok(SOON);
    }
    let read = replica.read_state(move |state| {
        let (mut entry, mut failure) = (PageInEntry::default(), None);
        for (queue, count) in wanted {
            let (Some(topic), false) = (topic_of(state, queue), entry.is_full()) else {
                continue;
            };
            let end = entry.frames.len() + count;
            let scanned = state.scan_paged_front(queue, |paged, log_index| {
                if paged.key.due_ms > now_ms + window_ms || entry.frames.len() == end || entry.is_full() {
                    return ControlFlow::Break(());
                }
                entry.add(paged, log_index, &topic, now_ms);
                ControlFlow::Continue(())
            });
            // An unreadable queue must not hold up the others.
            failure = failure.or(scanned.err());
        }
        Ok((entry, failure))
    });
    let done = async {
        let (entry, failure) = read.await?;
        entry.propose(replica).await?;
        failure.map_or(Ok(()), Err)
    };
    let done = done.await;
    // Delivery waits for fronts, which the scans have raised.
    replica.waiting.send_replace(());
    done.context("failed to page in delayed messages")?;
    Ok(Next::NOW)
}

/// Takes one step in paging in the messages that a leader with a wrong clock has stamped with a future time. Starts at
/// `from`, and returns where to continue.
pub(crate) async fn future_messages(
    broker: &Broker,
    replica: &Replica,
    from: Option<PagedKey>,
) -> io::Result<Option<PagedKey>> {
    let now_ms = replica.clock.now_ms();
    let first = replica.state.with(|state| {
        let mut queues = state.waiting.paged.queues();
        let (queue, _) = queues.find(|(_, paged)| is_ahead(paged.latest_since_ms, now_ms))?;
        Some(PagedKey::first(queue, i64::MIN))
    });
    let capacity = broker.replicas.waiting_budget(replica).page_in_capacity();
    let Some(from) = from.or(first).filter(|_| capacity > 0) else {
        return Ok(None);
    };
    let read = replica.read_state(move |state| {
        let (mut entry, mut examined, mut next) = (PageInEntry::default(), 0, None);
        let topic = topic_of(state, from.queue).unwrap_or_default();
        state.scan_paged(from.onwards(), |paged, log_index| {
            examined += 1;
            if entry.is_full() || entry.frames.len() == capacity || examined > EXAMINED_MAX {
                next = Some(paged.key);
                return ControlFlow::Break(());
            }
            if is_ahead(paged.since_ms, now_ms) {
                entry.add(paged, log_index, &topic, now_ms);
            }
            ControlFlow::Continue(())
        })?;
        Ok((entry, next))
    });
    let (entry, next) = read.await?;
    if !entry.propose(replica).await? {
        return Ok(Some(from));
    }
    if next.is_none() {
        let queue = from.queue;
        let frame = Command::Paged(PagedChange::TimesCorrected { queue, now_ms }).encode();
        replica.group.propose(vec![frame]).await.map_err(io::Error::other)?;
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_000;

    fn front(queue: u32, due_ms: i64, in_memory: usize, first_in_memory_ms: Option<i64>) -> PagedFront {
        let queue = QueueId::new(1, queue);
        PagedFront {
            queue,
            due_ms,
            in_memory,
            first_in_memory_ms,
        }
    }

    fn counts(fronts: &[PagedFront], capacity: usize, is_full: bool) -> Vec<(u32, usize)> {
        let planned = plan(fronts, capacity, is_full, NOW).into_iter();
        planned.map(|(queue, count)| (queue.queue(), count)).collect()
    }

    #[test]
    fn queues_share_the_capacity_for_reading_ahead() {
        let fronts = [front(0, NOW + 5, 0, None), front(1, NOW + 6, 0, None)];
        assert_eq!(counts(&fronts, 1_500, false), [(0, 1_000), (1, 500)]);
        assert_eq!(counts(&fronts, 0, false), []);
    }

    #[test]
    fn a_queue_that_cannot_be_delivered_does_not_stop_another() {
        let fronts = [
            front(0, NOW - 5, BACKLOG_MAX, Some(NOW - 9)),
            front(1, NOW, 3, Some(NOW + 1)),
        ];
        assert_eq!(counts(&fronts, 5_000, false), [(1, 1_000)]);
        assert_eq!(counts(&fronts, 0, false), [(1, URGENT_MESSAGES)]);
        assert_eq!(counts(&fronts, 0, true), [(1, 1)]);
    }
}
