//! Detects stale client offsets after a topic is re-created.
//!
//! A re-created topic starts empty, so the offsets that consumers pull from or commit are meaningless in it. Each
//! connection therefore remembers which topic its offsets belong to, by topic id, which is never reused. This is only a
//! hint and is lost with the connection.
//!
//! The first pull of a new connection is trusted. Its subscription version cannot identify the topic: it is a time from
//! the client's clock, changes with each rebalance, and is 0 in lite pulls. Nor can a missing consumer offset: a client
//! may commit its old offset before it pulls, and a client that seeks has none either.

use std::collections::HashMap;

use parking_lot::Mutex;

/// Maximum topics per connection, and queues per re-created topic. A full table is cleared.
const ENTRIES_MAX: usize = 16_384;

/// A queue as one consumer group consumes it.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerGroupQueue<'a> {
    /// The consumer group.
    pub group: &'a str,
    /// The topic's name.
    pub topic: &'a str,
    /// The queue's number.
    pub queue: u32,
}

#[derive(Debug, Default)]
pub struct KnownTopics(Mutex<HashMap<String, KnownTopic>>);

#[derive(Debug)]
struct KnownTopic {
    /// The id of the topic that the client's offsets belong to, except in the queues below.
    id: u64,
    /// The queues, by consumer group and number, in which the client was given an offset of a newer topic.
    restarts: HashMap<(String, u32), QueueRestart>,
}

#[derive(Clone, Copy, Debug)]
struct QueueRestart {
    id: u64,
    /// The offset that the client was redirected to, until it pulls from there.
    redirected_to: Option<i64>,
}

impl KnownTopics {
    /// Returns whether a pull or an offset commit refers to a deleted topic of this name. `id` is the current topic's.
    pub fn is_stale(&self, group_queue: ConsumerGroupQueue<'_>, id: u64) -> bool {
        self.knows_previous_topic(group_queue.topic, id)
            && self.restart_of(group_queue).is_none_or(|restart| restart.id != id)
    }

    /// Returns whether the client knew a deleted topic of this name. If it knew none, records the current one.
    pub fn knows_previous_topic(&self, topic: &str, id: u64) -> bool {
        let mut topics = self.0.lock();
        if let Some(known) = topics.get(topic) {
            return known.id != id;
        }
        evict_if_full(&mut topics);
        let restarts = HashMap::new();
        topics.insert(topic.to_owned(), KnownTopic { id, restarts });
        false
    }

    /// Returns whether the client knew any topic of this name.
    pub fn knows(&self, topic: &str) -> bool {
        self.0.lock().contains_key(topic)
    }

    /// Records that the client has an offset in the current topic. `redirected_to` is set if it did not request that
    /// offset.
    pub fn record_start(&self, group_queue: ConsumerGroupQueue<'_>, id: u64, redirected_to: Option<i64>) {
        if !self.knows_previous_topic(group_queue.topic, id) {
            return;
        }
        if let Some(known) = self.0.lock().get_mut(group_queue.topic) {
            evict_if_full(&mut known.restarts);
            let queue = (group_queue.group.to_owned(), group_queue.queue);
            known.restarts.insert(queue, QueueRestart { id, redirected_to });
        }
    }

    /// Returns whether a committed offset predates the topic's re-creation or the client's redirection.
    pub fn is_outdated(&self, group_queue: ConsumerGroupQueue<'_>, id: u64, offset: i64) -> bool {
        if self.is_stale(group_queue, id) {
            return true;
        }
        let redirected_to = self.restart_of(group_queue).and_then(|restart| restart.redirected_to);
        redirected_to.is_some_and(|target| target != offset)
    }

    fn restart_of(&self, group_queue: ConsumerGroupQueue<'_>) -> Option<QueueRestart> {
        let topics = self.0.lock();
        let restarts = &topics.get(group_queue.topic)?.restarts;
        if restarts.is_empty() {
            return None;
        }
        restarts
            .get(&(group_queue.group.to_owned(), group_queue.queue))
            .copied()
    }
}

/// Clears a full table. Forgotten offsets are assumed to belong to the current topic.
fn evict_if_full<K, V>(entries: &mut HashMap<K, V>) {
    if entries.len() >= ENTRIES_MAX {
        entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(queue: u32) -> ConsumerGroupQueue<'static> {
        ConsumerGroupQueue {
            group: "G",
            topic: "T",
            queue,
        }
    }

    #[test]
    fn offsets_of_deleted_topic_are_stale_after_recreation() {
        let known = KnownTopics::default();
        assert!(!known.knows("T"));
        assert!(!known.is_stale(queue(0), 7), "nothing is known of a new client");
        assert!(known.knows("T") && !known.knows("U"));
        assert!(!known.is_outdated(queue(1), 7, 10));
        assert!(known.is_stale(queue(0), 9) && known.is_outdated(queue(1), 9, 10));
        known.record_start(queue(0), 9, Some(0));
        assert!(!known.is_stale(queue(0), 9), "it was told");
        assert!(known.is_stale(queue(1), 9), "of this queue only");
        assert!(known.is_outdated(queue(0), 9, 10), "it stores what it knew before");
        assert!(!known.is_outdated(queue(0), 9, 0));
        known.record_start(queue(0), 9, None);
        assert!(!known.is_outdated(queue(0), 9, 10), "it went on from there");
        assert!(known.is_stale(queue(0), 12), "and again");
        assert!(
            known.knows_previous_topic("T", 9)
                && !known.knows_previous_topic("T", 7)
                && !known.knows_previous_topic("U", 9)
        );
    }
}
