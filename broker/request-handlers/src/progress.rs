//! Handles admin requests about consumer progress beyond GET_CONSUME_STATS: progress by time (303), all groups of a
//! node (317), the topics and subscriptions of a group (343, 345), and cloning offsets from another group (314).
//!
//! Per-broker requests (317, 43) cover the queues that this node leads; the others cover all queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_api::remoting::bodies::{
    self, ConsumeStats, ConsumeStatsList, ConsumeTimeSpan, ConsumeTimeSpans, ConsumerOffsets, QuerySubscription,
    TopicList,
};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::{CloneOffsetHeader, ConsumeTimeSpanHeader, GroupHeader};
use flotilla_cluster_view::envelopes::body_of;
use flotilla_cluster_view::{Broker, Origin, store_host};
use flotilla_errors::{Failure, check_group};
use flotilla_leader_requests::leader::cutover::{AllPops, PopProgress};
use flotilla_leader_requests::leader::progress::progress;
use flotilla_leader_requests::queue_offsets;
use flotilla_leader_requests::requests::offsets::QueueBound;
use flotilla_replica::Replicas;
use flotilla_replica::offset_commits::OffsetCommits;
use futures_util::future::join_all;
use serde::Serialize;

use super::topic_admin::EXACT_FIELD;
use super::{aggregate, consumer_stats};
use crate::{leaders, route};

/// Handles QUERY_CONSUME_TIME_SPAN: the range of store times in each queue, and the consumer group's progress within
/// it. Tools concatenate the results of all brokers.
pub async fn time_spans(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = ConsumeTimeSpanHeader::decode(&request.fields)?;
    let topic = broker
        .directory
        .topic(header.topic)
        .ok_or_else(|| Failure::no_topic(header.topic))?;
    let mut spans = Vec::new();
    if route::reports_totals(broker) {
        let parts: Vec<Vec<ConsumeTimeSpan>> =
            aggregate::from_groups_untyped(broker, topic.groups(), request, origin).await?;
        spans.extend(parts.into_iter().flatten());
    }
    for span in &mut spans {
        let queue = u32::try_from(span.message_queue.queue).unwrap_or_default();
        span.min_time_stamp = queue_offsets::bound(broker, header.topic, queue, QueueBound::FirstStoreTime)
            .await?
            .max(0);
    }
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(ConsumeTimeSpans { spans }.to_bytes()))
}

/// Handles GET_BROKER_CONSUME_STATS: every consumer group with offsets in the queues that this node leads.
pub async fn broker_consume_stats(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let mut table: BTreeMap<String, BTreeMap<String, ConsumeStats>> = BTreeMap::new();
    let mut total_diff = 0;
    for replica in broker.replicas.leading() {
        OffsetCommits::read_barrier(&replica).await?;
        let groups = replica
            .state
            .with(|state| state.consumer_offsets.groups().map(str::to_owned).collect::<Vec<_>>());
        for group in groups {
            for (topic, queue, _) in replica.state.consumer_offsets_of(&group) {
                if let Some(progress) = progress(&replica, &group, &topic, queue)? {
                    let generation = replica.state.generation(&topic, queue).unwrap_or_default();
                    let gaps = replica.state.gaps(&topic, queue, generation);
                    total_diff += gaps.count(progress.consumer_offset..progress.broker_offset);
                    let topics = table.entry(group.clone()).or_default();
                    let stats = topics.entry(topic.clone()).or_default();
                    stats.offsets.push((broker.message_queue(&topic, queue), progress));
                }
            }
        }
    }
    let body = ConsumeStatsList {
        broker_address: store_host(broker).to_string(),
        total_diff,
        groups: table
            .into_iter()
            .map(|(group, topics)| (group, topics.into_values().collect()))
            .collect(),
    };
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// Handles GET_ALL_CONSUMER_OFFSET: the consumer offsets of the queues that this node leads. A link also gets
/// [`AllPops`].
pub async fn all_offsets(replicas: &Replicas, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    #[derive(Default, Serialize)]
    struct Body {
        #[serde(flatten)]
        table: ConsumerOffsets,
        #[serde(flatten)]
        pops: AllPops,
    }
    /// Keeps the response within a frame. Of further queues, and of those with retries on disk, a link gets only the
    /// consumer offset.
    const UNACKNOWLEDGED_MAX: usize = 100_000;
    let mut body = Body::default();
    let mut room = UNACKNOWLEDGED_MAX * usize::from(request.fields.contains(EXACT_FIELD));
    for replica in replicas.leading() {
        OffsetCommits::read_barrier(&replica).await?;
        replica.state.with(|state| {
            for group in state.consumer_offsets.groups() {
                for (topic, queue, offset) in state.consumer_offsets_of(group) {
                    let queues = body.table.offsets.entry(format!("{topic}@{group}")).or_default();
                    queues.insert(queue, offset);
                    if let Some(popped) = state
                        .pops
                        .get(group, topic, queue)
                        .filter(|popped| (1..=room).contains(&popped.len()) && popped.pages().is_empty())
                    {
                        room -= popped.len();
                        let progress = PopProgress {
                            cursor: popped.cursor(),
                            unacknowledged: popped.unacknowledged().collect(),
                        };
                        let topics = body.pops.groups.entry(group.to_owned()).or_default();
                        topics.entry(topic.to_owned()).or_default().insert(queue, progress);
                    }
                }
            }
        });
    }
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(bodies::to_bytes(&body)))
}

/// Handles QUERY_TOPICS_BY_CONSUMER: the topics in which a consumer group has offsets.
pub async fn topics_of_group(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let group = GroupHeader::decode(&request.fields)?.consumer_group;
    let body = TopicList {
        broker_address: Some(store_host(broker).to_string()),
        topics: consumer_stats::consumed_topics(broker, group, origin).await?,
    };
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// Handles QUERY_SUBSCRIPTION_BY_CONSUMER: an online consumer group's subscription to a topic.
pub async fn subscription(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = GroupHeader::decode(&request.fields)?;
    let topic = header.topic.ok_or_else(|| Failure::malformed("topic is missing"))?;
    let members = consumer_stats::members(broker, header.consumer_group, origin).await?;
    let subscription_data = members.and_then(|mut members| members.subscriptions.remove(topic));
    let body = QuerySubscription {
        group: header.consumer_group.to_owned(),
        subscription_data,
        topic: topic.to_owned(),
    };
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// Handles CLONE_GROUP_OFFSET: copies one consumer group's offsets to another. Each Raft group copies those of its
/// queues.
pub async fn clone_offsets(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = CloneOffsetHeader::decode(&request.fields)?;
    check_group(header.source)?;
    check_group(header.destination)?;
    // Cloning is idempotent.
    let groups = broker.directory.groups().into_iter();
    let cloned = groups.map(|(number, _)| leaders::to_group(broker, number, request, origin));
    for response in join_all(cloned).await {
        body_of(response?)?;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
}
