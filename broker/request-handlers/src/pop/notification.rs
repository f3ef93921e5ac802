//! Handles NOTIFICATION (whether there are messages to pop) and POLLING_INFO (how many pops are waiting).

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pop::{NotificationResponse, PollingInfoResponse};
use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_errors::Failure;
use flotilla_leader_requests::forward::Idempotency;
use flotilla_leader_requests::members::sharing;
use flotilla_leader_requests::requests::pop::{Notification, PopRequest};
use flotilla_leader_requests::{forward, remoting};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::wait::{PopWaiter, WaitOutcome};

/// Handles NOTIFICATION at the ingress node.
pub async fn notification(
    broker: &Arc<Broker>,
    mut pop_request: PopRequest,
    origin: &Origin,
) -> Result<NotificationResponse, Failure> {
    pop_request.check(broker).await?;
    pop_request.skipped_queues = sharing::pulled_queues(broker, &pop_request.group, &pop_request.topic).await;
    let until = pop_request.deadline().unwrap_or_else(Instant::now);
    let Ok(mut waiter) = PopWaiter::new(broker, &pop_request, until) else {
        return Ok(NotificationResponse {
            has_message: false,
            polling_full: true,
        });
    };
    let has_message = any_owner_has_message(broker, &pop_request, origin).await
        || waiter.wait(broker, &pop_request, origin).await != WaitOutcome::TimedOut;
    Ok(NotificationResponse {
        has_message,
        polling_full: false,
    })
}

/// Returns whether any owner has a message to pop.
pub(super) async fn any_owner_has_message(broker: &Arc<Broker>, pop_request: &PopRequest, origin: &Origin) -> bool {
    let probe = Notification {
        pop: pop_request,
        timeout: Duration::ZERO,
    };
    let owners = super::owners(&broker.directory, pop_request, None).into_iter();
    let probes = owners.map(|group| {
        let owned = RoutingKey::Group(group);
        forward::to_owner_with_timeout(
            broker,
            owned,
            &probe,
            origin,
            Idempotency::Idempotent,
            super::PROBE_TIMEOUT,
        )
    });
    let probes: Vec<_> = probes.collect();
    join_all(probes).await.contains(&Ok(true))
}

/// Handles POLLING_INFO: the number of a consumer group's pops that are waiting on this node.
pub fn polling_info(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let pop_request = remoting::pop::decode_peek(request)?;
    let waiting = broker
        .clients
        .pop_waits
        .waiting_for(&pop_request.topic, &pop_request.group, pop_request.queue);
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    let header = PollingInfoResponse {
        polling: i32::try_from(waiting).unwrap_or(i32::MAX),
    };
    header.encode(&mut response.fields);
    Ok(response)
}
