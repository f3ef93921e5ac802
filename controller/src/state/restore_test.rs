use super::*;
use crate::metadata::Policy;
use crate::state::Command;
use crate::state::tests::Check;
use crate::testing::{put_topic, register};

/// The controllers of a cluster that restores three Raft groups of 10, 40 and 20 bytes.
struct Restored {
    state: State,
    /// The highest replica id of the cluster that was backed up.
    old_replica: u64,
}

impl Restored {
    fn new() -> Self {
        let mut old = Check::with_groups();
        old.done(put_topic("t", 3, &[]));
        let restore = Restore {
            bytes: [(1, 10), (2, 40), (3, 20)].into(),
            ..Restore::default()
        };
        let seed = old.state.metadata.clone().restored("2".to_owned(), restore, 1_000, 0);
        let state = State::refound(seed, BTreeMap::new());
        state.check().unwrap();
        assert_eq!(state.metadata.topics, old.state.metadata.topics);
        let old_replica = old.state.counters.replica;
        Self { state, old_replica }
    }

    fn apply(&mut self, command: Command) {
        let log_index = self.state.metadata.epoch + 1;
        let (reply, _) = self.state.apply(Command::decode(&command.encode()).unwrap(), log_index);
        assert!(reply.epoch() > 0, "{reply:?}");
        self.state.check().unwrap();
    }

    fn downloaders(&self) -> [Option<&str>; 3] {
        [1, 2, 3].map(|group| self.state.metadata.restoring_replica(group).map(|(node, _)| node))
    }

    fn advance(&mut self, group: u16, step: RecoveryStep) {
        let replica = self.state.metadata.groups[&group].founder;
        self.apply(Command::AdvanceRecovery { group, replica, step });
    }
}

#[test]
fn downloads_are_spread_by_size_and_no_group_ends_for_lack_of_nodes() {
    let mut cluster = Restored::new();
    let policy = Policy {
        replicas: 2,
        groups: 1,
        ..Policy::default()
    };
    cluster.apply(Command::SetPolicy { policy });
    cluster.apply(Command::PlaceRestore);
    assert_eq!(cluster.downloaders(), [None; 3]);
    cluster.apply(register("a", "va"));
    cluster.apply(register("b", "vb"));
    cluster.apply(Command::PlaceRestore);
    assert_eq!(cluster.downloaders(), [Some("b"), Some("a"), Some("b")]);
    for group in 1..=3 {
        cluster.advance(group, RecoveryStep::Done);
    }
    let groups = &cluster.state.metadata.groups;
    assert_eq!(groups.len(), 3);
    for group in groups.values() {
        assert!(!group.ending && group.members.len() == 2, "{group:?}");
        assert!(group.members.iter().all(|member| member.id > cluster.old_replica));
    }
}

#[test]
fn restore_onto_more_nodes_creates_additional_groups() {
    let mut cluster = Restored::new();
    for name in ["a", "b", "c", "d", "e"] {
        cluster.apply(register(name, name));
    }
    assert_eq!(cluster.state.metadata.groups.len(), 3);
    cluster.apply(Command::PlaceRestore);
    let groups = cluster.state.metadata.groups.values();
    let preferred: Vec<&str> = groups.map(|group| group.preferred.as_str()).collect();
    assert_eq!(preferred, ["c", "a", "b", "d", "e"]);
}

#[test]
fn a_download_is_placed_again_after_a_lost_disk_or_an_evacuation() {
    let mut cluster = Restored::new();
    cluster.apply(register("a", "va"));
    cluster.apply(register("b", "vb"));
    cluster.apply(Command::PlaceRestore);
    cluster.advance(2, RecoveryStep::Reconcile);
    let first = cluster.state.metadata.groups[&2].founder;
    cluster.apply(register("a", "empty"));
    assert_eq!(cluster.state.metadata.unplaced_downloads(), [2]);
    cluster.apply(Command::PlaceRestore);
    assert_eq!(cluster.downloaders(), [Some("b"), Some("a"), Some("b")]);
    assert!(cluster.state.metadata.groups[&2].founder > first);
    assert!(cluster.state.metadata.awaits_download(2));
    assert_eq!(cluster.state.metadata.groups[&2].members.len(), 1);

    cluster.apply(Command::SetEvacuating {
        node: "a".to_owned(),
        evacuating: true,
    });
    cluster.apply(Command::PlaceRestore);
    assert_eq!(cluster.downloaders(), [Some("b"); 3]);
}

#[test]
fn retention_resumes_only_after_all_groups_are_done() {
    let mut cluster = Restored::new();
    cluster.apply(register("a", "va"));
    cluster.apply(Command::PlaceRestore);
    for group in 1..=3 {
        cluster.apply(Command::FinishRestore);
        assert!(cluster.state.metadata.suspends_retention() && cluster.state.metadata.is_restoring());
        cluster.advance(group, RecoveryStep::Done);
    }
    assert!(cluster.state.metadata.suspends_retention());
    cluster.apply(Command::FinishRestore);
    assert!(!cluster.state.metadata.suspends_retention());
}
