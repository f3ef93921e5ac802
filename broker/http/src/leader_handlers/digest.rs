//! Compares the replicas of a Raft group by their digests at one log index.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flotilla_api::http::DigestAnswer;
use flotilla_cluster_view::Broker;
use flotilla_raft_store::group::MemberStatus;
use flotilla_replica::Replica;
use flotilla_state::Command;
use flotilla_transport::peer::{DigestInfo, Peers};
use futures_util::future::join_all;
use tokio::time::timeout_at;

use super::raft_group::{describe_members, mark_members, to_api_digest};
use crate::problem::Problem;

/// Interval at which replicas are polled for their digests.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout of one poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The wait ends this long before the deadline, so that a caller on another node still learns which replica was late.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

/// The digests collected so far.
#[derive(Debug)]
struct Comparison {
    /// The log index of the newest digest point seen. Another caller's point cancels a running digest, so it takes over.
    index: u64,
    /// The node and the last known digest of each awaited replica, by replica id.
    replicas: BTreeMap<u64, (String, Option<DigestInfo>)>,
}

impl Comparison {
    fn new(index: u64, members: impl Iterator<Item = MemberStatus>) -> Self {
        let replicas = members.map(|member| (member.replica, (member.node, None))).collect();
        Self { index, replicas }
    }

    fn add(&mut self, replica: u64, digest: DigestInfo) {
        if let Some((_, known)) = self.replicas.get_mut(&replica) {
            self.index = self.index.max(digest.index);
            *known = Some(digest);
        }
    }

    /// Stops waiting for replicas that have left the Raft group: they are closed and never respond.
    fn retain_members(&mut self, members: &[MemberStatus]) {
        self.replicas
            .retain(|replica, _| members.iter().any(|member| member.replica == *replica));
    }

    fn digest_of(&self, replica: u64) -> Option<DigestInfo> {
        let (_, digest) = self.replicas.get(&replica)?;
        digest.filter(|digest| digest.index == self.index)
    }

    /// Returns the ids and nodes of the replicas whose digest is missing.
    fn missing(&self) -> Vec<(u64, String)> {
        let missing = self.replicas.iter().filter(|(id, _)| self.digest_of(**id).is_none());
        missing.map(|(id, (node, _))| (*id, node.clone())).collect()
    }
}

/// Makes all live replicas compute a digest at the same log index. Fails if a node dies in the meantime.
pub async fn compare(broker: &Broker, replica: &Replica, deadline: Instant) -> Result<DigestAnswer, Problem> {
    let deadline = deadline.checked_sub(RESPONSE_MARGIN).unwrap_or(deadline);
    let index = propose_digest_point(broker, replica, deadline).await?;
    let live = replica.group.status().members.into_iter().map(|member| async move {
        (member.node == broker.node || is_alive(&broker.peers, &member.node).await).then_some(member)
    });
    let mut comparison = Comparison::new(index, join_all(live).await.into_iter().flatten());
    loop {
        let polls = comparison
            .missing()
            .into_iter()
            .map(|(id, node)| async move { Some((id, last_digest(broker, replica, &node, deadline).await?)) });
        for (id, digest) in join_all(polls).await.into_iter().flatten() {
            comparison.add(id, digest);
        }
        comparison.retain_members(&replica.group.status().members);
        let missing: Vec<String> = comparison.missing().into_iter().map(|(_, node)| node).collect();
        if missing.is_empty() {
            return Ok(build_response(broker, replica, &comparison));
        }
        // Only the leader reliably sees membership changes. An extra digest point is safe, so the next leader starts
        // over.
        if broker.leaderships.led(replica.number).is_none() {
            return Err(Problem::not_leader());
        }
        if Instant::now() + POLL_INTERVAL >= deadline {
            let detail = format!(
                "timed out waiting for the digest of {} at log index {}; a large state takes longer, so compare the digests later \
                 with `flotilla raft-group describe {}`, because another request starts over",
                missing.join(", "),
                comparison.index,
                replica.name
            );
            return Err(Problem::unavailable(detail).unknown());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Proposes a digest point and returns its log index.
async fn propose_digest_point(broker: &Broker, replica: &Replica, deadline: Instant) -> Result<u64, Problem> {
    let point = Command::DigestPoint { nonce: rand::random() };
    match timeout_at(deadline.into(), replica.group.propose(vec![point.encode()])).await {
        Ok(Ok(proposed)) => Ok(proposed.log_id.index),
        // Whether or not this point was committed, the next leader can propose another.
        Ok(Err(_)) if broker.leaderships.led(replica.number).is_none() => Err(Problem::not_leader()),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(Problem::unavailable("timed out waiting for a quorum to commit the digest point").unknown()),
    }
}

/// Returns whether a node is alive. A node that has been silent is probed, because it may have just started.
async fn is_alive(peers: &Peers, node: &str) -> bool {
    peers.is_live(node) || peers.fetch_info(node, Instant::now() + POLL_TIMEOUT).await.is_ok()
}

async fn last_digest(broker: &Broker, replica: &Replica, node: &str, deadline: Instant) -> Option<DigestInfo> {
    if node == broker.node {
        return replica.last_digest();
    }
    let until = deadline.min(Instant::now() + POLL_TIMEOUT);
    let info = broker.peers.fetch_info(node, until).await.ok()?;
    info.replicas.get(&replica.number)?.digest
}

fn build_response(broker: &Broker, replica: &Replica, comparison: &Comparison) -> DigestAnswer {
    let mut members = describe_members(broker, replica);
    broker
        .metadata
        .read(|metadata| mark_members(&mut members, metadata, replica.number));
    for member in &mut members {
        member.digest = comparison.digest_of(member.replica).map(to_api_digest);
    }
    let mut values = members.iter().filter_map(|member| Some(&member.digest.as_ref()?.value));
    let value = values.next().cloned();
    DigestAnswer {
        index: comparison.index,
        equal: values.all(|other| Some(other) == value.as_ref()),
        value,
        members,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pairs of replica id and node number.
    fn members(replicas: &[(u64, u64)]) -> Vec<MemberStatus> {
        let member = |(replica, node): &(u64, u64)| MemberStatus {
            replica: *replica,
            node: format!("n{node}"),
            voter: true,
            matched_index: None,
        };
        replicas.iter().map(member).collect()
    }

    fn at(index: u64) -> DigestInfo {
        DigestInfo {
            nonce: 0,
            index,
            value: 1,
        }
    }

    fn missing(comparison: &Comparison) -> Vec<u64> {
        comparison.missing().into_iter().map(|(id, _)| id).collect()
    }

    #[test]
    fn digests_are_compared_only_at_the_highest_index() {
        let mut comparison = Comparison::new(10, members(&[(1, 1), (2, 2), (3, 3)]).into_iter());
        comparison.add(1, at(10));
        comparison.add(2, at(7));
        assert_eq!(missing(&comparison), [2, 3]);
        comparison.add(3, at(12));
        assert_eq!(missing(&comparison), [1, 2]);
        comparison.add(1, at(12));
        comparison.add(2, at(12));
        assert_eq!((missing(&comparison), comparison.index), (vec![], 12));
    }

    #[test]
    fn removed_replica_and_its_replacement_are_not_awaited() {
        let mut comparison = Comparison::new(10, members(&[(1, 1), (2, 2), (3, 3)]).into_iter());
        comparison.add(1, at(10));
        comparison.retain_members(&members(&[(1, 1), (2, 2), (4, 3)]));
        assert_eq!(missing(&comparison), [2]);
    }
}
