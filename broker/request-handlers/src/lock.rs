//! Splits LOCK_BATCH_MQ and UNLOCK_BATCH_MQ by owning Raft group and merges the responses.
//!
//! If one of the queues has moved, its former Raft group reports that before it changes anything. That part is then
//! retried queue by queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies::{LockBatchRequest, LockBatchResponse, MessageQueue};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_errors::Failure;
use flotilla_leader_requests::forward::{self, Idempotency};
use flotilla_leader_requests::leader::lock::decode;
use flotilla_leader_requests::pull_commits;
use flotilla_leader_requests::requests::offsets::OffsetKey;
use flotilla_leader_requests::requests::queue_number;
use futures_util::future::{join, join_all};
use tokio::time::Instant;

/// Clients time out after one second. Locks that were granted must not wait longer for Raft groups without a leader.
const LOCK_TIMEOUT: Duration = Duration::from_millis(600);
/// Concurrent requests when queues are requested individually.
const CONCURRENT_QUEUES_MAX: usize = 64;

/// Sends each owner a request for its queues and merges the responses.
pub async fn route(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
    idempotency: Idempotency,
) -> Result<RemotingCommand, Failure> {
    let LockBatchRequest {
        queues,
        client_id,
        consumer_group,
        ..
    } = decode(request)?;
    let mut parts: BTreeMap<u16, Vec<MessageQueue>> = BTreeMap::new();
    for queue in &queues {
        // A queue that does not exist cannot be locked.
        if let Some(group) = broker.directory.owner(routing_key(queue)) {
            parts.entry(group).or_default().push(queue.clone());
        }
    }
    let fan_out = LockFanOut {
        broker,
        request,
        origin,
        idempotency,
        client_id,
        consumer_group,
        deadline: Instant::now() + LOCK_TIMEOUT,
    };
    let raft_groups: Vec<u16> = parts.keys().copied().collect();
    let parts = parts
        .into_iter()
        .map(|(group, queues)| fan_out.send_part(group, queues));
    let parts: Vec<_> = parts.collect();
    // The next holder starts at the stored offset, so that goes to the leader first, unless an earlier one is still in flight. The
    // unlock does not wait for it, because the client's next lock would overtake the unlock.
    let released = queues.iter().filter(|_| request.code == codes::UNLOCK_BATCH_MQ);
    let keys = released.map(|queue| OffsetKey::new(&fan_out.consumer_group, &queue.topic, queue_number(queue.queue)));
    let flushes: Vec<_> = keys.map(|key| pull_commits::flush(broker, key)).collect();
    let (_, parts) = join(join_all(flushes), join_all(parts)).await;
    let (mut held, mut failure, mut is_transient) = (Vec::new(), None, false);
    for (group, responses) in raft_groups.into_iter().zip(parts) {
        for response in responses {
            match response {
                Ok(response) if request.code == codes::LOCK_BATCH_MQ && response.code == response::SUCCESS => {
                    held.extend(LockBatchResponse::from_bytes(&response.body)?.queues);
                }
                Ok(_) => {}
                Err(other) => {
                    failure = Some(other);
                    is_transient |= !broker.leaderships.has_no_leader_for_long(group);
                }
            }
        }
    }
    match failure {
        // Java clients stop pulling queues that are missing from a response and retry after 20 s, but keep their locks
        // after a failure. So omit a Raft group that has long been leaderless, and fail during an election.
        Some(failure) if held.is_empty() || is_transient => Err(failure),
        _ if request.code == codes::LOCK_BATCH_MQ => {
            let body = LockBatchResponse { queues: held };
            Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
        }
        _ => Ok(RemotingCommand::response(request, response::SUCCESS)),
    }
}

fn routing_key(queue: &MessageQueue) -> RoutingKey<'_> {
    RoutingKey::Queue(&queue.topic, queue_number(queue.queue))
}

/// The parameters shared by the requests to all owners.
struct LockFanOut<'a> {
    broker: &'a Arc<Broker>,
    request: &'a RemotingCommand,
    origin: &'a Origin,
    idempotency: Idempotency,
    client_id: String,
    consumer_group: String,
    deadline: Instant,
}

impl LockFanOut<'_> {
    /// Sends a Raft group its part. If one of the queues has moved, sends a request per queue to its owner instead.
    async fn send_part(&self, raft_group: u16, queues: Vec<MessageQueue>) -> Vec<Result<RemotingCommand, Failure>> {
        match self.send(RoutingKey::Group(raft_group), queues.clone()).await {
            Err(Failure::Moved(_)) => {
                let mut responses = Vec::with_capacity(queues.len());
                for some in queues.chunks(CONCURRENT_QUEUES_MAX) {
                    let requests = some
                        .iter()
                        .map(|queue| self.send(routing_key(queue), vec![queue.clone()]));
                    let requests: Vec<_> = requests.collect();
                    responses.extend(join_all(requests).await);
                }
                responses
            }
            response => vec![response],
        }
    }

    async fn send(&self, owned: RoutingKey<'_>, queues: Vec<MessageQueue>) -> Result<RemotingCommand, Failure> {
        let body = LockBatchRequest {
            queues,
            client_id: self.client_id.clone(),
            consumer_group: self.consumer_group.clone(),
            only_this_broker: false,
        };
        let part = self.request.clone().with_body(body.to_bytes());
        let timeout = self.deadline.saturating_duration_since(Instant::now());
        forward::to_owner_with_timeout(self.broker, owned, &part, self.origin, self.idempotency, timeout).await
    }
}
