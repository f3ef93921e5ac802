//! Long-polls until there may be messages to pop, by watching local replicas and sending NOTIFICATION to remote owners.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::leader_retry::{BACKOFF_MAX, BACKOFF_MIN};
use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_connected_clients::pop_waits::{PopWait, TooManyWaiters};
use flotilla_leader_requests::forward;
use flotilla_leader_requests::leader::pop::notification::{is_ready, next_redelivery};
use flotilla_leader_requests::members::sharing;
use flotilla_leader_requests::requests::pop::{Notification, PopRequest};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until};

/// The reason why a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitOutcome {
    /// There may be messages, in this Raft group if it is known.
    Ready(Option<u16>),
    /// The request timed out, or the node is shutting down.
    TimedOut,
}

/// The deadline of a long poll and its registration among the waiting pops.
pub(super) struct PopWaiter {
    until: Instant,
    /// `None` if the request does not wait.
    registration: Option<PopWait>,
    /// The delay after a wake-up that yielded no messages, because a replica lags or other consumers were faster.
    backoff: Duration,
    /// Whether an earlier wait has returned. Another wait then means that the pop found nothing.
    has_woken: bool,
}

impl PopWaiter {
    /// Registers a long poll that ends at `until`.
    pub(super) fn new(broker: &Broker, pop_request: &PopRequest, until: Instant) -> Result<Self, TooManyWaiters> {
        let registration = match Instant::now() < until {
            true => Some(broker.clients.pop_waits.register(
                &pop_request.topic,
                &pop_request.group,
                pop_request.queue,
            )?),
            false => None,
        };
        Ok(Self {
            until,
            registration,
            backoff: BACKOFF_MIN,
            has_woken: false,
        })
    }

    /// Waits until it is worth trying the owners again.
    pub(super) async fn wait(
        &mut self,
        broker: &Arc<Broker>,
        pop_request: &PopRequest,
        origin: &Origin,
    ) -> WaitOutcome {
        let Some(registration) = &mut self.registration else {
            return WaitOutcome::TimedOut;
        };
        let until = self.until;
        let _counted = origin.connection.as_ref().map(|connection| connection.parked());
        if self.has_woken {
            sleep_until(until.min(Instant::now() + self.backoff)).await;
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        }
        let begun = Instant::now();
        let mut topic_changes = broker.metadata.subscribe_topic(&pop_request.topic);
        let owners = super::owners(&broker.directory, pop_request, None);
        let (mut local, mut remote) = (Vec::new(), FuturesUnordered::new());
        for group in owners.iter().copied() {
            match broker.replicas.get(group).filter(|replica| replica.is_caught_up()) {
                Some(replica) => local.push(replica),
                None => remote.push(wait_for_remote(broker, group, pop_request, until, origin)),
            }
        }
        let woken = loop {
            let now = broker.clock.now_ms();
            if let Some(replica) = local.iter().find(|replica| is_ready(replica, pop_request, now)) {
                break WaitOutcome::Ready(Some(replica.number));
            }
            let redelivery_at = next_redelivery(&local, pop_request, now, until);
            tokio::select! {
                biased;
                Some(group) = remote.next(), if !remote.is_empty() => break WaitOutcome::Ready(Some(group)),
                goes_on = registration.changed() => if !goes_on {
                    break WaitOutcome::TimedOut;
                },
                Ok(()) = topic_changes.changed() => {}
                () = sleep_until(redelivery_at) => {}
                () = sleep(sharing::POLL_INTERVAL), if !pop_request.skipped_queues.is_empty() => {}
            }
            if Instant::now() >= until {
                break WaitOutcome::TimedOut;
            }
            if !pop_request.skipped_queues.is_empty()
                && sharing::pulled_queues(broker, &pop_request.group, &pop_request.topic).await
                    != pop_request.skipped_queues
            {
                break WaitOutcome::Ready(None);
            }
            if !local.iter().all(|replica| broker.replicas.contains(replica)) {
                break WaitOutcome::Ready(None);
            }
            // A queue moved or was added: try the new owners.
            if !has_same_owners(super::owners(&broker.directory, pop_request, None), &owners) {
                break WaitOutcome::Ready(None);
            }
        };
        if begun.elapsed() >= BACKOFF_MAX {
            // The wait was long enough to reset the backoff.
            self.backoff = BACKOFF_MIN;
        }
        self.has_woken = true;
        if Instant::now() >= until {
            WaitOutcome::TimedOut
        } else {
            woken
        }
    }
}

/// Returns whether two duplicate-free lists contain the same Raft groups, in any order.
fn has_same_owners(owners: Vec<u16>, before: &[u16]) -> bool {
    owners.len() == before.len() && owners.iter().all(|group| before.contains(group))
}

/// Completes once another node reports that this Raft group has messages.
async fn wait_for_remote(
    broker: &Arc<Broker>,
    raft_group: u16,
    pop_request: &PopRequest,
    until: Instant,
    origin: &Origin,
) -> u16 {
    loop {
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            // The caller ends at its own deadline.
            sleep(BACKOFF_MAX).await;
            continue;
        }
        let probe = Notification {
            pop: pop_request,
            timeout: left,
        };
        let response = forward::long_poll_at_owner(broker, RoutingKey::Group(raft_group), &probe, origin, left).await;
        if response == Ok(true) {
            return raft_group;
        }
        sleep(BACKOFF_MAX).await;
    }
}
