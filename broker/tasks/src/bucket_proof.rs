//! Proves that the bucket holds what the cluster relies on.
//!
//! A successful upload is no proof: this node's `storage.url` may name another place than that of the others, such as a
//! mount point without its volume, and a service may store damaged bytes. So a backup counts only after
//! [`confirm_bucket`], and messages leave the replicas only after [`confirm_object`]. Afterwards the leader keeps checking
//! that their objects are there.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::{Buf, Bytes};
use flotilla_bucket::storage::{Bucket, OWNER_OBJECT, StorageError};
use flotilla_cluster_view::OnReplica;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::Replica;
use flotilla_replica::tiers::BucketFindings;
use flotilla_store::machine::ObjectQuery;
use futures_util::TryStreamExt;
use futures_util::future::{BoxFuture, try_join_all};
use tracing::warn;

/// An object is read back in parts of this size, which bounds the memory.
const READ_BYTES: u64 = 8 << 20;
/// Object records that are read from the state at a time.
const PAGE_OBJECTS: usize = 1_000;
const CONCURRENT_READS: usize = 16;
const CHECKS_PER_DELETE_DELAY: u32 = 6;
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Maximum interval between checks while one fails or finds a topic incomplete.
const RECHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Returns the root of `storage.url`.
pub(crate) fn bucket(broker: &Broker) -> anyhow::Result<&Bucket> {
    let bucket = broker.bucket.as_ref();
    bucket.context("this node has no `storage.url`; give it the controllers' `storage` settings")
}

/// Fails unless this node reads the token that its controllers have written to the bucket.
pub(crate) async fn confirm_bucket(broker: &Arc<Broker>) -> anyhow::Result<()> {
    let (bucket, cluster_id) = (
        bucket(broker)?,
        broker.metadata.read(|metadata| metadata.cluster.id.clone()),
    );
    let name = format!("{cluster_id}/{OWNER_OBJECT}");
    let token = match bucket.get(&name).await {
        Err(error) if error.is_missing() => bail!(
            "{} does not exist here, so this node does not see the controllers' bucket; check its `storage` settings and \
             mounts, and run `flotilla storage check`",
            bucket.url_of(&name)
        ),
        token => String::from_utf8_lossy(&token?).trim().to_owned(),
    };
    let is_foreign = || {
        broker
            .metadata
            .read(|metadata| metadata.storage.is_foreign(Some(&token)))
    };
    if is_foreign() {
        // The token may be newer than this node's metadata.
        topic_changes::catch_up(broker).await;
    }
    let url = bucket.url_of(&name);
    ensure!(
        !is_foreign(),
        "{url} was not written by this cluster; `flotilla storage status` says what to do"
    );
    Ok(())
}

/// Fails unless the controllers' bucket returns exactly `parts` for this object.
pub(crate) async fn confirm_object(broker: &Arc<Broker>, name: &str, parts: Vec<Bytes>) -> anyhow::Result<()> {
    confirm_bucket(broker).await?;
    let (bucket, bytes) = (bucket(broker)?, parts.iter().map(|part| part.len() as u64).sum());
    let (mut offset, mut read) = (0, Bytes::new());
    for mut part in parts {
        while !part.is_empty() {
            if read.is_empty() {
                read = bucket.get_range(name, offset..(offset + READ_BYTES).min(bytes)).await?;
                offset += read.len() as u64;
            }
            let common = read.len().min(part.len());
            let is_equal = common > 0 && read[..common] == part[..common];
            ensure!(
                is_equal,
                "{} differs from what was uploaded; check the storage",
                bucket.url_of(name)
            );
            read.advance(common);
            part.advance(common);
        }
    }
    Ok(())
}

/// Checks the tiered topics.
pub struct TieredCheck;

impl Task<OnReplica> for TieredCheck {
    const SCHEDULE: Schedule = Schedule::every(RECHECK_INTERVAL_MAX, "tiered-check")
        .on_leader()
        .during_restore()
        .quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let interval = (broker.settings.storage.delete_delay() / CHECKS_PER_DELETE_DELAY).max(CHECK_INTERVAL_MIN);
        let recheck = Next::After(interval.min(RECHECK_INTERVAL_MAX));
        match check_topics(broker, replica).await {
            Ok(incomplete) if incomplete.is_empty() => Ok(Next::After(interval)),
            Ok(_) => Ok(recheck),
            Err(error) => recheck.despite([error.context("failed to check tiered topics")]),
        }
    }

    fn suspend(&mut self, scope: &OnReplica) {
        *scope.replica.bucket_findings.lock() = BucketFindings::default();
    }
}

/// Returns the result of the last [`check_topics`], or of a first one.
pub async fn incomplete_topics(broker: &Broker, replica: &Replica) -> anyhow::Result<Vec<String>> {
    // Only a leader repeats the check.
    ensure!(replica.group.is_leader(), "{} has no leader here", replica.name);
    let known = replica.bucket_findings.lock().incomplete.clone();
    match known {
        Some(incomplete) => Ok(incomplete),
        None => check_topics(broker, replica).await,
    }
}

/// Compares the state with the bucket. Returns, for each topic with an unreadable object, the reason and what to do.
pub fn check_topics<'a>(broker: &'a Broker, replica: &'a Replica) -> BoxFuture<'a, anyhow::Result<Vec<String>>> {
    Box::pin(async move {
        // A new leader may not have applied its log yet, and would overlook the newest objects.
        replica.group.read_index().await?;
        let is_restored = replica.bucket_findings.lock().incomplete.is_none() && broker.directory.suspends_retention();
        let (mut incomplete, mut unproven_from) = (Vec::new(), BTreeMap::new());
        for topic in replica.state.tiered_topics() {
            // One archived object suggests more, which stay when an operator puts back the one that the error names.
            let known = replica.bucket_findings.lock().unproven_from.get(&topic.id).copied();
            let all_from = known.or(is_restored.then_some(0)).unwrap_or(u64::MAX);
            if let Some((log_index, error)) = find_unreadable(broker, replica, topic.id, all_from).await? {
                unproven_from.insert(topic.id, log_index);
                incomplete.push(format!(
                    "tiered messages of topic {} cannot be read: {error}; put the object back, or correct storage.url",
                    topic.name
                ));
            }
        }
        replica.bucket_findings.lock().unproven_from = unproven_from;
        let before = replica
            .bucket_findings
            .lock()
            .incomplete
            .replace(incomplete.clone())
            .unwrap_or_default();
        for reason in incomplete.iter().filter(|reason| !before.contains(reason)) {
            warn!(group = replica.name, "{reason}");
        }
        Ok(incomplete)
    })
}

/// Reads those objects of a topic that a listing lacks, those from the log index `all_from` on, and the oldest one, which a
/// lifecycle rule would archive first. Returns the last log index of the first unreadable one, and its error.
async fn find_unreadable(
    broker: &Broker,
    replica: &Replica,
    topic: u32,
    all_from: u64,
) -> anyhow::Result<Option<(u64, StorageError)>> {
    let objects_from = |from, max| replica.read_state(move |state| state.objects(topic, &ObjectQuery::From(from), max));
    // By directory. A restored cluster also has objects in those of earlier clusters.
    let mut listings: BTreeMap<String, HashSet<String>> = BTreeMap::new();
    let mut from = 0;
    loop {
        let (page, mut suspects) = (objects_from(from, PAGE_OBJECTS).await?, Vec::new());
        for object in &page {
            let (directory, _) = object.name.rsplit_once('/').unwrap_or_default();
            if !listings.contains_key(directory) {
                let names = bucket(broker)?.list(directory).map_ok(|listed| listed.name);
                listings.insert(directory.to_owned(), names.try_collect().await?);
            }
            if object.last_log_index >= all_from || from == 0 || !listings[directory].contains(&object.name) {
                suspects.push(object);
            }
            from = object.last_log_index + 1;
        }
        for objects in suspects.chunks(CONCURRENT_READS) {
            let bucket = bucket(broker)?;
            let reads: Vec<_> = objects.iter().map(|object| bucket.unreadable(&object.name)).collect();
            for (object, error) in objects.iter().zip(try_join_all(reads).await?) {
                // It may have expired meanwhile.
                if error.is_some() && objects_from(object.last_log_index, 1).await?.contains(object) {
                    return Ok(error.map(|error| (object.last_log_index, error)));
                }
            }
        }
        if page.len() < PAGE_OBJECTS {
            return Ok(None);
        }
    }
}
