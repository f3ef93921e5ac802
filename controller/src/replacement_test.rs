//! Six nodes with six Raft groups of three replicas; group i is on nodes i, i+1 and i+2.

use super::*;
use crate::metadata::Policy;
use crate::testing::{Controllers, change_members, raise_level, register_in_zone};

struct Cluster {
    state: Controllers,
    sight: NodeLiveness,
}

impl Cluster {
    fn of(nodes: usize) -> Self {
        let mut cluster = Self {
            state: Controllers::new(Policy::default()),
            sight: NodeLiveness::default(),
        };
        for number in 1..=nodes {
            cluster.add_node(number, "");
        }
        cluster
    }

    fn add_node(&mut self, number: usize, zone: &str) {
        self.state.apply(register_in_zone(&format!("n{number}"), "v", zone));
        self.sight.living.insert(format!("n{number}"));
    }

    fn evacuate(&mut self, number: usize) {
        let node = format!("n{number}");
        self.state.apply(Command::SetEvacuating { node, evacuating: true });
    }

    fn lose(&mut self, number: usize) {
        self.sight.living.remove(&format!("n{number}"));
        self.sight.lost.insert(format!("n{number}"));
    }

    fn due(&self) -> Vec<Replacement> {
        plan(self.state.metadata(), &self.sight, &Observed::default())
    }

    /// Begins what is due; returns how many that are.
    fn begin(&mut self) -> usize {
        let due = self.due();
        for replacement in &due {
            self.state.apply(replacement.command());
        }
        due.len()
    }

    /// Every Raft group that can does what it was told to.
    fn settle(&mut self) {
        let groups = self.state.metadata().groups.clone();
        for (number, group) in groups {
            let staying_live = group.staying().all(|member| self.sight.living.contains(&member.node));
            for member in group.members.iter().filter(|member| member.leaving && staying_live) {
                self.state.apply(Command::EndReplica {
                    group: number,
                    replica: member.id,
                });
            }
        }
    }

    fn on(&self, number: usize) -> usize {
        let node = format!("n{number}");
        let groups = self.state.metadata().groups.values();
        groups.filter(|group| group.on(&node).is_some()).count()
    }
}

#[test]
fn no_replacement_is_due_while_no_node_is_lost() {
    let mut cluster = Cluster::of(6);
    assert_eq!(cluster.due(), []);
    // Away, yet not for long enough.
    cluster.sight.living.remove("n1");
    assert_eq!(cluster.due(), []);
}

#[test]
fn evacuating_three_of_six_nodes_respects_in_flight_limit() {
    let mut cluster = Cluster::of(6);
    for number in [4, 5, 6] {
        cluster.evacuate(number);
    }
    let mut rounds = 0;
    loop {
        let begun = cluster.begin();
        assert!(begun <= IN_FLIGHT_MAX, "{begun}");
        assert_eq!(cluster.begin(), 0, "no more before these have ended");
        if begun == 0 {
            break;
        }
        cluster.settle();
        rounds += 1;
        assert!(rounds < 30);
    }
    assert_eq!([1, 2, 3, 4, 5, 6].map(|number| cluster.on(number)), [6, 6, 6, 0, 0, 0]);
    let metadata = cluster.state.metadata();
    for group in metadata.groups.values() {
        assert_eq!(group.members.len(), 3, "{group:?}");
        assert!(group.on(&group.preferred).is_some(), "{group:?}");
    }
    let led = [1, 2, 3].map(|number| {
        let groups = metadata.groups.values();
        groups.filter(|group| group.preferred == format!("n{number}")).count()
    });
    assert_eq!(led, [2, 2, 2], "leaders are spread");
}

#[test]
fn replacement_continues_after_second_node_is_lost() {
    let mut cluster = Cluster::of(5);
    cluster.lose(1);
    assert_eq!(cluster.begin(), 3);
    // Another one is lost before any of it ended.
    cluster.lose(2);
    let groups = &cluster.state.metadata().groups;
    let without_majority = groups
        .iter()
        .filter(|(number, group)| !Observed::default().has_quorum(**number, group, &cluster.sight.living))
        .count();
    for _ in 0..10 {
        cluster.begin();
        cluster.settle();
    }
    let left = cluster.on(1).max(cluster.on(2));
    assert!(left <= without_majority, "{left} {without_majority}");
    assert_eq!(cluster.due(), []);
}

#[test]
fn no_replacement_is_due_when_half_of_nodes_are_lost() {
    let mut cluster = Cluster::of(4);
    cluster.lose(1);
    assert_ne!(cluster.due(), []);
    cluster.lose(2);
    assert_eq!(cluster.due(), []);
}

#[test]
fn groups_without_quorum_are_skipped_for_replacement() {
    let mut cluster = Cluster::of(12);
    cluster.evacuate(1);
    cluster.evacuate(5);
    assert_eq!(cluster.begin(), IN_FLIGHT_MAX);
    // The replacements that began are stuck.
    let stuck: Vec<u16> = cluster
        .state
        .metadata()
        .groups
        .iter()
        .filter(|(_, group)| group.members.iter().any(|member| member.leaving))
        .map(|(number, _)| *number)
        .collect();
    for number in &stuck {
        for member in cluster.state.metadata().groups[number].clone().members {
            cluster.sight.living.remove(&member.node);
        }
    }
    let due = cluster.due();
    assert!(
        due.iter().all(|replacement| !stuck.contains(&replacement.group)),
        "{due:?}"
    );
}

#[test]
fn replacement_keeps_replicas_in_distinct_zones() {
    let mut cluster = Cluster::of(0);
    for (number, zone) in [(1, "a"), (2, "b"), (3, "c"), (4, "a"), (5, "c")] {
        cluster.add_node(number, zone);
    }
    let zones = |cluster: &Cluster, group: u16| {
        let metadata = cluster.state.metadata();
        let staying = metadata.groups[&group].staying();
        let zones: BTreeSet<String> = staying
            .map(|member| metadata.nodes[&member.node].zone.clone())
            .collect();
        zones.len()
    };
    assert_eq!(zones(&cluster, 1), 3);
    cluster.evacuate(3);
    cluster.begin();
    for number in 1..=5 {
        assert_eq!(zones(&cluster, number), 3, "{number}");
    }
}

/// Five nodes. The replica of `g1` on `n2` is moving to `n4`.
fn moving(level: u32) -> Cluster {
    let mut cluster = Cluster::of(5);
    cluster.state.apply(raise_level(level));
    cluster.state.apply(change_members(1, Some("n4"), Some("n2")));
    cluster
}

impl Cluster {
    /// Returns the replacement in `g1`.
    fn of_g1(&self, observed: &Observed) -> Option<String> {
        let due = plan(self.state.metadata(), &self.sight, observed);
        let found = due.iter().find(|replacement| replacement.group == 1)?;
        Some(format!("{} to {}", found.leaving, found.node))
    }

    /// Returns reports in which the replicas of `g1` on these nodes vote.
    fn with_voters(&self, nodes: &[&str]) -> Observed {
        let group = &self.state.metadata().groups[&1];
        let voters: Vec<u64> = nodes.iter().map(|node| group.on(node).unwrap().id).collect();
        let mut observed = self.state.observed(1_000, 100);
        for status in observed.nodes.values_mut().filter_map(|node| node.replicas.get_mut(&1)) {
            status.voters = vec![voters.clone()];
        }
        observed
    }
}

#[test]
fn learners_do_not_count_for_a_quorum() {
    // Below level 5 only the reports tell which replica is the learner.
    for level in [4, 5] {
        let mut cluster = moving(level);
        cluster.lose(3);
        cluster.sight.living.remove("n4");
        let observed = cluster.with_voters(&["n1", "n2", "n3"]);
        assert_eq!(cluster.of_g1(&observed).unwrap(), "n3 to n5");
        cluster.sight.living.insert("n4".to_owned());
        cluster.sight.living.remove("n2");
        assert_eq!(cluster.of_g1(&observed), None, "one of three voters is live");
    }
}

#[test]
fn a_move_to_a_lost_node_is_cancelled() {
    let mut cluster = moving(5);
    cluster.sight.living.remove("n4");
    assert_eq!(cancellations(cluster.state.metadata(), &cluster.sight), []);
    cluster.lose(4);
    assert_eq!(cluster.of_g1(&Observed::default()), None);
    for command in cancellations(cluster.state.metadata(), &cluster.sight) {
        cluster.state.apply(command);
    }
    cluster.state.settle(1);
    let members = cluster.state.metadata().groups[&1].members.iter();
    assert_eq!(
        members.map(|member| member.node.as_str()).collect::<Vec<_>>(),
        ["n1", "n2", "n3"]
    );
}

#[test]
fn a_cancelled_target_stays_if_its_source_cannot_regain_its_vote() {
    let mut cluster = moving(5);
    cluster.evacuate(2);
    cluster.sight.living.remove("n2");
    cluster
        .state
        .apply(Command::CancelReplicaMoves { group: 1, target: None });
    assert_eq!(cluster.of_g1(&cluster.with_voters(&["n1", "n2", "n3"])), None);
    assert_eq!(
        cluster.of_g1(&cluster.with_voters(&["n1", "n3", "n4"])).unwrap(),
        "n2 to n4"
    );
    cluster.state.apply(change_members(1, Some("n4"), Some("n2")));
    cluster.state.settle(1);
    assert!(cluster.state.metadata().groups[&1].on("n2").is_none());
}

#[test]
fn a_target_has_room_also_for_the_copies_in_flight() {
    let mut cluster = Cluster::of(3);
    cluster.state.apply(raise_level(5));
    cluster.add_node(4, "");
    cluster.evacuate(1);
    let started = |cluster: &Cluster, usable| {
        let due = plan(
            cluster.state.metadata(),
            &cluster.sight,
            &cluster.state.observed(usable, 100),
        );
        due.into_iter()
            .filter(|replacement| replacement.node == "n4")
            .collect::<Vec<_>>()
    };
    assert_eq!(
        [100, 101, 200, 201].map(|usable| started(&cluster, usable).len()),
        [0, 1, 1, 2]
    );
    let first = started(&cluster, 101)[0].command();
    cluster.state.apply(first);
    assert_eq!([200, 201].map(|usable| started(&cluster, usable).len()), [0, 1]);
}
