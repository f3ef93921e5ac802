//! Reports the members of the consumer groups that a Raft group coordinates, and the consumer offsets in its queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_api::http::{ConsumerMember, ConsumerQueue, ConsumerSubscription};
use flotilla_api::remoting::bodies::MessageModel;
use flotilla_api::remoting::language;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::lags::{self, QueueLag};
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::progress::store_time;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_replica::{Replica, propose};
use flotilla_state::Command;
use serde::{Deserialize, Serialize};

/// The coordinator slots of one Raft group.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SlotReport {
    /// By slot: the generation of its segment, and whether the segment is open.
    pub slots: BTreeMap<u32, (u32, bool)>,
    /// The consumer groups in these slots.
    pub groups: ByGroup<CoordinatedGroup>,
}

/// The members and subscriptions of a consumer group, as its coordinator has them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CoordinatedGroup {
    pub members: Vec<ConsumerMember>,
    pub topics: Vec<String>,
    /// Releases before 0.5.0 do not send it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub broadcasting: bool,
    /// Set only when a single consumer group is requested, because filters can be long. Release 0.1.0 neither sends nor
    /// reads it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subscriptions: Vec<ConsumerSubscription>,
}

pub type ByGroup<T> = BTreeMap<String, T>;

/// Returns the members and topics of all consumer groups that a replica coordinates, or of one.
pub fn members(replica: &Replica, consumer_group: Option<&str>) -> SlotReport {
    replica.state.with(|state| {
        let groups = state.consumer_groups_here();
        let wanted = groups.filter(|(name, _)| consumer_group.is_none_or(|wanted| wanted == *name));
        let slots = state.slots_here().into_iter();
        SlotReport {
            slots: slots
                .map(|(slot, here)| (slot, (here.generation, here.is_open)))
                .collect(),
            groups: wanted
                .map(|(name, group)| (name.to_owned(), describe_group(group, consumer_group.is_some())))
                .collect(),
        }
    })
}

fn describe_group(group: &flotilla_state::ConsumerGroup, with_filters: bool) -> CoordinatedGroup {
    let members = group.members.values().map(|member| ConsumerMember {
        client_id: member.client_id.clone(),
        node: member.node.clone(),
        language: language::name(member.language).to_owned(),
        version: member.version,
    });
    let subscriptions = group.subscriptions.values().filter(|_| with_filters);
    let subscriptions = subscriptions.map(|wanted| ConsumerSubscription {
        topic: wanted.topic.clone(),
        expression_type: wanted.expression_type.clone(),
        expression: wanted.expression.clone(),
    });
    CoordinatedGroup {
        members: members.collect(),
        broadcasting: group.shape.message_model == MessageModel::Broadcasting.ordinal(),
        subscriptions: subscriptions.collect(),
        topics: lags::subscribed_topics(group).cloned().collect(),
    }
}

/// Returns the offsets and lag of consumer groups in a replica's queues, by group name.
pub fn local_progress(
    broker: &Broker,
    replica: &Replica,
    topics: &ByGroup<Vec<String>>,
) -> ByGroup<Vec<ConsumerQueue>> {
    let progress = topics.iter().map(|(name, subscribed)| {
        let queues = lags::of_replica(broker, replica, name, &lags::topics_of(broker, name, subscribed));
        (name.clone(), describe_queues(replica, queues))
    });
    progress.collect()
}

pub fn describe_queues(replica: &Replica, queues: Vec<QueueLag>) -> Vec<ConsumerQueue> {
    let now_ms = replica.clock.now_ms();
    let shown = |queue: QueueLag| {
        let oldest = (queue.in_queue() > 0).then(|| store_time(replica, &queue.topic, queue.queue, queue.next).ok());
        ConsumerQueue {
            lag: queue.messages(),
            lag_ms: oldest.flatten().flatten().map_or(0, |at| (now_ms - at).max(0)),
            reset_pending: queue.is_reset_pending,
            topic: queue.topic,
            queue: queue.queue,
            consumer_offset: queue.consumer_offset,
            max_offset: queue.max_offset,
        }
    };
    queues.into_iter().map(shown).collect()
}

/// Deletes the offsets of a consumer group in a topic.
pub async fn delete_offsets(replica: &Arc<Replica>, consumer_group: &str, topic: &str) -> Result<(), Failure> {
    // A commit that waits for the next entry would create its offset again.
    OffsetCommits::read_barrier(replica).await?;
    let (group, topic) = (consumer_group.to_owned(), topic.to_owned());
    propose::one(replica, &Command::ForgetOffsets { group, topic })
        .await
        .map(drop)
}
