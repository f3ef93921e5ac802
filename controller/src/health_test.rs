use super::*;
use crate::metadata::Policy;
use crate::observed::ReplicaStatus;
use crate::recovery::{LostGroup, RecoveryPlan};
use crate::state::Command;
use crate::testing::{
    Controllers, change_members, evacuate, move_request, put_topic, raise_level, register, set_draining, set_replicas,
    start_moves,
};

struct Cluster {
    state: Controllers,
    observed: Observed,
    tracker: HealthTracker,
    begun: Instant,
}

impl Cluster {
    /// One Raft group on `n1` to `n3`, and the idle node `n4`. A node is lost after 100 s.
    fn new() -> Self {
        let mut state = Controllers::new(Policy {
            groups: 1,
            replace_after_ms: 100_000,
            ..Policy::default()
        });
        state.apply(raise_level(5));
        for node in ["n1", "n2", "n3", "n4"] {
            state.apply(register(node, node));
        }
        Self {
            observed: state.observed(1_000, 100),
            state,
            tracker: HealthTracker::default(),
            begun: Instant::now(),
        }
    }

    fn apply(&mut self, command: Command) {
        self.state.apply(command);
        self.observed = self.state.observed(1_000, 100);
    }

    /// Returns the messages of one kind.
    fn at(&mut self, second: u64, kind: WarningKind) -> Vec<String> {
        let (metadata, now) = (self.state.metadata(), self.begun + Duration::from_secs(second));
        let sites = Sites::new(metadata, BTreeMap::new(), []);
        let warnings = self.tracker.observe(metadata, &self.observed, &sites, now).into_iter();
        warnings.filter(|one| one.kind == kind).map(|one| one.message).collect()
    }

    fn stalled(&mut self, second: u64) -> Vec<String> {
        self.at(second, WarningKind::NoProgress)
    }

    fn too_few(&mut self) -> String {
        self.at(0, WarningKind::TooFewReplicas).join(" ")
    }

    /// Returns the report of the replica of `g1` on a node.
    fn replica(&mut self, node: &str) -> &mut ReplicaStatus {
        let replicas = &mut self.observed.nodes.get_mut(node).unwrap().replicas;
        let status = replicas.entry(1).or_default();
        status.id = self.state.metadata().groups[&1].on(node).unwrap().id;
        status
    }
}

const NONE: [&str; 0] = [];

#[test]
fn too_few_replicas_are_reported_with_the_reason() {
    let mut cluster = Cluster::new();
    cluster.apply(change_members(1, Some("n4"), Some("n3")));
    assert_eq!(cluster.too_few(), "", "the source of a move still counts");
    cluster.apply(change_members(1, None, Some("n4")));
    cluster.apply(change_members(1, None, Some("n3")));
    cluster.state.settle(1);
    assert_eq!(
        cluster.too_few(),
        "g1 has 2 of 3 replicas: an operator has removed one."
    );
    cluster.apply(change_members(1, Some("n3"), None));
    assert_eq!(
        cluster.too_few(),
        "g1 has 2 of 3 replicas: the one on n3 is still being copied."
    );
    cluster.state.settle(1);
    cluster.apply(set_replicas(3));
    assert_eq!(cluster.too_few(), "");
    // The other replicas still list the id of the lost disk.
    cluster.state.apply(register("n2", "new"));
    assert!(
        cluster
            .too_few()
            .starts_with("g1 has 2 of 3 replicas: the one on n2 is still being copied.")
    );
    cluster.apply(set_replicas(4));
    assert!(
        cluster
            .too_few()
            .starts_with("g1 has 3 of 4 replicas: replicas are added one at a time.")
    );
    cluster.observed.nodes.get_mut("n4").unwrap().usable_bytes = Some(100);
    assert!(
        cluster
            .too_few()
            .starts_with("g1 has 3 of 4 replicas: it needs another, but no node has room for its 100 bytes.")
    );
}

#[test]
fn a_disk_over_its_limit_and_a_refill_without_space_are_reported_at_once() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.at(0, WarningKind::DiskOverLimit), NONE);
    cluster.observed.nodes.get_mut("n2").unwrap().over_limit = true;
    cluster.replica("n2").lacking_bytes = 7;
    assert_eq!(
        cluster.at(0, WarningKind::DiskOverLimit),
        ["The disk of n2 is over its limit."]
    );
    assert_eq!(
        cluster.stalled(0),
        ["The refill of g1 on n2 lacks 7 bytes of disk space."]
    );
}

#[test]
fn a_copy_stalls_when_it_stops_or_starts_over() {
    let mut cluster = Cluster::new();
    cluster.apply(change_members(1, Some("n4"), Some("n3")));
    for (second, fetched, stalls) in [
        (0, 1, 0),
        (100, 9, 0),
        (159, 9, 0),
        (160, 9, 1),
        (161, 2, 1),
        (162, 10, 0),
    ] {
        cluster.replica("n4").fetched_bytes = Some(fetched);
        assert_eq!(cluster.stalled(second).len(), stalls, "{second}");
    }
    cluster.observed.nodes.remove("n4");
    assert_eq!(cluster.stalled(222), ["The copy of g1 to n4 makes no progress."]);
    cluster.apply(evacuate("n4", true));
    assert_eq!(cluster.stalled(223), NONE);
    assert_eq!(
        cluster.stalled(283),
        ["The change of the members of g1 makes no progress."]
    );
    cluster.state.settle(1);
    assert_eq!(cluster.stalled(400), NONE);
    assert!(cluster.tracker.0.is_empty());
}

#[test]
fn a_replica_without_a_target_is_reported_once_it_has_to_move() {
    let mut cluster = Cluster::new();
    cluster.observed.nodes.remove("n1");
    cluster.observed.nodes.get_mut("n4").unwrap().usable_bytes = Some(100);
    assert_eq!((cluster.stalled(0), cluster.stalled(99)), (vec![], vec![]));
    let lost = "The replica of g1 cannot leave the lost node n1: no node has room for its 100 bytes.";
    assert_eq!(cluster.stalled(100), [lost]);
    cluster.apply(evacuate("n1", true));
    assert_eq!(cluster.stalled(101), NONE);
    cluster.observed.nodes.remove("n4");
    let evacuated = "The replica of g1 cannot leave the evacuated node n1: no running node is left for it.";
    assert_eq!(cluster.stalled(102), [evacuated]);
}

#[test]
fn queue_moves_drains_and_recoveries_stall() {
    let mut cluster = Cluster::new();
    cluster.apply(set_replicas(3));
    cluster.apply(put_topic("pinned", 2, &[2]));
    cluster.apply(put_topic("t", 1, &[3, 4]));
    cluster.apply(start_moves([move_request("t", 0, 4)]));
    cluster.apply(set_draining(2, true));
    cluster.apply(set_draining(3, true));
    let lost = LostGroup {
        bootstrap_replica: cluster.state.metadata().groups[&1].founder,
        survivor: None,
        above_term: 0,
    };
    cluster.apply(Command::StartRecovery {
        plan: RecoveryPlan {
            groups: [(1, lost)].into(),
            ..RecoveryPlan::default()
        },
        offset_gap: 1,
        now_ms: 0,
    });
    assert_eq!(cluster.stalled(0), NONE);
    let expected = [
        "The move of queue 0 of t from g3 to g4 makes no progress.",
        "The recovery or restore of g1 makes no progress.",
        "The drain of g3 makes no progress; 1 queues are left.",
    ];
    assert_eq!(cluster.stalled(60), expected);
}

/// Reported as apache/rocketmq#6586.
#[test]
fn cluster_without_enough_nodes_for_a_raft_group_says_so() {
    let mut cluster = Cluster::new();
    cluster.state = Controllers::new(Policy::default());
    cluster.apply(register("n1", "n1"));
    let expected = "The cluster cannot store messages: 1 of 3 nodes have registered.";
    assert_eq!(cluster.stalled(0), [expected]);
    cluster.apply(register("n2", "n2"));
    cluster.apply(register("n3", "n3"));
    assert_eq!(cluster.stalled(0), NONE);
}
