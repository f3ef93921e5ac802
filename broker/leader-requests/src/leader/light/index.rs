//! Queries the index of light queues. Its records stay with their segment, so the owner of a queue that has moved also
//! queries the leaders of the earlier segments.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use flotilla_cluster_view::leader_call::call_each;
use flotilla_errors::Failure;
use flotilla_state::light;
use flotilla_store::machine::{LightExtent, LightLookup, LightQuery};

use super::LedTopic;
use crate::requests::light::{Description, InTopic, calls};

/// Maximum consumer groups and subscribers in a description.
const DESCRIBED_MAX: usize = 1_000;

/// Queries the segments in this Raft group.
pub(super) async fn local(topic: LedTopic<'_>, queue: u32, query: LightQuery) -> Result<Vec<LightExtent>, Failure> {
    let found = topic.replica.state.light_queues(topic.name, queue, query).await;
    found.map_err(|error| Failure::storage(&error))
}

/// Queries the earlier segments that other Raft groups hold. A name occurs once for each that has messages of it.
pub(super) async fn elsewhere(
    topic: LedTopic<'_>,
    queue: u32,
    query: &LightQuery,
) -> Result<Vec<LightExtent>, Failure> {
    let broker = topic.broker;
    let segments = broker.directory.segments(topic.name, queue);
    let mut groups: BTreeSet<u16> = segments.iter().map(|segment| segment.group).collect();
    groups.remove(&topic.replica.number);
    let query = query.clone();
    let parts = call_each(broker, groups, InTopic(topic.name, calls::LocalIndex { queue, query })).await?;
    Ok(parts.concat())
}

/// Queries all segments of a queue that is open here. The result is sorted by name.
pub(super) async fn whole(topic: LedTopic<'_>, queue: u32, query: LightQuery) -> Result<Vec<LightExtent>, Failure> {
    topic.check_open(queue)?;
    let max = match &query {
        LightQuery::Page { max, .. } => *max,
        LightQuery::Names(lookups) => lookups.len(),
    };
    let mut parts = elsewhere(topic, queue, &query).await?;
    parts.extend(local(topic, queue, query).await?);
    let mut merged: BTreeMap<String, LightExtent> = BTreeMap::new();
    for part in parts {
        match merged.entry(part.name.clone()) {
            Entry::Occupied(mut known) => known.get_mut().merge(part),
            Entry::Vacant(free) => {
                free.insert(part);
            }
        }
    }
    Ok(merged.into_values().take(max).collect())
}

/// Returns the extent of one light queue, if it has messages.
pub(super) async fn one(topic: LedTopic<'_>, queue: u32, lookup: LightLookup) -> Result<Option<LightExtent>, Failure> {
    Ok(whole(topic, queue, LightQuery::Names(vec![lookup])).await?.pop())
}

pub(super) async fn describe(topic: LedTopic<'_>, queue: u32, name: &str) -> Result<Description, Failure> {
    let (state, sessions) = (&topic.replica.state, &topic.broker.clients.light_sessions);
    let offsets = state.with(|state| state.light_consumers(topic.name, queue, name, DESCRIBED_MAX));
    let lookup = LightLookup {
        count_from: offsets.iter().map(|(_, offset)| *offset).chain([0]).collect(),
        ..LightLookup::of(name)
    };
    let extent = one(topic, queue, lookup).await?;
    let count = |index: usize| extent.as_ref().and_then(|extent| extent.counts.get(index).copied());
    // A pop skips the messages of other light queues, so its offset can be past this one's end.
    let end = extent.as_ref().map_or(i64::MAX, |extent| extent.last + 1);
    let messages = count(offsets.len()).unwrap_or(0);
    let consumers = offsets.into_iter().enumerate();
    let consumers = consumers.map(|(index, (group, offset))| (group, offset.min(end), count(index).unwrap_or(0)));
    let consumers = consumers.collect();
    Ok(Description {
        extent,
        messages,
        consumers,
        subscribers: sessions.subscribers_of(topic.replica.number, topic.name, name, DESCRIBED_MAX),
    })
}

/// Returns the number of unacknowledged messages of a consumer group in each of these light queues that has messages.
pub(super) async fn lags(
    topic: LedTopic<'_>,
    queue: u32,
    consumer_group: &str,
    names: &[String],
) -> Result<Vec<(String, u64)>, Failure> {
    let lookup = |name: &String| {
        let group = light::scoped(consumer_group, name);
        let offset = topic.replica.state.consumer_offset(&group, topic.name, queue);
        LightLookup {
            count_from: vec![offset.unwrap_or(0)],
            ..LightLookup::of(name)
        }
    };
    let query = LightQuery::Names(names.iter().map(lookup).collect());
    let found = whole(topic, queue, query).await?.into_iter();
    Ok(found.map(|extent| (extent.name, extent.counts.iter().sum())).collect())
}
