use std::collections::BTreeSet;

use super::*;
use crate::metadata::Policy;
use crate::observed::Observed;
use crate::replacement::{self, NodeLiveness};
use crate::state::Command;
use crate::testing::{Controllers, register_in_zone};

const ZONES: [&str; 3] = ["a", "b", "c"];

impl Controllers {
    fn at_level(feature_level: u32) -> Self {
        let mut cluster = Self::default();
        cluster.apply(Command::Found {
            name: "c".to_owned(),
            id: "1".to_owned(),
            policy: Policy::default(),
            controllers: BTreeMap::new(),
            feature_level,
            feature_version: "0.4.0".to_owned(),
        });
        cluster
    }

    fn grow_to(&mut self, nodes: usize, zones: &[&str]) {
        for number in self.metadata().nodes.len()..nodes {
            let (name, zone) = (format!("n{number:02}"), zones[number % zones.len()]);
            self.apply(register_in_zone(&name, &format!("v{number}"), zone));
        }
    }

    fn sight(&self) -> ClusterSight {
        ClusterSight {
            steady: self
                .metadata()
                .nodes
                .keys()
                .map(|node| (node.clone(), Some(1_000)))
                .collect(),
            healthy: self.metadata().groups.keys().map(|number| (*number, 100)).collect(),
        }
    }

    fn next(&self, sight: &ClusterSight) -> Option<Replacement> {
        next_move(
            self.metadata(),
            &Sites::new(self.metadata(), BTreeMap::new(), []),
            sight,
        )
    }

    fn replace(&mut self, replacement: &Replacement) {
        self.apply(replacement.command());
        assert!(
            pause_reason(self.metadata(), &self.sight()).is_some(),
            "one move at a time"
        );
        let group = replacement.group;
        let replica = self.metadata().groups[&group].on(&replacement.leaving).unwrap().id;
        self.apply(Command::EndReplica { group, replica });
    }

    /// Returns the number of moves.
    fn balance(&mut self) -> usize {
        let mut moves = 0;
        while let Some(replacement) = self.next(&self.sight()) {
            assert_eq!(pause_reason(self.metadata(), &self.sight()), None);
            self.replace(&replacement);
            moves += 1;
        }
        moves
    }

    fn counts(&self) -> Vec<usize> {
        replica_counts(self.metadata()).into_values().collect()
    }

    fn zones_per_group(&self) -> BTreeSet<usize> {
        let metadata = self.metadata();
        let zones = metadata.groups.values().map(|group| {
            let zones = group.members.iter().map(|member| &metadata.nodes[&member.node].zone);
            zones.collect::<BTreeSet<_>>().len()
        });
        zones.collect()
    }

    fn preferred(&self) -> Vec<String> {
        self.metadata()
            .groups
            .values()
            .map(|group| group.preferred.clone())
            .collect()
    }
}

#[test]
fn doubling_a_cluster_leaves_every_node_with_three_replicas_and_its_leader() {
    for zones in [&[""][..], &ZONES] {
        let mut cluster = Controllers::at_level(NEWEST);
        cluster.grow_to(6, zones);
        let (before, leaders) = (cluster.counts(), cluster.preferred());
        let surplus: usize = before.iter().map(|count| count.saturating_sub(3)).sum();
        assert!(surplus > 0, "{before:?}");
        assert_eq!(cluster.balance(), surplus, "no replica moves twice");
        assert_eq!((cluster.counts(), cluster.preferred()), (vec![3; 6], leaders));
        assert_eq!(cluster.zones_per_group(), BTreeSet::from([zones.len()]));
    }
}

#[test]
fn thirty_nodes_are_balanced_after_growing_and_after_shrinking() {
    let mut cluster = Controllers::at_level(NEWEST);
    for nodes in 3..=30 {
        cluster.grow_to(nodes, &ZONES);
        cluster.balance();
        assert!(imbalance(cluster.metadata()) <= 1, "{:?}", cluster.counts());
    }
    assert_eq!(cluster.counts(), [3; 30]);
    for number in 20..30 {
        let node = format!("n{number}");
        cluster.apply(Command::SetEvacuating { node, evacuating: true });
    }
    let living = cluster.metadata().nodes.keys().cloned().collect();
    let liveness = NodeLiveness {
        living,
        lost: BTreeSet::new(),
    };
    while let Some(replacement) = replacement::plan(cluster.metadata(), &liveness, &Observed::default()).first() {
        cluster.replace(replacement);
    }
    cluster.balance();
    assert!(imbalance(cluster.metadata()) <= 1, "{:?}", cluster.counts());
    assert_eq!(cluster.zones_per_group(), BTreeSet::from([3]));
}

#[test]
fn a_small_zone_keeps_its_replicas() {
    let mut cluster = Controllers::at_level(NEWEST);
    cluster.grow_to(7, &["a", "b", "c", "a", "b", "a", "b"]);
    cluster.balance();
    assert_eq!((cluster.counts()[2], imbalance(cluster.metadata())), (7, 1));
    assert_eq!(cluster.zones_per_group(), BTreeSet::from([3]));
}

#[test]
fn a_node_without_disk_space_gets_no_replica() {
    let mut cluster = Controllers::at_level(NEWEST);
    cluster.grow_to(6, &[""]);
    let mut sight = cluster.sight();
    sight.steady.values_mut().for_each(|free| *free = Some(149));
    assert_eq!(cluster.next(&sight), None);
    sight.steady.insert("n05".to_owned(), Some(150));
    assert_eq!(cluster.next(&sight).unwrap().node, "n05");
}

#[test]
fn balancing_pauses_for_a_missing_node_an_unhealthy_group_and_an_upgrade() {
    let mut cluster = Controllers::at_level(NEWEST);
    cluster.grow_to(6, &ZONES);
    let (mut down, mut unhealthy) = (cluster.sight(), cluster.sight());
    down.steady.remove("n04");
    unhealthy.healthy.remove(&2);
    assert_eq!(
        pause_reason(cluster.metadata(), &down),
        Some("a node is down or stopping")
    );
    assert_eq!(
        pause_reason(cluster.metadata(), &unhealthy),
        Some("a Raft group has an unhealthy replica")
    );
    let mut old = Controllers::at_level(NEWEST - 1);
    old.grow_to(6, &ZONES);
    assert_eq!(
        pause_reason(old.metadata(), &old.sight()),
        Some("an upgrade is unfinished")
    );
}
