//! Handles INVOKE_BROKER_TO_RESET_OFFSET, which resets the offsets of a consumer group, even while it is consuming.
//!
//! A clustering group's offsets are reset where they are stored, with the queue. Its consumers, of any version, are
//! redirected by their next pull and need not be online (`broker/state/src/resets.rs`). A broadcasting group's consumers keep
//! their own offsets and are notified over their connections (RESET_CONSUMER_CLIENT_OFFSET), except C++ ones that are pulling
//! ([`redirects`]). In a lite topic, each light queue has its own offset (`broker/leader-requests/src/leader/light/reset.rs`).
//!
//! `reset_adoption.rs` says when a reset ends, and `broker/tasks/src/stuck_resets.rs` reaches consumers that do not pull.

use std::sync::Arc;

use flotilla_api::light::{LMQ_PREFIX, LMQ_TOPIC};
use flotilla_api::remoting::bodies::{Connection, ConsumerConnection, MessageModel, ResetOffsets};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::ResetOffsetHeader;
use flotilla_api::remoting::language;
use flotilla_cluster_view::pulled_queues::name_hash;
use flotilla_cluster_view::{Broker, Origin, RoutingKey, leader_call};
use flotilla_connected_clients::known_topics::ConsumerGroupQueue;
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Topic;
use flotilla_errors::{ErrorKind, Failure, check_group};
use flotilla_leader_requests::forward::Idempotency;
use flotilla_leader_requests::members::{client_calls, redirects};
use flotilla_leader_requests::requests::admin::ResetCall;
use flotilla_leader_requests::requests::light::{InTopic, ResetPage, calls};
use flotilla_leader_requests::requests::offsets::{OffsetKey, OffsetQuery, QueueBound};
use flotilla_leader_requests::{forward, queue_offsets};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::{consumer_stats, leaders};
use crate::topic_admin::existing_topic;

/// Queues queried or reset concurrently.
const CONCURRENT_QUEUES_MAX: usize = 32;

/// Handles a reset at the ingress node.
pub async fn reset(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = ResetOffsetHeader::decode(&request.fields)?;
    let offsets = if track_repeats(broker, request, &header, origin, false).await {
        targets(broker, &header, origin).await?
    } else {
        let offsets = execute(broker, &header, origin).await?;
        track_repeats(broker, request, &header, origin, true).await;
        offsets
    };
    let response = RemotingCommand::response(request, response::SUCCESS);
    Ok(response.with_body(table(broker, header.topic, &offsets).to_bytes()))
}

/// Tells the consumer group's coordinator of a tool's reset, and returns whether another node has just executed it. If the
/// coordinator does not respond, the reset is executed again, which loses nothing.
async fn track_repeats(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    header: &ResetOffsetHeader<'_>,
    origin: &Origin,
    is_executed: bool,
) -> bool {
    // A tool sends the reset of a single queue to one broker.
    if header.queue.is_some_and(|queue| queue >= 0) || !broker.directory.allows(Feature::FailingConsumers) {
        return false;
    }
    let id = name_hash(&format!("{} {header:?}", origin.hosts.client.ip()));
    let track = ResetCall::Track {
        id: id.cast_signed(),
        number: request.opaque.into(),
        is_executed,
    };
    leaders::to_coordinator(broker, header.consumer_group, &track, origin).await == Ok(true)
}

/// Executes a reset and returns each queue with its new offset.
pub async fn execute(
    broker: &Arc<Broker>,
    header: &ResetOffsetHeader<'_>,
    origin: &Origin,
) -> Result<Vec<(u32, i64)>, Failure> {
    let plan = plan(broker, header, origin).await?;
    let offsets = plan.offsets(header);
    if let Some(members) = &plan.broadcasters {
        if reset_broadcasters(broker, header, &members.connections, &offsets).await {
            return Ok(offsets);
        }
        let remark = format!("the consumer group[{}] not online", header.consumer_group);
        return Err(Failure::new(ErrorKind::ConsumerOffline, remark));
    }
    if plan.resets_whole_queues() {
        let resets = stream::iter(offsets.clone());
        let resets = resets.map(|(queue, offset)| reset_at_owner(broker, header, queue, offset, origin));
        resets.buffered(CONCURRENT_QUEUES_MAX).try_collect::<Vec<()>>().await?;
    }
    if plan.topic.config.is_lite() && broker.directory.allows(Feature::LightResets) {
        let resets = stream::iter(plan.targets.clone()).map(|target| {
            let first = ResetPage {
                queue: target.queue,
                group: header.consumer_group.to_owned(),
                offset: target.offset,
                force: may_skip(header),
                after: String::new(),
            };
            reset_light_queues(broker, header.topic, first)
        });
        resets.buffered(CONCURRENT_QUEUES_MAX).try_collect::<Vec<()>>().await?;
    }
    Ok(offsets)
}

/// Returns each queue with the offset that a reset would set, without executing it.
pub async fn targets(
    broker: &Arc<Broker>,
    header: &ResetOffsetHeader<'_>,
    origin: &Origin,
) -> Result<Vec<(u32, i64)>, Failure> {
    Ok(plan(broker, header, origin).await?.offsets(header))
}

/// Where a reset leads in one queue.
#[derive(Clone, Copy)]
struct Target {
    queue: u32,
    offset: i64,
    /// The stored consumer offset. Only queried if the reset depends on it.
    stored: Option<i64>,
}

struct Plan {
    topic: Arc<Topic>,
    /// The members to notify, if the consumer group is broadcasting.
    broadcasters: Option<ConsumerConnection>,
    targets: Vec<Target>,
}

impl Plan {
    /// Returns each queue with its new offset.
    fn offsets(&self, header: &ResetOffsetHeader<'_>) -> Vec<(u32, i64)> {
        let offset = |target: &Target| match target.stored {
            Some(stored) if !may_skip(header) => stored.min(target.offset),
            _ => target.offset,
        };
        self.targets
            .iter()
            .map(|target| (target.queue, offset(target)))
            .collect()
    }

    /// A consumer group that reads only light queues never advances an offset in the whole queue, which would count as lag.
    fn resets_whole_queues(&self) -> bool {
        !self.topic.config.is_lite() || self.targets.iter().any(|target| target.stored.is_some())
    }
}

/// Without `force`, a reset by time only moves a consumer group backwards.
fn may_skip(header: &ResetOffsetHeader<'_>) -> bool {
    header.force || header.offset.is_some_and(|offset| offset >= 0)
}

async fn plan(broker: &Arc<Broker>, header: &ResetOffsetHeader<'_>, origin: &Origin) -> Result<Plan, Failure> {
    check_group(header.consumer_group)?;
    let topic = existing_topic(broker, header.topic).await?;
    let queues = topic.config.queues;
    if broker.directory.subscription_group(header.consumer_group).is_none() {
        let remark = format!("subscription group [{}] not exist", header.consumer_group);
        return Err(Failure::new(ErrorKind::NoConsumerGroup, remark));
    }
    let wanted: Vec<u32> = match header.queue.and_then(|queue| u32::try_from(queue).ok()) {
        Some(queue) if queue >= queues => {
            let remark = format!(
                "queue {queue} does not exist: topic {} has {queues} queues",
                header.topic
            );
            return Err(Failure::invalid(remark));
        }
        Some(queue) => vec![queue],
        None => (0..queues).collect(),
    };
    let members = consumer_stats::members(broker, header.consumer_group, origin).await?;
    let mut subscribed = members.iter().flat_map(|members| members.subscriptions.keys());
    if header.topic == LMQ_TOPIC && subscribed.any(|name| name.starts_with(LMQ_PREFIX)) {
        let remark = "running consumers of LMQs would overwrite the new offsets; stop them first";
        return Err(Failure::invalid(remark));
    }
    let broadcasters = members.filter(|members| members.message_model == MessageModel::Broadcasting);
    let needs_stored = broadcasters.is_none() && (topic.config.is_lite() || !may_skip(header));
    let targets = stream::iter(wanted).map(|queue| target(broker, header, queue, needs_stored));
    let plan = Plan {
        targets: targets.buffered(CONCURRENT_QUEUES_MAX).try_collect().await?,
        topic,
        broadcasters,
    };
    let config = broker.directory.subscription_group(header.consumer_group);
    let light = config.map(|config| config.light()).unwrap_or_default();
    let is_light =
        plan.topic.config.is_lite() && (light.is_wildcard || light.bound_topic.as_deref() == Some(header.topic));
    if plan.broadcasters.is_none() && (is_light || !plan.resets_whole_queues()) {
        let allowed = broker.directory.require(Feature::LightResets, "resets of light queues");
        allowed.map_err(Failure::invalid)?;
    }
    Ok(plan)
}

fn table(broker: &Broker, topic: &str, offsets: &[(u32, i64)]) -> ResetOffsets {
    let offsets = offsets.iter();
    ResetOffsets {
        offsets: offsets
            .map(|(queue, offset)| (broker.message_queue(topic, *queue), *offset))
            .collect(),
    }
}

/// Computes the target of a queue.
async fn target(
    broker: &Arc<Broker>,
    header: &ResetOffsetHeader<'_>,
    queue: u32,
    needs_stored: bool,
) -> Result<Target, Failure> {
    let bound = |bound| queue_offsets::bound(broker, header.topic, queue, bound);
    let offset = match header.offset.filter(|offset| *offset >= 0) {
        Some(offset) => {
            let (min, max) = (bound(QueueBound::First).await?, bound(QueueBound::End).await?);
            if !(min..=max).contains(&offset) {
                let remark = format!("Target offset {offset} not in consume queue range [{min}-{max}]");
                return Err(Failure::refused(remark));
            }
            offset
        }
        None if header.timestamp < 0 => bound(QueueBound::End).await?,
        None => bound(QueueBound::FirstSince(header.timestamp)).await?,
    };
    let consumer_queue = ConsumerGroupQueue {
        group: header.consumer_group,
        topic: header.topic,
        queue,
    };
    let stored = match needs_stored {
        true => committed_offset(broker, consumer_queue).await?,
        false => None,
    };
    Ok(Target { queue, offset, stored })
}

/// Returns the stored consumer offset, or else the start of the queue.
pub(super) async fn resume_offset(
    broker: &Arc<Broker>,
    consumer_queue: ConsumerGroupQueue<'_>,
) -> Result<i64, Failure> {
    match committed_offset(broker, consumer_queue).await? {
        Some(stored) => Ok(stored),
        None => queue_offsets::bound(broker, consumer_queue.topic, consumer_queue.queue, QueueBound::First).await,
    }
}

/// Returns the stored consumer offset, if there is one.
pub async fn committed_offset(
    broker: &Arc<Broker>,
    consumer_queue: ConsumerGroupQueue<'_>,
) -> Result<Option<i64>, Failure> {
    let key = OffsetKey::new(consumer_queue.group, consumer_queue.topic, consumer_queue.queue);
    queue_offsets::consumer_offset(broker, OffsetQuery::stored(key)).await
}

async fn reset_at_owner(
    broker: &Arc<Broker>,
    header: &ResetOffsetHeader<'_>,
    queue: u32,
    offset: i64,
    origin: &Origin,
) -> Result<(), Failure> {
    let store = ResetCall::Store {
        consumer_group: header.consumer_group,
        topic: header.topic,
        queue,
        offset,
    };
    let owned = RoutingKey::Queue(header.topic, queue);
    // A reset to an exact offset is idempotent.
    forward::to_owner(broker, owned, &store, origin, Idempotency::Idempotent)
        .await
        .map(drop)
}

/// Resets a consumer group in the light queues of one queue, from `page` on.
async fn reset_light_queues(broker: &Arc<Broker>, topic: &str, mut page: ResetPage) -> Result<(), Failure> {
    loop {
        let call = InTopic(topic, calls::Reset { request: page.clone() });
        match leader_call::call(broker, RoutingKey::Queue(topic, page.queue), call).await? {
            Some(last) => page.after = last,
            None => return Ok(()),
        }
    }
}

/// Returns whether this node may now tell a client of a reset. The turn is per client id, because consumers of several groups
/// can share one client.
pub async fn take_turn(broker: &Arc<Broker>, client_id: &str) -> Result<bool, Failure> {
    leaders::to_coordinator(
        broker,
        client_id,
        &ResetCall::TakeTurn(client_id),
        &Origin::local(broker),
    )
    .await
}

/// Moves each member of a broadcasting group to these offsets. Returns false if none of them is connected.
async fn reset_broadcasters(
    broker: &Arc<Broker>,
    header: &ResetOffsetHeader<'_>,
    members: &[Connection],
    offsets: &[(u32, i64)],
) -> bool {
    let mut others = members.to_vec();
    if members.iter().any(is_cpp) {
        let redirected = redirects::redirect(broker, header.consumer_group, header.topic, offsets).await;
        others.retain(|member| !redirected.contains(&name_hash(&member.client_id)));
    }
    notify_members(broker, header, &others, offsets).await || others.len() < members.len()
}

fn is_cpp(member: &Connection) -> bool {
    member.language == language::name(language::CPP)
}

/// Tells members to move to these offsets of the topic's queues. Returns false if none of them is connected.
pub async fn notify_members(
    broker: &Arc<Broker>,
    header: &ResetOffsetHeader<'_>,
    members: &[Connection],
    offsets: &[(u32, i64)],
) -> bool {
    let (table, mut is_notified) = (table(broker, header.topic, offsets), false);
    for member in members {
        let mut push = RemotingCommand::request(codes::RESET_CONSUMER_CLIENT_OFFSET);
        header.encode(&mut push.fields);
        let body = match is_cpp(member) {
            true => table.to_cpp_bytes(),
            false => table.to_bytes(),
        };
        is_notified |=
            client_calls::push_to_member(broker, header.consumer_group, &member.client_id, push.with_body(body)).await;
    }
    is_notified
}
