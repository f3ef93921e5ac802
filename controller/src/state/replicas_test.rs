//! Tests the commands that add and remove replicas. There are three nodes, and three groups with a replica on each.

use crate::metadata::RaftGroup;
use crate::recovery::RecoveryPlan;
use crate::state::tests::{Check, prefer};
use crate::state::{Command, Refusal, Reply};
use crate::testing::{
    change_members as change, evacuate, finish_empty_move, move_request, put_topic, raise_level, register,
    set_draining, set_replicas, settle, start_moves,
};

fn remove_node(node: &str) -> Command {
    Command::RemoveNode { node: node.to_owned() }
}

fn end(raft_group: u16, replica: u64) -> Command {
    Command::EndReplica {
        group: raft_group,
        replica,
    }
}

fn four_nodes() -> Check {
    let mut check = Check::with_groups();
    check.done(register("n4", "v"));
    assert_eq!(check.state.metadata().groups.len(), 4);
    check
}

impl Check {
    fn group(&self, number: u16) -> &RaftGroup {
        &self.state.metadata().groups[&number]
    }

    /// Nodes of a group in order; a `-` marks a leaving node.
    fn members(&self, number: u16) -> Vec<String> {
        let members = self.group(number).members.iter();
        let shown = members.map(|member| format!("{}{}", if member.leaving { "-" } else { "" }, member.node));
        shown.collect()
    }

    /// Groups that are to end.
    fn ending(&self) -> Vec<u16> {
        let groups = self.state.metadata().groups.iter();
        groups
            .filter(|(_, group)| group.ending)
            .map(|(number, _)| *number)
            .collect()
    }
}

#[test]
fn a_replica_is_replaced_in_two_steps() {
    let mut check = four_nodes();
    assert_eq!(check.members(1), ["n1", "n2", "n3"]);
    let ids: Vec<u64> = check.group(1).members.iter().map(|member| member.id).collect();
    check.done(change(1, Some("n4"), Some("n1")));
    assert_eq!(check.members(1), ["-n1", "n2", "n3", "n4"]);
    assert_ne!(check.group(1).preferred, "n1", "it does not lead for long");
    let new = check.group(1).on("n4").expect("added").id;
    assert!(new > 12, "an id never used: {new}");
    check.unchanged(change(1, None, Some("n1")));
    check.done(end(1, ids[0]));
    assert_eq!(check.members(1), ["n2", "n3", "n4"]);
    check.unchanged(end(1, ids[0]));
    // It may come back, as another replica.
    check.done(change(1, Some("n1"), None));
    assert!(check.group(1).on("n1").expect("added").id > new);
    assert_eq!(check.members(1), ["n2", "n3", "n4", "n1"]);
}

#[test]
fn invalid_replica_and_node_commands_are_rejected() {
    let mut check = four_nodes();
    let refused = [
        (change(9, Some("n4"), None), Refusal::GroupNotExist),
        (change(1, Some("n9"), None), Refusal::NodeNotExist),
        (change(1, Some("n1"), None), Refusal::ReplicaExists),
        (change(1, None, Some("n4")), Refusal::ReplicaNotExist),
        (change(1, Some("n2"), Some("n3")), Refusal::ReplicaExists),
        (change(1, Some("n4"), Some("n4")), Refusal::ReplicaNotExist),
        (end(9, 1), Refusal::GroupNotExist),
        (end(1, check.group(1).members[0].id), Refusal::ReplicaStays),
        (evacuate("n9", true), Refusal::NodeNotExist),
        (remove_node("n9"), Refusal::NodeNotExist),
        (remove_node("n1"), Refusal::NodeInUse),
        (prefer(1, "n4"), Refusal::ReplicaNotExist),
    ];
    for (command, why) in refused {
        check.refused(command, why);
    }
    check.done(change(1, None, Some("n1")));
    check.done(change(1, None, Some("n2")));
    check.refused(change(1, None, Some("n3")), Refusal::LastReplica);
    check.refused(prefer(1, "n1"), Refusal::ReplicaNotExist);
    assert_eq!(check.group(1).preferred, "n3");
}

#[test]
fn evacuating_node_gets_no_replicas_and_can_be_removed() {
    let mut check = Check::with_groups();
    check.refused(evacuate("n1", true), Refusal::TooFewNodes("g1".to_owned()));
    check.done(register("n4", "v"));
    check.done(evacuate("n1", true));
    check.unchanged(evacuate("n1", true));
    check.refused(evacuate("n2", true), Refusal::TooFewNodes("g1".to_owned()));
    check.refused(change(4, Some("n1"), None), Refusal::NodeEvacuating);
    // Saying again that it exists changes nothing, and a disk that is lost on top of it neither.
    check.unchanged(register("n1", "v"));
    check.done(register("n1", "another"));
    assert!(check.state.metadata().nodes["n1"].evacuating);
    for number in 1..=4 {
        let Some(replica) = check.group(number).on("n1").map(|member| member.id) else {
            continue;
        };
        let target = ["n2", "n3", "n4"]
            .into_iter()
            .find(|node| check.group(number).on(node).is_none());
        check.done(change(number, target, Some("n1")));
        check.done(end(number, replica));
        assert_eq!(check.members(number).len(), 3);
    }
    check.done(remove_node("n1"));
    assert!(!check.state.metadata().nodes.contains_key("n1"));
    // Another node of that name is a new one.
    check.done(register("n1", "new"));
    assert!(!check.state.metadata().nodes["n1"].evacuating);
}

#[test]
fn new_groups_are_not_made_for_nodes_that_are_evacuated() {
    let mut check = four_nodes();
    check.done(evacuate("n4", true));
    check.done(register("n5", "v"));
    assert_eq!(check.state.metadata().groups.len(), 4, "four nodes stay");
    check.done(register("n6", "v"));
    assert_eq!(check.state.metadata().groups.len(), 5);
    assert!(check.group(5).on("n4").is_none());
    let reply = check.apply(evacuate("n4", false));
    assert!(matches!(reply, Reply::Done { .. }));
    assert_eq!(check.state.metadata().groups.len(), 6, "it counts again");
}

#[test]
fn leaving_replica_is_still_removed_after_volume_loss() {
    let mut check = four_nodes();
    check.done(change(1, Some("n4"), Some("n1")));
    let before = check.group(1).on("n1").expect("leaving").id;
    check.done(register("n1", "another"));
    let now = check.group(1).on("n1").expect("leaving");
    assert!(now.leaving && now.id != before);
    let now = now.id;
    check.done(end(1, now));
    assert_eq!(check.members(1), ["n2", "n3", "n4"]);
}

#[test]
fn damaged_replica_is_renewed_unless_it_is_the_last() {
    let renew = |group, replica| Command::RenewReplica { group, replica };
    let mut check = four_nodes();
    let damaged = check.group(1).on("n1").expect("a replica").id;
    check.done(renew(1, damaged));
    let renewed = check.group(1).on("n1").expect("a replica").id;
    assert!(renewed > 12, "an id never used: {renewed}");
    assert_eq!(check.members(1), ["n1", "n2", "n3"]);
    // Said again, after it was done.
    check.unchanged(renew(1, damaged));
    check.refused(renew(9, renewed), Refusal::GroupNotExist);
    check.done(change(1, None, Some("n2")));
    check.done(change(1, None, Some("n3")));
    check.refused(renew(1, renewed), Refusal::LastReplica);
}

/// Re-creates the replicas of a node on others, and has the cluster forget it.
fn empty_and_remove(check: &mut Check, node: &str) {
    check.done(evacuate(node, true));
    empty(check, node);
    check.done(remove_node(node));
}

fn empty(check: &mut Check, node: &str) {
    let metadata = check.state.metadata().clone();
    for (number, group) in &metadata.groups {
        let Some(replica) = group.on(node) else { continue };
        let others = metadata.nodes.iter().filter(|(_, other)| !other.evacuating);
        let mut free = others.map(|(name, _)| name).filter(|name| group.on(name).is_none());
        check.done(change(*number, free.next().map(String::as_str), Some(node)));
        check.done(end(*number, replica.id));
    }
}

fn end_group(check: &Check, raft_group: u16) -> Command {
    let creation = check.group(raft_group).creation;
    Command::EndGroup {
        group: raft_group,
        creation,
    }
}

#[test]
fn node_removal_ends_a_group_once_drained_and_new_node_adds_one() {
    let mut check = four_nodes();
    check.done(put_topic("t", 4, &[]));
    assert_eq!(check.queues("t"), [1, 2, 3, 4]);
    check.refused(end_group(&check, 4), Refusal::GroupInUse);
    empty_and_remove(&mut check, "n4");
    assert!(check.group(4).draining);
    assert_eq!(check.ending(), [4]);
    check.refused(put_topic("t", 4, &[4]), Refusal::GroupEnding);
    let ending = end_group(&check, 4);
    check.refused(ending.clone(), Refusal::GroupInUse);
    // Its queue leaves; there was no message in it.
    check.done(start_moves([move_request("t", 3, 1)]));
    check.done(finish_empty_move(1, 0));
    check.done(ending.clone());
    let metadata = check.state.metadata();
    assert!(!metadata.groups.contains_key(&4) && metadata.ended_groups.contains(&4));
    check.unchanged(ending);
    check.done(register("n5", "v"));
    assert_eq!(check.group(5).preferred, "n5");
}

#[test]
fn pinned_or_undrained_group_survives_node_removal() {
    let mut check = four_nodes();
    check.done(put_topic("t", 4, &[4]));
    empty_and_remove(&mut check, "n4");
    assert!(!check.group(4).ending, "queues are bound to it");
    let other = *check.ending().first().expect("another one goes");
    check.done(set_draining(other, false));
    assert!(check.ending().is_empty());
    check.unchanged(register("n1", "v"));
}

#[test]
fn node_replacing_an_evacuated_node_gets_new_group() {
    let mut check = four_nodes();
    check.done(evacuate("n4", true));
    empty(&mut check, "n4");
    check.done(register("n5", "v"));
    assert_eq!(check.group(5).preferred, "n5");
    check.done(remove_node("n4"));
    let groups = check.state.metadata().groups.values();
    assert_eq!(groups.filter(|group| !group.ending).count(), 4);
    assert!(!check.group(5).ending);
}

#[test]
fn returning_empty_node_leads_new_group_and_another_group_ends() {
    let mut check = four_nodes();
    check.done(evacuate("n4", true));
    empty(&mut check, "n4");
    check.done(evacuate("n4", false));
    assert_eq!(check.group(5).preferred, "n4");
    let ending = check.ending();
    assert_eq!(ending.len(), 1);
    assert_ne!(ending, [5]);
}

#[test]
fn lost_node_does_not_bootstrap_new_group() {
    let mut check = four_nodes();
    empty(&mut check, "n4");
    check.done(register("n5", "v"));
    let group = check.group(5);
    let bootstrap_replica = group.members.iter().find(|member| member.id == group.founder);
    assert_eq!(bootstrap_replica.map(|member| member.node.as_str()), Some("n5"));
    assert!(!check.state.metadata().groups.contains_key(&6));
}

#[test]
fn nodes_that_were_lost_get_no_replicas_of_a_new_group() {
    let mut check = four_nodes();
    check.done(register("n5", "v"));
    empty(&mut check, "n4");
    empty(&mut check, "n5");
    check.done(register("n6", "v"));
    let group = check.group(6);
    assert_eq!(group.preferred, "n6");
    assert!(group.on("n4").is_none() && group.on("n5").is_none(), "{group:?}");
}

const CANCEL: Command = Command::CancelReplicaMoves { group: 1, target: None };

/// Five nodes at feature level 5. The replica of `g1` on `n2` is moving to `n4`.
fn moving() -> Check {
    let mut check = four_nodes();
    check.done(register("n5", "v5"));
    check.done(raise_level(5));
    check.done(change(1, Some("n4"), Some("n2")));
    assert_eq!(check.members(1), ["n1", "-n2", "n3", "n4"]);
    check
}

impl Check {
    /// Ends the change of `g1`, and returns its members.
    fn settled(&mut self) -> Vec<String> {
        self.done(settle(self.state.metadata(), 1));
        assert!(!self.group(1).is_changing());
        self.members(1)
    }
}

#[test]
fn every_way_to_cancel_a_move_keeps_its_source() {
    let recovery = Command::StartRecovery {
        plan: RecoveryPlan {
            lost_nodes: [("n4".to_owned(), "v".to_owned())].into(),
            ..RecoveryPlan::default()
        },
        offset_gap: 1,
        now_ms: 0,
    };
    let (removal, reversal) = (change(1, None, Some("n4")), change(1, Some("n2"), Some("n4")));
    for command in [CANCEL, removal, reversal, evacuate("n4", true), recovery] {
        let mut check = moving();
        let source = check.group(1).on("n2").unwrap().id;
        check.done(prefer(1, "n4"));
        check.done(command.clone());
        assert_eq!(check.settled(), ["n1", "n2", "n3"], "{command:?}");
        assert_eq!(
            (check.group(1).members[1].id, check.group(1).replicas_max),
            (source, None)
        );
        check.refused(CANCEL, Refusal::NoReplicaMove);
    }
}

#[test]
fn a_source_that_replaces_another_replica_hands_it_its_target() {
    for (cancels, members) in [(false, ["n2", "n3", "n4"]), (true, ["n1", "n2", "n3"])] {
        let mut check = moving();
        check.done(change(1, Some("n2"), Some("n1")));
        if cancels {
            check.done(CANCEL);
        }
        assert_eq!(check.settled(), members);
        assert_eq!(check.group(1).replicas_max, None);
    }
}

#[test]
fn a_late_report_of_the_leader_removes_no_replica() {
    let mut check = moving();
    let late = settle(check.state.metadata(), 1);
    check.done(CANCEL);
    check.unchanged(late.clone());
    check.refused(end(1, check.group(1).members[1].id), Refusal::ReplicaStays);
    // The same move again: the leader may have given the source its vote back meanwhile.
    check.done(change(1, Some("n4"), Some("n2")));
    check.unchanged(late);
    assert_eq!(check.settled(), ["n1", "n3", "n4"]);
    check.refused(CANCEL, Refusal::NoReplicaMove);
}

#[test]
fn a_move_keeps_its_source_through_other_targets_and_lost_disks() {
    let mut check = moving();
    check.refused(change(1, Some("n4"), Some("n4")), Refusal::ReplicaExists);
    check.done(change(1, Some("n5"), Some("n4")));
    assert_eq!(check.members(1), ["n1", "-n2", "n3", "-n4", "n5"]);
    let late = settle(check.state.metadata(), 1);
    check.done(register("n5", "new"));
    check.unchanged(late);
    check.done(CANCEL);
    assert_eq!(check.settled(), ["n1", "n2", "n3"]);

    // A move in two commands.
    check.done(change(1, Some("n4"), None));
    check.done(change(1, None, Some("n1")));
    check.done(change(1, None, Some("n4")));
    assert_eq!(check.settled(), ["n1", "n2", "n3"]);
}

#[test]
fn a_move_from_a_lower_level_can_be_cancelled_after_the_upgrade() {
    let mut check = four_nodes();
    check.done(raise_level(4));
    check.done(change(1, Some("n4"), Some("n2")));
    check.done(change(2, None, Some("n2")));
    let stored = serde_json::to_string(&check.state).unwrap();
    for field in ["joining", "members_epoch", "replicas_max", "full"] {
        assert!(
            !stored.contains(field),
            "release 0.4.0 must reach the same state: {stored}"
        );
    }
    check.done(raise_level(5));
    assert_eq!(check.group(2).joining().count(), 0);
    check.done(CANCEL);
    assert_eq!(check.settled(), ["n1", "n2", "n3"]);
}

#[test]
fn a_removal_limits_the_replicas_until_one_is_added_or_the_policy_is_raised() {
    let mut check = moving();
    check.settled();
    for (command, limit) in [
        (change(1, None, Some("n1")), Some(2)),
        (change(1, Some("n5"), Some("n3")), Some(2)),
        (change(1, Some("n1"), None), None),
        (change(1, None, Some("n1")), Some(2)),
        (set_replicas(2), Some(2)),
        (set_replicas(3), None),
    ] {
        check.done(command.clone());
        check.settled();
        assert_eq!(check.group(1).replicas_max, limit, "{command:?}");
    }
    // Only an operator's cancellation of an added replica lasts.
    for (cancel, limit) in [(evacuate("n1", true), None), (CANCEL, Some(2))] {
        check.done(evacuate("n1", false));
        check.done(change(1, Some("n1"), None));
        check.done(cancel);
        assert_eq!((check.settled().len(), check.group(1).replicas_max), (2, limit));
    }
}
