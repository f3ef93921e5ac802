//! Holds the offsets that the next pulls of one connection are redirected to (`broker/leader-requests/src/members/redirects.rs`).

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Maximum queues per connection. Further redirects are refused.
const QUEUES_MAX: usize = 16_384;

/// Offsets by consumer group and topic, then by queue.
type Offsets = BTreeMap<(String, String), BTreeMap<u32, i64>>;

#[derive(Debug, Default)]
pub struct PendingRedirects(Mutex<Offsets>);

impl PendingRedirects {
    /// Records the offsets of these queues, in place of earlier ones. Returns false, and records none, at the limit.
    pub fn add(&self, consumer_group: &str, topic: &str, offsets: &[(u32, i64)]) -> bool {
        let mut all = self.0.lock();
        let key = (consumer_group.to_owned(), topic.to_owned());
        let mut queues = all.get(&key).cloned().unwrap_or_default();
        queues.extend(offsets.iter().copied());
        let others = all.iter().filter(|(other, _)| **other != key);
        let fits = others.map(|(_, queues)| queues.len()).sum::<usize>() + queues.len() <= QUEUES_MAX;
        if fits && !queues.is_empty() {
            all.insert(key, queues);
        }
        fits
    }

    /// Returns whether any queue of the topic has a redirect.
    pub fn has(&self, consumer_group: &str, topic: &str) -> bool {
        let all = self.0.lock();
        !all.is_empty() && all.contains_key(&(consumer_group.to_owned(), topic.to_owned()))
    }

    /// Returns the offset of a queue once.
    pub fn take(&self, consumer_group: &str, topic: &str, queue: u32) -> Option<i64> {
        let mut all = self.0.lock();
        if all.is_empty() {
            return None;
        }
        let key = (consumer_group.to_owned(), topic.to_owned());
        let queues = all.get_mut(&key)?;
        let offset = queues.remove(&queue);
        if queues.is_empty() {
            all.remove(&key);
        }
        offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_redirect_of_a_queue_is_taken_once() {
        let redirects = PendingRedirects::default();
        assert!(redirects.add("G", "T", &[(0, 5), (1, 6)]) && redirects.add("G", "T", &[(1, 7)]));
        assert_eq!((redirects.take("H", "T", 0), redirects.take("G", "U", 0)), (None, None));
        assert_eq!([0, 0].map(|queue| redirects.take("G", "T", queue)), [Some(5), None]);
        assert!(redirects.has("G", "T"));
        assert_eq!(redirects.take("G", "T", 1), Some(7));
        assert!(!redirects.has("G", "T"));
    }

    #[test]
    fn a_full_table_refuses_redirects_of_further_queues() {
        let redirects = PendingRedirects::default();
        let all = Vec::from_iter((0..).take(QUEUES_MAX).map(|queue| (queue, 1)));
        assert!(redirects.add("G", "T", &all) && redirects.add("G", "T", &[(0, 2)]));
        assert!(!redirects.add("G", "U", &[(0, 3)]) && !redirects.has("G", "U"));
        assert_eq!(redirects.take("G", "T", 0), Some(2));
    }
}
