//! Holds what the live nodes report about their disks and replicas, and answers what the metadata cannot: which
//! replicas vote, and which nodes have room for another. This module is pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::metadata::{Metadata, RaftGroup, Replica};

/// The reports of the live nodes, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    pub nodes: BTreeMap<String, NodeStatus>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// Whether it is shutting down.
    pub stopping: bool,
    /// The bytes that it can store before its disk reaches its limit, if that is known.
    pub usable_bytes: Option<u64>,
    /// Whether its disk is over that limit.
    pub over_limit: bool,
    /// Whether that is for lack of inodes.
    pub lacks_inodes: bool,
    /// Its replicas, by the number of the Raft group.
    pub replicas: BTreeMap<u16, ReplicaStatus>,
    /// The bytes that it has downloaded for a restore, by the number of the Raft group.
    pub downloaded: BTreeMap<u16, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Its Raft id.
    pub id: u64,
    /// The voters according to its log: one set, two during a membership change, or none.
    pub voters: Vec<Vec<u64>>,
    /// The term of the last entry in its log.
    pub last_term: u64,
    /// The index of that entry.
    pub last_index: u64,
    /// Its size on disk.
    pub bytes: u64,
    /// The bytes that it has fetched of a snapshot, during a transfer.
    pub fetched_bytes: Option<u64>,
    /// The disk space that it lacks for a snapshot; 0 if it waits for none.
    pub lacking_bytes: u64,
}

impl Observed {
    /// Returns the report of a replica, unless its node is down or still has an earlier one.
    pub fn replica(&self, number: u16, member: &Replica) -> Option<&ReplicaStatus> {
        let status = self.nodes.get(&member.node)?.replicas.get(&number);
        status.filter(|status| status.id == member.id)
    }

    /// Returns the sets of voters in the most recent log. Without one, every replica that is not joining counts.
    fn voter_sets(&self, number: u16, group: &RaftGroup) -> Vec<Vec<u64>> {
        let reports = group.members.iter().filter_map(|member| self.replica(number, member));
        let with_log = reports.filter(|status| !status.voters.is_empty());
        match with_log.max_by_key(|status| (status.last_term, status.last_index)) {
            Some(status) => status.voters.clone(),
            None => {
                let joined = group.members.iter().filter(|member| member.joining.is_none());
                vec![joined.map(|member| member.id).collect()]
            }
        }
    }

    /// Returns the replicas that vote. A replica whose disk was lost is not among them, because it has a new id.
    pub fn voters<'g>(&self, number: u16, group: &'g RaftGroup) -> Vec<&'g Replica> {
        let sets = self.voter_sets(number, group);
        let votes = |member: &&Replica| sets.iter().any(|voters| voters.contains(&member.id));
        group.members.iter().filter(votes).collect()
    }

    /// Returns the replicas that stay but have no vote yet, because they are still being copied.
    pub fn learners<'g>(&self, number: u16, group: &'g RaftGroup) -> Vec<&'g Replica> {
        let voters = self.voters(number, group);
        group.staying().filter(|member| !voters.contains(member)).collect()
    }

    /// Returns whether a quorum of the voters is on `living` nodes, so that the membership can change.
    pub fn has_quorum(&self, number: u16, group: &RaftGroup, living: &BTreeSet<String>) -> bool {
        let live = group.members.iter().filter(|member| living.contains(&member.node));
        let live: Vec<u64> = live.map(|member| member.id).collect();
        let is_majority = |voters: &Vec<u64>| 2 * voters.iter().filter(|id| live.contains(id)).count() > voters.len();
        self.voter_sets(number, group).iter().all(is_majority)
    }

    /// Returns the size of a Raft group's largest replica.
    pub fn replica_bytes(&self, number: u16, group: &RaftGroup) -> u64 {
        let reports = group.members.iter().filter_map(|member| self.replica(number, member));
        reports.map(|status| status.bytes).max().unwrap_or(0)
    }
}

/// The nodes that may get replicas, and the disk space that they have left once the copies in flight have ended.
#[derive(Debug)]
pub struct Room<'a> {
    /// `u64::MAX` for a node that does not report its space.
    free: BTreeMap<&'a str, u64>,
    /// The size of a replica of each Raft group.
    sizes: BTreeMap<u16, u64>,
}

impl<'a> Room<'a> {
    /// Takes the nodes that are `living`, and neither evacuating nor shutting down.
    pub fn of(metadata: &'a Metadata, observed: &Observed, living: &BTreeSet<String>) -> Self {
        let (mut free, mut sizes) = (BTreeMap::new(), BTreeMap::new());
        for (name, node) in &metadata.nodes {
            let status = observed.nodes.get(name);
            if living.contains(name) && !node.evacuating && !status.is_some_and(|status| status.stopping) {
                let usable = status.and_then(|status| status.usable_bytes);
                free.insert(name.as_str(), usable.unwrap_or(u64::MAX));
            }
        }
        for (number, group) in &metadata.groups {
            let size = observed.replica_bytes(*number, group);
            sizes.insert(*number, size);
            for learner in observed.learners(*number, group) {
                let status = observed.replica(*number, learner);
                let copied = status.map_or(0, |status| status.bytes.max(status.fetched_bytes.unwrap_or(0)));
                if let Some(free) = free.get_mut(learner.node.as_str()) {
                    *free = free.saturating_sub(size.saturating_sub(copied));
                }
            }
        }
        Self { free, sizes }
    }

    /// Iterates over the nodes, with or without room.
    pub fn nodes(&self) -> impl Iterator<Item = &'a str> {
        self.free.keys().copied()
    }

    /// Returns the size of a replica of a Raft group.
    pub fn size(&self, number: u16) -> u64 {
        self.sizes.get(&number).copied().unwrap_or(0)
    }

    /// Returns whether a node stays below its disk limit with a replica of a Raft group.
    pub fn fits(&self, number: u16, node: &str) -> bool {
        self.free.get(node).is_some_and(|free| *free > self.size(number))
    }

    /// Sets aside the space for a replica that a node is about to get.
    pub fn reserve(&mut self, number: u16, node: &str) {
        let size = self.size(number);
        if let Some(free) = self.free.get_mut(node) {
            *free = free.saturating_sub(size);
        }
    }
}
