//! Finds Raft groups whose replicas share a machine or a zone, and chooses moves that separate them. This module is pure.
//!
//! Placement spreads replicas when it creates them, but a node can later return elsewhere, for example when Kubernetes
//! schedules a pod with a new volume.
//!
//! Invariant: every move reduces the [`Overlap`] of its Raft group, so moves come to an end.

use std::collections::{BTreeMap, BTreeSet};

use crate::metadata::{Metadata, RaftGroup};
use crate::observed::Room;
use crate::replacement::Replacement;

/// Where the nodes run.
#[derive(Debug)]
pub struct Sites<'a> {
    pub(crate) metadata: &'a Metadata,
    /// The machine of each node that reports one.
    machines: BTreeMap<String, String>,
    /// The zones that replicas could be in.
    zones: BTreeSet<&'a str>,
}

/// The number of pairs of replicas on one machine, and in one zone. Machines weigh more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Overlap {
    machines: usize,
    zones: usize,
}

impl<'a> Sites<'a> {
    /// `machines` maps nodes to their machines; an empty name means unknown. `other_zones` are configured zones that
    /// may have no node. They count only if the nodes span several zones, because a cluster may use one on purpose.
    pub fn new(
        metadata: &'a Metadata,
        mut machines: BTreeMap<String, String>,
        other_zones: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        machines.retain(|_, machine| !machine.is_empty());
        let nodes = metadata.nodes.values().filter(|node| !node.zone.is_empty());
        let mut zones: BTreeSet<&str> = nodes.map(|node| node.zone.as_str()).collect();
        if zones.len() > 1 {
            zones.extend(other_zones);
        }
        Self {
            metadata,
            machines,
            zones,
        }
    }

    /// Describes the replicas of a group that share a machine, or that share a zone while another zone has none. A
    /// cluster on a single machine has nothing to spread.
    pub fn shared_site(&self, group: &RaftGroup) -> Option<String> {
        let nodes = staying_nodes(group);
        let machines: BTreeSet<&String> = self.machines.values().collect();
        if machines.len() > 1
            && let Some((first, second, machine)) = sharing(&nodes, |node| self.machine(node)).first()
        {
            return Some(format!("{first} and {second} are on machine {machine}"));
        }
        let used: BTreeSet<&str> = nodes.iter().filter_map(|node| self.zone(node)).collect();
        let unused = self.zones.difference(&used).next()?;
        let (first, second, zone) = sharing(&nodes, |node| self.zone(node)).into_iter().next()?;
        Some(format!(
            "{first} and {second} are in zone {zone}, and no replica is in zone {unused}"
        ))
    }

    /// Returns a replacement that improves the spread of a Raft group for which `is_healthy` holds, using a node with
    /// room. Copying a replica is not urgent, so there is none while any other replica is joining or leaving.
    pub fn next_repair(&self, room: &Room<'_>, is_healthy: impl Fn(u16) -> bool) -> Option<Replacement> {
        let groups = &self.metadata.groups;
        if groups.values().any(RaftGroup::is_changing) {
            return None;
        }
        let mut shared = groups
            .iter()
            .filter(|(number, group)| self.needs_repair(group) && is_healthy(**number));
        shared.find_map(|(&number, group)| {
            self.best_move(number, group, room.nodes().filter(|node| room.fits(number, node)))
        })
    }

    /// Returns whether the spread of a Raft group would improve if a node had room.
    pub fn lacks_room(&self, number: u16, group: &RaftGroup, room: &Room<'_>) -> bool {
        let with_room = room.nodes().filter(|node| room.fits(number, node));
        self.needs_repair(group)
            && self.best_move(number, group, with_room).is_none()
            && self.best_move(number, group, room.nodes()).is_some()
    }

    fn needs_repair(&self, group: &RaftGroup) -> bool {
        !group.ending && self.shared_site(group).is_some()
    }

    fn best_move<'t>(
        &self,
        number: u16,
        group: &RaftGroup,
        targets: impl Iterator<Item = &'t str>,
    ) -> Option<Replacement> {
        let nodes = staying_nodes(group);
        let replicas_on = |node: &str| {
            let groups = self.metadata.groups.values();
            groups.filter(|group| group.on(node).is_some()).count()
        };
        let mut moves = Vec::new();
        for target in targets.filter(|target| group.on(target).is_none()) {
            for (index, leaving) in nodes.iter().enumerate() {
                if self.is_comparable(leaving, target) {
                    let mut after = nodes.clone();
                    after[index] = target;
                    let cost = (*leaving == group.preferred, replicas_on(target));
                    moves.push((self.overlap(&after), cost, *leaving, target));
                }
            }
        }
        let (overlap, _, leaving, target) = moves.into_iter().min()?;
        (overlap < self.overlap(&nodes)).then(|| Replacement {
            group: number,
            leaving: leaving.to_owned(),
            node: target.to_owned(),
        })
    }

    /// Returns whether moving a replica leaves its Raft group on at least as many machines and zones.
    pub fn keeps_spread(&self, group: &RaftGroup, from: &str, to: &str) -> bool {
        let nodes = staying_nodes(group);
        let moved: Vec<&str> = nodes.iter().map(|node| if *node == from { to } else { node }).collect();
        let (before, after) = (self.overlap(&nodes), self.overlap(&moved));
        self.is_comparable(from, to) && after.machines <= before.machines && after.zones <= before.zones
    }

    /// A target that reports no machine or zone may be in the same one as another replica.
    fn is_comparable(&self, leaving: &str, target: &str) -> bool {
        (self.machine(target).is_some() || self.machine(leaving).is_none())
            && (self.zone(target).is_some() || self.zone(leaving).is_none())
    }

    fn overlap(&self, nodes: &[&str]) -> Overlap {
        Overlap {
            machines: sharing(nodes, |node| self.machine(node)).len(),
            zones: sharing(nodes, |node| self.zone(node)).len(),
        }
    }

    fn machine(&self, node: &str) -> Option<&str> {
        self.machines.get(node).map(String::as_str)
    }

    fn zone(&self, node: &str) -> Option<&'a str> {
        Some(self.metadata.nodes.get(node)?.zone.as_str()).filter(|zone| !zone.is_empty())
    }
}

fn staying_nodes(group: &RaftGroup) -> Vec<&str> {
    group.staying().map(|member| member.node.as_str()).collect()
}

/// Returns the pairs of processes that have the same known site, with that site.
pub fn sharing<'n, 's>(
    processes: &[&'n str],
    site: impl Fn(&str) -> Option<&'s str>,
) -> Vec<(&'n str, &'n str, &'s str)> {
    let mut pairs = Vec::new();
    for (index, first) in processes.iter().enumerate() {
        let Some(shared) = site(first) else { continue };
        let others = processes[index + 1..].iter();
        let others = others.filter(|second| site(second) == Some(shared));
        pairs.extend(others.map(|second| (*first, *second, shared)));
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observed::{NodeStatus, Observed};
    use crate::testing::{node, raft_group};

    fn room<'a>(metadata: &'a Metadata, living: &BTreeSet<String>) -> Room<'a> {
        Room::of(metadata, &Observed::default(), living)
    }

    /// Raft group 1 is on the first three nodes, and prefers `n1`. A site is `machine/zone`.
    fn cluster(sites: &[&str]) -> (Metadata, BTreeMap<String, String>) {
        let (mut metadata, mut machines) = (Metadata::default(), BTreeMap::new());
        for (site, number) in sites.iter().zip(1..) {
            let (machine, zone) = site.split_once('/').unwrap();
            let name = format!("n{number}");
            metadata.nodes.insert(name.clone(), node(&name, zone));
            machines.insert(name, machine.to_owned());
        }
        metadata.groups.insert(1, raft_group(1, [1, 2, 3]));
        (metadata, machines)
    }

    #[test]
    fn a_shared_site_is_reported_if_there_is_another() {
        let shared = |sites: &[&str]| {
            let (metadata, machines) = cluster(sites);
            let sites = Sites::new(&metadata, machines, ["c"]);
            sites.shared_site(&metadata.groups[&1]).unwrap_or_default()
        };
        assert_eq!(shared(&["m1/", "m2/", "m1/"]), "n1 and n3 are on machine m1");
        assert_eq!(
            shared(&["m1/a", "m2/a", "m3/b"]),
            "n1 and n2 are in zone a, and no replica is in zone c"
        );
        for fine in [
            ["m1/a", "m2/b", "m3/c"],
            ["m1/a", "m2/a", "m3/a"],
            ["m1/a", "m2/a", "m3/c"],
            ["m1/", "m1/", "m1/"],
            ["/", "/", "/"],
        ] {
            assert_eq!(shared(&fine), "", "{fine:?}");
        }
    }

    #[test]
    fn a_replica_moves_only_to_a_better_site() {
        let moved = |sites: &[&str]| {
            let (metadata, machines) = cluster(sites);
            let living = metadata.nodes.keys().cloned().collect();
            let next = Sites::new(&metadata, machines, []).next_repair(&room(&metadata, &living), |_| true);
            next.map(|next| format!("{} to {}", next.leaving, next.node))
        };
        assert_eq!(moved(&["m1/", "m1/", "m2/", "m2/", "m3/"]).unwrap(), "n2 to n5");
        assert_eq!(moved(&["m1/a", "m2/b", "m3/b", "m4/c"]).unwrap(), "n2 to n4");
        assert_eq!(moved(&["m1/", "m1/", "m2/"]), None);
        assert_eq!(moved(&["m1/", "m1/", "m2/", "m2/"]), None);
        assert_eq!(moved(&["m1/", "m1/", "m2/", "/"]), None);
    }

    #[test]
    fn a_replica_moves_only_to_a_site_with_room() {
        let (metadata, machines) = cluster(&["m1/", "m1/", "m2/", "m3/", "m4/"]);
        let living = metadata.nodes.keys().cloned().collect();
        let sites = Sites::new(&metadata, machines, []);
        let mut observed = Observed::default();
        for (full, target) in [("n4", Some("n5")), ("n5", None)] {
            let status = NodeStatus {
                usable_bytes: Some(0),
                ..NodeStatus::default()
            };
            observed.nodes.insert(full.to_owned(), status);
            let room = Room::of(&metadata, &observed, &living);
            let next = sites.next_repair(&room, |_| true);
            assert_eq!(next.map(|next| next.node).as_deref(), target);
            assert_eq!(sites.lacks_room(1, &metadata.groups[&1], &room), target.is_none());
        }
    }

    #[test]
    fn no_replica_moves_in_unhealthy_or_reconfiguring_group() {
        let (mut metadata, machines) = cluster(&["m1/", "m1/", "m2/", "m3/"]);
        let living: BTreeSet<String> = metadata.nodes.keys().cloned().collect();
        let sites = Sites::new(&metadata, machines.clone(), []);
        assert!(sites.next_repair(&room(&metadata, &living), |_| true).is_some());
        assert_eq!(sites.next_repair(&room(&metadata, &living), |_| false), None);
        assert_eq!(sites.next_repair(&room(&metadata, &BTreeSet::new()), |_| true), None);
        metadata.groups.get_mut(&1).unwrap().members[2].leaving = true;
        assert_eq!(
            Sites::new(&metadata, machines, []).next_repair(&room(&metadata, &living), |_| true),
            None
        );
    }
}
