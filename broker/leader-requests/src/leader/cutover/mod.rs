//! Serves the leader's part of a move from a link's source: sends that go to the source ([`sends`]), and the requests
//! that `broker/tasks/src/cutover` makes to the owners of queues and consumer groups.

pub mod sends;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::names;
use flotilla_cluster_view::cutover::{GroupStatus, consumes_at_source};
use flotilla_cluster_view::leader_call::{CallFamily, LeaderCall, within};
use flotilla_cluster_view::leader_calls;
use flotilla_cluster_view::links::message::{self, Destination, SourceMessage};
use flotilla_cluster_view::{Broker, RoutingKey, envelopes};
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_replica::{Replica, propose};
use flotilla_state::cutover::{CutoverChange, CutoverStep, LATE_SOURCE};
use flotilla_state::limits::OFFSETS_PER_COMMAND_MAX;
use flotilla_state::mirror::DRAIN_SOURCE;
use flotilla_state::pop::PopQueue;
use flotilla_state::records::QueueId;
use flotilla_state::{Command, FrameHead, OffsetUpdate, Reply, State};
use flotilla_transport::peer::CallKind;
use futures_util::future::{BoxFuture, try_join_all};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::offset;
use crate::remoting::admin::{CUTOVER, json_request};
use crate::requests::admin::SourceCopy;

/// A consumer offset: topic, queue and offset.
pub type QueueOffset = (String, u32, i64);

/// What a POP consumer group has acknowledged in a queue beyond its consumer offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopProgress {
    /// The first offset that was never delivered.
    pub cursor: i64,
    /// The earlier offsets that are not acknowledged, ascending, each with its number of deliveries.
    pub unacknowledged: Vec<(i64, u32)>,
}

/// By topic and queue.
pub type PopsByQueue = BTreeMap<String, BTreeMap<u32, PopProgress>>;

/// What Flotilla adds to its response to a link's GET_ALL_CONSUMER_OFFSET.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AllPops {
    /// By consumer group.
    #[serde(rename = "flotillaPops", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, PopsByQueue>,
}

leader_calls! {
    /// A request to the leader of a Raft group. Each can be repeated.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum CutoverCall in mod calls {
        /// Tells a consumer group's coordinator that a consumer is waiting.
        Demand { group: String, topic: String } => (),
        /// Stores offsets from the source, capped at the mirror's end. Returns whether none had to be capped.
        StoreOffsets {
            group: String,
            offsets: Vec<QueueOffset>,
            /// Consumers here may hold older offsets.
            as_reset: bool,
            /// An entry is used only if its first unacknowledged offset is the queue's consumer offset.
            /// Release 0.3.0 ignores them.
            #[serde(default)]
            pops: PopsByQueue,
        } => bool,
        /// See [`CutoverStep::TakeOver`].
        TakeOver {
            group: String,
            message: QueueOffset,
            attempts: u32,
        } => (),
        /// See [`CutoverStep::PassOver`]. It applies to the topic's first queue.
        PassOver { topic: String, cursor: u16, next: u64 } => (),
        /// Returns the number of a consumer group's retries that are waiting or not consumed yet.
        CountRetries { group: String } => u64,
        /// Returns the number of delayed messages, half messages and retries that wait for each topic.
        CountWaiting => BTreeMap<String, usize>,
        Report { link: String } => LinkReport,
    }
}

/// The state of a link in one or more Raft groups.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LinkReport {
    pub promoted: Vec<PromotedQueue>,
    pub groups: BTreeMap<String, GroupStatus>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PromotedQueue {
    pub topic: String,
    pub queue: u32,
    /// The next offset of the source to drain.
    pub next_to_drain: i64,
    pub late_messages: u64,
    /// Why the last attempt to drain failed.
    pub error: Option<String>,
}

impl CallFamily for CutoverCall {
    type Reply = Bytes;
    type Error = Failure;

    fn feature(&self) -> Option<Feature> {
        Some(match self {
            Self::CountWaiting => Feature::Completeness,
            Self::PassOver { .. } => Feature::KnownDeadLetters,
            _ => Feature::Links,
        })
    }

    fn serve<'a>(
        &'a self,
        broker: &'a Arc<Broker>,
        replica: &'a Arc<Replica>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(within(deadline, serve(broker, replica, self.clone())))
    }

    fn encode(&self, broker: &Broker, raft_group: u16) -> (CallKind, Bytes) {
        envelopes::encode_remoting(broker, raft_group, json_request(CUTOVER, self))
    }

    fn decode(reply: Bytes) -> Result<Bytes, Failure> {
        envelopes::decode_remoting(reply)
    }
}

pub async fn serve(broker: &Broker, replica: &Arc<Replica>, call: CutoverCall) -> Result<Bytes, Failure> {
    Ok(match call {
        CutoverCall::Demand { group, topic } => {
            broker.cutover.record_demand(&group, &topic);
            calls::Demand::respond(&())
        }
        CutoverCall::StoreOffsets {
            group,
            offsets,
            as_reset,
            pops,
        } => {
            let is_reached = store_offsets(broker, replica, &group, offsets, &pops, as_reset).await?;
            calls::StoreOffsets::respond(&is_reached)
        }
        CutoverCall::TakeOver {
            group,
            message: (topic, queue, offset),
            attempts,
        } => {
            let step = CutoverStep::TakeOver {
                group,
                offset,
                attempts,
                now_ms: broker.clock.now_ms(),
            };
            let (uid, _) = open_queue(replica, &topic, queue)?;
            propose_step(replica, &topic, uid, queue, step).await?;
            calls::TakeOver::respond(&())
        }
        CutoverCall::PassOver { topic, cursor, next } => {
            let (uid, _) = open_queue(replica, &topic, 0)?;
            propose_step(replica, &topic, uid, 0, CutoverStep::PassOver { cursor, next }).await?;
            calls::PassOver::respond(&())
        }
        CutoverCall::CountRetries { group } => {
            OffsetCommits::read_barrier(replica).await?;
            calls::CountRetries::respond(&replica.state.with(|state| count_retries(state, &group)))
        }
        CutoverCall::CountWaiting => {
            replica.group.read_index().await?;
            calls::CountWaiting::respond(&replica.state.with(count_waiting))
        }
        CutoverCall::Report { link } => {
            replica.group.read_index().await?;
            calls::Report::respond(&report(broker, replica, &link))
        }
    })
}

/// Logs a step for one queue.
pub async fn propose_step(
    replica: &Replica,
    topic: &str,
    uid: u64,
    queue: u32,
    step: CutoverStep,
) -> Result<(), Failure> {
    let change = CutoverChange {
        topic: topic.to_owned(),
        uid,
        queue,
        step,
    };
    // A promotion that skips offsets must precede the messages of its entry.
    let frames = vec![Command::Cutover(change).encode()];
    let proposed = replica.group.propose_first(frames).await?;
    match propose::outcome(proposed.replies.into_iter().next())? {
        Reply::Done => Ok(()),
        reply => Err(Failure::Unavailable(format!("unexpected reply {reply:?}"))),
    }
}

/// Returns the topic's id and the generation of a queue that is open here.
fn open_queue(replica: &Replica, topic: &str, queue: u32) -> Result<(u64, u32), Failure> {
    let generation = offset::open_generation(replica, topic, queue)?;
    let identity = replica.state.topic_identity(topic);
    Ok((identity.ok_or_else(|| Failure::no_topic(topic))?.0, generation))
}

async fn store_offsets(
    broker: &Broker,
    replica: &Replica,
    group: &str,
    mut offsets: Vec<QueueOffset>,
    pops: &PopsByQueue,
    as_reset: bool,
) -> Result<bool, Failure> {
    // A late request must not rewind a consumer group that is active here by now.
    broker
        .metadata
        .read(|metadata| offsets.retain(|(topic, ..)| consumes_at_source(metadata, group, topic)));
    let (mut is_reached, mut updates, mut resets) = (true, Vec::new(), Vec::new());
    let (now_ms, mut copies) = (broker.clock.now_ms(), Vec::new());
    let copies_pops = broker.directory.allows(Feature::Completeness);
    for (topic, queue, wanted) in offsets {
        let Some(bounds) = replica.state.queue_bounds(&topic, queue) else {
            is_reached = false;
            continue;
        };
        is_reached &= wanted <= bounds.max_offset;
        let offset = wanted.min(bounds.max_offset);
        let theirs = pops.get(&topic).and_then(|queues| queues.get(&queue));
        let theirs = theirs.filter(|_| copies_pops).and_then(|theirs| {
            PopQueue::with_unacknowledged(theirs.cursor.min(bounds.max_offset), &theirs.unacknowledged, now_ms)
        });
        let ours = replica
            .state
            .with(|state| state.pops.get(group, &topic, queue).cloned());
        let theirs = theirs.filter(|theirs| theirs.committed() == offset);
        // The source has dropped these acknowledgements, as a reset does.
        let is_dropped = theirs.is_none()
            && ours
                .as_ref()
                .is_some_and(|ours| ours.committed() == offset && ours.cursor() > offset);
        let needs_reset = match replica.state.reset(group, &topic, queue) {
            // A pending reset ignores updates.
            Some(reset) => reset.offset != offset || reset.is_overdue(now_ms),
            None => as_reset || is_dropped,
        };
        let is_stored = theirs.is_some() || replica.state.consumer_offset(group, &topic, queue) == Some(offset);
        let is_same = |theirs: &PopQueue| {
            ours.is_some_and(|ours| {
                ours.cursor() == theirs.cursor() && ours.unacknowledged().eq(theirs.unacknowledged())
            })
        };
        if let Some(popped) = theirs.filter(|theirs| needs_reset || !is_same(theirs)) {
            let (uid, group) = (open_queue(replica, &topic, queue)?.0, group.to_owned());
            let step = CutoverStep::CopyPops { group, popped };
            copies.push(Command::Cutover(CutoverChange {
                topic: topic.clone(),
                uid,
                queue,
                step,
            }));
        }
        let list = match (needs_reset, is_stored) {
            (true, _) => &mut resets,
            (false, true) => continue,
            (false, false) => &mut updates,
        };
        list.push(OffsetUpdate {
            group: group.to_owned(),
            topic,
            queue,
            offset,
        });
    }
    for updates in updates.chunks(OFFSETS_PER_COMMAND_MAX) {
        propose::one(replica, &Command::UpdateConsumerOffsets(updates.to_vec())).await?;
    }
    for resets in resets.chunks(OFFSETS_PER_COMMAND_MAX) {
        let resets = resets.to_vec();
        propose::one(replica, &Command::ResetConsumerOffsets { resets, now_ms }).await?;
    }
    // After the resets, which drop the POP state. Concurrent proposals share entries.
    try_join_all(copies.iter().map(|copy| propose::one(replica, copy))).await?;
    Ok(is_reached)
}

fn count_waiting(state: &State) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for (queue, count) in state.waiting.counts() {
        if let Some(topic) = state.topics.by_id(queue.topic()) {
            *counts.entry(topic.name.to_string()).or_default() += count;
        }
    }
    counts
}

fn count_retries(state: &State, group: &str) -> u64 {
    let Some(topic) = state.topics.get(&names::retry_topic(group)) else {
        return 0;
    };
    let unconsumed = topic.queues().map(|(number, queue)| {
        let consumed = state.consumer_offsets.get(group, &topic.name, number);
        let from = consumed.unwrap_or(0).clamp(queue.min_offset, queue.max_offset);
        queue.gaps.count(from..queue.max_offset).unsigned_abs()
    });
    let waiting = (0..topic.config.queues).map(|number| {
        let id = QueueId::new(topic.id, number);
        let paged = state.waiting.paged.queue(id).map_or(0, |paged| paged.messages);
        paged + state.waiting.scheduled_in(id) as u64 + u64::from(state.waiting.has_outbox(id))
    });
    unconsumed.chain(waiting).sum()
}

fn report(broker: &Broker, replica: &Replica, link: &str) -> LinkReport {
    let topics: Vec<String> = broker
        .metadata
        .read(|metadata| metadata.topics_of_link(link).map(|(name, _)| name.clone()).collect());
    let mut promoted = Vec::new();
    for topic in topics {
        for queue in replica.state.queues_of(&topic) {
            let cursor = |source| replica.state.with(|state| state.relay_cursor(&topic, queue, source));
            let Some(next) = cursor(DRAIN_SOURCE) else { continue };
            let error = broker.cutover.drain_errors.lock().get(&(topic.clone(), queue)).cloned();
            promoted.push(PromotedQueue {
                topic: topic.clone(),
                queue,
                next_to_drain: next.cast_signed(),
                late_messages: cursor(LATE_SOURCE).unwrap_or(0),
                error,
            });
        }
    }
    let mut groups = broker.cutover.groups.lock().get(link).cloned().unwrap_or_default();
    groups.retain(|group, _| broker.directory.owner(RoutingKey::Members(group)) == Some(replica.number));
    LinkReport { promoted, groups }
}

/// Returns the next source offset to copy.
pub async fn copy(broker: &Broker, replica: &Replica, request: &SourceCopy<'_>) -> Result<u64, Failure> {
    let (topic, cursor, messages) = (request.topic, request.cursor, message::split(request.messages.clone())?);
    append_once(broker, replica, (topic, 0), cursor, &messages).await?;
    let next = replica.state.with(|state| state.relay_cursor(topic, 0, cursor));
    Ok(next.unwrap_or(0))
}

/// Appends messages of a source queue as new messages, except those before its cursor. Returns how many it appended.
pub async fn append_once(
    broker: &Broker,
    replica: &Replica,
    (topic, queue): (&str, u32),
    cursor: u16,
    messages: &[SourceMessage],
) -> Result<u64, Failure> {
    let (uid, generation) = open_queue(replica, topic, queue)?;
    if messages.is_empty() {
        return Ok(0);
    }
    if broker.condition.is_disk_full() || replica.is_quorum_full() {
        return Err(Failure::Busy("the disk is full".to_owned()));
    }
    let to = Destination::new(broker, topic, queue, generation);
    let now_ms = broker.clock.now_ms();
    let mut frames = Vec::with_capacity(messages.len());
    for message in messages {
        let head = FrameHead::Relay {
            source: cursor,
            sequence: message.offset.unsigned_abs() + 1,
            uid,
        };
        frames.push(message.frame(head, &to, now_ms)?);
    }
    let mut appended = 0;
    for reply in replica.group.propose(frames).await?.replies {
        appended += u64::from(matches!(propose::outcome(Some(reply))?, Reply::Appended { .. }));
    }
    Ok(appended)
}
