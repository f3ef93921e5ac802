//! Tracks the one-way offset commits that this node has received and not yet stored, at most one per consumer group and
//! queue.
//!
//! A commit that waits for a leader must not overwrite a later one, so each commit cancels its predecessor.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Further commits get one attempt and are not tracked.
pub const PENDING_COMMITS_MAX: usize = 16_384;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CommitKey {
    pub consumer_group: String,
    pub topic: String,
    pub queue: i32,
}

#[derive(Debug, Default)]
pub struct PendingCommits(Mutex<HashMap<CommitKey, Arc<Notify>>>);

/// Removes its commit from the table when dropped.
#[derive(Debug)]
pub struct PendingCommit {
    table: Arc<PendingCommits>,
    pub key: CommitKey,
    superseded: Arc<Notify>,
}

impl PendingCommits {
    /// Registers a commit and cancels the previous one for the same key. `None` if the table is full.
    pub fn begin(self: &Arc<Self>, key: CommitKey) -> Option<PendingCommit> {
        let mut pending = self.0.lock();
        if let Some(previous) = pending.remove(&key) {
            previous.notify_one();
        }
        (pending.len() < PENDING_COMMITS_MAX).then(|| PendingCommit {
            table: self.clone(),
            superseded: pending.entry(key.clone()).or_default().clone(),
            key,
        })
    }
}

impl PendingCommit {
    /// Runs `work`; `None` if a later commit cancels it first.
    pub async fn unless_superseded<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.superseded.notified() => None,
            outcome = work => Some(outcome),
        }
    }
}

impl Drop for PendingCommit {
    fn drop(&mut self) {
        let mut pending = self.table.0.lock();
        if pending
            .get(&self.key)
            .is_some_and(|latest| Arc::ptr_eq(latest, &self.superseded))
        {
            pending.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(queue: i32) -> CommitKey {
        CommitKey {
            consumer_group: "g".to_owned(),
            topic: "t".to_owned(),
            queue,
        }
    }

    #[tokio::test]
    async fn a_commit_cancels_only_its_predecessor() {
        let table = Arc::new(PendingCommits::default());
        let [first, other, second] = [0, 1, 0].map(|queue| table.begin(key(queue)).unwrap());
        assert_eq!(first.unless_superseded(async {}).await, None);
        drop(first);
        assert_eq!(second.unless_superseded(async {}).await, Some(()));
        table.begin(key(0));
        assert_eq!(second.unless_superseded(async {}).await, None);
        assert_eq!(other.unless_superseded(async {}).await, Some(()));
    }

    #[test]
    fn the_table_is_bounded() {
        let table = Arc::new(PendingCommits::default());
        let all: Vec<_> = (0..).map_while(|queue| table.begin(key(queue))).collect();
        assert_eq!(all.len(), PENDING_COMMITS_MAX);
        drop(all);
        assert!(table.0.lock().is_empty());
    }
}
