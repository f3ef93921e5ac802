//! Decides whether a source queue is still the one that was copied.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::properties;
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

/// Compares the queue `from`, which ends at `source_end`, with its copy here, which was mirrored up to `end`.
pub(crate) async fn compare(
    broker: &Arc<Broker>,
    source: &Source,
    (topic, queue): (&str, u32),
    from: &SourceQueue,
    end: i64,
    source_end: i64,
) -> Result<Comparison, Failure> {
    let diverged = |what: String| {
        Comparison::Diverged(format!(
            "{from} in topic {topic} {what}: the source lost messages, or its topic was created again"
        ))
    };
    if source_end < end {
        return Ok(diverged(format!(
            "ends at offset {source_end}, but was copied up to {end}"
        )));
    }
    if end == 0 {
        return Ok(Comparison::Continues);
    }
    let last = end - 1;
    let pull = |queue| Pull {
        group: PULL_GROUP,
        topic,
        queue,
        offset: last,
        max: 1,
        wait: Duration::ZERO,
    };
    let own_queue = SourceQueue {
        broker_name: broker.queue_name(),
        queue_id: queue,
    };
    let ours = Pulled::of((broker.as_client.request)(broker, pull(&own_queue).request()).await?)?;
    let Some(ours) = ours.messages.first().filter(|message| message.offset == last) else {
        return Ok(Comparison::Continues);
    };
    let theirs = source.pull(pull(from)).await?;
    Ok(match theirs.messages.first() {
        Some(theirs) if theirs.offset > last || is_same(ours, theirs)? => Comparison::Continues,
        None if theirs.next > last => Comparison::Continues,
        None if theirs.next == last => Comparison::Undecided,
        _ => diverged(format!("has another message at offset {last}")),
    })
}

fn is_same(ours: &SourceMessage, theirs: &SourceMessage) -> Result<bool, SourceError> {
    let (ours, theirs) = (ours.view()?, theirs.view()?);
    let keys = [ours.properties, theirs.properties].map(|all| properties::get(all, properties::UNIQUE_KEY));
    Ok(ours.born_timestamp == theirs.born_timestamp && ours.body == theirs.body && keys[0] == keys[1])
}
