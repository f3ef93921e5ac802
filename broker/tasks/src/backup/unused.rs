//! Tells the leading controller which objects with tiered messages a Raft group will never read again.
//!
//! An object that the state lacks may belong to an upload in progress. But its offload applies only while the object's
//! first message is local, so the object is unused for good once that message is tiered or removed.
//!
//! That does not hold for an object from before a recovery: the lost replicas may have tiered messages that the survivor
//! never had. Such an *orphan* may be their last copy, so it stays until its topic's retention time has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use flotilla_cluster_view::Broker;
use flotilla_replica::Replica;
use flotilla_replica::tiers::name::ObjectName;
use flotilla_store::machine::{ObjectQuery, StateReader, TieredTopic};
use tracing::warn;

/// Returns the unused ones of these objects. `cluster_id` is this cluster's.
pub async fn select(replica: &Replica, cluster_id: String, names: Vec<String>) -> anyhow::Result<Vec<String>> {
    replica.group.read_index().await?;
    let unused = replica.read_state(move |state| {
        let parsed = names.iter().filter_map(|text| ObjectName::parse(text));
        let uids: BTreeSet<u64> = parsed.map(|name| name.uid).collect();
        // Also those that are not tiered now: they may be again by the time an upload ends.
        let topics = state.topics_where(|_, topic| uids.contains(&topic.uid)).into_iter();
        let topics: BTreeMap<u64, TieredTopic> = topics.map(|topic| (topic.uid, topic)).collect();
        let mut unused = Vec::new();
        for text in names {
            if !may_be_used(state, &topics, &cluster_id, &text)? {
                unused.push(text);
            }
        }
        Ok(unused)
    });
    Ok(unused.await?)
}

/// Removes the orphans from `unused`, and records them for the metrics.
pub fn without_orphans(
    broker: &Broker,
    replica: &Replica,
    mut unused: Vec<String>,
    before_recovery: &BTreeMap<String, u64>,
) -> Vec<String> {
    let default_ms = broker.retention().ms;
    let retention_ms: BTreeMap<u64, u64> = broker.metadata.read(|metadata| {
        let topics = metadata.topics.values();
        topics
            .map(|topic| (topic.id, topic.config.kept_for_ms(default_ms)))
            .collect()
    });
    let now_ms = if replica.clock.allows_expiry() {
        replica.clock.now_ms().unsigned_abs()
    } else {
        0
    };
    let is_orphan = |text: &String| {
        let kept_ms = ObjectName::parse(text).and_then(|name| retention_ms.get(&name.uid));
        let times = before_recovery.get(text).zip(kept_ms);
        times.is_some_and(|(uploaded_ms, kept_ms)| now_ms < uploaded_ms.saturating_add(*kept_ms))
    };
    let orphans = &mut replica.bucket_findings.lock().orphans;
    for name in unused.extract_if(.., |name| is_orphan(name)) {
        if orphans.insert(name.clone()) {
            warn!(
                group = replica.name,
                object = name,
                "keeping an object that no queue refers to since a recovery"
            );
        }
    }
    for name in &unused {
        orphans.remove(name);
    }
    unused
}

fn may_be_used(
    state: &StateReader,
    topics: &BTreeMap<u64, TieredTopic>,
    cluster_id: &str,
    text: &str,
) -> io::Result<bool> {
    let Some(name) = ObjectName::parse(text) else {
        return Ok(true);
    };
    let topic = topics.get(&name.uid);
    let Some(topic) = topic.filter(|topic| topic.first_log_index <= name.last_log_index) else {
        return Ok(false);
    };
    // In this order, because the offload may be applied between the two reads.
    if name.cluster_id == cluster_id && name.first_log_index > state.tiered_to(topic.id)? {
        return Ok(true);
    }
    let recorded = state.objects(topic.id, &ObjectQuery::From(name.last_log_index), 1)?;
    Ok(recorded.iter().any(|object| object.name == text))
}
