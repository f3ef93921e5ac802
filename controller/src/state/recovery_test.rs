use super::*;
use crate::features::NEWEST;
use crate::recovery::Survivor;
use crate::state::Command;
use crate::state::tests::Check;
use crate::testing::{move_request, put_topic, raise_level, register, start_moves};

/// Three nodes with the volumes `v1` to `v3`, three Raft groups, and the topic `t` with one queue in each.
fn cluster() -> Check {
    let mut check = Check::with_groups();
    for number in 1..=3 {
        check.done(register(&format!("n{number}"), &format!("v{number}")));
    }
    check.done(raise_level(NEWEST));
    check.done(put_topic("t", 3, &[]));
    check
}

/// Recovers all Raft groups from their replicas on `survivor`.
fn start(check: &Check, survivor: Option<&str>, lost: &[&str]) -> Command {
    let metadata = &check.state.metadata;
    let lost_nodes = lost
        .iter()
        .map(|name| ((*name).to_owned(), metadata.nodes[*name].volume.clone()));
    let groups = metadata.groups.iter().map(|(number, group)| {
        let survivor = survivor.map(|node| Survivor {
            node: node.to_owned(),
            replica: group.on(node).unwrap().id,
            last_index: 9,
            last_store_ms: None,
        });
        let lost = LostGroup {
            bootstrap_replica: group.founder,
            survivor,
            above_term: 5,
        };
        (*number, lost)
    });
    let plan = RecoveryPlan {
        lost_nodes: lost_nodes.collect(),
        groups: groups.collect(),
    };
    Command::StartRecovery {
        plan,
        offset_gap: 1_000,
        now_ms: 1,
    }
}

fn finish(check: &Check, group: u16) -> Command {
    Command::AdvanceRecovery {
        group,
        replica: check.state.metadata.groups[&group].founder,
        step: RecoveryStep::Done,
    }
}

#[test]
fn a_replaced_volume_is_banned_and_its_node_stays() {
    let mut check = cluster();
    check.done(register("n2", "new2"));
    check.done(register("n3", "new3"));
    check.refused(register("n2", "v2"), Refusal::VolumeBanned("v2".to_owned()));
    let last = check.state.counters.replica;
    let command = start(&check, Some("n1"), &[]);
    check.done(command.clone());
    check.refused(command, Refusal::StalePlan);
    let metadata = &check.state.metadata;
    for (number, group) in &metadata.groups {
        assert_eq!(group.members.len(), 3);
        assert!(group.members.iter().all(|member| member.id > last), "{group:?}");
        let recovery = metadata.recovery_of(*number).unwrap();
        let survivor = group.on("n1").unwrap().id;
        assert_eq!(
            (recovery.replica, group.founder, recovery.queues),
            (survivor, survivor, 1)
        );
    }
}

#[test]
fn lost_nodes_are_removed_and_replicas_are_restored_on_new_nodes() {
    let mut check = cluster();
    check.done(start(&check, Some("n1"), &["n2", "n3"]));
    assert_eq!(check.state.metadata.nodes.len(), 1);
    check.refused(register("n3", "v3"), Refusal::VolumeBanned("v3".to_owned()));
    check.done(register("n2", "new2"));
    check.done(register("n4", "v4"));
    let metadata = &check.state.metadata;
    assert!(metadata.groups.values().all(|group| group.members.len() == 3));
    let mut preferred: Vec<&str> = metadata.groups.values().map(|group| group.preferred.as_str()).collect();
    preferred.sort_unstable();
    assert_eq!(preferred, ["n1", "n2", "n4"]);
    assert!(metadata.recovery.as_ref().unwrap().wanted_replicas.is_empty());
}

#[test]
fn group_without_surviving_replica_is_recreated_on_another_node() {
    let mut check = cluster();
    let all = ["n1", "n2", "n3"];
    check.refused(start(&check, None, &all), Refusal::TooFewNodes("g1".to_owned()));
    check.done(register("n4", "v4"));
    check.done(start(&check, None, &all));
    let metadata = &check.state.metadata;
    let group = &metadata.groups[&1];
    assert_eq!(
        (group.on("n4").unwrap().id, group.creation),
        (group.founder, metadata.epoch)
    );
    assert_eq!(metadata.recovery_of(1).unwrap().source, RecoverySource::Nothing);
}

#[test]
fn a_recovery_without_a_survivor_repeats_the_gaps_of_earlier_ones() {
    let mut check = cluster();
    let mut gap_of = |survivor, finishes: bool| {
        check.done(start(&check, survivor, &[]));
        let gap = check.state.metadata.recovery_of(1).unwrap().offset_gap;
        if finishes {
            check.done(finish(&check, 1));
        }
        gap
    };
    assert_eq!([gap_of(Some("n1"), true), gap_of(Some("n1"), true)], [1_000, 1_000]);
    assert_eq!(gap_of(None, false), 3_000);
    assert_eq!(gap_of(Some("n1"), true), 4_000, "the survivor may still be empty");
    assert_eq!(gap_of(Some("n1"), true), 1_000);
}

#[test]
fn move_is_rejected_until_both_groups_finish_recovery() {
    let mut check = cluster();
    check.done(start(&check, Some("n1"), &[]));
    let groups = check.queues("t");
    let start_move = start_moves([move_request("t", 0, groups[1])]);
    for group in &groups[..2] {
        check.refused(start_move.clone(), Refusal::GroupRecovering);
        check.unchanged(Command::AdvanceRecovery {
            group: *group,
            replica: 1,
            step: RecoveryStep::Done,
        });
        check.done(finish(&check, *group));
        check.unchanged(finish(&check, *group));
    }
    check.done(start_move);
    assert!(check.state.metadata.is_recovering());
}

#[test]
fn a_queue_is_reopened_once() {
    let mut check = cluster();
    let reopen = Command::ReopenQueue {
        topic: "t".to_owned(),
        topic_id: check.state.metadata.topics["t"].id,
        queue: 0,
        generation: 1,
        end_offset: 7,
    };
    check.done(reopen.clone());
    check.unchanged(reopen);
    let segments = &check.state.metadata.topics["t"].queues[0];
    let (sealed, open) = (segments[0], segments[1]);
    assert_eq!((sealed.end, open.start, open.group), (Some(7), 7, sealed.group));
}
