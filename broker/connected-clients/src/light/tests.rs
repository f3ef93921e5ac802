//! Tests that a session never loses a name that may have a message, and that ended subscriptions leave nothing behind.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_state::effects::IndexedName;
use flotilla_state::records::QueueId;
use tokio::sync::oneshot::error::TryRecvError;

use super::*;

const KEY: SessionKey<'static> = SessionKey {
    raft_group: 1,
    topic: "T",
    consumer_group: "G",
    client_id: Some("c"),
};

fn store(sessions: &LightSessions, name: &str) {
    let stored = IndexedName {
        topic: "T".into(),
        queue: QueueId::new(0, 0),
        queue_offset: 0,
        name: name.into(),
    };
    sessions.notify(1, &[stored], &[]);
}

/// Takes the due names and resolves them as idle.
fn drain(session: &Arc<Session>, now_ms: i64) -> Vec<String> {
    let mut drained = Vec::new();
    loop {
        let mut candidates = session.take(32, now_ms);
        if candidates.is_empty() {
            return drained;
        }
        for name in candidates.names() {
            candidates.resolve(&name, None);
            drained.push(name.to_string());
        }
    }
}

fn subscribed(sessions: &LightSessions, names: &[&str]) -> Arc<Session> {
    let session = sessions.open(KEY).unwrap();
    sessions.change(KEY, names, &[]).unwrap();
    assert_eq!(drain(&session, 1), names, "a registration checks every name");
    session
}

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(ToString::to_string).collect()
}

#[test]
fn names_are_served_in_the_order_of_their_messages() {
    let sessions = LightSessions::default();
    let session = subscribed(&sessions, &["a", "b", "c"]);
    let mut idle = session.idle(1).unwrap();
    for name in ["c", "other", "a", "c"] {
        store(&sessions, name);
    }
    assert_eq!(idle.changed.try_recv(), Ok(()));
    drop(session.take(1, 1));
    assert_eq!(drain(&session, 1), ["c", "a"], "a cancelled receive returns its names");
}

#[test]
fn a_change_during_a_check_is_not_lost() {
    let sessions = LightSessions::default();
    let session = subscribed(&sessions, &["a"]);
    store(&sessions, "a");
    let mut candidates = session.take(1, 1);
    store(&sessions, "a");
    candidates.resolve("a", Some(60_000));
    assert_eq!(drain(&session, 1), ["a"]);
}

#[test]
fn blocked_name_waits_for_due_time_or_ack_from_its_group() {
    let sessions = LightSessions::default();
    let session = subscribed(&sessions, &["a", "b"]);
    session.recheck(false);
    let mut candidates = session.take(2, 1);
    candidates.resolve("a", Some(500));
    candidates.resolve("b", Some(900));
    assert_eq!(session.idle(1).unwrap().due_ms, Some(500));
    sessions.notify(1, &[], &[("T".to_owned(), "H/b".to_owned())]);
    assert!(drain(&session, 499).is_empty());
    sessions.notify(1, &[], &[("T".to_owned(), "G/b".to_owned())]);
    assert_eq!(drain(&session, 500), ["b", "a"]);
}

#[test]
fn an_unsubscribed_name_does_not_return() {
    let sessions = LightSessions::default();
    let session = subscribed(&sessions, &["a", "b"]);
    session.recheck(false);
    let candidates = session.take(2, 1);
    sessions.change(KEY, &[], &["a"]).unwrap();
    drop(candidates);
    assert_eq!(
        (drain(&session, 1), sessions.subscriptions()),
        (vec!["b".to_owned()], 1)
    );
    sessions.end_group(1);
    assert_eq!((sessions.subscriptions(), sessions.is_in_use()), (0, false));
    assert_eq!(session.idle(1).unwrap().changed.try_recv(), Err(TryRecvError::Closed));
}

#[test]
fn stale_replace_removes_no_subscriptions() {
    let sessions = LightSessions::default();
    let session = subscribed(&sessions, &["a", "b"]);
    assert!(session.removed_by(SetChange::Add, &set(&["b"]), 20).is_empty());
    assert!(session.removed_by(SetChange::Replace, &set(&["a"]), 10).is_empty());
    assert_eq!(session.removed_by(SetChange::Replace, &set(&["a"]), 30).len(), 1);
}

#[test]
fn a_wildcard_session_scans_again_after_an_overflow() {
    let sessions = LightSessions::default();
    let session = sessions.open(SessionKey { client_id: None, ..KEY }).unwrap();
    assert_eq!(session.scan_position(), Some(ScanPosition::default()));
    session.scanned(0, &[], None);
    assert!(session.idle(1).is_some());
    (0..100_001).for_each(|number| store(&sessions, &number.to_string()));
    assert_eq!(drain(&session, 1).len(), 100_000);
    assert_eq!(session.scan_position(), Some(ScanPosition::default()));
}

#[test]
fn a_partial_change_does_not_register_a_set_with_new_leaders() {
    let key = ClientKey {
        topic: "T".to_owned(),
        consumer_group: "G".to_owned(),
        client_id: "c".to_owned(),
    };
    let sets = ClientSets::default();
    sets.change(&key, SetChange::Replace, set(&["a"]), 1, Some(7));
    assert_eq!(sets.size_after(&key, SetChange::Add, &set(&["a", "b"])), Ok(2));
    sets.change(&key, SetChange::Add, set(&["b"]), 2, Some(8));
    assert_eq!(sets.live(), [(key.clone(), None)]);
    sets.set_registered(&key, 2, 8);
    assert_eq!(sets.live(), [(key.clone(), Some(8))]);
    assert_eq!(sets.get(&key), Some((set(&["a", "b"]), 2)));
}
