//! Serves this node's metadata, and what its replicas know beyond it, to controllers that are being rebuilt.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_cluster_view::Broker;
use flotilla_controller::metadata::{Metadata, Segment};
use flotilla_controller::rebuild::{AppliedTopic, NodeReport, NodeRequest, ReplicaReport, SealedMove};
use flotilla_raft_store::blocking;
use flotilla_replica::Replica;
use flotilla_state::topics::Topic;
use futures_util::future::join_all;
use tokio::time::timeout;

/// Timeout for confirming that a replica leads.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Handles a request that was meant for a controller, or comes from one.
pub async fn serve(broker: Arc<Broker>, request: Bytes) -> Result<Bytes, String> {
    let request = serde_json::from_slice(&request).map_err(|_| "this process is not a controller".to_owned())?;
    let copy = broker.metadata.snapshot();
    let response = match request {
        NodeRequest::Report => serde_json::to_vec(&report(&broker, &copy).await),
        NodeRequest::Copy => blocking::in_place(|| serde_json::to_vec(&copy)),
    };
    response.map(Bytes::from).map_err(|error| error.to_string())
}

async fn report(broker: &Broker, copy: &Metadata) -> NodeReport {
    let mut replicas = broker.replicas.all();
    replicas.retain(|replica| replica.group.is_initialized());
    let reports = join_all(replicas.iter().map(|replica| report_replica(replica, copy))).await;
    NodeReport {
        node: broker.node.clone(),
        cluster_id: copy.cluster.id.clone(),
        revision: copy.revision(),
        replicas: replicas.iter().map(|replica| replica.number).zip(reports).collect(),
    }
}

async fn report_replica(replica: &Replica, copy: &Metadata) -> ReplicaReport {
    let confirmed = timeout(CONFIRM_TIMEOUT, replica.group.read_index()).await;
    let topics = replica.state.with(|state| {
        let topics = state.topics.iter().map(|topic| describe(topic, replica.number));
        topics.filter(|topic| is_ahead(topic, copy)).collect()
    });
    ReplicaReport {
        is_current: matches!(confirmed, Ok(Ok(()))),
        topics,
    }
}

fn describe(topic: &Topic, raft_group: u16) -> AppliedTopic {
    let opened = |generation, group, start| Segment {
        generation,
        group,
        start,
        end: None,
    };
    let open = topic.queues();
    let mut segments: Vec<(u32, Segment)> = open
        .map(|(queue, open)| (queue, opened(open.generation, raft_group, open.start)))
        .collect();
    let mut moves = Vec::new();
    for (&(queue, generation), sealed) in &topic.sealed {
        segments.push((queue, opened(generation, raft_group, sealed.queue.start)));
        match sealed.delivered {
            true => segments.push((queue, opened(sealed.next, sealed.to, sealed.queue.max_offset))),
            false => moves.push(SealedMove {
                queue,
                to: sealed.to,
                generation: sealed.next,
                sealed_ms: sealed.at_ms,
            }),
        }
    }
    AppliedTopic {
        id: topic.uid,
        epoch: topic.version,
        created_ms: topic.created_ms,
        config: topic.config.clone(),
        segments,
        sealed: moves,
    }
}

/// Returns whether `topic` has an assignment or a generation that `copy` does not know.
fn is_ahead(topic: &AppliedTopic, copy: &Metadata) -> bool {
    let known = copy.topics.get(&topic.config.name).filter(|known| known.id == topic.id);
    let opened = topic.segments.iter().map(|(queue, open)| (*queue, open.generation));
    let mut generations = opened.chain(topic.sealed.iter().map(|sealed| (sealed.queue, sealed.generation)));
    topic.epoch > copy.epoch
        || generations.any(|(queue, generation)| {
            let open = known.and_then(|known| known.open_segment(queue));
            open.is_some_and(|open| open.generation < generation)
        })
}
