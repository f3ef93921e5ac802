//! Removes members that leave a consumer group without unregistering, and notifies the others when a group changes.
//!
//! A client is connected to several nodes, so one closed connection means little: a member leaves when no live node has
//! it any more. The node that sees its last connection close queries the others and then removes the client. That
//! misses node failures and removals that coincide with an election. So the leader also compares the replicated members
//! with the clients of all live nodes, and removes a member that has been absent for [`ABSENCE_TIMEOUT`].
//!
//! Clients send heartbeats every 30 s, so a node that has just started does not know its clients yet. Until it does,
//! its reports remove no member, so that a rolling restart or successive failures cause no rebalance. The node looks up
//! the members from before its start in a caught-up replica of the coordinator's Raft group. Without such a replica it
//! reports "unknown" and is queried again. With more than three nodes it may never get one; the leader then removes
//! members that left in the first [`ABSENCE_TIMEOUT`] late.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::calls::PeerCall;
use flotilla_cluster_view::replies::{Membership, decode_optional_flag};
use flotilla_cluster_view::{Broker, Origin, RoutingKey, calls, coordinators, replies};
use flotilla_connected_clients::connection_table::{ConnectionTable, DepartedClient};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use crate::forward::{self, Idempotency};
use crate::requests::membership::Unregister;

/// How long a member may be absent from all live nodes before it is removed.
pub const ABSENCE_TIMEOUT: Duration = Duration::from_secs(45);
/// How often the leader checks for absent members.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// How long another node may take to report its clients.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often unresponsive nodes are queried about a client before the removal is left to the leader's sweep.
const ATTEMPTS_MAX: usize = 5;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Notifies the consumer group's clients on this node to rebalance (NOTIFY_CONSUMER_IDS_CHANGED). Apply calls this on
/// every node, so each client is notified over some connection.
pub fn notify_consumers(connections: &ConnectionTable, consumer_group: &str) {
    for connection in connections.consumers_of(consumer_group) {
        let mut notice = RemotingCommand::request(request::NOTIFY_CONSUMER_IDS_CHANGED).mark_one_way();
        notice.fields.push("consumerGroup", consumer_group);
        if !connection.push(notice) {
            debug!(peer = %connection.peer, consumer_group, "failed to notify consumer of a membership change");
        }
    }
}

/// Notifies the nodes without a replica of the coordinator, because clients may be connected there too.
pub fn notify_other_nodes(broker: &Arc<Broker>, raft_group: u16, consumer_group: String) {
    let with_replica = broker.metadata.read(|metadata| {
        let members = metadata.groups.get(&raft_group).map(|raft_group| &raft_group.members);
        let nodes = members.into_iter().flatten().map(|replica| replica.node.clone());
        nodes.collect::<HashSet<_>>()
    });
    let others: Vec<_> = calls::other_live_nodes(&broker.peers)
        .into_iter()
        .filter(|node| !with_replica.contains(node))
        .collect();
    // Without a runtime, the process is shutting down.
    if let (false, Ok(runtime)) = (others.is_empty(), tokio::runtime::Handle::try_current()) {
        let broker = Arc::clone(broker);
        runtime.spawn(async move {
            for node in others {
                let call = PeerCall::MembersChanged {
                    consumer_group: &consumer_group,
                };
                let deadline = (Instant::now() + PEER_TIMEOUT).into_std();
                if let Err(error) = calls::call_node(&broker, &node, &call, deadline).await {
                    debug!(node, %error, consumer_group, "failed to notify node of a membership change");
                }
            }
        });
    }
}

/// Removes the clients whose last connection to this node closed, unless another node has them.
pub fn clients_departed(broker: &Arc<Broker>, departed: Vec<DepartedClient>) {
    let departed: Vec<_> = departed
        .into_iter()
        .filter(|client| !client.consumer_groups.is_empty())
        .collect();
    // Without a runtime, the process is shutting down, and another node's sweep takes over.
    if let (false, Ok(runtime)) = (departed.is_empty(), tokio::runtime::Handle::try_current()) {
        let broker = Arc::clone(broker);
        runtime.spawn(async move {
            for client in departed {
                for group in &client.consumer_groups {
                    leave_unless_announced(&broker, &client.client_id, group).await;
                }
            }
        });
    }
}

/// Removes a client from a consumer group that it announced at this node, unless any node still has it as a member. A
/// node queries the others only after it has lost the client itself, so if several lose it at once, the last one
/// removes it.
pub async fn leave_unless_announced(broker: &Arc<Broker>, client_id: &str, consumer_group: &str) {
    for _ in 0..ATTEMPTS_MAX {
        match announced(broker, client_id, consumer_group).await {
            Some(true) => return,
            // It may have reconnected meanwhile.
            Some(false) if broker.clients.connections.announces(client_id, consumer_group) => return,
            Some(false) => return leave(broker, client_id, consumer_group).await,
            None => sleep(RETRY_BACKOFF).await,
        }
    }
}

/// Returns false only if all live nodes confirm that a client is not a member of a consumer group.
pub async fn is_announced(broker: &Arc<Broker>, client_id: &str, consumer_group: &str) -> bool {
    announced(broker, client_id, consumer_group).await != Some(false)
}

/// Returns whether any node has the client as a member, or `None` if none does but some node could not report.
async fn announced(broker: &Arc<Broker>, client_id: &str, consumer_group: &str) -> Option<bool> {
    if broker.clients.connections.announces(client_id, consumer_group) {
        return Some(true);
    }
    let call = PeerCall::Announces {
        client_id,
        consumer_group,
    };
    let responses = calls::call_other_nodes(broker, &call, PEER_TIMEOUT).await;
    let reports = responses
        .iter()
        .map(|response| decode_optional_flag(response.as_ref().ok()?));
    let reports: Vec<Option<bool>> = reports.collect();
    let is_named = reports.contains(&Some(true));
    (is_named || !reports.contains(&None)).then_some(is_named)
}

/// Returns whether other nodes must treat a client as a member of a consumer group, or `None` if this node does not
/// know yet.
pub fn announced_locally(broker: &Broker, client_id: &str, consumer_group: &str) -> Option<bool> {
    if broker.clients.connections.announces(client_id, consumer_group) {
        return Some(true);
    }
    let age = broker.clients.connections.age();
    if age >= ABSENCE_TIMEOUT {
        return Some(false);
    }
    // A member from before this node started may not have sent a heartbeat to it since.
    coordinators::read_last_known(broker, consumer_group, |known| {
        let member = known.and_then(|group| group.members.get(client_id));
        member.is_some_and(|member| {
            let member_for = broker.clock.now_ms() - member.since_ms;
            u128::try_from(member_for).is_ok_and(|ms| ms > age.as_millis())
        })
    })
}

/// Removes a client from a consumer group. After a failure, the sweep removes it later.
async fn leave(broker: &Arc<Broker>, client_id: &str, consumer_group: &str) {
    let request = Unregister {
        client_id: client_id.to_owned(),
        producer_group: None,
        consumer_group: Some(consumer_group.to_owned()),
    };
    let left = forward::to_owner(
        broker,
        RoutingKey::Members(consumer_group),
        &request,
        &Origin::local(broker),
        Idempotency::NonIdempotent,
    )
    .await;
    match left {
        Ok(()) => debug!(
            client_id,
            consumer_group, "removed disconnected client from consumer group"
        ),
        Err(failure) => info!(
            client_id,
            consumer_group,
            %failure,
            "failed to remove disconnected client from consumer group; the leader will remove it later"
        ),
    }
}

/// Removes absent members from the Raft groups that this node leads.
#[derive(Default)]
pub struct Expiry(AbsenceTracker);

impl Task<Broker> for Expiry {
    const SCHEDULE: Schedule = Schedule::every(SWEEP_INTERVAL, "member-expiry").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let led = broker.replicas.leading();
        if led.is_empty() {
            *self = Self::default();
        } else if let Some(alive) = connected_members(broker).await {
            // If a member's slot moves, its timer restarts in the slot's new Raft group.
            let members = led.iter().flat_map(|replica| replica.state.members());
            for (client_id, group) in self.0.compare(members.collect(), &alive, Instant::now()) {
                info!(
                    client_id,
                    consumer_group = group,
                    "removing consumer group member that is not connected to any node"
                );
                leave(broker, &client_id, &group).await;
            }
        }
        Ok(Next::Interval)
    }
}

/// Tracks since when members have been absent from all nodes.
#[derive(Debug, Default)]
struct AbsenceTracker {
    since: HashMap<Membership, Instant>,
}

impl AbsenceTracker {
    /// Updates the absence times and returns the members that have timed out.
    fn compare(&mut self, members: Vec<Membership>, alive: &HashSet<Membership>, now: Instant) -> Vec<Membership> {
        let mut since = HashMap::new();
        for member in members.into_iter().filter(|member| !alive.contains(member)) {
            let first = self.since.get(&member).copied().unwrap_or(now);
            since.insert(member, first);
        }
        self.since = since;
        let gone = self
            .since
            .iter()
            .filter(|(_, first)| now.duration_since(**first) >= ABSENCE_TIMEOUT);
        gone.map(|(member, _)| member.clone()).collect()
    }
}

/// Returns the members connected to any live node, or `None` if a node did not respond, in which case no member counts
/// as absent.
async fn connected_members(broker: &Broker) -> Option<HashSet<Membership>> {
    let mut alive: HashSet<Membership> = broker.clients.connections.alive_members().into_iter().collect();
    for node in calls::other_live_nodes(&broker.peers) {
        let deadline = (Instant::now() + PEER_TIMEOUT).into_std();
        match calls::call_node(broker, &node, &PeerCall::AliveMembers, deadline).await {
            Ok(response) => alive.extend(replies::decode_members(&response)?),
            Err(error) => {
                debug!(node, %error, "failed to query node for connected members");
                return None;
            }
        }
    }
    Some(alive)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(client_id: &str) -> Membership {
        (client_id.to_owned(), "G".to_owned())
    }

    #[test]
    fn only_continuously_absent_member_is_removed() {
        let mut absent = AbsenceTracker::default();
        let start = Instant::now();
        let members = || vec![member("stays"), member("gone"), member("back")];
        let alive = HashSet::from([member("stays")]);
        assert!(absent.compare(members(), &alive, start).is_empty());
        let with_back = HashSet::from([member("stays"), member("back")]);
        assert!(
            absent
                .compare(members(), &with_back, start + ABSENCE_TIMEOUT / 2)
                .is_empty()
        );
        assert_eq!(
            absent.compare(members(), &alive, start + ABSENCE_TIMEOUT),
            [member("gone")]
        );
    }
}
