//! Tests that each check detects its violation and reports the object with both values.

use flotilla_raft_store::invariant::caught;

use super::super::tests::Check;
use super::*;
use crate::metadata::Controller;
use crate::testing::put_topic;

/// What somebody changed past the commands, and what is said of it.
type Broken = (&'static str, fn(&mut State));

const BROKEN: [Broken; 9] = [
    ("Raft groups, 1: has unexpected name g2", |state| {
        state.metadata.groups.get_mut(&1).unwrap().name = "g2".to_owned()
    }),
    ("Raft groups, 3: exceeds the last allocated number 2", |state| {
        state.counters.group = 2
    }),
    ("Raft groups, 1: preferred leader n9 is not among", |state| {
        state.metadata.groups.get_mut(&1).unwrap().preferred = "n9".to_owned()
    }),
    ("Raft groups, 1: has a replica on unknown node n1", |state| {
        drop(state.metadata.nodes.remove("n1"))
    }),
    ("Raft groups, \"all\": all 3 are draining", |state| {
        state
            .metadata
            .groups
            .values_mut()
            .for_each(|group| group.draining = true);
    }),
    (
        "topics, \"queues\": cached counts are QueueCounts { total: 0",
        |state| state.queues = QueueCounts::default(),
    ),
    (
        "topics, \"t\": has id 1, which exceeds the last allocated id 0",
        |state| state.counters.topic = 0,
    ),
    ("topics, (\"t\", 1): Segment { generation: 2", |state| {
        let topic = Arc::make_mut(state.metadata.topics.get_mut("t").unwrap());
        let open = topic.queues[1][0];
        topic.queues[1].push(Segment {
            generation: 2,
            start: 5,
            ..open
        });
    }),
    ("controllers, \"c2\": shares id 0 with Some(\"c1\")", |state| {
        for name in ["c1", "c2"] {
            let (address, volume) = (String::new(), String::new());
            let controller = Controller {
                address,
                replica: 0,
                volume,
            };
            state.metadata.controllers.insert(name.to_owned(), controller);
        }
    }),
];

#[test]
fn check_reports_each_invariant_violation() {
    let mut check = Check::with_groups();
    check.done(put_topic("t", 3, &[]));
    for (expected, change) in BROKEN {
        let mut state = check.state.clone();
        change(&mut state);
        // With debug assertions, an invariant violation panics.
        let found = caught("state", || Ok(state.check()?)).expect_err(expected).to_string();
        assert!(found.contains(expected), "{found}, not {expected}");
    }
}
