//! Proposes one step of a move in a local or remote Raft group. Steps are idempotent, so a step without a response is
//! simply retried.
//!
//! Other nodes may reach a leader that this node cannot, and a sealed queue must not wait for that link. If the leader
//! does not respond, the step is therefore also sent through another node.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::RoutingKey;
use flotilla_cluster_view::calls::{self, PeerCall};
use flotilla_cluster_view::leader_retry::LeaderRetry;
use flotilla_cluster_view::replies::decode_step;
use flotilla_errors::Failure;
use flotilla_process::fail_point;
use flotilla_raft_store::leadership::Leadership;
use flotilla_state::Refusal;
use flotilla_state::message_frame;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Broker, Command, Replica, Reply};

/// If the leader does not respond within this time, the step is also sent through another node.
const RELAY_DELAY: Duration = Duration::from_millis(200);

/// Proposes a step in a group that this node leads. A rejection by the state machine is final ([`Failure::Final`]).
pub async fn propose_locally(replica: &Replica, step: &Command) -> Result<Reply, Failure> {
    // A queue accepts no writes between two steps of its move.
    let proposed = replica.group.propose_urgent(vec![step.encode()]).await;
    let proposed = proposed.map_err(|error| match Failure::from(error) {
        // Only the state machine can reject a step for good.
        Failure::Final { remark, .. } => Failure::Unknown(remark),
        failure => failure,
    })?;
    match proposed.replies.into_iter().next() {
        // These rejections are transient.
        Some(Reply::Refused(refusal @ (Refusal::OtherTopic | Refusal::QueueOutOfRange))) => {
            Err(Failure::Unavailable(refusal.to_string()))
        }
        Some(Reply::Refused(refusal)) => Err(Failure::refused(refusal.to_string())),
        Some(reply) => Ok(reply),
        None => Err(Failure::Unknown("no reply".to_owned())),
    }
}

/// Proposes a step of an incoming move. Rejects reservations while the disk is full.
async fn propose_incoming(broker: &Broker, replica: &Replica, step: &Command) -> Result<(), Failure> {
    if matches!(step, Command::Reserve { .. }) && broker.condition.is_disk_full() {
        return Err(Failure::refused(format!("the disk of {} is full", broker.node)));
    }
    match propose_locally(replica, step).await? {
        Reply::Unfinished => Err(Failure::Unavailable(
            "the step shared an entry with messages".to_owned(),
        )),
        _ => Ok(()),
    }
}

/// Proposes a step at the leader of another group, retrying for up to `time_limit`.
pub async fn propose_in_group(
    broker: &Arc<Broker>,
    raft_group: u16,
    step: &Command,
    time_limit: Duration,
) -> Result<(), Failure> {
    let deadline = Instant::now() + time_limit;
    let frame = step.encode();
    broker.metrics.segment_bytes().inc_by(message_bytes(&frame));
    let frame = frame.as_ref();
    let attempt = |raft_group, seen: Leadership| async move {
        let until = deadline.min(Instant::now() + super::ATTEMPT_TIMEOUT);
        if let Some(replica) = broker.leaderships.led_even_if_hidden(raft_group) {
            // A partitioned leader may never learn the outcome, while another node already leads.
            let logged = timeout_at(until, propose_incoming(broker, &replica, step)).await;
            return logged.unwrap_or_else(|_| Err(Failure::Unknown("timed out waiting for commit".to_owned())));
        }
        let leader = seen.leader.as_deref().filter(|leader| **leader != *broker.node);
        tokio::select! {
            told = propose_remotely(broker, raft_group, leader, frame, until) => told,
            // A partitioned former leader may never respond. Steps are idempotent.
            () = broker.leaderships.leader_replaced(raft_group, &seen) => Err(Failure::Unknown("the leader changed".to_owned())),
        }
    };
    LeaderRetry::until(deadline)
        .without_fail_fast()
        .run(broker, RoutingKey::Group(raft_group), attempt)
        .await
}

/// Returns the message bytes in a frame sent for a move. Every frame passes through [`propose_in_group`], so
/// `bytes_copied` would reveal a move that copied messages.
fn message_bytes(frame: &[u8]) -> u64 {
    match message_frame::carries_message(frame) {
        true => frame.len() as u64,
        false => 0,
    }
}

/// Proposes a step at a remote leader, through another node if the leader is unknown or slow to respond.
async fn propose_remotely(
    broker: &Arc<Broker>,
    group: u16,
    leader: Option<&str>,
    step: &[u8],
    until: Instant,
) -> Result<(), Failure> {
    let is_live = leader.is_some_and(|leader| broker.peers.is_live(leader));
    let relay_delay = if is_live { RELAY_DELAY } else { Duration::ZERO };
    let direct = async {
        let leader = leader.ok_or(Failure::NotLeader { leader: None })?;
        send_step(broker, leader, &PeerCall::Step { group, step }, until).await
    };
    let relayed = async {
        sleep(relay_delay).await;
        let relay = relay_for(broker, group, leader);
        let relay = relay.ok_or_else(|| Failure::Unavailable("no node is available to relay the step".to_owned()))?;
        send_step(broker, &relay, &PeerCall::RelayedStep { group, step }, until).await
    };
    tokio::pin!(direct, relayed);
    tokio::select! {
        told = &mut direct => match told {
            Ok(()) | Err(Failure::Final { .. }) => told,
            // The result from a live leader is authoritative.
            Err(_) if is_live => told,
            Err(_) => relayed.await,
        },
        told = &mut relayed => match told {
            Ok(()) | Err(Failure::Final { .. }) => told,
            Err(_) => direct.await,
        },
    }
}

/// Picks a live node that may reach the group's leader, preferably one with a replica.
fn relay_for(broker: &Broker, raft_group: u16, leader: Option<&str>) -> Option<String> {
    let members: Vec<String> = broker.metadata.read(|metadata| {
        let raft_group = metadata.groups.get(&raft_group);
        let members = raft_group.into_iter().flat_map(|raft_group| &raft_group.members);
        members.map(|member| member.node.clone()).collect()
    });
    let others = broker.peers.nodes().into_iter();
    let others = others.filter(|node| node.live && !node.is_local && Some(node.name.as_str()) != leader);
    let best = others.max_by_key(|node| members.contains(&node.name));
    best.map(|node| node.name)
}

async fn send_step(broker: &Broker, node: &str, call: &PeerCall<'_>, until: Instant) -> Result<(), Failure> {
    match calls::call_node(broker, node, call, until.into_std()).await {
        Ok(reply) => decode_step(&reply),
        Err(error) => Err(Failure::Unknown(format!("request to {node} failed: {error}"))),
    }
}

/// Handles [`PeerCall::RelayedStep`]: passes the step on to the leader, or proposes it if this node leads.
pub fn relay<'a>(broker: &'a Arc<Broker>, group: u16, step: &'a [u8]) -> BoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        if broker.leaderships.led_even_if_hidden(group).is_some() {
            return serve(broker, group, step).await;
        }
        match broker.leaderships.of(group).leader.as_deref() {
            Some(leader) if *leader != *broker.node => {
                let until = Instant::now() + super::ATTEMPT_TIMEOUT;
                send_step(broker, leader, &PeerCall::Step { group, step }, until).await
            }
            _ => Err(Failure::NotLeader { leader: None }),
        }
    })
}

/// Handles [`PeerCall::Step`]: proposes a step sent by another group's leader.
pub fn serve<'a>(broker: &'a Arc<Broker>, raft_group: u16, step: &'a [u8]) -> BoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        let replica = broker
            .leaderships
            .led_even_if_hidden(raft_group)
            .ok_or(Failure::NotLeader { leader: None })?;
        let step = Command::decode(step).map_err(Failure::malformed)?;
        let (asked, done) = match step {
            Command::Open(_) => (fail_point::OPEN_REQUESTED, fail_point::OPENED),
            Command::Copy(_) => (fail_point::COPY_REQUESTED, fail_point::COPIED),
            _ => (fail_point::RESERVE_REQUESTED, fail_point::RESERVED),
        };
        fail_point::reached(asked);
        let outcome = propose_incoming(broker, &replica, &step).await;
        fail_point::reached(done);
        outcome
    })
}

#[cfg(test)]
mod tests {
    use flotilla_state::limits::STORED_MESSAGE_BYTES_MIN;
    use flotilla_state::{AppendHeader, KeyHashes, MoveStep};

    use super::*;

    #[test]
    fn message_bytes_counts_appends_but_not_move_commands() {
        let header = AppendHeader {
            topic: "T",
            queue: 0,
            generation: 2,
            tag_hash: 0,
            store_time: 1,
            keys: KeyHashes::none(),
            mark: None,
        };
        let message = header.frame(&[7; STORED_MESSAGE_BYTES_MIN]);
        assert_eq!(message_bytes(&message), message.len() as u64);
        let step = MoveStep {
            topic: "T".to_owned(),
            uid: 1,
            queue: 0,
            generation: 2,
        };
        assert_eq!(message_bytes(&Command::Bar(step).encode()), 0);
    }
}
