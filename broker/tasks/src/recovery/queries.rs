//! Defines and serves the queries of a recovery ([`PeerCall::Recovery`]). A query and its response are JSON. Replicas
//! that are hidden from clients respond too, so that Raft groups can be recovered together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_api::remoting::bodies;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::RoutingKey;
use flotilla_cluster_view::calls::PeerCall;
use flotilla_cluster_view::envelopes::TextEnvelope;
use flotilla_cluster_view::leader_call::within;
use flotilla_cluster_view::leader_call::{self, CallFamily, LeaderCall};
use flotilla_cluster_view::leader_calls;
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Segment;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_state::{State, message_frame};
use flotilla_transport::peer::CallKind;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum bytes of names in a response to [`Query::Consumers`], which must fit in one frame.
const CONSUMERS_BYTES_MAX: usize = 4 << 20;
/// Maximum entries that are searched for the newest message.
const UNAPPLIED_ENTRIES_MAX: usize = 4_096;
/// The message model of consumer groups whose offsets the cluster stores.
const CLUSTERING: u8 = 1;

leader_calls! {
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Query in mod calls {
        /// The store time of the replica's newest message. The only query that needs no leader.
        LastStoreTime => Option<i64>,
        Arrival {
            topic: String,
            uid: u64,
            queue: u32,
            generation: u32,
        } => super::Arrival,
        Consumers => super::Consumers,
        /// The segments of a queue that the Raft group holds.
        Segments { topic: String, uid: u64, queue: u32 } => Vec<Segment>,
        /// The offset at which a queue last left the Raft group. 0 if it never did, or for a segment after `generation`.
        Departure {
            topic: String,
            uid: u64,
            queue: u32,
            generation: u32,
        } => i64,
    }
}

/// How far a move has come in its target Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Arrival {
    /// The segment is open, and starts at this offset.
    Opened(i64),
    /// The move was cancelled.
    Barred,
    Pending,
}

/// The consumer groups that have an offset in a topic or subscribe to it, by topic.
pub type Consumers = BTreeMap<String, BTreeSet<String>>;

impl CallFamily for Query {
    type Reply = Bytes;
    type Error = Failure;

    const REACHES_HIDDEN: bool = true;

    fn feature(&self) -> Option<Feature> {
        Some(match self {
            Self::Segments { .. } => Feature::Completeness,
            Self::Departure { .. } => Feature::RepeatedRecovery,
            _ => Feature::Recovery,
        })
    }

    fn timeout(&self) -> Duration {
        QUERY_TIMEOUT
    }

    fn serve<'a>(
        &'a self,
        _: &'a Arc<Broker>,
        replica: &'a Arc<Replica>,
        _: Instant,
    ) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(respond(replica, self))
    }

    fn encode(&self, _: &Broker, group: u16) -> (CallKind, Bytes) {
        let query = &bodies::to_bytes(self);
        let call = PeerCall::Recovery { group, query };
        (call.kind(), call.encode())
    }

    fn decode(reply: Bytes) -> Result<Bytes, Failure> {
        TextEnvelope::Json.decode(reply)
    }
}

/// Returns the store time of the newest message in a node's replica, if there is one and the node responds.
pub(super) async fn last_store_time(broker: &Broker, node: &str, raft_group: u16) -> Option<i64> {
    let reply = if node == broker.node {
        serve(broker, raft_group, &bodies::to_bytes(&Query::LastStoreTime)).await
    } else {
        let (kind, request) = Query::LastStoreTime.encode(broker, raft_group);
        let deadline = (Instant::now() + QUERY_TIMEOUT).into_std();
        broker.peers.call_kind(node, kind, request, deadline).await.ok()?
    };
    bodies::from_bytes(&Query::decode(reply).ok()?).ok()?
}

/// Queries the leader of a Raft group.
pub(super) async fn query<C: LeaderCall<Family = Query>>(
    broker: &Arc<Broker>,
    raft_group: u16,
    query: C,
) -> Result<C::Response, String> {
    let response = leader_call::call(broker, RoutingKey::Group(raft_group), query).await;
    response.map_err(|failure| format!("failed to query {}: {failure}", broker.directory.group_name(raft_group)))
}

/// Handles [`PeerCall::Recovery`].
pub fn serve<'a>(broker: &'a Broker, raft_group: u16, query: &'a [u8]) -> BoxFuture<'a, Bytes> {
    Box::pin(async move {
        let outcome = match (
            broker.replicas.get_even_if_hidden(raft_group),
            bodies::from_bytes(query),
        ) {
            (Some(replica), Ok(query)) => respond(&replica, &query).await,
            (None, _) => Err(Failure::Unavailable(format!("{} has no open replica", broker.node))),
            (_, Err(error)) => Err(error.into()),
        };
        TextEnvelope::Json.encode(broker, outcome)
    })
}

async fn respond(replica: &Replica, query: &Query) -> Result<Bytes, Failure> {
    let mut unapplied = None;
    if matches!(query, Query::LastStoreTime) {
        unapplied = unapplied_store_time(replica).await;
    } else {
        let confirmed = async { Ok(replica.group.read_index().await?) };
        within(Instant::now() + QUERY_TIMEOUT, confirmed).await?;
    }
    Ok(replica.state.with(|state| match query {
        Query::LastStoreTime => calls::LastStoreTime::respond(&newest_store_time(state).max(unapplied)),
        Query::Arrival {
            topic,
            uid,
            queue,
            generation,
        } => {
            let topic = state.topics.get(topic).filter(|topic| topic.uid == *uid);
            let intent = topic.and_then(|topic| topic.intents.get(queue));
            let arrival = match topic.and_then(|topic| topic.segment(*queue, *generation)) {
                Some(segment) => Arrival::Opened(segment.start),
                None if intent.is_some_and(|intent| intent.barred >= *generation) => Arrival::Barred,
                None => Arrival::Pending,
            };
            calls::Arrival::respond(&arrival)
        }
        Query::Consumers => calls::Consumers::respond(&known_consumers(state)),
        Query::Segments { topic, uid, queue } => {
            let topic = state.topics.get(topic).filter(|topic| topic.uid == *uid);
            let sealed = topic
                .into_iter()
                .flat_map(|topic| topic.sealed_of(*queue))
                .map(|sealed| &sealed.queue);
            let held = sealed
                .chain(topic.and_then(|topic| topic.queue(*queue)))
                .map(|segment| Segment {
                    generation: segment.generation,
                    group: replica.number,
                    start: segment.start,
                    end: Some(segment.max_offset),
                });
            calls::Segments::respond(&held.collect::<Vec<_>>())
        }
        Query::Departure {
            topic,
            uid,
            queue,
            generation,
        } => {
            let topic = state.topics.get(topic).filter(|topic| topic.uid == *uid);
            let successor = topic.and_then(|topic| topic.moved_to(*queue));
            let earlier = successor.filter(|successor| successor.generation <= *generation);
            calls::Departure::respond(&earlier.map_or(0, |successor| successor.start))
        }
    }))
}

/// Returns the store time of the newest message among the last entries that are not applied. A replica that restarts
/// without a quorum applies nothing, so these may be many.
async fn unapplied_store_time(replica: &Replica) -> Option<i64> {
    let last = replica.group.status().last?.index;
    let applied = replica.state.applied().map_or(0, |applied| applied.index);
    for index in (applied + 1..=last).rev().take(UNAPPLIED_ENTRIES_MAX) {
        let Some(frames) = replica.group.read_frames(index).await.ok()? else {
            continue;
        };
        let messages = frames.slices().filter(|frame| message_frame::carries_message(frame));
        let times = messages.filter_map(|frame| Some(message_frame::parse(frame).ok()?.1.store_time));
        if let Some(time) = times.max() {
            return Some(time);
        }
    }
    None
}

fn newest_store_time(state: &State) -> Option<i64> {
    let segments = state.topics.iter().flat_map(|topic| {
        let sealed = topic.sealed.values().map(|sealed| &sealed.queue);
        sealed.chain(topic.queues.iter().flatten())
    });
    let times = segments.map(|segment| segment.last_store_time);
    times.max().filter(|time| *time >= 0)
}

fn known_consumers(state: &State) -> Consumers {
    let offsets = &state.consumer_offsets;
    let with_offset = offsets
        .groups()
        .flat_map(|name| offsets.of_group(name).map(move |(topic, _, _)| (topic, name)));
    let subscribed = state
        .consumer_groups_here()
        .filter(|(_, group)| group.shape.message_model == CLUSTERING)
        .flat_map(|(name, group)| group.subscriptions.keys().map(move |topic| (topic.as_str(), name)));
    let (mut consumers, mut bytes) = (Consumers::new(), 0);
    for (topic, name) in with_offset.chain(subscribed) {
        if consumers.entry(topic.to_owned()).or_default().insert(name.to_owned()) {
            bytes += topic.len() + name.len();
        }
        if bytes > CONSUMERS_BYTES_MAX {
            break;
        }
    }
    consumers
}
