//! Defines and serves the queries of a recovery ([`PeerCall::Recovery`]). A query and its response are JSON. Replicas
//! that are hidden from clients respond too, so that Raft groups can be recovered together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_cluster::context::Broker;
use flotilla_cluster::context::calls::{self, PeerCall};
use flotilla_controller::metadata::{Segment, Topic};
use flotilla_controller::queue_move::QueueMove;
use flotilla_replica::Replica;
use flotilla_state::{State, message_frame};
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum bytes of names in a response to [`Query::Consumers`], which must fit in one frame.
const CONSUMERS_BYTES_MAX: usize = 4 << 20;
/// Maximum entries that are searched for the newest message.
const UNAPPLIED_ENTRIES_MAX: usize = 4_096;
/// The message model of consumer groups whose offsets the cluster stores.
const CLUSTERING: u8 = 1;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Query {
    /// The store time of the replica's newest message. The only query that needs no leader.
    LastStoreTime,
    /// The [`Arrival`] of a move in its target.
    Arrival {
        topic: String,
        uid: u64,
        queue: u32,
        generation: u32,
    },
    /// The [`Consumers`] that the Raft group knows.
    Consumers,
    /// The segments of a queue that the Raft group holds. Requires `Feature::Completeness`.
    Segments { topic: String, uid: u64, queue: u32 },
}

/// How far a move has come in its target Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Arrival {
    /// The segment is open, and starts at this offset.
    Opened(i64),
    /// The move was cancelled.
    Barred,
    Pending,
}

/// The consumer groups that have an offset in a topic or subscribe to it, by topic.
pub(super) type Consumers = BTreeMap<String, BTreeSet<String>>;

/// Returns the store time of the newest message in a node's replica, if there is one and the node responds.
pub(super) async fn last_store_time(broker: &Broker, node: &str, raft_group: u16) -> Option<i64> {
    let time = query_node::<Option<i64>>(broker, node, raft_group, Query::LastStoreTime).await;
    time.ok().flatten()
}

pub(super) async fn arrival(broker: &Broker, queue_move: &QueueMove) -> Result<Arrival, String> {
    let query = Query::Arrival {
        topic: queue_move.topic.clone(),
        uid: queue_move.topic_id,
        queue: queue_move.queue,
        generation: queue_move.generation,
    };
    query_leader(broker, queue_move.to, query).await
}

pub(super) async fn consumers(broker: &Broker, raft_group: u16) -> Result<Consumers, String> {
    query_leader(broker, raft_group, Query::Consumers).await
}

/// Returns the segments of a queue in one Raft group, each with the end that it has now.
pub(super) async fn segments(
    broker: &Broker,
    raft_group: u16,
    topic: &Topic,
    queue: u32,
) -> Result<Vec<Segment>, String> {
    let (topic, uid) = (topic.config.name.clone(), topic.id);
    query_leader(broker, raft_group, Query::Segments { topic, uid, queue }).await
}

async fn query_leader<T: DeserializeOwned>(broker: &Broker, raft_group: u16, query: Query) -> Result<T, String> {
    let name = broker.directory.group_name(raft_group);
    let leader = match broker.leaderships.led_even_if_hidden(raft_group) {
        Some(_) => Some(broker.node.clone()),
        None => broker.leaderships.of(raft_group).leader.as_deref().map(str::to_owned),
    };
    let leader = leader.ok_or_else(|| format!("{name} has no leader"))?;
    let response = query_node(broker, &leader, raft_group, query).await;
    response.map_err(|reason| format!("failed to query {name} on {leader}: {reason}"))
}

async fn query_node<T: DeserializeOwned>(broker: &Broker, node: &str, group: u16, query: Query) -> Result<T, String> {
    let query = serde_json::to_vec(&query).map_err(|error| error.to_string())?;
    let response = if node == broker.node {
        serve(broker, group, &query).await
    } else {
        let call = PeerCall::Recovery { group, query: &query };
        let response = calls::call_node(broker, node, &call, Instant::now() + QUERY_TIMEOUT).await;
        response.map_err(|error| error.to_string())?
    };
    serde_json::from_slice::<Result<T, String>>(&response).map_err(|error| error.to_string())?
}

/// Handles [`PeerCall::Recovery`].
pub fn serve<'a>(broker: &'a Broker, raft_group: u16, query: &'a [u8]) -> BoxFuture<'a, Bytes> {
    Box::pin(async move {
        let response = respond(broker, raft_group, query).await;
        serde_json::to_vec(&response).map_or_else(|_| Bytes::new(), Bytes::from)
    })
}

async fn respond(broker: &Broker, raft_group: u16, query: &[u8]) -> Result<Value, String> {
    let query: Query = serde_json::from_slice(query).map_err(|error| error.to_string())?;
    let replica = broker.replicas.get_even_if_hidden(raft_group);
    let replica = replica.ok_or_else(|| "the replica is not open".to_owned())?;
    let mut unapplied = None;
    if matches!(query, Query::LastStoreTime) {
        unapplied = unapplied_store_time(&replica).await;
    } else {
        let confirmed = timeout(QUERY_TIMEOUT, replica.group.read_index()).await;
        let confirmed = confirmed.map_err(|_| "timed out confirming the leadership".to_owned())?;
        confirmed.map_err(|error| error.to_string())?;
    }
    Ok(replica.state.with(|state| match &query {
        Query::LastStoreTime => json!(newest_store_time(state).max(unapplied)),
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
            json!(arrival)
        }
        Query::Consumers => json!(known_consumers(state)),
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
                    group: raft_group,
                    start: segment.start,
                    end: Some(segment.max_offset),
                });
            json!(held.collect::<Vec<_>>())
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
