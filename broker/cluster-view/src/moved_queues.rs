//! Caches segments that this process learned of from the previous owner of a queue, before the controllers published
//! them.
//!
//! A Raft group that has sealed a segment names its successor. The controllers publish it a moment later, or much later
//! if none is reachable; until then requests are routed by this cache. It is lost on restart and refilled from the old
//! group's redirects.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};

use flotilla_controller::metadata::{Metadata, Segment, Topic};
use flotilla_controller::queue_move::QueueMove;
use flotilla_state::Successor;
use parking_lot::RwLock;

/// Maximum cached queues. A full cache is cleared.
const QUEUES_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub struct MovedQueues {
    /// Number of cached queues, readable without the lock.
    count: AtomicUsize,
    queues: RwLock<HashMap<(u64, u32), UnpublishedSegments>>,
}

/// The unpublished segments of one queue.
#[derive(Debug, Default)]
struct UnpublishedSegments {
    /// Oldest first.
    segments: Vec<Successor>,
    /// The newest generation that is known to have stored a message, and so to be open.
    opened: u32,
}

impl MovedQueues {
    /// Returns true if no move is cached. Takes no lock.
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Records a segment of a queue. Returns false if it is already cached or in the metadata.
    pub fn record(&self, topic: &Topic, queue: u32, segment: Successor) -> bool {
        if published(topic, queue) >= segment.generation {
            return false;
        }
        let mut queues = self.queues.write();
        if queues.len() >= QUEUES_MAX {
            queues.clear();
        }
        let known = &mut queues.entry((topic.id, queue)).or_default().segments;
        known.retain(|known| known.generation > published(topic, queue));
        let index = known.partition_point(|known| known.generation < segment.generation);
        let is_new = known
            .get(index)
            .is_none_or(|known| known.generation != segment.generation);
        if is_new {
            known.insert(index, segment);
        }
        self.count.store(queues.len(), Ordering::Release);
        is_new
    }

    /// Returns the Raft group of a queue's open segment, if that is newer than the metadata.
    pub fn open(&self, topic: &Topic, queue: u32) -> Option<u16> {
        self.newest(topic, queue, |_| true)
    }

    /// Returns the Raft group of the segment that contains `offset`, if that is newer than the metadata.
    pub fn at(&self, topic: &Topic, queue: u32, offset: i64) -> Option<u16> {
        self.newest(topic, queue, |segment| segment.start <= offset)
    }

    /// Returns whether a queue's newest segment is known only from a redirect, so that it may not be open yet.
    pub fn is_unconfirmed(&self, topic: &Topic, queue: u32) -> bool {
        if self.is_empty() {
            return false;
        }
        let queues = self.queues.read();
        let known = queues.get(&(topic.id, queue));
        let newest = known.and_then(|known| Some((known.segments.last()?.generation, known.opened)));
        newest.is_some_and(|(newest, opened)| newest > opened.max(published(topic, queue)))
    }

    /// Records that a Raft group stored a message of a queue, which proves that its segment is open.
    pub fn confirm_open(&self, topic: &Topic, queue: u32, raft_group: u16) {
        let mut queues = self.queues.write();
        if let Some(known) = queues.get_mut(&(topic.id, queue))
            && let Some(segment) = known.segments.iter().rev().find(|segment| segment.group == raft_group)
        {
            known.opened = known.opened.max(segment.generation);
        }
    }

    /// Returns all segments of a queue, oldest first: those in the metadata, then their successors.
    pub fn segments(&self, topic: &Topic, queue: u32) -> Vec<Segment> {
        let mut segments = topic.queues.get(queue as usize).cloned().unwrap_or_default();
        let last = published(topic, queue);
        let queues = self.queues.read();
        let known = queues.get(&(topic.id, queue));
        let known = known.into_iter().flat_map(|known| &known.segments);
        for follows in known.filter(|known| known.generation > last) {
            if let Some(before) = segments.last_mut() {
                before.end = Some(follows.start);
            }
            segments.push(Segment {
                generation: follows.generation,
                group: follows.group,
                start: follows.start,
                end: None,
            });
        }
        segments
    }

    /// Returns the Raft groups of a topic's cached segments.
    pub fn groups(&self, topic: &Topic) -> Vec<u16> {
        if self.is_empty() {
            return Vec::new();
        }
        let queues = self.queues.read();
        let of_topic = queues.iter().filter(|((id, _), _)| *id == topic.id);
        of_topic
            .flat_map(|(_, known)| known.segments.iter().map(|segment| segment.group))
            .collect()
    }

    fn newest(&self, topic: &Topic, queue: u32, wanted: impl Fn(&Successor) -> bool) -> Option<u16> {
        if self.is_empty() {
            return None;
        }
        let queues = self.queues.read();
        let known = queues.get(&(topic.id, queue))?;
        let newest = known.segments.iter().rev().find(|segment| wanted(segment))?;
        (newest.generation > published(topic, queue)).then_some(newest.group)
    }

    /// Removes all queues.
    pub fn clear(&self) {
        let mut queues = self.queues.write();
        queues.clear();
        self.count.store(0, Ordering::Release);
    }

    /// Removes queues whose segments are now published, and those of deleted topics.
    pub fn prune(&self, metadata: &Metadata) {
        if self.is_empty() {
            return;
        }
        let topics: HashMap<u64, &Topic> = metadata.topics.values().map(|topic| (topic.id, &**topic)).collect();
        let mut queues = self.queues.write();
        queues.retain(|(topic, queue), known| {
            let published = topics.get(topic).map(|topic| published(topic, *queue));
            let newest = known.segments.last().map(|segment| segment.generation);
            newest > published && published.is_some()
        });
        self.count.store(queues.len(), Ordering::Release);
    }
}

/// Returns whether an unpublished generation belongs to no move of this topic. A replica that lags still redirects the queues of
/// a deleted topic with the same name. `moves` has all that are in flight, and generations grow across all topics.
pub(super) fn is_of_other_topic(moves: &BTreeMap<u64, QueueMove>, topic: &Topic, queue: u32, generation: u32) -> bool {
    generation > published(topic, queue)
        && moves.values().rev().any(|known| known.generation >= generation)
        && !moves
            .values()
            .rev()
            .any(|known| known.generation == generation && known.topic_id == topic.id)
}

/// Returns a queue's newest generation in the metadata.
fn published(topic: &Topic, queue: u32) -> u32 {
    topic.open_segment(queue).map_or(0, |segment| segment.generation)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use flotilla_controller::queue_move::MoveState;
    use flotilla_controller::testing;

    use super::*;

    fn topic(generations: &[(u32, u16)]) -> Topic {
        let segment = |&(generation, group): &(u32, u16)| testing::segment(generation, group, 0, None);
        Topic {
            id: 5,
            queues: vec![generations.iter().map(segment).collect()],
            ..testing::topic("T", &[1])
        }
    }

    fn successor(generation: u32, raft_group: u16, start: i64) -> Successor {
        Successor {
            generation,
            group: raft_group,
            start,
        }
    }

    #[test]
    fn lookups_use_newest_known_segments() {
        let moved = MovedQueues::default();
        let topic_now = topic(&[(1, 1)]);
        assert_eq!(moved.open(&topic_now, 0), None);
        assert!(moved.record(&topic_now, 0, successor(9, 3, 20)));
        assert!(moved.record(&topic_now, 0, successor(4, 2, 10)));
        assert!(!moved.record(&topic_now, 0, successor(9, 3, 20)));
        assert!(!moved.record(&topic_now, 0, successor(1, 1, 0)));
        assert_eq!(moved.open(&topic_now, 0), Some(3));
        assert_eq!(moved.at(&topic_now, 0, 25), Some(3));
        assert_eq!(moved.at(&topic_now, 0, 19), Some(2));
        assert_eq!(moved.at(&topic_now, 0, 9), None, "the metadata knows");
        let segments = moved.segments(&topic_now, 0);
        let shown: Vec<_> = segments.iter().map(|one| (one.group, one.start, one.end)).collect();
        assert_eq!(shown, [(1, 0, Some(10)), (2, 10, Some(20)), (3, 20, None)]);
        assert_eq!(moved.groups(&topic_now), [2, 3]);
    }

    #[test]
    fn segment_is_unconfirmed_until_written_or_published() {
        let moved = MovedQueues::default();
        let topic_now = topic(&[(1, 1)]);
        assert!(!moved.is_unconfirmed(&topic_now, 0));
        moved.record(&topic_now, 0, successor(4, 2, 10));
        assert!(moved.is_unconfirmed(&topic_now, 0));
        assert!(!moved.is_unconfirmed(&topic(&[(1, 1), (4, 2)]), 0));
        moved.confirm_open(&topic_now, 0, 1);
        assert!(moved.is_unconfirmed(&topic_now, 0), "that was the one before");
        moved.confirm_open(&topic_now, 0, 2);
        assert!(!moved.is_unconfirmed(&topic_now, 0));
        moved.record(&topic_now, 0, successor(9, 3, 20));
        assert!(moved.is_unconfirmed(&topic_now, 0));
    }

    #[test]
    fn published_metadata_supersedes_cached_segments() {
        let moved = MovedQueues::default();
        moved.record(&topic(&[(1, 1)]), 0, successor(4, 2, 10));
        let published = topic(&[(1, 1), (4, 2)]);
        assert_eq!(moved.open(&published, 0), None);
        let mut metadata = Metadata::default();
        metadata.topics.insert("T".to_owned(), Arc::new(topic(&[(1, 1)])));
        moved.prune(&metadata);
        assert_eq!(moved.count.load(Ordering::Relaxed), 1);
        metadata.topics.insert("T".to_owned(), Arc::new(published));
        moved.prune(&metadata);
        assert_eq!(moved.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_redirect_from_a_deleted_topic_is_recognized() {
        let one = |topic_id, generation| QueueMove {
            topic: "T".to_owned(),
            topic_id,
            queue: 0,
            from: 1,
            to: 2,
            generation,
            state: MoveState::Done,
            reason: String::new(),
            started_ms: 0,
            ended_ms: None,
            end_offset: None,
            writer_pause_ms: None,
            bytes_copied: 0,
        };
        let moves = BTreeMap::from([(1, one(4, 3)), (2, one(5, 4))]);
        // Generation 2 has left the history, and 5 is newer than the metadata.
        let foreign = [2, 3, 4, 5].map(|generation| is_of_other_topic(&moves, &topic(&[(1, 1)]), 0, generation));
        assert_eq!(foreign, [true, true, false, false]);
    }
}
