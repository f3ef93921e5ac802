//! Serves LOCK_BATCH_MQ and UNLOCK_BATCH_MQ, which give one client of an orderly consumer group exclusive use of a
//! queue.
//!
//! Broker names in the request are ignored, but the response echoes the queues exactly as requested, because clients
//! compare them for equality. If one of the queues has moved, the Raft group reports that before it changes anything.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies::{LockBatchRequest, LockBatchResponse, MessageQueue};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::Broker;
use flotilla_errors::{Failure, check_group};
use flotilla_replica::{Replica, propose};
use flotilla_state::{Command, Reply};

use super::pop::queue_growth::GrowthGate;

/// Leaves time to lock the other queues before the requesting node gives up.
const GATE_TIMEOUT: Duration = Duration::from_millis(400);

pub fn decode(request: &RemotingCommand) -> Result<LockBatchRequest, Failure> {
    let requested = LockBatchRequest::from_bytes(&request.body)?;
    check_group(&requested.consumer_group)?;
    if requested.client_id.is_empty() {
        return Err(Failure::malformed("clientId is missing"));
    }
    Ok(requested)
}

/// Returns the topic and number of each queue with a valid number.
fn queue_keys(queues: &[MessageQueue]) -> Vec<(String, u32)> {
    let numbered = queues
        .iter()
        .filter_map(|queue| Some((queue, u32::try_from(queue.queue).ok()?)));
    numbered.map(|(queue, number)| (queue.topic.clone(), number)).collect()
}

/// Returns the requested queues that are in `held`, in their requested form.
fn granted(requested: Vec<MessageQueue>, held: &[(String, u32)]) -> Vec<MessageQueue> {
    let is_held = |queue: &MessageQueue| {
        held.iter()
            .any(|(topic, number)| *topic == queue.topic && i64::from(*number) == i64::from(queue.queue))
    };
    requested.into_iter().filter(is_held).collect()
}

/// Fails if one of the queues has moved to another Raft group. The ingress then retries all of them, which is safe
/// because locking and unlocking are idempotent.
fn check_not_moved(replica: &Replica, queues: &[(String, u32)]) -> Result<(), Failure> {
    for (topic, queue) in queues {
        if replica.state.generation(topic, *queue).is_none()
            && let Some(successor) = replica.state.moved_to(topic, *queue)
        {
            return Err(Failure::Moved(successor));
        }
    }
    Ok(())
}

/// Whether a popping member is processing an ordered batch of the queue. A new lock holder would overtake it.
fn has_ordered_pop(replica: &Replica, consumer_group: &str, topic: &str, queue: u32) -> bool {
    let now_ms = replica.clock.now_ms();
    replica.state.with(|state| {
        let pops = state.pops.get(consumer_group, topic, queue);
        pops.is_some_and(|pops| pops.ordered().is_some() && pops.is_blocked("", now_ms))
    })
}

/// Locks free queues, renews the client's locks and returns both. Omits added queues that must wait for the backlog of
/// older ones.
pub async fn lock(
    broker: &Arc<Broker>,
    replica: &Replica,
    request: &RemotingCommand,
) -> Result<RemotingCommand, Failure> {
    let requested = decode(request)?;
    let queues = queue_keys(&requested.queues);
    check_not_moved(replica, &queues)?;
    let mut gate = GrowthGate::new(broker, replica, &requested.consumer_group, GATE_TIMEOUT);
    let mut lockable = Vec::with_capacity(queues.len());
    for (topic, queue) in &queues {
        let lock = replica
            .state
            .with(|state| state.locks.get(&requested.consumer_group, topic, *queue).cloned());
        let is_renewal =
            lock.is_some_and(|lock| lock.client_id == requested.client_id && !lock.is_expired(replica.clock.now_ms()));
        if is_renewal
            || !(gate.is_blocked(topic, *queue).await
                || has_ordered_pop(replica, &requested.consumer_group, topic, *queue))
        {
            lockable.push((topic.clone(), *queue));
        }
    }
    let command = Command::LockQueues {
        queues: lockable,
        group: requested.consumer_group,
        client_id: requested.client_id,
        now_ms: replica.clock.now_ms(),
    };
    let held = match propose::one(replica, &command).await? {
        Reply::Locked(held) => held,
        _ => Vec::new(),
    };
    // The segment may have been sealed before the command was applied.
    check_not_moved(replica, &queues)?;
    let body = LockBatchResponse {
        queues: granted(requested.queues, &held),
    };
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// Releases the client's locks.
pub async fn unlock(replica: &Replica, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let requested = decode(request)?;
    let queues = queue_keys(&requested.queues);
    check_not_moved(replica, &queues)?;
    let command = Command::UnlockQueues {
        group: requested.consumer_group,
        client_id: requested.client_id,
        queues: queues.clone(),
    };
    propose::one(replica, &command).await?;
    check_not_moved(replica, &queues)?;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_response_echoes_granted_queues_as_requested() {
        let body = br#"{"clientId":"c","consumerGroup":"G","mqSet":[
            {"brokerName":"old-name","queueId":0,"topic":"T"},{"brokerName":"n","queueId":1,"topic":"T"},
            {"brokerName":"n","queueId":-1,"topic":"T"}],"onlyThisBroker":false}"#;
        let requested = decode(&RemotingCommand::request(41).with_body(&body[..])).unwrap();
        assert_eq!(
            queue_keys(&requested.queues),
            [("T".to_owned(), 0), ("T".to_owned(), 1)]
        );
        let queues = granted(requested.queues.clone(), &[("T".to_owned(), 0)]);
        let body = LockBatchResponse { queues }.to_bytes();
        assert_eq!(
            body,
            &br#"{"lockOKMQSet":[{"brokerName":"old-name","queueId":0,"topic":"T"}]}"#[..]
        );
        assert!(granted(requested.queues, &[]).is_empty());
    }

    #[test]
    fn a_request_without_client_is_malformed() {
        let request = RemotingCommand::request(41).with_body(&br#"{"consumerGroup":"G"}"#[..]);
        assert!(decode(&request).is_err());
    }
}
