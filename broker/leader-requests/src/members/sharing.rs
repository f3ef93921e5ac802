//! Keeps a consumer group's pops off the queues that its other members pull (`broker/cluster-view/src/pulled_queues.rs`).
//!
//! A node polls the others in the background, with one call for all consumer groups that pop there. So only a consumer
//! group's first pop waits for other nodes, and a cluster without pops makes no calls.
//!
//! ```text
//! request:  (consumer group hash: 8)*
//! response: (consumer group hash: 8 | topic hash: 8 | queue: 4)*
//! ```
//!
//! For metrics, a node also fetches how far each queue was pulled. That response has `offset: 8 | idle ms: 4` after each queue.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_api::remoting::bodies::MessageModel;
use flotilla_cluster_view::calls::{self, PeerCall};
use flotilla_cluster_view::pulled_queues::{QueueKey, name_hash};
use flotilla_cluster_view::{Broker, coordinators};
use flotilla_controller::features::Feature;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use futures_util::future::{BoxFuture, join_all};
use tokio::time::Instant;

/// For up to this long after a client begins to pull a queue, pops at other nodes still deliver its messages, too.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the sorted numbers of the queues that a pop must skip.
pub async fn pulled_queues(broker: &Broker, consumer_group: &str, topic: &str) -> Vec<u32> {
    let divides_queues = coordinators::read_last_known(broker, consumer_group, |known| {
        known.is_some_and(|known| known.shape.message_model == MessageModel::Clustering.ordinal())
    });
    if divides_queues == Some(false) || !broker.directory.allows(Feature::MixedConsumers) {
        return Vec::new();
    }
    let (consumer_group, topic) = (name_hash(consumer_group), name_hash(topic));
    let known = || broker.pulled_queues.anywhere(consumer_group, topic, Instant::now());
    if let Some(queues) = known() {
        return queues;
    }
    Box::pin(refresh(broker, &[consumer_group])).await;
    known().unwrap_or_default()
}

/// Polls the other nodes while consumer groups pop here.
pub struct Poller;

impl Task<Broker> for Poller {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "pulled-queues").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let watched = broker.pulled_queues.watched();
        if watched.is_empty() {
            return Ok(Next::WHEN_WOKEN);
        }
        refresh(broker, &watched).await;
        Ok(Next::Interval)
    }

    async fn wake(&mut self, broker: &Broker) {
        broker.pulled_queues.first_watch.notified().await;
    }
}

pub struct Cleanup;

impl Task<Broker> for Cleanup {
    const SCHEDULE: Schedule = Schedule::every(CLEANUP_INTERVAL, "pulled-queues-cleanup").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        broker
            .pulled_queues
            .remove_expired(&broker.clients.connections.open_ids(), Instant::now());
        Ok(Next::Interval)
    }
}

async fn refresh(broker: &Broker, consumer_groups: &[u64]) {
    let hashes: Vec<u8> = consumer_groups.iter().flat_map(|hash| hash.to_be_bytes()).collect();
    let call = PeerCall::PulledQueues {
        consumer_groups: &hashes,
    };
    let nodes = calls::other_live_nodes(&broker.peers);
    let deadline = (Instant::now() + POLL_TIMEOUT).into_std();
    let responses = join_all(nodes.iter().map(|node| calls::call_node(broker, node, &call, deadline))).await;
    let responses = nodes.into_iter().zip(responses);
    let reports: Vec<_> = responses
        .filter_map(|(node, response)| Some((node, decode(response.ok()?)?)))
        .collect();
    broker.pulled_queues.update(consumer_groups, &reports, Instant::now());
}

/// Responds to another node's poll.
pub fn serve(broker: &Broker, mut consumer_groups: &[u8]) -> Bytes {
    let (mut response, now) = (BytesMut::new(), Instant::now());
    while let Ok(consumer_group) = consumer_groups.try_get_u64() {
        for key in broker.pulled_queues.local(consumer_group, 0..=u64::MAX, now) {
            put_key(&mut response, key);
        }
    }
    response.freeze()
}

fn decode(mut response: Bytes) -> Option<Vec<QueueKey>> {
    let mut queues = Vec::new();
    while response.has_remaining() {
        queues.push(take_key(&mut response)?);
    }
    queues.sort_unstable();
    Some(queues)
}

/// Returns how far each queue was pulled by its latest consumer, at this node or any other that responds.
pub fn pull_offsets(broker: &Broker) -> BoxFuture<'_, HashMap<QueueKey, i64>> {
    Box::pin(async move {
        let mut responses = vec![serve_pull_offsets(broker)];
        if broker.directory.allows(Feature::PullOffsets) && !broker.replicas.leading().is_empty() {
            let others = calls::call_other_nodes(broker, &PeerCall::PullOffsets, POLL_TIMEOUT).await;
            responses.extend(others.into_iter().flatten());
        }
        let mut found = Vec::new();
        for mut from in responses {
            let next = || Some((take_key(&mut from)?, from.try_get_i64().ok()?, from.try_get_u32().ok()?));
            found.extend(std::iter::from_fn(next));
        }
        // Later entries replace earlier ones.
        found.sort_unstable_by_key(|(_, offset, idle_ms)| (Reverse(*idle_ms), *offset));
        found.into_iter().map(|(key, offset, _)| (key, offset)).collect()
    })
}

/// Responds to another node's [`pull_offsets`].
pub fn serve_pull_offsets(broker: &Broker) -> Bytes {
    let (mut response, open) = (BytesMut::new(), broker.clients.connections.open_ids());
    for (key, offset, idle) in broker.pulled_queues.pull_offsets(&open, Instant::now()) {
        put_key(&mut response, key);
        response.put_i64(offset);
        response.put_u32(u32::try_from(idle.as_millis()).unwrap_or(u32::MAX));
    }
    response.freeze()
}

fn put_key(out: &mut BytesMut, key: QueueKey) {
    out.put_u64(key.consumer_group);
    out.put_u64(key.topic);
    out.put_u32(key.queue);
}

fn take_key(from: &mut Bytes) -> Option<QueueKey> {
    Some(QueueKey {
        consumer_group: from.try_get_u64().ok()?,
        topic: from.try_get_u64().ok()?,
        queue: from.try_get_u32().ok()?,
    })
}
