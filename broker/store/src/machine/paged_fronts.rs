//! Remembers where the paged messages of each queue begin, so that the leader reads the disk only when one is due soon.
//!
//! A *front* is a key that no paged message of its queue precedes. Apply lowers it, and a scan raises it. Fronts are not
//! part of the replicated state: after a restart each is at its minimum until the first scan.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_state::State;
use flotilla_state::records::QueueId;
use flotilla_state::waiting::WaitingId;
use flotilla_state::waiting::paged::PagedKey;

#[derive(Clone, Copy, Debug)]
struct Front {
    key: PagedKey,
    /// The first key that was added since the last scan began, which that scan may have missed.
    added: Option<PagedKey>,
}

#[derive(Debug, Default)]
pub struct PagedFronts {
    queues: BTreeMap<QueueId, Front>,
    by_time: BTreeSet<(i64, QueueId)>,
}

impl PagedFronts {
    pub fn of(state: &State) -> Self {
        let mut fronts = Self::default();
        for (queue, _) in state.waiting.paged.queues() {
            fronts.lower(PagedKey::first(queue, i64::MIN));
        }
        fronts
    }

    /// Follows the changes of an entry: see `Effects::paged`.
    pub fn update(&mut self, state: &State, changed: &BTreeMap<QueueId, Option<i64>>) {
        for (queue, added) in changed {
            match (state.waiting.paged.queue(*queue), added) {
                (None, _) => self.set(*queue, None),
                (Some(_), Some(due_ms)) => self.lower(PagedKey::first(*queue, *due_ms)),
                (Some(_), None) => {}
            }
        }
    }

    /// Returns the due time and id that no paged message of a queue precedes.
    pub fn due_from(&self, queue: QueueId) -> (i64, WaitingId) {
        let front = self.queues.get(&queue);
        front.map_or((i64::MAX, WaitingId::MAX), |front| (front.key.due_ms, front.key.id))
    }

    /// Returns the time and the queue of each front, earliest first.
    pub fn by_time(&self) -> impl Iterator<Item = (i64, QueueId)> {
        self.by_time.iter().copied()
    }

    /// Returns where a scan of the queue starts. The store must hold all applied entries.
    pub fn begin_scan(&mut self, queue: QueueId) -> Option<PagedKey> {
        let front = self.queues.get_mut(&queue)?;
        front.added = None;
        Some(front.key)
    }

    /// Raises a front to the first key that the scan since [`Self::begin_scan`] has found.
    pub fn end_scan(&mut self, first: PagedKey) {
        if let Some(front) = self.queues.get(&first.queue).copied() {
            let key = front.added.map_or(first, |added| added.min(first));
            self.set(first.queue, Some(Front { key, ..front }));
        }
    }

    fn lower(&mut self, key: PagedKey) {
        let known = self.queues.get(&key.queue);
        let front = Front {
            key: known.map_or(key, |front| front.key.min(key)),
            added: Some(known.and_then(|front| front.added).map_or(key, |added| added.min(key))),
        };
        self.set(key.queue, Some(front));
    }

    fn set(&mut self, queue: QueueId, front: Option<Front>) {
        if let Some(old) = self.queues.remove(&queue) {
            self.by_time.remove(&(old.key.due_ms, queue));
        }
        if let Some(front) = front {
            self.queues.insert(queue, front);
            self.by_time.insert((front.key.due_ms, queue));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_does_not_advance_front_past_concurrently_added_message() {
        let (queue, mut fronts) = (QueueId::new(1, 0), PagedFronts::default());
        let at = |due_ms| PagedKey::first(queue, due_ms);
        fronts.lower(at(10));
        assert_eq!(fronts.begin_scan(queue), Some(at(10)));
        fronts.lower(at(30));
        fronts.end_scan(at(50));
        assert_eq!(fronts.due_from(queue).0, 30);
        fronts.begin_scan(queue);
        fronts.end_scan(at(50));
        assert_eq!(fronts.by_time().collect::<Vec<_>>(), [(50, queue)]);
    }
}
