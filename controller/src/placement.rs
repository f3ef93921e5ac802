//! Places new Raft groups and queues. Placement is a pure function of the metadata.
//!
//! Apply calls this module, so changing these rules changes the meaning of existing logs: a replica that replays a log
//! would compute a different placement than the replicas that applied it before the change.
//!
//! Invariants: a node has at most one replica of a Raft group. A full node gets no new Raft group. Leaders are spread evenly across nodes, and queues
//! across Raft groups.
//!
//! See `planning.rs` for moving queues after they are placed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use crate::counters::{Counters, QueueCounts};
pub use crate::deprecated::placement::*;
use crate::metadata::{Metadata, Policy, RaftGroup, Replica, Segment};

/// Returns the Raft groups that the policy requires but that do not exist yet. Ending groups and evacuating nodes are
/// not counted. The result is empty while there are fewer nodes with room than replicas per group. The `newcomer` node
/// gets groups to lead even if there are enough groups, unless it already has replicas or will receive some from
/// evacuated nodes.
pub fn missing_groups(
    metadata: &Metadata,
    newcomer: Option<&str>,
    counters: &mut Counters,
    log_index: u64,
) -> Vec<(u16, RaftGroup)> {
    let policy = &metadata.cluster.policy;
    let mut loads = NodeLoads::of(metadata, |_| true);
    let nodes = loads.0.len();
    // Without its first Raft groups, a cluster would serve nothing.
    loads.0.retain(|load| !load.full || metadata.groups.is_empty());
    if nodes == 0 || loads.0.len() < policy.replicas {
        return Vec::new();
    }
    let newcomer = newcomer.filter(|node| !metadata.groups.is_empty() && loads.is_idle(node));
    if newcomer.is_some() {
        // Other nodes without replicas may be lost.
        loads.0.retain(|load| load.replicas > 0 || newcomer == Some(load.node));
        if loads.0.len() < policy.replicas {
            return Vec::new();
        }
    }
    let missing = target_group_count(policy, nodes).saturating_sub(active_groups(metadata).count());
    let missing = match newcomer {
        Some(_) if policy.groups == 0 && !has_pending_evacuation(metadata) => missing.max(policy.groups_per_node),
        _ => missing,
    };
    let mut led = Vec::new();
    for _ in 0..missing {
        let Some(number) = counters.next_group() else { break };
        led.push((number, loads.place_leader(newcomer)));
    }
    // Place all leaders first, so that the followers can even out the remaining imbalance.
    let groups = led.into_iter().map(|(number, first)| {
        let members: Vec<Replica> = loads
            .place_followers(first, policy.replicas)
            .into_iter()
            .map(|node| Replica::new(counters.next_replica(), node.to_owned()))
            .collect();
        let group = RaftGroup {
            name: RaftGroup::name_of(number),
            creation: log_index,
            preferred: members[0].node.clone(),
            founder: members[0].id,
            members,
            draining: false,
            ending: false,
            members_epoch: None,
            replicas_max: None,
        };
        (number, group)
    });
    groups.collect()
}

/// Returns whether Raft groups are missing only because too many nodes are full.
pub fn lacks_room_for_groups(metadata: &Metadata) -> bool {
    let policy = &metadata.cluster.policy;
    let nodes = || metadata.nodes.values().filter(|node| !node.evacuating);
    let (all, with_room) = (nodes().count(), nodes().filter(|node| !node.full).count());
    (with_room + 1..=all).contains(&policy.replicas)
        && active_groups(metadata).count() < target_group_count(policy, all)
}

/// Returns the Raft groups in excess of the policy. They are taken from the nodes that lead the most groups, draining
/// groups first. Pinned groups are kept, as is at least one group that accepts queues.
pub fn surplus_groups(metadata: &Metadata) -> Vec<u16> {
    // Evacuating nodes count, because they may return.
    let wanted = target_group_count(&metadata.cluster.policy, metadata.nodes.len());
    let mut active: BTreeMap<u16, &RaftGroup> = active_groups(metadata).collect();
    let surplus = active.len().saturating_sub(wanted);
    let pins = metadata.topics.values();
    let pins = pins.flat_map(|topic| topic.pinned.iter().chain(topic.pinned_queues.values().flatten()));
    let pinned: BTreeSet<u16> = pins.copied().collect();
    let mut ending = Vec::new();
    for _ in 0..surplus {
        let leads = |node: &str| active.values().filter(|group| group.preferred == node).count();
        let open = active.values().filter(|group| !group.draining).count();
        let may_end = |(number, group): &(&u16, &&RaftGroup)| !pinned.contains(number) && (group.draining || open > 1);
        let last = active
            .iter()
            .filter(may_end)
            .max_by_key(|(number, group)| (leads(&group.preferred), group.draining, **number));
        let Some((number, _)) = last else { break };
        let number = *number;
        active.remove(&number);
        ending.push(number);
    }
    ending
}

fn target_group_count(policy: &Policy, nodes: usize) -> usize {
    match policy.groups {
        0 => nodes.saturating_mul(policy.groups_per_node),
        groups => groups,
    }
}

/// Returns whether an evacuating node has a replica that must still be re-created elsewhere.
fn has_pending_evacuation(metadata: &Metadata) -> bool {
    let mut members = metadata.groups.values().flat_map(RaftGroup::staying);
    members.any(|member| metadata.is_evacuating(&member.node))
}

/// Iterates over the Raft groups that are not ending.
fn active_groups(metadata: &Metadata) -> impl Iterator<Item = (u16, &RaftGroup)> {
    let groups = metadata.groups.iter().filter(|(_, group)| !group.ending);
    groups.map(|(number, group)| (*number, group))
}

/// Chooses Raft groups for `count` new queues of a topic that already has the queues `existing`. Only
/// [`staying_groups`] get queues; if there are none, the result is empty. Each queue goes to the group with the fewest
/// queues of this topic; ties go to the group with the fewest open queues overall.
pub fn place_queues(
    metadata: &Metadata,
    counts: &QueueCounts,
    existing: &[Vec<Segment>],
    count: usize,
    pinned: &[u16],
) -> Vec<u16> {
    let candidates = staying_groups(metadata, pinned);
    let mut own: BTreeMap<u16, u64> = BTreeMap::new();
    for segment in existing.iter().filter_map(|queue| queue.last()) {
        *own.entry(segment.group).or_default() += 1;
    }
    // Order by the number of queues of this topic, then by the total number of queues.
    let mut order: BinaryHeap<_> = candidates
        .into_iter()
        .map(|group| {
            let own = own.get(&group).copied().unwrap_or(0);
            Reverse((own, counts.open_in(group), group))
        })
        .collect();
    let mut placed = Vec::with_capacity(count);
    while placed.len() < count
        && let Some(Reverse((own, open, group))) = order.pop()
    {
        placed.push(group);
        order.push(Reverse((own + 1, open + 1, group)));
    }
    placed
}

/// Returns the Raft groups that may get queues of a topic: the `pinned` groups, or all groups if there are no pins.
/// Draining groups are excluded unless there are no others.
pub fn staying_groups(metadata: &Metadata, pinned: &[u16]) -> BTreeSet<u16> {
    let candidates: BTreeSet<u16> = match pinned {
        [] => metadata.groups.keys().copied().collect(),
        pinned => pinned.iter().copied().collect(),
    };
    let stays = |group: &u16| metadata.groups.get(group).is_some_and(|group| !group.draining);
    let staying: BTreeSet<u16> = candidates.iter().copied().filter(stays).collect();
    match staying.is_empty() {
        true => candidates,
        false => staying,
    }
}

/// The replica and leader counts of each node that may get replicas, in name order.
pub struct NodeLoads<'a>(Vec<NodeLoad<'a>>);

struct NodeLoad<'a> {
    node: &'a str,
    zone: &'a str,
    full: bool,
    replicas: usize,
    preferred: usize,
}

impl<'a> NodeLoads<'a> {
    /// Computes the load of the nodes that satisfy `is_eligible` and are not evacuating.
    pub fn of(metadata: &'a Metadata, is_eligible: impl Fn(&str) -> bool) -> Self {
        let mut preferred: BTreeMap<&str, usize> = BTreeMap::new();
        let mut replicas: BTreeMap<&str, usize> = BTreeMap::new();
        for group in metadata.groups.values() {
            *preferred.entry(&group.preferred).or_default() += usize::from(!group.ending);
            for member in group.staying() {
                *replicas.entry(&member.node).or_default() += 1;
            }
        }
        let nodes = metadata.nodes.iter();
        let nodes = nodes.filter(|(name, node)| !node.evacuating && is_eligible(name.as_str()));
        let loads = nodes.map(|(name, node)| NodeLoad {
            node: name,
            zone: &node.zone,
            full: node.full,
            replicas: replicas.get(name.as_str()).copied().unwrap_or(0),
            preferred: preferred.get(name.as_str()).copied().unwrap_or(0),
        });
        Self(loads.collect())
    }

    /// Returns whether a node has no replicas.
    fn is_idle(&self, node: &str) -> bool {
        self.0.iter().any(|load| load.node == node && load.replicas == 0)
    }

    /// Chooses the node for a replica that replaces the one on `leaving`. Prefers zones without a remaining replica,
    /// then nodes with the fewest replicas. Returns `None` if every node already has a replica of the group.
    pub fn place_instead(&mut self, metadata: &Metadata, group: &RaftGroup, leaving: &str) -> Option<&'a str> {
        self.place_among(metadata, group, leaving, |_| true)
    }

    /// Like [`Self::place_instead`], but chooses only among the nodes for which `fits` holds.
    pub fn place_among(
        &mut self,
        metadata: &Metadata,
        group: &RaftGroup,
        leaving: &str,
        fits: impl Fn(&str) -> bool,
    ) -> Option<&'a str> {
        let staying = group.staying().filter(|member| member.node != leaving);
        let zones = staying.filter_map(|member| Some(metadata.nodes.get(&member.node)?.zone.as_str()));
        let zones: BTreeSet<&str> = zones.collect();
        let others = self
            .0
            .iter_mut()
            .filter(|load| group.on(load.node).is_none() && fits(load.node));
        let load = others.min_by_key(|load| (zones.contains(load.zone), load.replicas))?;
        load.replicas += 1;
        Some(load.node)
    }

    /// Chooses the leader node of the next Raft group: the node that leads the fewest groups, then the one with the
    /// fewest replicas. The newcomer wins a tie.
    fn place_leader(&mut self, newcomer: Option<&str>) -> usize {
        let first = (0..self.0.len())
            .min_by_key(|&index| {
                let load = &self.0[index];
                (load.preferred, load.replicas, newcomer != Some(load.node))
            })
            .expect("groups are placed only where there are nodes");
        self.0[first].preferred += 1;
        self.0[first].replicas += 1;
        first
    }

    /// Returns all nodes of a Raft group led by node `first`, in circular name order starting there. Prefers distinct
    /// zones, then nodes with the fewest replicas. Returns all nodes if there are fewer than `count`.
    fn place_followers(&mut self, first: usize, count: usize) -> Vec<&'a str> {
        let nodes = self.0.len();
        let distance_from_first = |index: usize| (index + nodes - first) % nodes;
        let mut members = vec![first];
        while members.len() < count.min(nodes) {
            let next = (0..nodes)
                .filter(|index| !members.contains(index))
                .min_by_key(|&index| {
                    let load = &self.0[index];
                    let zone_taken = members.iter().any(|&member| self.0[member].zone == load.zone);
                    (zone_taken, load.replicas, distance_from_first(index))
                })
                .expect("fewer members than nodes");
            self.0[next].replicas += 1;
            members.push(next);
        }
        members.sort_unstable_by_key(|&member| distance_from_first(member));
        members.into_iter().map(|member| self.0[member].node).collect()
    }
}

#[cfg(test)]
#[path = "placement_test.rs"]
mod tests;
