//! Brings paged messages back into memory before they are due ([`flotilla_state::waiting::paged`]).
//!
//! They are written to the log again in the order of their due times, so delivery reads them sequentially. Messages that
//! are already due, because memory or disk space was short, go straight to their queue. That copy replaces the one on disk.
//! From feature level 5 on, the messages of a moved or mirrored queue stay on disk until the relay has sent them.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use flotilla_cluster_view::Broker;
use flotilla_controller::features::Feature;
use flotilla_leader_requests::leader::relay;
use flotilla_process::runner::{Next, Outcome};
use flotilla_replica::Replica;
use flotilla_state::records::QueueId;
use flotilla_state::set_back::is_ahead;
use flotilla_state::waiting::paged::{PagedChange, PagedKey, PagedMessage, PagedRead};
use flotilla_state::{Command, FrameHead, Refusal, Reply};
use flotilla_store::machine::{PagedFront, StateReader};

use super::{SOON, carry, delivery, is_next, next_at, rendering};

/// Maximum messages in one entry, and its bytes. The last message may exceed them.
const MESSAGES_MAX: usize = 2_000;
const BYTES_MAX: usize = 1024 * 1024;
/// Messages that a queue gets at a time if it has nothing else to deliver, although the memory for reading ahead is used.
const URGENT_MESSAGES: usize = 256;
/// The same in bytes, while the disks have no room for reading ahead. The last message may exceed them.
const URGENT_BYTES: usize = 64 * 1024;
/// A queue whose delivery is behind by this many messages gains nothing from more.
const BACKLOG_MAX: usize = 16_384;
/// Maximum queues that one round reads.
const QUEUES_MAX: usize = 256;
/// Records that one round examines for times from a wrong clock.
const EXAMINED_MAX: usize = 100_000;

/// Returns the messages of one entry that each of this many queues may have.
fn share(queues: usize) -> usize {
    (MESSAGES_MAX / queues.max(1)).max(URGENT_MESSAGES)
}

/// Returns how many messages each queue may page in now. `capacity` is what may be read ahead.
fn plan(fronts: &[PagedFront], mut capacity: usize, is_full: bool, now_ms: i64) -> Vec<(PagedFront, usize)> {
    let share = share(fronts.len());
    let counts = fronts.iter().filter_map(|front| {
        let is_late = front.first_in_memory_ms.is_some_and(|first_ms| first_ms <= now_ms);
        let count = match (front.is_next && front.due_ms <= now_ms, is_full) {
            // Delivery keeps the order of due times, so the queue stands still until it gets this message.
            (true, true) => 1,
            (true, false) => capacity.clamp(URGENT_MESSAGES, share),
            (false, _) if is_late && front.in_memory >= BACKLOG_MAX => 0,
            (false, _) => capacity.min(share),
        };
        capacity = capacity.saturating_sub(count);
        (count > 0).then_some((*front, count))
    });
    counts.take(QUEUES_MAX).collect()
}

/// The frames of one entry.
struct PageInEntry {
    frames: Vec<Bytes>,
    /// The due time of each frame's message.
    due_ms: Vec<i64>,
    bytes: usize,
    bytes_max: usize,
}

impl PageInEntry {
    /// Returns `None` if the disks have no room for an entry.
    fn new(replica: &Replica) -> Option<Self> {
        let room = replica.waiting_space.lock().delivery_room();
        (room > 0).then(|| Self {
            frames: Vec::new(),
            due_ms: Vec::new(),
            bytes: 0,
            bytes_max: room.min(BYTES_MAX),
        })
    }

    fn is_full(&self) -> bool {
        self.frames.len() >= MESSAGES_MAX || self.bytes >= self.bytes_max
    }

    fn push(&mut self, paged: &PagedMessage<'_>, frame: Bytes) {
        self.bytes += frame.len();
        self.frames.push(frame);
        self.due_ms.push(paged.key.due_ms);
    }

    fn add(&mut self, paged: &PagedMessage<'_>, log_index: u64, topic: &str, now_ms: i64) {
        let key = paged.key;
        let head = FrameHead::PageIn {
            what: paged.kind,
            read: PagedRead { key, log_index },
        };
        // A time from a wrong clock stays, so that `future_timestamps.rs` corrects the message.
        let since_ms = paged.since_ms.max(now_ms);
        self.push(
            paged,
            carry::frame(&head, topic, key.queue.queue(), since_ms, paged.message),
        );
    }

    /// Returns false if a message was recalled or paged in meanwhile, or may have been, or if its queue is moving.
    async fn propose(self, broker: &Broker, replica: &Replica) -> io::Result<bool> {
        if self.frames.is_empty() {
            return Ok(true);
        }
        replica.waiting_space.lock().spend(self.bytes);
        // After an earlier send in the same entry, a delivery would get its store time, which may precede the due time.
        let proposed = replica
            .group
            .propose_first(self.frames)
            .await
            .map_err(io::Error::other)?;
        let mut is_complete = true;
        for (reply, due_ms) in proposed.replies.into_iter().zip(self.due_ms) {
            match reply {
                Reply::Done => {}
                Reply::Appended { store_time, .. } => delivery::observe_lateness(broker, due_ms, store_time),
                Reply::Refused(Refusal::NotWaiting | Refusal::Moved(_) | Refusal::StaleGeneration) => {
                    is_complete = false
                }
                reply => return Err(io::Error::other(format!("unexpected reply {reply:?}"))),
            }
        }
        Ok(is_complete)
    }
}

fn topic_of(state: &StateReader, queue: QueueId) -> Option<String> {
    state.with(|state| Some(state.topics.by_id(queue.topic())?.config.name.clone()))
}

/// Reads the first paged messages of queues into an entry.
struct FrontScan {
    replica: Arc<Replica>,
    now_ms: i64,
    /// Later messages stay on disk.
    until_ms: i64,
    /// The messages of a queue that may go straight to it.
    deliveries_max: usize,
}

impl FrontScan {
    /// Delivers the due messages that precede all in memory, and pages in up to `count` more.
    fn read(&self, entry: &mut PageInEntry, front: &PagedFront, mut count: usize) -> io::Result<()> {
        let (replica, state) = (&self.replica, &self.replica.state);
        let Some(topic) = topic_of(state, front.queue) else {
            return Ok(());
        };
        let mut generation = state
            .delivery_generation(front.queue)
            .filter(|_| self.deliveries_max > 0);
        let urgent_end = entry.bytes + if generation.is_none() { URGENT_BYTES } else { 0 };
        let deliveries_end = entry.frames.len() + self.deliveries_max;
        let mut is_blocking = false;
        state.scan_paged_front(front.queue, |paged, log_index| {
            let key = paged.key;
            if key.due_ms > self.until_ms || entry.is_full() {
                return ControlFlow::Break(());
            }
            let is_due = key.due_ms <= self.now_ms;
            let is_next = is_next(key, front, self.now_ms);
            is_blocking |= is_next;
            let mut is_urgent = is_blocking && is_due && entry.bytes < urgent_end;
            if let Some(generation) = generation.filter(|_| is_next) {
                if entry.frames.len() == deliveries_end {
                    return ControlFlow::Break(());
                }
                let head = FrameHead::DeliverPaged(PagedRead { key, log_index });
                let message = rendering::paged_for_delivery(replica.number, paged);
                if let Ok(frame) = message.and_then(|message| relay::frame(&head, &message, generation, self.now_ms)) {
                    entry.push(paged, frame);
                    return ControlFlow::Continue(());
                }
                // From memory, delivery reports the message and goes on with the others.
                is_urgent = true;
            }
            if count == 0 {
                return ControlFlow::Break(());
            }
            let is_admitted = replica
                .waiting_space
                .lock()
                .admit_to_memory(key.due_ms, paged.message.len());
            if !is_admitted && !is_urgent {
                return ControlFlow::Break(());
            }
            (generation, count) = (None, count - 1);
            entry.add(paged, log_index, &topic, self.now_ms);
            ControlFlow::Continue(())
        })
    }
}

/// Pages in or delivers one entry's worth of messages, or says when that is next needed.
pub(super) async fn round(broker: &Broker, replica: &Arc<Replica>) -> Outcome {
    let (now_ms, window_ms) = (broker.clock.now_ms(), broker.settings.policy.delay_memory_ms());
    // Starting at half of the window makes a steady stream of messages arrive in batches.
    let lead_ms = window_ms / 2;
    let (mut fronts, next_ms) = replica.state.paged_fronts(now_ms + lead_ms);
    let allows_paged_delivery = broker.directory.allows(Feature::PagedDelivery);
    // The relay sends the others, and a queue with an outbox waits for it.
    fronts.retain(|front| !allows_paged_delivery || replica.state.delivery_generation(front.queue).is_some());
    if fronts.is_empty() {
        return Ok(next_at(
            next_ms.map(|next_ms| next_ms - lead_ms),
            replica.clock.now_ms(),
        ));
    }
    let Some(mut entry) = PageInEntry::new(replica) else {
        return Ok(Next::WHEN_WOKEN);
    };
    let budget = broker.replicas.waiting_budget(replica);
    let has_room = replica.waiting_space.lock().has_memory_room();
    let capacity = if has_room { budget.page_in_capacity() } else { 0 };
    let wanted = plan(&fronts, capacity, budget.is_full(), now_ms);
    if wanted.is_empty() {
        return Ok(SOON);
    }
    // A message that is delivered too early cannot be taken back.
    let may_deliver = broker.clock.is_settled() && allows_paged_delivery;
    let scan = FrontScan {
        replica: replica.clone(),
        now_ms,
        until_ms: now_ms + window_ms,
        deliveries_max: if may_deliver { share(wanted.len()) } else { 0 },
    };
    let read = replica.read_state(move |_| {
        let mut failure = None;
        for (front, count) in wanted {
            if entry.is_full() {
                break;
            }
            // An unreadable queue must not hold up the others.
            failure = failure.or(scan.read(&mut entry, &front, count).err());
        }
        Ok((entry, failure))
    });
    let done = async {
        let (entry, failure) = read.await?;
        entry.propose(broker, replica).await?;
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
    // A message stays in memory once its time is corrected, so this does not wait for `has_memory_room`.
    let entry = PageInEntry::new(replica).filter(|_| capacity > 0 && !broker.condition.is_disk_full());
    let Some((from, mut entry)) = from.or(first).zip(entry) else {
        return Ok(None);
    };
    let read = replica.read_state(move |state| {
        let (mut examined, mut next) = (0, None);
        let topic = topic_of(state, from.queue).unwrap_or_default();
        // These are due already, and apply would refuse them.
        let in_outbox = state.with(|state| {
            let outbox = state.waiting.outboxes().find(|(queue, _)| *queue == from.queue);
            outbox.map(|(_, outbox)| outbox.paged.clone()).unwrap_or_default()
        });
        state.scan_paged(from.onwards(), |paged, log_index| {
            examined += 1;
            if entry.is_full() || entry.frames.len() == capacity || examined > EXAMINED_MAX {
                next = Some(paged.key);
                return ControlFlow::Break(());
            }
            if is_ahead(paged.since_ms, now_ms) && !in_outbox.contains(&paged.key) {
                entry.add(paged, log_index, &topic, now_ms);
            }
            ControlFlow::Continue(())
        })?;
        Ok((entry, next))
    });
    let (entry, next) = read.await?;
    if !entry.propose(broker, replica).await? {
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
    use flotilla_state::waiting::WaitingId;

    use super::*;

    const NOW: i64 = 1_000;

    fn front(queue: u32, due_ms: i64, in_memory: usize, first_in_memory_ms: Option<i64>) -> PagedFront {
        let queue = QueueId::new(1, queue);
        PagedFront {
            queue,
            due_ms,
            is_next: first_in_memory_ms.is_none_or(|first_ms| due_ms < first_ms),
            in_memory,
            first_in_memory_ms,
            first_in_memory_id: first_in_memory_ms.map(|_| WaitingId(1)),
        }
    }

    fn counts(fronts: &[PagedFront], capacity: usize, is_full: bool) -> Vec<(u32, usize)> {
        let planned = plan(fronts, capacity, is_full, NOW).into_iter();
        planned.map(|(front, count)| (front.queue.queue(), count)).collect()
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
