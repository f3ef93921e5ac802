use super::*;
use crate::metadata::Policy;
use crate::testing::{Controllers, change_members, evacuate, raise_level, register_in_zone, set_replicas};

/// One node with one replica.
fn trial(level: u32) -> Controllers {
    let mut cluster = Controllers::new(Policy::default());
    cluster.apply(raise_level(level));
    cluster.apply(set_replicas(1));
    join(&mut cluster, "n1", "a");
    cluster
}

fn join(cluster: &mut Controllers, node: &str, zone: &str) {
    cluster.apply(register_in_zone(node, node, zone));
}

fn next(cluster: &Controllers, observed: &Observed) -> Option<(u16, String)> {
    next_replica(cluster.metadata(), &observed.nodes.keys().cloned().collect(), observed)
}

/// Does what the controllers and the leaders would do, and returns the number of replicas of each Raft group.
fn grow(cluster: &mut Controllers) -> Vec<usize> {
    let living = cluster.metadata().nodes.keys().cloned().collect();
    if let Some(command) = missing_groups(cluster.metadata(), &living) {
        cluster.apply(command);
    }
    assert_eq!(missing_groups(cluster.metadata(), &living), None);
    while let Some((group, node)) = next(cluster, &cluster.observed(1_000, 100)) {
        cluster.apply(change_members(group, Some(&node), None));
        assert_eq!(next(cluster, &cluster.observed(1_000, 100)), None, "one copy at a time");
        cluster.settle(group);
    }
    let groups = cluster.metadata().groups.values();
    groups.map(|group| group.members.len()).collect()
}

#[test]
fn a_trial_install_gets_the_replicas_and_groups_of_its_new_policy_in_any_order() {
    for nodes_before_policy in 0..=2 {
        let mut cluster = trial(5);
        let (before, after) = ["n2", "n3"].split_at(nodes_before_policy);
        before.iter().for_each(|node| join(&mut cluster, node, "a"));
        cluster.apply(set_replicas(3));
        after.iter().for_each(|node| join(&mut cluster, node, "a"));
        assert_eq!(grow(&mut cluster), [3, 3, 3], "{nodes_before_policy}");
    }
}

fn raised(level: u32) -> Controllers {
    let mut cluster = trial(level);
    for (node, zone) in [("n2", "a"), ("n3", "b"), ("n4", "c")] {
        join(&mut cluster, node, zone);
    }
    cluster.apply(set_replicas(3));
    cluster
}

#[test]
fn replicas_are_added_from_level_5_on_and_in_distinct_zones() {
    let mut cluster = raised(4);
    assert_eq!(grow(&mut cluster), [1; 4]);
    cluster.apply(raise_level(5));
    assert_eq!(grow(&mut cluster), [3; 4]);
    let metadata = cluster.metadata();
    for group in metadata.groups.values() {
        let zones = group.members.iter().map(|member| &metadata.nodes[&member.node].zone);
        assert_eq!(zones.collect::<BTreeSet<_>>().len(), 3, "{group:?}");
    }
}

#[test]
fn a_removal_lasts_and_a_lower_policy_removes_nothing() {
    let mut cluster = raised(5);
    grow(&mut cluster);
    cluster.apply(change_members(1, None, Some("n1")));
    cluster.settle(1);
    assert_eq!(grow(&mut cluster), [2, 3, 3, 3]);
    cluster.apply(set_replicas(1));
    assert_eq!(grow(&mut cluster), [2, 3, 3, 3]);
    cluster.apply(set_replicas(4));
    assert_eq!(grow(&mut cluster), [4; 4]);
}

#[test]
fn a_replica_goes_to_a_live_node_with_room() {
    let cluster = raised(5);
    assert_eq!(next(&cluster, &cluster.observed(100, 100)), None);
    let mut observed = cluster.observed(101, 100);
    assert_eq!(next(&cluster, &observed), Some((1, "n3".to_owned())));
    observed.nodes.get_mut("n3").unwrap().usable_bytes = Some(100);
    assert_eq!(next(&cluster, &observed), Some((1, "n4".to_owned())));
    observed.nodes.remove("n4");
    assert_eq!(next(&cluster, &observed), Some((1, "n2".to_owned())));
}

#[test]
fn a_copy_to_a_dead_node_blocks_only_its_own_group_until_the_node_is_evacuated() {
    let mut cluster = raised(5);
    cluster.apply(change_members(1, Some("n3"), None));
    let mut observed = cluster.observed(1_000, 100);
    observed.nodes.remove("n3");
    assert_eq!(next(&cluster, &observed), Some((2, "n4".to_owned())));
    cluster.apply(evacuate("n3", true));
    cluster.settle(1);
    assert_eq!(next(&cluster, &observed), Some((1, "n4".to_owned())));
}

#[test]
fn a_new_raft_group_avoids_full_nodes_or_waits_for_room() {
    let mut cluster = raised(5);
    grow(&mut cluster);
    let set_full = |cluster: &mut Controllers, full: &[&str]| {
        let mut observed = cluster.observed(1_000, 100);
        for node in full {
            observed.nodes.get_mut(*node).unwrap().usable_bytes = Some(0);
        }
        for command in full_node_changes(cluster.metadata(), &observed) {
            cluster.apply(command);
        }
        assert_eq!(full_node_changes(cluster.metadata(), &observed), []);
    };
    set_full(&mut cluster, &["n1", "n3", "n4"]);
    join(&mut cluster, "n5", "a");
    assert_eq!(grow(&mut cluster).len(), 4);
    assert!(placement::lacks_room_for_groups(cluster.metadata()));
    set_full(&mut cluster, &["n3", "n4"]);
    assert!(!placement::lacks_room_for_groups(cluster.metadata()));
    assert_eq!(grow(&mut cluster).len(), 5);
    let members = cluster.metadata().groups[&5].members.iter();
    assert_eq!(
        members.map(|member| member.node.as_str()).collect::<Vec<_>>(),
        ["n5", "n1", "n2"]
    );
}
