//! Reports the progress of consumer groups in the queues of a Raft group to admin tools.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::remoting::bodies::{self, ConsumeTimeSpan, OffsetWrapper};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::{CloneOffsetHeader, ConsumeTimeSpanHeader};
use flotilla_cluster_view::Broker;
use flotilla_errors::Failure;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_replica::{Replica, propose};
use flotilla_state::limits::OFFSETS_PER_COMMAND_MAX;
use flotilla_state::{Command, OffsetUpdate};
use flotilla_store::queue_index::InBucket;

use super::{members, partial_response};
use crate::requests::admin::GroupCall;
use crate::requests::scoped_group;

/// Serves a call about consumer groups.
pub async fn serve(broker: &Broker, replica: &Arc<Replica>, call: &GroupCall<'_>) -> Result<Bytes, Failure> {
    // Pending commits count as offsets. One would also restore an offset of a deleted consumer group.
    if !matches!(call, GroupCall::ClientIds(_) | GroupCall::Connections(_)) {
        OffsetCommits::read_barrier(replica).await?;
    }
    Ok(match *call {
        GroupCall::ClientIds(group) => members::list(replica, group).await?.to_bytes(),
        GroupCall::Connections(group) => members::confirm_online(&broker.clients, replica, group)
            .await?
            .to_bytes(),
        GroupCall::Progress { consumer_group, topics } => {
            let mut offsets = Vec::new();
            for topic in topics.split(';') {
                for queue in replica.state.queues_of(topic) {
                    if let Some(progress) = progress(replica, consumer_group, topic, queue)? {
                        offsets.push((broker.message_queue(topic, queue), progress));
                    }
                }
            }
            bodies::to_bytes(&offsets)
        }
        GroupCall::Topics(group) => {
            let offsets = replica.state.consumer_offsets_of(group).into_iter();
            bodies::to_bytes(&offsets.map(|(topic, ..)| topic).collect::<BTreeSet<_>>())
        }
        GroupCall::GroupsOfTopic(topic) => {
            let mut groups = replica.state.groups_of_topic(topic);
            groups.extend(replica.state.subscribers_of(topic));
            bodies::to_bytes(&groups)
        }
        GroupCall::Delete {
            consumer_group,
            clean_offsets,
        } => {
            let group = consumer_group.to_owned();
            propose::one(replica, &Command::ForgetSubscriptionGroup { group, clean_offsets }).await?;
            Bytes::new()
        }
    })
}

/// Returns a consumer group's progress in a queue, or `None` if the queue is not open here.
pub fn progress(replica: &Replica, group: &str, topic: &str, queue: u32) -> Result<Option<OffsetWrapper>, Failure> {
    let Some(bounds) = replica.state.queue_bounds(topic, queue) else {
        return Ok(None);
    };
    let consumer_offset = replica.state.consumer_offset(group, topic, queue).unwrap_or_default();
    // Tools subtract the two offsets, so a consumer in a gap is shown at its end.
    let gaps = replica.state.gaps(topic, queue, bounds.generation);
    let consumer_offset = gaps.at_or_after(consumer_offset);
    let last = match gaps.at_or_before(consumer_offset - 1) {
        last if last >= bounds.min_offset => store_time(replica, topic, queue, last)?,
        _ => None,
    };
    Ok(Some(OffsetWrapper {
        broker_offset: bounds.max_offset,
        consumer_offset,
        last_timestamp: last.unwrap_or_default(),
        pull_offset: consumer_offset,
    }))
}

/// Serves QUERY_CONSUME_TIME_SPAN: the range of store times in each queue, and a consumer group's progress within it.
pub async fn time_spans(
    broker: &Broker,
    replica: &Arc<Replica>,
    request: &RemotingCommand,
) -> Result<RemotingCommand, Failure> {
    let header = ConsumeTimeSpanHeader::decode(&request.fields)?;
    OffsetCommits::read_barrier(replica).await?;
    let mut spans = Vec::new();
    for queue in replica.state.queues_of(header.topic) {
        let Some(bounds) = replica.state.queue_bounds(header.topic, queue) else {
            continue;
        };
        let stored = replica
            .state
            .consumer_offset(header.consumer_group, header.topic, queue);
        let consumed = stored.unwrap_or_default();
        let next = store_time(replica, header.topic, queue, consumed)?;
        let gaps = replica.state.gaps(header.topic, queue, bounds.generation);
        let last = gaps.at_or_before(consumed - 1);
        spans.push(ConsumeTimeSpan {
            consume_time_stamp: store_time(replica, header.topic, queue, last)?.unwrap_or_default(),
            delay_time: next.map_or(0, |at| (broker.clock.now_ms() - at).max(0)),
            max_time_stamp: bounds.last_store_time.max(0),
            message_queue: broker.message_queue(header.topic, queue),
            // The ingress node fills this in, because it depends on all segments.
            min_time_stamp: 0,
        });
    }
    Ok(partial_response(request, &spans))
}

/// Returns the store time of the message at an offset, or of the next message in that segment. For a tiered message,
/// returns the time of the first one in its block, so that monitoring never waits for the bucket.
pub fn store_time(replica: &Replica, topic: &str, queue: u32, queue_offset: i64) -> Result<Option<i64>, Failure> {
    if queue_offset < 0 {
        return Ok(None);
    }
    match replica.state.locate(topic, queue, queue_offset, 1) {
        Ok(located) => Ok(located.first().map(|message| message.store_time)),
        Err(error) => match InBucket::block_of(&error) {
            Some(record) => Ok(Some(record.block.first_store_time)),
            None => Err(Failure::storage(&error)),
        },
    }
}

/// Serves CLONE_GROUP_OFFSET: copies one consumer group's offsets to another.
pub async fn clone_offsets(replica: &Arc<Replica>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = CloneOffsetHeader::decode(&request.fields)?;
    OffsetCommits::read_barrier(replica).await?;
    let wanted = |topic: &str| {
        header
            .topic
            .filter(|topic| !topic.is_empty())
            .is_none_or(|wanted| wanted == topic)
    };
    let offsets = replica.state.consumer_offsets_of(header.source).into_iter();
    let mut updates: Vec<OffsetUpdate> = offsets
        .filter(|(topic, ..)| wanted(topic))
        .map(|(topic, queue, offset)| OffsetUpdate {
            group: header.destination.to_owned(),
            topic,
            queue,
            offset,
        })
        .collect();
    let lite_topics: Vec<Arc<str>> = replica.state.with(|state| {
        let lite = state.topics.iter().filter(|topic| topic.config.is_lite());
        lite.map(|topic| topic.name.clone()).collect()
    });
    for topic in lite_topics.iter().filter(|topic| wanted(topic)) {
        for queue in replica.state.queues_of(topic) {
            updates.extend(
                replica
                    .state
                    .with(|state| cloned_light_offsets(state, &header, topic, queue))?,
            );
        }
    }
    for updates in updates.chunks(OFFSETS_PER_COMMAND_MAX) {
        propose::one(replica, &Command::UpdateConsumerOffsets(updates.to_vec())).await?;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Returns the source's offsets in the light queues of one queue, as those of the destination.
fn cloned_light_offsets(
    state: &flotilla_state::State,
    header: &CloneOffsetHeader<'_>,
    topic: &str,
    queue: u32,
) -> Result<Vec<OffsetUpdate>, Failure> {
    let cloned = state.light_queues_of(header.source, topic, queue).map(|name| {
        let source = scoped_group(header.source, topic, name)?;
        Ok(OffsetUpdate {
            group: scoped_group(header.destination, topic, name)?,
            topic: topic.to_owned(),
            queue,
            offset: state.consumer_offsets.get(&source, topic, queue).unwrap_or(0),
        })
    });
    cloned.collect()
}
