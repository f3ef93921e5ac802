//! Keeps a copy of the metadata together with a ring buffer of recent changes. The controller's state machine updates
//! one feed; each node updates its own with the updates that it fetches from a controller or another node.
//!
//! A watcher waits on [`Feed::subscribe`] and calls [`Feed::since`] with the epoch of its own copy. It gets the
//! subsequent changes if the ring still holds them, and the full metadata otherwise.
//!
//! Invariants: the ring holds every change after its base epoch, in order. The published epoch is never newer than the
//! metadata that a reader then sees. A change replaces a whole record, so applying changes is idempotent. Metadata with
//! a feature level that this binary does not support is rejected, because this binary might misinterpret it.
//!
//! After a crash the ring is lost, and watchers fetch the full metadata once.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::OnceLock;

use parking_lot::RwLock;
use tokio::sync::watch;

use crate::features::{self, WrongLevel};
use crate::metadata::{Change, Cluster, Metadata, Update};

/// Capacity of the ring, in changes. A topic with many queues counts as several changes.
pub const CHANGES_MAX: usize = 16_384;
/// Number of queues of a changed topic that count as one additional change.
const QUEUES_PER_WEIGHT: usize = 16;
/// Number of rules of a changed user that count as one additional change.
const RULES_PER_WEIGHT: usize = 4;
/// Number of bytes of a changed key-value entry that count as one additional change.
const BYTES_PER_WEIGHT: usize = 512;

/// Number of channels that signal changes of topics. A change also wakes the watchers of the topics that share its channel.
const TOPIC_CHANNELS: usize = 4_096;

#[derive(Debug)]
pub struct Feed {
    inner: RwLock<FeedState>,
    epoch: watch::Sender<u64>,
    /// The epoch in which users or their rules last changed.
    users: watch::Sender<u64>,
    refused: watch::Sender<Option<WrongLevel>>,
    /// Signals changes of topics, by the hash of their names. Each channel is created when it is first needed.
    topics: Vec<OnceLock<watch::Sender<()>>>,
}

#[derive(Debug)]
struct FeedState {
    metadata: Arc<Metadata>,
    /// Batches of changes, oldest first, each with the resulting epoch.
    ring: VecDeque<(u64, Vec<Change>)>,
    ring_weight: usize,
    /// The ring holds every change after this epoch.
    base_epoch: u64,
}

impl Feed {
    /// Creates a feed with this metadata and an empty ring.
    pub fn new(metadata: impl Into<Arc<Metadata>>) -> Self {
        let metadata = metadata.into();
        Self {
            epoch: watch::Sender::new(metadata.epoch),
            users: watch::Sender::new(metadata.epoch),
            inner: RwLock::new(FeedState::new(metadata)),
            refused: watch::Sender::new(None),
            topics: std::iter::repeat_with(OnceLock::new).take(TOPIC_CHANNELS).collect(),
        }
    }

    /// Returns the metadata epoch.
    pub fn epoch(&self) -> u64 {
        self.inner.read().metadata.epoch
    }

    /// Subscribes to new epochs. The current epoch is marked as seen.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.epoch.subscribe()
    }

    /// Subscribes to the epochs at which users or their rules change. The current value is marked as seen.
    pub fn subscribe_users(&self) -> watch::Receiver<u64> {
        self.users.subscribe()
    }

    /// Subscribes to the changes of one topic, so that thousands of long polls are not woken by every other change.
    pub fn subscribe_topic(&self, name: &str) -> watch::Receiver<()> {
        let channel = self.topics[topic_channel(name)].get_or_init(|| watch::Sender::new(()));
        channel.subscribe()
    }

    /// Calls `reader` with the metadata under the read lock. `reader` must be fast and must not call the feed.
    pub fn read<T>(&self, reader: impl FnOnce(&Metadata) -> T) -> T {
        reader(&self.inner.read().metadata)
    }

    /// Returns a snapshot of the metadata, for long-running reads. The next change clones the metadata if the snapshot
    /// is still in use.
    pub fn snapshot(&self) -> Arc<Metadata> {
        self.inner.read().metadata.clone()
    }

    /// Applies changes that lead to `epoch`. An epoch that is not newer than the metadata's is ignored.
    pub fn apply(&self, epoch: u64, changes: Vec<Change>) {
        let affected = Affected::by(&changes);
        let mut inner = self.inner.write();
        inner.apply(epoch, changes);
        self.notify_subscribers(&inner, &affected);
    }

    /// Replaces the metadata regardless of its epoch. Used after the state is opened or restored.
    pub fn replace(&self, metadata: impl Into<Arc<Metadata>>) {
        let mut inner = self.inner.write();
        *inner = FeedState::new(metadata.into());
        self.notify_subscribers(&inner, &Affected::all());
    }

    /// Returns the update for a copy at `epoch`, or `None` if that copy is not behind.
    pub fn since(&self, epoch: u64) -> Option<Update> {
        let inner = self.inner.read();
        if epoch >= inner.metadata.epoch {
            return None;
        }
        Some(match inner.changes_after(epoch) {
            Some(changes) => Update::Changes {
                epoch: inner.metadata.epoch,
                changes: changes.cloned().collect(),
            },
            None => Update::Full(inner.metadata.clone()),
        })
    }

    /// Applies an update and returns whether it was newer than this copy. The changes must start at or before this
    /// copy's epoch, as they do in a response to this copy's own request.
    pub fn take(&self, update: Update) -> bool {
        if let Err(refusal) = update.check_level() {
            self.refuse(refusal);
            return false;
        }
        let mut inner = self.inner.write();
        let before = inner.metadata.epoch;
        let affected = match update {
            Update::Full(metadata) if metadata.epoch > before => {
                *inner = FeedState::new(metadata);
                Affected::all()
            }
            Update::Full(_) => Affected::by(&[]),
            Update::Changes { epoch, changes } => {
                let affected = Affected::by(&changes);
                inner.apply(epoch, changes);
                affected
            }
        };
        self.notify_subscribers(&inner, &affected);
        inner.metadata.epoch > before
    }

    /// Records that this copy can no longer be updated because the feature level is unsupported.
    pub fn refuse(&self, refusal: WrongLevel) {
        self.refused.send_replace(Some(refusal));
    }

    /// Waits until this copy can no longer be updated, and returns the reason.
    pub async fn refused(&self) -> WrongLevel {
        let mut refused = self.refused.subscribe();
        loop {
            if let Some(refusal) = refused.borrow_and_update().clone() {
                return refusal;
            }
            // The sender lives as long as this future.
            let _ = refused.changed().await;
        }
    }

    /// Returns the distinct names of the topics that changed after `epoch`. Returns `None` if the ring does not go back
    /// that far, in which case any topic may have changed.
    pub fn changed_topics_since(&self, epoch: u64) -> Option<Vec<String>> {
        let inner = self.inner.read();
        let changes = inner.changes_after(epoch)?;
        let names: BTreeSet<&String> = changes
            .filter_map(|change| match change {
                Change::Topic(name, _) => Some(name),
                _ => None,
            })
            .collect();
        Some(names.into_iter().cloned().collect())
    }

    /// Notifies subscribers. Called under the lock, so that epochs are published in order.
    fn notify_subscribers(&self, inner: &FeedState, affected: &Affected) {
        for channel in affected
            .topic_channels
            .iter()
            .filter_map(|channel| self.topics[*channel].get())
        {
            channel.send_replace(());
        }
        let epoch = inner.metadata.epoch;
        let senders = affected.users.then_some(&self.users).into_iter().chain([&self.epoch]);
        for announced in senders {
            announced.send_if_modified(|announced| std::mem::replace(announced, epoch) != epoch);
        }
    }
}

/// What an update may have changed.
struct Affected {
    users: bool,
    topic_channels: Vec<usize>,
}

impl Affected {
    fn by(changes: &[Change]) -> Self {
        let topics = changes.iter().filter_map(|change| match change {
            Change::Topic(name, _) => Some(topic_channel(name)),
            _ => None,
        });
        Self {
            users: affects_users(changes),
            topic_channels: topics.collect(),
        }
    }

    fn all() -> Self {
        Self {
            users: true,
            topic_channels: (0..TOPIC_CHANNELS).collect(),
        }
    }
}

fn topic_channel(name: &str) -> usize {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(name) as usize % TOPIC_CHANNELS
}

impl FeedState {
    fn new(metadata: Arc<Metadata>) -> Self {
        Self {
            base_epoch: metadata.epoch,
            metadata,
            ring: VecDeque::new(),
            ring_weight: 0,
        }
    }

    fn apply(&mut self, epoch: u64, changes: Vec<Change>) {
        if epoch <= self.metadata.epoch {
            return;
        }
        Arc::make_mut(&mut self.metadata).apply(epoch, changes.iter().cloned());
        self.ring_weight += weight(&changes);
        self.ring.push_back((epoch, changes));
        while self.ring_weight > CHANGES_MAX
            && let Some((epoch, changes)) = self.ring.pop_front()
        {
            self.ring_weight -= weight(&changes);
            self.base_epoch = epoch;
        }
    }

    fn changes_after(&self, epoch: u64) -> Option<impl Iterator<Item = &Change>> {
        if epoch < self.base_epoch {
            return None;
        }
        let from = self.ring.partition_point(|(at, _)| *at <= epoch);
        Some(self.ring.range(from..).flat_map(|(_, changes)| changes))
    }
}

impl Update {
    /// Returns the cluster record that this update sets, if any.
    pub fn cluster(&self) -> Option<&Cluster> {
        match self {
            Self::Full(metadata) => Some(&metadata.cluster),
            Self::Changes { changes, .. } => changes.iter().rev().find_map(|change| match change {
                Change::Cluster(cluster) => Some(cluster),
                _ => None,
            }),
        }
    }

    fn check_level(&self) -> Result<(), WrongLevel> {
        self.cluster().map_or(Ok(()), |cluster| {
            features::check(cluster.feature_level, &cluster.feature_version)
        })
    }
}

fn affects_users(changes: &[Change]) -> bool {
    changes.iter().any(|change| matches!(change, Change::User(..)))
}

/// Returns the weight of changes in the ring, roughly proportional to their memory use.
fn weight(changes: &[Change]) -> usize {
    let more = |change: &Change| match change {
        Change::Topic(_, Some(topic)) => topic.queues.len() / QUEUES_PER_WEIGHT,
        Change::User(_, Some(user)) => user.rules.len() / RULES_PER_WEIGHT,
        Change::Recovery(recovery) => recovery.groups.len(),
        Change::Link(_, Some(link)) => link.consumer_groups.len() / RULES_PER_WEIGHT,
        Change::LinkedTopic(_, Some(linked)) => linked.queues.len() / QUEUES_PER_WEIGHT,
        Change::KvConfig(_, _, Some(value)) => value.len() / BYTES_PER_WEIGHT,
        _ => 0,
    };
    changes.iter().map(|change| 1 + more(change)).sum::<usize>().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subscription_group::SubscriptionGroupConfig;
    use crate::testing;

    fn group(name: &str) -> Change {
        let config = SubscriptionGroupConfig::new(name);
        Change::SubscriptionGroup(name.to_owned(), Some(Arc::new(config)))
    }

    fn topic(name: &str, queues: usize) -> Change {
        let topic = testing::topic(name, &vec![1; queues]);
        Change::Topic(name.to_owned(), Some(Arc::new(topic)))
    }

    fn metadata(epoch: u64) -> Metadata {
        Metadata {
            epoch,
            ..Metadata::default()
        }
    }

    fn equal(a: &Feed, b: &Feed) -> bool {
        *a.snapshot() == *b.snapshot()
    }

    #[test]
    fn copy_catches_up_through_incremental_changes() {
        let source = Feed::new(metadata(5));
        let copy = Feed::new(metadata(5));
        assert_eq!(source.since(5), None);
        source.apply(6, vec![group("a")]);
        source.apply(9, vec![group("b"), topic("t", 2)]);
        assert_eq!(
            source.since(6),
            Some(Update::Changes {
                epoch: 9,
                changes: vec![group("b"), topic("t", 2)]
            })
        );
        assert!(copy.take(source.since(5).unwrap()));
        assert!(equal(&source, &copy));
        assert_eq!(copy.epoch(), 9);
        assert_eq!(source.since(copy.epoch()), None);
        // What was taken is handed on.
        let third = Feed::new(metadata(5));
        assert!(third.take(copy.since(5).unwrap()));
        assert!(equal(&source, &third));
    }

    #[test]
    fn copy_older_than_ring_gets_full_snapshot() {
        let source = Feed::new(metadata(5));
        source.apply(6, vec![group("a")]);
        let copy = Feed::new(metadata(4));
        let update = source.since(4).unwrap();
        assert!(matches!(update, Update::Full(_)), "{update:?}");
        assert!(copy.take(update.clone()));
        assert!(equal(&source, &copy));
        assert!(!copy.take(update), "not twice");
        // Its own ring begins there.
        assert!(matches!(copy.since(5), Some(Update::Full(_))));
    }

    #[test]
    fn newer_copy_gets_no_update_and_ignores_stale_updates() {
        let source = Feed::new(metadata(5));
        assert_eq!(source.since(6), None);
        let copy = Feed::new(metadata(6));
        assert!(!copy.take(Update::Full(source.snapshot())));
        assert!(!copy.take(Update::Changes {
            epoch: 6,
            changes: vec![group("a")]
        }));
        assert_eq!(*copy.snapshot(), metadata(6));
    }

    #[tokio::test]
    async fn update_with_unsupported_feature_level_is_rejected() {
        let copy = Feed::new(metadata(5));
        let cluster = crate::metadata::Cluster {
            feature_level: features::NEWEST + 1,
            feature_version: "9.9.9".to_owned(),
            ..Default::default()
        };
        let mut raised = metadata(6);
        raised.cluster = cluster.clone();
        let changes = vec![group("a"), Change::Cluster(cluster), group("b")];
        for update in [Update::Changes { epoch: 6, changes }, Update::Full(Arc::new(raised))] {
            assert!(!copy.take(update));
            assert_eq!(*copy.snapshot(), metadata(5));
            let refusal = copy.refused().await.to_string();
            assert!(refusal.contains("9.9.9"), "{refusal}");
        }
    }

    #[test]
    fn overlapping_updates_converge() {
        let source = Feed::new(metadata(0));
        source.apply(1, vec![topic("t", 1)]);
        let copy = Feed::new(metadata(0));
        copy.take(source.since(0).unwrap());
        source.apply(2, vec![Change::Topic("t".to_owned(), None), group("a")]);
        source.apply(3, vec![topic("t", 3)]);
        // Asked for at epoch 0, arrived after epoch 1.
        assert!(copy.take(source.since(0).unwrap()));
        assert!(equal(&source, &copy));
    }

    #[test]
    fn the_ring_is_bounded() {
        let feed = Feed::new(metadata(0));
        for epoch in 1..=CHANGES_MAX as u64 + 10 {
            feed.apply(epoch, vec![group("a")]);
        }
        assert!(matches!(feed.since(9), Some(Update::Full(_))));
        match feed.since(10) {
            Some(Update::Changes { changes, .. }) => assert_eq!(changes.len(), CHANGES_MAX),
            update => panic!("{update:?}"),
        }
        // An update that alone is too large leaves an empty ring.
        let epoch = feed.epoch();
        feed.apply(epoch + 1, vec![group("a"); CHANGES_MAX + 1]);
        assert!(matches!(feed.since(epoch), Some(Update::Full(_))));
        assert_eq!(feed.inner.read().ring.len(), 0);
        assert_eq!(feed.inner.read().ring_weight, 0);
        feed.apply(epoch + 2, vec![group("b")]);
        assert!(matches!(feed.since(epoch + 1), Some(Update::Changes { .. })));
    }

    #[test]
    fn topics_with_many_queues_use_more_ring_capacity() {
        let feed = Feed::new(metadata(0));
        for epoch in 1..=100 {
            feed.apply(epoch, vec![topic("t", 16_384)]);
        }
        let held = feed.inner.read().ring.len();
        assert_eq!(held, CHANGES_MAX / (1 + 16_384 / QUEUES_PER_WEIGHT));
    }

    #[test]
    fn changed_topics_are_deduplicated() {
        let feed = Feed::new(metadata(5));
        feed.apply(6, vec![topic("b", 1), group("g")]);
        feed.apply(7, vec![topic("a", 1), Change::Topic("b".to_owned(), None)]);
        assert_eq!(feed.changed_topics_since(4), None);
        assert_eq!(feed.changed_topics_since(5).unwrap(), ["a", "b"]);
        feed.apply(8, vec![topic("c", 1)]);
        assert_eq!(feed.changed_topics_since(7).unwrap(), ["c"]);
        assert!(feed.changed_topics_since(8).unwrap().is_empty());
        assert!(feed.changed_topics_since(9).unwrap().is_empty());
    }

    #[test]
    fn user_watcher_ignores_unrelated_changes() {
        let feed = Feed::new(metadata(5));
        let mut users = feed.subscribe_users();
        feed.apply(6, vec![group("a")]);
        assert!(!users.has_changed().unwrap());
        let copy = Feed::new(metadata(6));
        let mut at_copy = copy.subscribe_users();
        feed.apply(7, vec![Change::User("u".to_owned(), None)]);
        assert!(copy.take(feed.since(6).unwrap()));
        assert_eq!((*users.borrow_and_update(), *at_copy.borrow_and_update()), (7, 7));
        copy.take(Update::Full(Arc::new(metadata(9))));
        assert_eq!(*at_copy.borrow_and_update(), 9);
    }

    #[test]
    fn watchers_are_notified_of_each_epoch() {
        let feed = Feed::new(metadata(5));
        let mut watcher = feed.subscribe();
        assert_eq!(*watcher.borrow_and_update(), 5);
        feed.apply(6, vec![group("a")]);
        assert!(watcher.has_changed().unwrap());
        assert_eq!(*watcher.borrow_and_update(), 6);
        feed.apply(6, vec![group("a")]);
        feed.take(Update::Full(Arc::new(metadata(6))));
        assert!(!watcher.has_changed().unwrap());
        feed.replace(metadata(3));
        assert_eq!(*watcher.borrow_and_update(), 3);
        assert_eq!(feed.read(|metadata| metadata.subscription_groups.len()), 0);
        assert!(matches!(feed.since(2), Some(Update::Full(_))), "the ring was cleared");
    }
}
