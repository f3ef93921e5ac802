//! Spreads messages that name no queue evenly over the queues of their topic.

use std::collections::HashMap;

use flotilla_controller::state::limits::TOPICS_MAX;
use parking_lot::Mutex;

/// The next queue of each topic, by topic id. With one counter for all topics, a producer that alternates between two topics
/// would reach only half of their queues.
#[derive(Debug, Default)]
pub struct RoundRobin(Mutex<HashMap<u64, u32>>);

impl RoundRobin {
    /// Returns the next of a topic's `queues`.
    pub fn next(&self, topic_id: u64, queues: u32) -> u32 {
        let mut counters = self.0.lock();
        // Only deleted topics can push the table past the cluster's limit.
        if counters.len() > 2 * TOPICS_MAX {
            counters.clear();
        }
        // A random start keeps the first sends of different nodes off the same queue.
        let counter = counters.entry(topic_id).or_insert_with(rand::random);
        let queue = *counter % queues.max(1);
        *counter = queue + 1;
        queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternating_topics_each_cycle_through_all_queues() {
        let round_robin = RoundRobin::default();
        let (mut first, mut second): (Vec<u32>, Vec<u32>) =
            (0..4).map(|_| (round_robin.next(1, 4), round_robin.next(2, 4))).unzip();
        first.sort_unstable();
        second.sort_unstable();
        assert_eq!((first, second), (vec![0, 1, 2, 3], vec![0, 1, 2, 3]));
    }
}
