//! Decides whether a source queue is still the one that was copied.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::{message, properties};
use flotilla_base::error::Failure;
use flotilla_cluster::context::Broker;
use flotilla_cluster::links::message::SourceMessage;
use flotilla_cluster::links::source::{PULL_GROUP, Pull, Pulled, Source, SourceError};
use flotilla_controller::link::SourceQueue;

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
        let what = format!("ends at offset {source_end}, but was copied up to {end}");
        return Ok(diverged(topic, from, &what));
    }
    if end == 0 {
        return Ok(Comparison::Continues);
    }
    let last = end - 1;
    let own_queue = SourceQueue {
        broker_name: broker.queue_name(),
        queue_id: queue,
    };
    let ours = (broker.as_client.request)(broker, pull_one(topic, &own_queue, last).request());
    let ours = Pulled::of(ours.await?)?;
    match ours.messages.first().filter(|message| message.offset == last) {
        Some(ours) => Ok(find(source, topic, from, &Fingerprint::of(ours)?).await?),
        None => Ok(Comparison::Continues),
    }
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
        group: PULL_GROUP,
        topic,
        queue,
        offset,
        max: 1,
        wait: Duration::ZERO,
    }
}

fn diverged(topic: &str, from: &SourceQueue, what: &str) -> Comparison {
    Comparison::Diverged(format!(
        "{from} in topic {topic} {what}: the source lost messages, or its topic was created again"
    ))
}
