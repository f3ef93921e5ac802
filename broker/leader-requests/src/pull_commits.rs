//! Stores the consumer offsets that pulls carry, after those pulls have returned.
//!
//! A commit takes a round of replication, and a consumer that waited for it in every pull would fall behind. So the client's node
//! merges these offsets ([`flotilla_connected_clients::deferred_offsets`]), and stores them every [`INTERVAL_MS`].

use std::sync::{Arc, Weak};
use std::time::Duration;

use flotilla_cluster_view::{Broker, Origin};
use flotilla_connected_clients::deferred_offsets::{Deferral, DeferredKey};
use flotilla_controller::features::Feature;
use futures_util::StreamExt;
use tokio::time::sleep;
use tracing::debug;

use crate::forward::{self, Idempotency};
use crate::requests::offsets::{CommitOutcome, OffsetCommit, OffsetKey};

/// All nodes store their offsets at multiples of this, so that they share a log entry.
const INTERVAL_MS: u64 = 200;
/// A queue leaves the table after this many intervals without a new offset.
const IDLE_INTERVALS: u32 = 10;
/// Commits in flight while offsets are stored early.
const CONCURRENT_COMMITS_MAX: usize = 256;

/// Records the offset of a pull if it is ahead of the stored one. Waits only if the stored one is unknown or being reset, the
/// table is full, or the feature level is too low.
pub async fn record(broker: &Arc<Broker>, key: OffsetKey<'_>, offset: i64, origin: &Origin) {
    let OffsetKey {
        consumer_group,
        topic,
        queue,
        ..
    } = key;
    let replica = broker.replica_of(key.owner());
    let state = replica.as_ref().map(|replica| &replica.state);
    let known = state.and_then(|state| state.consumer_offset(consumer_group, topic, queue));
    if known >= Some(offset) {
        return;
    }
    // An offset from before a reset must reach the leader while the reset is pending, so that it is ignored.
    let may_defer = broker.directory.allows(Feature::DeferredOffsets)
        && state.is_none_or(|state| state.reset(consumer_group, topic, queue).is_none());
    if may_defer && defer(broker, key, known, offset) {
        return;
    }
    // Boxed, because this rare path must not enlarge the future of every pull.
    if Box::pin(commit(broker, &OffsetCommit::new(key, offset), origin)).await && may_defer {
        defer(broker, key, Some(offset), offset);
    }
}

/// Stores the deferred offset of a queue now.
pub async fn flush(broker: &Arc<Broker>, key: OffsetKey<'_>) {
    if let Some(key) = table_key(broker, key) {
        Box::pin(store(broker, &key, true)).await;
    }
}

/// Stores the deferred offsets of a consumer group now, or those of all groups.
pub async fn flush_all(broker: &Arc<Broker>, consumer_group: Option<&str>) {
    let keys = futures_util::stream::iter(broker.clients.deferred_offsets.keys(consumer_group));
    let stored = |key: DeferredKey| async move { store(broker, &key, true).await };
    Box::pin(keys.for_each_concurrent(CONCURRENT_COMMITS_MAX, stored)).await;
}

/// Keeps the offsets of earlier pulls from overwriting a commit. Call it before that commit is forwarded.
pub async fn supersede(broker: &Broker, commit: &OffsetCommit<'_>) {
    let key = table_key(broker, commit.key);
    if let Some(turn) = key.and_then(|key| broker.clients.deferred_offsets.supersede(&key, commit.offset)) {
        drop(turn.lock().await);
    }
}

/// Returns `None` for an unknown topic, and for a light queue, whose pulls carry no offsets.
fn table_key(broker: &Broker, key: OffsetKey<'_>) -> Option<DeferredKey> {
    let topic = broker
        .directory
        .topic(key.topic)
        .filter(|_| key.light_queue.is_none())?;
    Some(DeferredKey {
        consumer_group: key.consumer_group.to_owned(),
        topic: key.topic.to_owned(),
        topic_id: topic.id,
        queue: key.queue,
    })
}

/// Returns whether the offset will be stored later.
fn defer(broker: &Arc<Broker>, key: OffsetKey<'_>, known: Option<i64>, offset: i64) -> bool {
    let Some(key) = table_key(broker, key) else {
        return false;
    };
    let deferral = broker.clients.deferred_offsets.defer(&key, known, offset);
    if deferral == Deferral::Added {
        tokio::spawn(store_until_idle(
            Arc::downgrade(broker),
            key,
            until_next_interval(broker),
        ));
    }
    deferral != Deferral::Refused
}

fn until_next_interval(broker: &Broker) -> Duration {
    Duration::from_millis(INTERVAL_MS - broker.clock.now_ms().unsigned_abs() % INTERVAL_MS)
}

/// Does not keep a stopped node alive while it sleeps.
async fn store_until_idle(broker: Weak<Broker>, key: DeferredKey, mut delay: Duration) {
    let mut idle = 0;
    loop {
        sleep(delay).await;
        let Some(broker) = broker.upgrade() else { return };
        let offsets = &broker.clients.deferred_offsets;
        idle = if offsets.turn(&key).is_some() { 0 } else { idle + 1 };
        if idle >= IDLE_INTERVALS && offsets.remove_if_idle(&key) {
            return;
        }
        Box::pin(store(&broker, &key, false)).await;
        delay = until_next_interval(&broker);
    }
}

/// Makes one attempt to store a deferred offset. Unless it `is_urgent`, it waits at the leader to share a log entry.
async fn store(broker: &Arc<Broker>, key: &DeferredKey, is_urgent: bool) {
    let offsets = &broker.clients.deferred_offsets;
    let Some(turn) = offsets.turn(key) else { return };
    let _turn = turn.lock().await;
    let Some(advance) = offsets.begin(key) else { return };
    let request = OffsetCommit {
        replaces: Some(advance.from),
        is_one_way: !is_urgent,
        ..OffsetCommit::new(OffsetKey::new(&key.consumer_group, &key.topic, key.queue), advance.to)
    };
    let is_same_topic = (broker.directory.topic(&key.topic)).is_some_and(|topic| topic.id == key.topic_id);
    let is_stored = is_same_topic && commit(broker, &request, &Origin::local(broker)).await;
    offsets.finish(key, is_stored);
}

/// Returns whether the offset is stored. Every pull repeats it, so a failure is only logged.
async fn commit(broker: &Arc<Broker>, commit: &OffsetCommit<'_>, origin: &Origin) -> bool {
    let idempotency = match commit.replaces {
        Some(_) => Idempotency::Idempotent,
        None => Idempotency::NonIdempotent,
    };
    let key = commit.key;
    let outcome = forward::to_owner(broker, key.owner(), commit, origin, idempotency).await;
    if let Err(failure) = &outcome {
        debug!(
            consumer_group = key.consumer_group,
            topic = key.topic,
            queue = key.queue,
            ?failure,
            "failed to store the consumer offset of a pull"
        );
    }
    outcome == Ok(CommitOutcome::Done)
}
