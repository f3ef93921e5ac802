//! Serves NOTIFICATION, which checks or waits for messages to pop.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::headers::pop::NotificationResponse;
use flotilla_cluster_view::Broker;
use flotilla_replica::Replica;
use tokio::time::{Instant, sleep_until};

use super::candidates;
use crate::requests::pop::PopRequest;

/// Long-polls for messages on behalf of a node without a replica.
pub async fn wait(broker: &Arc<Broker>, replica: &Arc<Replica>, pop_request: &PopRequest) -> NotificationResponse {
    let response = |has_message, polling_full| NotificationResponse {
        has_message,
        polling_full,
    };
    let until = pop_request.deadline().unwrap_or_else(Instant::now);
    let entered = broker
        .clients
        .pop_waits
        .register(&pop_request.topic, &pop_request.group, pop_request.queue);
    let Ok(mut registration) = entered else {
        // The ingress asks again shortly, and must still learn of messages.
        let has_message = is_ready(replica, pop_request, replica.clock.now_ms());
        return response(has_message, true);
    };
    // Closing a replica wakes only the pops that are already registered, so this is also checked before the first wait.
    while broker.replicas.contains(replica) {
        let now = replica.clock.now_ms();
        if is_ready(replica, pop_request, now) {
            return response(true, false);
        }
        let redelivery_at = next_redelivery(std::slice::from_ref(replica), pop_request, now, until);
        tokio::select! {
            goes_on = registration.changed() => if !goes_on {
                break;
            },
            () = sleep_until(redelivery_at) => {}
        }
        if Instant::now() >= until {
            break;
        }
    }
    response(false, false)
}

/// Returns whether a local replica may have messages to pop.
pub fn is_ready(replica: &Replica, pop_request: &PopRequest, now: i64) -> bool {
    replica
        .state
        .with(|state| candidates::has_message(state, pop_request, now))
}

/// Returns when the next in-flight message becomes visible on these replicas, but no later than `until`.
pub fn next_redelivery(replicas: &[Arc<Replica>], pop_request: &PopRequest, now: i64, until: Instant) -> Instant {
    let visible = |replica: &Arc<Replica>| replica.state.with(|state| candidates::next_visible(state, pop_request));
    replicas.iter().filter_map(visible).min().map_or(until, |at| {
        let left = u64::try_from(at.saturating_sub(now)).unwrap_or(0);
        until.min(Instant::now() + Duration::from_millis(left))
    })
}
