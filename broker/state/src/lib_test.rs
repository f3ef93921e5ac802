//! Tests the state machine by applying commands and comparing the exact replies and state. After each test, the state
//! loaded from the records must equal the one in memory.

use super::limits::{LOCK_LEASE_MS, LOCKS_MAX, QUEUES_PER_TOPIC_MAX};
use crate::testing::{Bench, UID, assignment, commit, delete_topic, forget_group, heartbeat, offset_update};
use crate::*;

fn lock(client_id: &str, queues: &[u32], now_ms: i64) -> Command {
    lock_of("CG", client_id, queues, now_ms)
}

fn lock_of(group: &str, client_id: &str, queues: &[u32], now_ms: i64) -> Command {
    let queues = queues.iter().map(|queue| ("T".to_owned(), *queue)).collect();
    Command::LockQueues {
        group: group.to_owned(),
        client_id: client_id.to_owned(),
        queues,
        now_ms,
    }
}

fn locked(queues: &[u32]) -> Reply {
    Reply::Locked(queues.iter().map(|queue| ("T".to_owned(), *queue)).collect())
}

fn join(client: &str, node: &str, group: &str, now_ms: i64) -> Command {
    let group = JoinGroup {
        group: group.to_owned(),
        shape: GroupShape::default(),
        subscriptions: None,
    };
    Command::Join(heartbeat(client, node, vec![group], now_ms))
}

fn members(bench: &Bench, group: &str) -> Vec<String> {
    let group = bench.state.coordinator.consumer_group(group);
    group.map_or_else(Vec::new, |group| group.members.keys().cloned().collect())
}

#[test]
fn consumer_offsets_are_stored_as_given() {
    let mut bench = Bench::assigned(assignment("T", 3, [0, 1]));
    assert_eq!(
        bench.apply(commit("CG", "X", 0, 5)),
        Reply::Refused(Refusal::TopicNotExist)
    );
    for elsewhere in [2, 3] {
        assert_eq!(
            bench.apply(commit("CG", "T", elsewhere, 5)),
            Reply::Refused(Refusal::QueueOutOfRange),
            "a queue of another group, and one that no group has"
        );
    }
    assert_eq!(bench.state.consumer_offsets, ConsumerOffsets::default());
    assert_eq!(bench.apply(commit("CG", "T", 1, 5)), Reply::Done);
    assert_eq!(bench.state.consumer_offsets.get("CG", "T", 1), Some(5));
    assert_eq!(
        bench.apply(commit("CG", "T", 1, 3)),
        Reply::Done,
        "an update may go back"
    );
    assert_eq!(bench.state.consumer_offsets.get("CG", "T", 1), Some(3));
    assert_eq!(bench.apply(commit("CG", "T", 1, 3)), Reply::Done);
    assert!(bench.effects.records.is_empty(), "the same offset again writes nothing");
    assert_eq!(bench.state.consumer_offsets.get("CG", "T", 0), None);
    bench.check_records();
}

#[test]
fn batch_offset_update_skips_unknown_queues() {
    let mut bench = Bench::assigned(assignment("T", 3, [0, 2]));
    let of = |topic: &str, queue| offset_update("CG", topic, queue, 9);
    let updates = vec![of("T", 2), of("T", 1), of("T", 0), of("X", 0), of("T", 3)];
    assert_eq!(bench.apply(Command::UpdateConsumerOffsets(updates)), Reply::Done);
    assert_eq!(
        bench.state.consumer_offsets.of_group("CG").collect::<Vec<_>>(),
        [("T", 0, 9), ("T", 2, 9)]
    );
    bench.check_records();
}

#[test]
fn deleting_topic_removes_only_its_offsets_and_locks() {
    let mut bench = Bench::with_topic("T", 1);
    bench.assign_topic("TT", 1);
    bench.apply(commit("CG", "T", 0, 5));
    bench.apply(commit("CG", "TT", 0, 6));
    bench.apply(lock("c1", &[0], 0));
    assert_eq!(bench.apply(delete_topic("T", UID)), Reply::Done);
    assert_eq!(
        bench.state.consumer_offsets.of_group("CG").collect::<Vec<_>>(),
        [("TT", 0, 6)]
    );
    assert_eq!(bench.state.locks, Locks::default());
    assert_eq!(
        bench.apply(delete_topic("T", UID)),
        Reply::Refused(Refusal::TopicNotExist)
    );
    bench.check_records();
}

#[test]
fn stale_delete_keeps_recreated_topic_with_its_offsets_and_locks() {
    let mut bench = Bench::default();
    let mut again = assignment("T", 1, [0]);
    again.uid = UID + 1;
    assert_eq!(bench.assign(again), Reply::Done);
    bench.append(&[("T", 0, 10)]);
    bench.apply(commit("CG", "T", 0, 1));
    bench.apply(lock("c1", &[0], 0));
    let before = bench.state.clone();
    for other in [UID, UID + 2, 0] {
        assert_eq!(
            bench.apply(delete_topic("T", other)),
            Reply::Refused(Refusal::TopicNotExist)
        );
        assert_eq!(bench.state, before);
        assert_eq!(bench.effects.records, []);
    }
    assert_eq!(bench.apply(delete_topic("T", UID + 1)), Reply::Done);
    assert!(bench.state.topics.get("T").is_none());
    assert_eq!(bench.state.consumer_offsets, ConsumerOffsets::default());
    assert_eq!(bench.state.locks, Locks::default());
    bench.check_records();
}

#[test]
fn lock_expires_one_lease_after_last_renewal() {
    let mut bench = Bench::with_topic("T", 4);
    assert_eq!(bench.apply(lock("c1", &[0, 1], 1_000)), locked(&[0, 1]));
    assert_eq!(
        bench.apply(lock("c2", &[1, 2], 2_000)),
        locked(&[2]),
        "only the free one"
    );
    assert_eq!(bench.apply(lock("c1", &[1], 30_000)), locked(&[1]), "renewed");
    assert_eq!(bench.apply(lock("c2", &[0, 1], 1_000 + LOCK_LEASE_MS - 1)), locked(&[]));
    assert_eq!(bench.apply(lock("c2", &[0, 1], 1_000 + LOCK_LEASE_MS)), locked(&[0]));
    assert_eq!(bench.apply(lock("c2", &[1], 30_000 + LOCK_LEASE_MS)), locked(&[1]));
    // After a leader whose clock was a day ahead the holder has another lease.
    let day = 86_400_000;
    assert_eq!(bench.apply(lock("c2", &[1], day)), locked(&[1]));
    assert_eq!(bench.apply(lock("c3", &[1], day - 2 * LOCK_LEASE_MS)), locked(&[]));
    assert_eq!(bench.apply(lock("c3", &[1], 200_000)), locked(&[]));
    assert_eq!(bench.apply(lock("c3", &[1], 199_999 + LOCK_LEASE_MS)), locked(&[]));
    assert_eq!(bench.apply(lock("c3", &[1], 200_000 + LOCK_LEASE_MS)), locked(&[1]));
    bench.check_records();
}

#[test]
fn lock_fence_increases_on_owner_change_but_not_on_renewal() {
    let mut bench = Bench::with_topic("T", 4);
    let fence = |bench: &Bench| bench.state.locks.get("CG", "T", 0).unwrap().fence;
    bench.apply(lock("c1", &[0], 0));
    let given = bench.log_index;
    assert_eq!(fence(&bench), given);
    bench.apply(lock("c1", &[0], 10));
    assert_eq!(fence(&bench), given);
    bench.apply(lock("c2", &[0], LOCK_LEASE_MS + 10));
    assert_eq!(fence(&bench), given + 2);
}

#[test]
fn renewal_with_earlier_timestamp_does_not_shorten_lock() {
    let mut bench = Bench::with_topic("T", 4);
    bench.apply(lock("c1", &[0], 100_000));
    bench.apply(lock("c1", &[0], 50_000));
    assert_eq!(bench.state.locks.get("CG", "T", 0).unwrap().renewed_ms, 100_000);
    // Until it is known to be right.
    assert!(bench.state.runs_ahead(50_000));
    bench.apply(Command::SetBack { now_ms: 50_000 });
    bench.check_records();
    assert_eq!(bench.apply(lock("c2", &[0], 110_000)), locked(&[0]));
}

#[test]
fn only_lock_holder_can_unlock() {
    let mut bench = Bench::with_topic("T", 4);
    bench.apply(lock("c1", &[0, 1], 0));
    let unlock = |client: &str| Command::UnlockQueues {
        group: "CG".to_owned(),
        client_id: client.to_owned(),
        queues: vec![("T".to_owned(), 0), ("T".to_owned(), 9)],
    };
    assert_eq!(bench.apply(unlock("c2")), Reply::Done);
    assert_eq!(bench.apply(lock("c2", &[0], 1)), locked(&[]));
    assert_eq!(bench.apply(unlock("c1")), Reply::Done);
    assert_eq!(bench.apply(lock("c2", &[0, 1], 1)), locked(&[0]));
    bench.check_records();
}

#[test]
fn expired_locks_are_swept_at_capacity() {
    let mut bench = Bench::default();
    let queues: Vec<u32> = (0..QUEUES_PER_TOPIC_MAX).collect();
    bench.assign_topic("T", QUEUES_PER_TOPIC_MAX);
    let mut now_ms = 0;
    let mut left = LOCKS_MAX;
    while left > 0 {
        let some = queues.len().min(left);
        bench.apply(lock_of(&format!("CG{now_ms}"), "c1", &queues[..some], now_ms));
        left -= some;
        now_ms += 1;
    }
    let last = format!("CG{}", now_ms - 1);
    let more = |now_ms| lock("c2", &[0], now_ms);
    let refused = Reply::Refused(Refusal::LimitReached("locks"));
    assert_eq!(bench.apply(more(LOCK_LEASE_MS - 1)), refused);
    assert_eq!(bench.apply(more(LOCK_LEASE_MS)), locked(&[0]));
    assert!(bench.state.locks.get("CG0", "T", 0).is_none(), "of the first command");
    assert!(bench.state.locks.get(&last, "T", 0).is_some());
    bench.check_records();
}

#[test]
fn deleting_group_removes_members_locks_and_optionally_offsets() {
    let mut bench = Bench::coordinating();
    bench.assign_topic("T", 1);
    for group in ["CG", "CGG"] {
        bench.apply(join("c1", "n1", group, 0));
        bench.apply(commit(group, "T", 0, 7));
    }
    bench.apply(lock("c1", &[0], 0));
    bench.check_records();

    let forget = |clean_offsets| forget_group("CG", clean_offsets);
    assert_eq!(bench.apply(forget(false)), Reply::Done);
    assert_eq!(members(&bench, "CG"), [""; 0]);
    assert!(bench.effects.memberships.contains("CG"), "its clients are told");
    assert_eq!(bench.state.locks, Locks::default());
    assert_eq!(bench.state.consumer_offsets.get("CG", "T", 0), Some(7));
    bench.check_records();

    assert_eq!(bench.apply(forget(true)), Reply::Done);
    assert_eq!(
        bench.state.consumer_offsets.get("CG", "T", 0),
        None,
        "offsets go even if the group is gone already"
    );
    assert!(bench.effects.memberships.is_empty());
    bench.check_records();

    let before = bench.state.clone();
    assert_eq!(bench.apply(forget(true)), Reply::Done, "of a group nobody knows");
    assert_eq!(bench.effects.records, []);
    assert_eq!(bench.state, before);
    assert_eq!(members(&bench, "CGG"), ["c1"], "another group stays");
    assert_eq!(bench.state.consumer_offsets.get("CGG", "T", 0), Some(7));
}

#[test]
fn deleting_group_keeps_locks_of_other_groups() {
    let mut bench = Bench::with_topic("T", 4);
    bench.apply(lock("c1", &[0], 0));
    bench.apply(forget_group("C", true));
    assert!(bench.state.locks.get("CG", "T", 0).is_some());
    bench.check_records();
}

#[test]
fn digest_point_emits_effect_without_changing_state() {
    let mut bench = Bench::default();
    let before = bench.state.clone();
    assert_eq!(bench.apply(Command::DigestPoint { nonce: 4 }), Reply::Done);
    assert_eq!(bench.effects.digest_points, [4]);
    assert_eq!(bench.state, before);
}
