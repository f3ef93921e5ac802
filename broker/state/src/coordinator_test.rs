//! Membership and subscriptions, through the commands that change them.

use super::*;
use crate::testing::{Bench, heartbeat, leave, subscription};
use crate::{Command, Reply};

fn join(client: &str, node: &str, subscriptions: &[Subscription]) -> Join {
    let group = JoinGroup {
        group: "CG".to_owned(),
        shape: GroupShape {
            consume_type: 1,
            message_model: 1,
            consume_from_where: 0,
        },
        subscriptions: Some(subscriptions.to_vec()),
    };
    heartbeat(client, node, vec![group], 5)
}

fn group(bench: &Bench) -> &ConsumerGroup {
    bench.state.coordinator.consumer_group("CG").expect("it has members")
}

fn joined(bench: &mut Bench, join: &Join) -> bool {
    match bench.apply(Command::Join(join.clone())) {
        Reply::Joined { changed } => changed,
        other => panic!("{other:?}"),
    }
}

fn members(bench: &Bench) -> Vec<(String, String)> {
    let group = bench.state.coordinator.consumer_group("CG");
    let members = group.into_iter().flat_map(|group| group.members.values());
    members
        .map(|member| (member.client_id.clone(), member.node.clone()))
        .collect()
}

fn pairs(expected: &[(&str, &str)]) -> Vec<(String, String)> {
    expected
        .iter()
        .map(|(client, node)| ((*client).to_owned(), (*node).to_owned()))
        .collect()
}

#[test]
fn repeated_heartbeat_does_not_change_state() {
    let mut bench = Bench::coordinating();
    let mut heartbeat = join("c1", "n1", &[subscription("T", "*", 1)]);
    assert!(bench.state.coordinator.would_change(&heartbeat));
    assert!(joined(&mut bench, &heartbeat));
    assert!(bench.effects.memberships.contains("CG"));
    heartbeat.now_ms = 90_000;
    assert!(!bench.state.coordinator.would_change(&heartbeat));
    assert!(!joined(&mut bench, &heartbeat));
    assert!(bench.effects.records.is_empty());
    bench.check_records();
}

#[test]
fn client_rejoining_through_another_node_remains_one_member() {
    let mut bench = Bench::coordinating();
    joined(&mut bench, &join("c1", "n1", &[]));
    let moved = join("c1", "n2", &[]);
    assert!(bench.state.coordinator.would_change(&moved));
    assert!(
        joined(&mut bench, &moved),
        "its new connection has to be told to rebalance"
    );
    assert_eq!(members(&bench), pairs(&[("c1", "n2")]));
    bench.apply(leave("c1", "n1", &[]));
    assert_eq!(
        members(&bench),
        pairs(&[("c1", "n2")]),
        "the old node's late farewell removes nobody"
    );
    bench.check_records();
}

#[test]
fn client_version_change_is_recorded_without_rebalance() {
    let mut bench = Bench::coordinating();
    joined(&mut bench, &join("c1", "n1", &[]));
    let mut upgraded = join("c1", "n1", &[]);
    upgraded.version = 500;
    assert!(bench.state.coordinator.would_change(&upgraded));
    assert!(!joined(&mut bench, &upgraded));
    assert_eq!(group(&bench).members["c1"].version, 500);
    bench.check_records();
}

#[test]
fn subscription_is_replaced_only_by_newer_version() {
    let mut bench = Bench::coordinating();
    joined(&mut bench, &join("c1", "n1", &[subscription("T", "A", 10)]));
    let expression = |bench: &Bench| group(bench).subscriptions["T"].expression.clone();
    let older = join("c1", "n1", &[subscription("T", "B", 9)]);
    assert!(!bench.state.coordinator.would_change(&older));
    assert!(!joined(&mut bench, &older));
    assert_eq!(expression(&bench), "A");
    let newer = join("c1", "n1", &[subscription("T", "B", 11)]);
    assert!(bench.state.coordinator.would_change(&newer));
    assert!(!joined(&mut bench, &newer), "the same topics: no rebalance");
    assert_eq!(expression(&bench), "B");
    bench.check_records();
}

#[test]
fn added_and_removed_topics_cause_a_rebalance() {
    let mut bench = Bench::coordinating();
    joined(&mut bench, &join("c1", "n1", &[subscription("T", "*", 1)]));
    assert!(joined(
        &mut bench,
        &join("c1", "n1", &[subscription("T", "*", 1), subscription("U", "*", 1)])
    ));
    assert!(joined(&mut bench, &join("c1", "n1", &[subscription("U", "*", 1)])));
    let topics: Vec<_> = group(&bench).subscriptions.keys().cloned().collect();
    assert_eq!(topics, ["U"]);
    bench.check_records();
}

#[test]
fn heartbeat_without_subscriptions_keeps_existing_ones() {
    let mut bench = Bench::coordinating();
    joined(&mut bench, &join("c1", "n1", &[subscription("T", "*", 1)]));
    let mut short = join("c1", "n1", &[]);
    short.groups[0].subscriptions = None;
    assert!(!bench.state.coordinator.would_change(&short));
    joined(&mut bench, &short);
    assert_eq!(group(&bench).subscriptions.len(), 1);
}

#[test]
fn leave_removes_member_from_listed_groups_or_all_groups() {
    let mut bench = Bench::coordinating();
    joined(&mut bench, &join("c1", "n1", &[subscription("T", "*", 1)]));
    joined(&mut bench, &join("c2", "n1", &[subscription("T", "*", 1)]));
    bench.apply(leave("c1", "n1", &["CG"]));
    assert_eq!(members(&bench), pairs(&[("c2", "n1")]));
    assert!(bench.effects.memberships.contains("CG"));
    bench.apply(leave("c1", "n1", &[]));
    assert!(bench.effects.memberships.is_empty(), "it had left already");
    bench.apply(leave("c2", "n1", &[]));
    assert!(bench.state.coordinator.consumer_group("CG").is_none());
    assert_eq!(bench.state.coordinator, Coordinator::default());
    bench.check_records();
}

#[test]
fn full_group_rejects_new_members_but_accepts_existing_ones() {
    let mut bench = Bench::coordinating();
    for number in 0..MEMBERS_PER_GROUP_MAX {
        joined(&mut bench, &join(&format!("c{number}"), "n1", &[]));
    }
    let refused = Reply::Refused(Refusal::LimitReached("members of a group"));
    assert_eq!(bench.apply(Command::Join(join("one more", "n1", &[]))), refused);
    assert!(joined(&mut bench, &join("c7", "n2", &[])), "a member may move");
}
