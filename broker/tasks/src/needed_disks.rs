//! Selects the disks that deliveries, reclaiming and compaction wait for.
//!
//! Every replica writes what the leader logs, so the fullest disk sets the pace. But a full follower may be able to free space only
//! after that very work. So it holds the work back only briefly, if a quorum does not need it.

use std::cmp::Reverse;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_replica::Replica;
use flotilla_transport::peer::ReplicaInfo;
use tokio::time::Instant;

use crate::disk_pressure;
use crate::disk_usage::DiskUsage;

/// How long the work waits for a minority of the replicas to free space.
const FOLLOWER_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct NeededDisks {
    /// Since when some replica has lacked room, and for how many bytes. A smaller write that fits meanwhile does not end that.
    shortage: Option<(Instant, u64)>,
}

impl NeededDisks {
    /// Returns the disks whose `room` must hold `bytes`, by node.
    pub fn select(
        &mut self,
        broker: &Broker,
        replica: &Replica,
        room: impl Fn(DiskUsage) -> u64,
        bytes: u64,
    ) -> Vec<(String, DiskUsage)> {
        let disks = disk_pressure::disks(broker, replica);
        let least = disks.iter().map(|(_, disk)| room(*disk)).min().unwrap_or(u64::MAX);
        let lasting = self.shortage.filter(|(_, lacked)| least < *lacked);
        self.shortage = lasting.or_else(|| (least < bytes).then(|| (Instant::now(), bytes)));
        if !self.has_waited() {
            return disks;
        }
        let mut voters = replica.group.status().members;
        voters.retain(|member| member.voter);
        let mut working = broker.peers.replicas(replica.number);
        working.retain(|(_, info)| is_writing(info) && voters.iter().any(|voter| voter.replica == info.id));
        let (mut needed, mut followers): (Vec<_>, Vec<_>) =
            disks.into_iter().partition(|(node, _)| *node == broker.node);
        followers.retain(|(node, _)| working.iter().any(|(reporter, _)| reporter == node));
        keep_quorum(&mut followers, voters.len(), room);
        needed.append(&mut followers);
        needed
    }

    /// Returns a node that must first make room for `bytes` that are written in order to reclaim space.
    pub fn without_reclaim_room(&mut self, broker: &Broker, replica: &Replica, bytes: u64) -> Option<String> {
        let mut needed = self.select(broker, replica, DiskUsage::reclaim_room, bytes).into_iter();
        needed
            .find(|(_, disk)| disk.reclaim_room() < bytes)
            .map(|(node, _)| node)
    }

    /// Returns whether some replica has lacked room for so long that only a quorum counts.
    pub fn has_waited(&self) -> bool {
        self.shortage.is_some_and(|(at, _)| at.elapsed() >= FOLLOWER_WAIT_MAX)
    }
}

/// Returns whether a replica appends new entries. One that is closed or being refilled is of no use to a quorum.
fn is_writing(info: &ReplicaInfo) -> bool {
    info.closed.is_none() && info.refill_fetched_bytes.is_none() && info.refill_lacking_bytes == 0
}

/// Keeps the disks with the most room among the leader's `followers`, as many as a quorum of `voters` needs.
fn keep_quorum(followers: &mut Vec<(String, DiskUsage)>, voters: usize, room: impl Fn(DiskUsage) -> u64) {
    followers.sort_by_key(|(_, disk)| Reverse(room(*disk)));
    followers.truncate(voters / 2);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_minority_is_left_behind() {
        let kept = |free_mib: &[u64], voters| {
            let disk = |free: &u64| (String::new(), DiskUsage::new(1 << 30, free << 20));
            let mut followers = free_mib.iter().map(disk).collect();
            keep_quorum(&mut followers, voters, DiskUsage::reclaim_room);
            followers
                .iter()
                .map(|(_, disk)| disk.free_bytes >> 20)
                .collect::<Vec<_>>()
        };
        assert_eq!(kept(&[10, 500], 3), [500]);
        assert_eq!(kept(&[10], 3), [10], "the third replica is down");
        assert_eq!(kept(&[10, 500, 10, 10], 5), [500, 10]);
    }
}
