//! Renews the invisible time of push consumers' unacknowledged messages for as long as their client is alive.
//!
//! Each renewal lasts a minute and keeps the receipt handle. So the messages of a dead client are redelivered within a
//! minute, and if this node dies the client can still acknowledge its messages on any other node.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::{Broker, RoutingKey};
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::members::membership;
use flotilla_process::runner::{Next, Outcome, Schedule, Scope, Task};
use flotilla_request_handlers::pop::{self, PoppedMessage};
use futures_util::future::{join_all, ready};
use futures_util::stream::{self, StreamExt};
use tokio::time::Instant;
use tracing::debug;

use super::acknowledge::Attempt;
use super::{GrpcServer, acknowledge};

/// The invisible time that each renewal grants.
pub(super) const RENEWAL_MS: i64 = 60_000;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Grace period for a client without a stream here. It may reconnect, or send its next heartbeat within 10 s.
const ABSENT_MAX: Duration = Duration::from_secs(15);
/// Redelivery delay for the messages of a departed client.
const REDELIVERY_DELAY_MS: i64 = 1_000;
const CONCURRENCY_MAX: usize = 64;

/// Renews the messages that are due.
pub(super) struct Renewals;

impl Task<GrpcServer> for Renewals {
    const SCHEDULE: Schedule = Schedule::every(CHECK_INTERVAL, "grpc-renewals");

    async fn round(&mut self, server: &Arc<GrpcServer>) -> Outcome {
        by_raft_group(server, server.unacked.due_for_renewal(Instant::now()), renew).await;
        Ok(Next::Interval)
    }
}

/// Releases the messages of departed clients. Holds since when each client has been absent.
#[derive(Default)]
pub(super) struct Departures(HashMap<Arc<str>, Instant>);

impl Task<GrpcServer> for Departures {
    const SCHEDULE: Schedule = Schedule::every(CHECK_INTERVAL, "grpc-departures");

    async fn round(&mut self, server: &Arc<GrpcServer>) -> Outcome {
        release_departed(server, &mut self.0).await;
        Ok(Next::Interval)
    }
}

impl Scope for GrpcServer {}

/// Runs `work` on each message, and skips the rest of a Raft group's messages once it returns false. A group without a
/// leader does not delay the others.
async fn by_raft_group<F: Future<Output = bool>>(
    server: &Arc<GrpcServer>,
    messages: Vec<PoppedMessage>,
    work: impl Fn(Arc<GrpcServer>, PoppedMessage) -> F,
) {
    let mut groups: HashMap<Option<u16>, Vec<PoppedMessage>> = HashMap::new();
    for received in messages {
        let key = RoutingKey::Queue(&received.ack.topic, received.ack.queue);
        groups
            .entry(server.broker.directory.owner(key))
            .or_default()
            .push(received);
    }
    let groups = groups.into_values().map(|messages| {
        let done = messages.into_iter().map(|received| work(server.clone(), received));
        stream::iter(done).buffer_unordered(CONCURRENCY_MAX).all(ready)
    });
    join_all(groups).await;
}

/// Renews one message. Returns false if its Raft group does not respond, in which case the group's other messages wait
/// for the next check.
async fn renew(server: Arc<GrpcServer>, received: PoppedMessage) -> bool {
    let (requested_at, ack) = (Instant::now(), received.ack);
    match pop::extend_invisible_time(&server.broker, &ack, RENEWAL_MS).await {
        Ok(()) => server
            .unacked
            .record_renewal(&ack, requested_at + Duration::from_millis(RENEWAL_MS.unsigned_abs())),
        // It was acknowledged on another node, or redelivered to another client.
        Err(Failure::Final { kind, remark }) if kind != ErrorKind::Overloaded => {
            debug!(?kind, remark, ?ack, "message is no longer held by its client");
            server.unacked.forget(&ack);
        }
        Err(failure) => {
            debug!(?failure, ?ack, "failed to renew invisible time");
            return false;
        }
    }
    true
}

/// Releases the messages of clients that are no longer connected to any node.
async fn release_departed(server: &Arc<GrpcServer>, absent: &mut HashMap<Arc<str>, Instant>) {
    let clients = server.unacked.clients();
    let broker: &Arc<Broker> = &server.broker;
    absent.retain(|client_id, _| clients.contains_key(client_id) && server.known_clients.get(client_id).is_none());
    let mut left = Vec::new();
    for (client_id, group) in clients {
        if server.known_clients.get(&client_id).is_some() {
            continue;
        }
        let since = *absent.entry(client_id.clone()).or_insert_with(Instant::now);
        if since.elapsed() >= ABSENT_MAX && !membership::is_announced(broker, &client_id, &group).await {
            left.extend(server.unacked.take(&client_id, None));
        }
    }
    redeliver(server, left, REDELIVERY_DELAY_MS, Attempt::Charged).await;
}

/// Releases a terminating client's unacknowledged messages in these consumer groups.
pub(super) async fn release(server: &Arc<GrpcServer>, client_id: &str, groups: &HashSet<String>) {
    let left = server.unacked.take_for_groups(client_id, groups);
    redeliver(server, left, REDELIVERY_DELAY_MS, Attempt::Free).await;
}

/// Releases the messages of a receive attempt immediately. The client is repeating the attempt, so it never got them.
pub(super) async fn release_attempt(server: &Arc<GrpcServer>, client_id: &str, attempt: &str) {
    let unseen = server.unacked.take(client_id, Some(attempt));
    redeliver(server, unseen, 0, Attempt::Free).await;
}

async fn redeliver(server: &Arc<GrpcServer>, messages: Vec<PoppedMessage>, after_ms: i64, attempt: Attempt) {
    // Messages skipped because their Raft group does not respond are redelivered when their invisible time expires.
    let schedule = |server, received| acknowledge::schedule_redelivery(server, received, after_ms, attempt);
    by_raft_group(server, messages, schedule).await;
}
