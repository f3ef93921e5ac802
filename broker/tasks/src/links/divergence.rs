//! Decides whether a source queue is still the one that was copied.

use std::sync::Arc;

use flotilla_api::{message, names, properties};
use flotilla_cluster_view::links::message::SourceMessage;
use flotilla_cluster_view::links::source::{Pull, Source, SourceError, pull_group};
use flotilla_cluster_view::{Broker, Origin};
use flotilla_controller::link::SourceQueue;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::leader::cutover::QueueOffset;
use flotilla_leader_requests::leader::pull_route;
use flotilla_leader_requests::queue_offsets;
use flotilla_leader_requests::requests::admin::{KeyQuery, UNIQUE_KEY_MESSAGES_MAX};
use flotilla_leader_requests::requests::offsets::QueueBound;
use flotilla_leader_requests::requests::pull::PullRequest;
use flotilla_request_handlers::aggregate;

use super::pull::{own_pulled, pull_at};

/// How far the clocks of the two clusters may differ.
const CLOCKS_APART_MS: i64 = 60_000;

#[derive(Debug)]
pub(crate) enum Comparison {
    /// The source has the last message that was copied, or either side's retention has removed that.
    Continues,
    /// The source does not serve that message just now.
    Undecided,
    Diverged(String),
}

/// Distinguishes messages at the same offset.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub offset: i64,
    born_timestamp: i64,
    body_crc: u32,
    unique_key: Option<String>,
}

impl Fingerprint {
    pub fn of(message: &SourceMessage) -> Result<Self, SourceError> {
        let view = message.view()?;
        Ok(Self {
            offset: message.offset,
            born_timestamp: view.born_timestamp,
            // Some clients leave the stored checksum at 0.
            body_crc: message::body_crc(view.body),
            unique_key: properties::get(view.properties, properties::UNIQUE_KEY).map(str::to_owned),
        })
    }
}

/// Compares the queue `from`, which ends at `source_end`, with its copy here, which was mirrored up to `end`.
pub(crate) async fn compare(
    broker: &Arc<Broker>,
    source: &Source,
    (topic, queue): (&str, u32),
    from: &SourceQueue,
    end: i64,
    source_end: i64,
) -> Result<Comparison, Failure> {
    if source_end < end {
        return Ok(ends_early(topic, from, source_end, end));
    }
    if end == 0 {
        return Ok(Comparison::Continues);
    }
    let last = end - 1;
    let failure_of = |error: SourceError| match error.is_failed_read() {
        true => Failure::new(ErrorKind::ReadFailed, error.to_string()),
        false => error.into(),
    };
    // A pull that waits would return nothing at a follower that lags. This one asks the leader then.
    let pull = PullRequest::internal(names::TOOLS_CONSUMER, topic, queue, last, 1);
    let ours = own_pulled(pull_route::read(broker, pull).await?)?;
    match ours.messages.first().filter(|message| message.offset == last) {
        Some(ours) => find(source, topic, from, &Fingerprint::of(ours)?)
            .await
            .map_err(failure_of),
        None => Ok(Comparison::Continues),
    }
}

/// Returns whether each queue of the source is known to continue its mirror here.
pub(super) async fn continues(
    broker: &Arc<Broker>,
    source: &Source,
    topic: &str,
    queues: &[SourceQueue],
) -> Result<bool, Failure> {
    for (from, queue) in queues.iter().zip(0..) {
        let end = queue_offsets::bound(broker, topic, queue, QueueBound::End).await?;
        let source_end = source.max_offset(topic, from).await?;
        if !matches!(
            compare(broker, source, (topic, queue), from, end, source_end).await?,
            Comparison::Continues
        ) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Like [`compare`], for a queue whose messages before `next` were appended here with new offsets.
pub(crate) async fn compare_appended(
    broker: &Arc<Broker>,
    source: &Source,
    (topic, queue): (&str, u32),
    from: &SourceQueue,
    next: i64,
    source_end: i64,
) -> Result<Comparison, Failure> {
    if source_end < next {
        return Ok(ends_early(topic, from, source_end, next));
    }
    let last = next - 1;
    let theirs = source.pull(pull_one(topic, from, last)).await?;
    let theirs = theirs.messages.first().filter(|message| message.offset == last);
    // Compaction may have removed the copy.
    let is_compacted = (broker.directory.topic(topic)).is_some_and(|topic| topic.config.is_compacted());
    let Some(theirs) = theirs.filter(|_| !is_compacted) else {
        return Ok(Comparison::Continues);
    };
    let Some(key) = Fingerprint::of(theirs)?.unique_key else {
        return Ok(Comparison::Continues);
    };
    // The first search usually avoids the bucket. The second does not depend on the source's clock.
    for since_ms in [theirs.store_time - CLOCKS_APART_MS, 0] {
        let found = find_by_unique_key(broker, topic, &key, since_ms).await?;
        if found.first.is_some() || found.is_partial {
            return Ok(Comparison::Continues);
        }
    }
    // A copy is newer than its original, so retention cannot have removed it while an older message is left.
    let is_provable = queue_offsets::bound(broker, topic, queue, QueueBound::First).await? == 0
        || (0..theirs.store_time - CLOCKS_APART_MS)
            .contains(&queue_offsets::bound(broker, topic, queue, QueueBound::FirstStoreTime).await?);
    Ok(match is_provable {
        true => diverged(topic, from, &format!("has another message at offset {last}")),
        false => Comparison::Continues,
    })
}

pub(crate) struct KeySearch {
    /// The oldest message with the key.
    pub first: Option<QueueOffset>,
    /// Whether some tiered messages were not searched.
    pub is_partial: bool,
}

/// Searches a topic of this cluster.
pub(crate) async fn find_by_unique_key(
    broker: &Arc<Broker>,
    topic: &str,
    key: &str,
    since_ms: i64,
) -> Result<KeySearch, Failure> {
    let known = broker.directory.topic(topic).ok_or_else(|| Failure::no_topic(topic))?;
    let query = KeyQuery {
        topic,
        key,
        by_tag: false,
        stored: since_ms..=i64::MAX,
        messages_max: UNIQUE_KEY_MESSAGES_MAX,
    };
    let (groups, origin) = (broker.directory.groups_of(&known), Origin::local(broker));
    let parts = aggregate::group_responses(broker, groups, &query, &origin).await?;
    let found = parts.iter().flat_map(|part| message::records(&part.body)).flatten();
    let first = found
        .filter(|found| properties::get(found.properties, properties::UNIQUE_KEY) == Some(key))
        .min_by_key(|found| found.store_timestamp);
    Ok(KeySearch {
        first: first.map(|found| (topic.to_owned(), found.queue, found.queue_offset)),
        is_partial: parts.iter().any(|part| part.is_partial),
    })
}

/// Looks in the queue `from` for the last message that was copied.
pub(super) async fn find(
    source: &Source,
    topic: &str,
    from: &SourceQueue,
    copied: &Fingerprint,
) -> Result<Comparison, SourceError> {
    let last = copied.offset;
    let theirs = source.pull(pull_one(topic, from, last)).await?;
    Ok(match theirs.messages.first() {
        Some(theirs) if theirs.offset > last || Fingerprint::of(theirs)? == *copied => Comparison::Continues,
        None if theirs.next > last => Comparison::Continues,
        None if theirs.next == last => Comparison::Undecided,
        _ => diverged(topic, from, &format!("has another message at offset {last}")),
    })
}

fn pull_one<'a>(topic: &'a str, queue: &'a SourceQueue, offset: i64) -> Pull<'a> {
    Pull {
        max: 1,
        ..pull_at(pull_group(topic), topic, queue, offset)
    }
}

fn ends_early(topic: &str, from: &SourceQueue, source_end: i64, end: i64) -> Comparison {
    diverged(
        topic,
        from,
        &format!("ends at offset {source_end}, but was copied up to {end}"),
    )
}

fn diverged(topic: &str, from: &SourceQueue, what: &str) -> Comparison {
    Comparison::Diverged(format!(
        "{from} in topic {topic} {what}: the source lost messages, or its topic was created again"
    ))
}
