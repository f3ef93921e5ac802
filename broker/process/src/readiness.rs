//! Decides whether a process is ready, which a rolling restart waits for; see `/readyz`.
//!
//! Two of three replicas form a usable quorum only while both have all acknowledged entries. A process that is still
//! catching up, or that reaches no peer, must not count as available. So a process is ready while every Raft group that
//! it has a replica of has a leader, and once each replica has caught up.
//!
//! Two exceptions keep a cluster from deadlocking. When processes start sequentially, each after the previous one is
//! ready, the first ones find no quorum, and the names of the others do not resolve yet. And a Raft group whose nodes
//! respond but cannot elect a leader, for example because of corrupt replicas, does not take clients away from the
//! other groups. This includes replicas stopped by an invariant violation, which one entry can cause on all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// How long to wait for the other members to report their progress.
const PROGRESS_WAIT_MAX: Duration = Duration::from_secs(3);
/// An upper bound on the duration of an election.
const ELECTION_MAX: Duration = Duration::from_secs(5);
/// How long a Raft group must be leaderless before an exception applies.
const EXCEPTION_AFTER: Duration = Duration::from_secs(10);

/// The name under which a node without replicas observes all Raft groups together. It needs a leader of any of them.
pub const ALL_GROUPS: &str = "all Raft groups";

/// The observed state of a Raft group that this process has a replica of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupObservation {
    /// The name of the Raft group.
    pub group: String,
    /// A leader is known and was confirmed recently.
    pub has_leader: bool,
    /// The leader has reached the local replica, or the local replica is the leader. A restarted pod may reach its
    /// peers before its own name resolves to it.
    pub is_reached: bool,
    /// The local replica is open and has caught up, except for the most recent entries.
    pub is_caught_up: bool,
    /// The local replica is stopped because of an invariant violation.
    pub has_violation: bool,
    /// All other members report their progress.
    pub all_respond: bool,
    /// A quorum of the members responds, including this one.
    pub quorum_responds: bool,
    /// The names of the unresponsive members do not resolve: they have not been started yet.
    pub others_are_absent: bool,
}

#[derive(Debug)]
pub struct Readiness {
    started: Instant,
    /// The process has been ready at least once.
    was_ready: bool,
    /// All its Raft groups have had leaders at the same time at least once.
    had_all_leaders: bool,
    leaderless: BTreeMap<String, Instant>,
}

impl Readiness {
    /// Creates the tracker for a process that started at `now`.
    pub fn new(now: Instant) -> Self {
        Self {
            started: now,
            was_ready: false,
            had_all_leaders: false,
            leaderless: BTreeMap::new(),
        }
    }

    /// Returns the time since the process started.
    pub fn age(&self, now: Instant) -> Duration {
        now.duration_since(self.started)
    }

    /// Records the current state of all Raft groups. Returns the reason why the process is not ready, if any.
    pub fn check(&mut self, observations: &[GroupObservation], now: Instant) -> Option<String> {
        let leaderless = observations.iter().filter(|observation| !observation.has_leader);
        let since = |observation: &GroupObservation| self.leaderless.get(&observation.group).copied().unwrap_or(now);
        self.leaderless = leaderless
            .map(|observation| (observation.group.clone(), since(observation)))
            .collect();
        self.had_all_leaders |= self.leaderless.is_empty();
        let any_has_leader = observations.iter().any(|observation| observation.has_leader);
        let reason = observations
            .iter()
            .find_map(|observation| self.not_ready_reason(observation, any_has_leader, now));
        self.was_ready |= reason.is_none();
        reason
    }

    fn not_ready_reason(&self, observation: &GroupObservation, any_has_leader: bool, now: Instant) -> Option<String> {
        let group = &observation.group;
        if let Some(since) = self.leaderless.get(group) {
            let without = now.duration_since(*since);
            let excepted = match observation.quorum_responds {
                true => any_has_leader,
                false => !self.had_all_leaders && observation.others_are_absent,
            };
            // A stopped replica does not take part in elections.
            let elects = self.was_ready && !observation.has_violation && without < ELECTION_MAX;
            if elects || excepted && without >= EXCEPTION_AFTER {
                return None;
            }
            return Some(match observation.quorum_responds {
                _ if group == ALL_GROUPS => {
                    "this node has no replicas and knows no leader of any Raft group".to_owned()
                }
                true => format!("{group} has no leader"),
                false => format!("{group} has no leader, and no quorum of its members is reachable"),
            });
        }
        if observation.has_violation {
            return Some(format!(
                "the local replica of {group} stopped after an invariant violation"
            ));
        }
        if self.was_ready {
            return None;
        }
        if !observation.is_reached {
            return Some(format!("the leader of {group} has not reached the local replica yet"));
        }
        if !observation.is_caught_up {
            return Some(format!("the local replica of {group} is catching up"));
        }
        let waits = !observation.all_respond && now.duration_since(self.started) < PROGRESS_WAIT_MAX;
        waits.then(|| format!("waiting for all members of {group} to report their progress"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole(group: &str) -> GroupObservation {
        GroupObservation {
            group: group.to_owned(),
            has_leader: true,
            is_reached: true,
            is_caught_up: true,
            has_violation: false,
            all_respond: true,
            quorum_responds: true,
            others_are_absent: false,
        }
    }

    fn cut_off(group: &str) -> GroupObservation {
        GroupObservation {
            has_leader: false,
            all_respond: false,
            quorum_responds: false,
            ..whole(group)
        }
    }

    /// Whether it is ready at each of these seconds.
    fn seen(readiness: &mut Readiness, seconds: std::ops::Range<u64>, observations: &[GroupObservation]) -> Vec<bool> {
        let started = readiness.started;
        let at = |second| started + Duration::from_secs(second);
        seconds
            .map(|second| readiness.check(observations, at(second)).is_none())
            .collect()
    }

    #[test]
    fn a_node_without_replicas_reports_that_it_knows_no_leader() {
        let now = Instant::now();
        let reason = Readiness::new(now).check(&[cut_off(ALL_GROUPS)], now);
        let expected = "this node has no replicas and knows no leader of any Raft group";
        assert_eq!(reason.as_deref(), Some(expected));
        assert_eq!(Readiness::new(now).check(&[whole(ALL_GROUPS)], now), None);
    }

    #[test]
    fn isolated_node_stays_unready_until_reconnected() {
        let mut readiness = Readiness::new(Instant::now());
        assert_eq!(seen(&mut readiness, 0..600, &[cut_off("g1")]), [false; 600]);
        assert_eq!(seen(&mut readiness, 600..601, &[whole("g1")]), [true]);
    }

    #[test]
    fn readiness_tolerates_election_but_not_quorum_loss() {
        let mut readiness = Readiness::new(Instant::now());
        assert_eq!(seen(&mut readiness, 0..1, &[whole("g1"), whole("g2")]), [true]);
        let observations = [whole("g1"), cut_off("g2")];
        let ready = seen(&mut readiness, 10..600, &observations);
        assert!(ready[..5].iter().all(|ready| *ready), "{ready:?}");
        assert!(ready[5..].iter().all(|ready| !ready), "{ready:?}");
        assert_eq!(seen(&mut readiness, 600..601, &[whole("g1"), whole("g2")]), [true]);
    }

    #[test]
    fn first_node_of_sequential_startup_becomes_ready_without_peers() {
        let alone = GroupObservation {
            others_are_absent: true,
            ..cut_off("g1")
        };
        let mut readiness = Readiness::new(Instant::now());
        let ready = seen(&mut readiness, 0..60, std::slice::from_ref(&alone));
        assert!(ready[..10].iter().all(|ready| !ready) && ready[10..].iter().all(|ready| *ready));
        // Once there was a leader, those without a name were taken away.
        assert_eq!(seen(&mut readiness, 60..61, &[whole("g1")]), [true]);
        assert_eq!(seen(&mut readiness, 70..90, &[alone]).last(), Some(&false));
    }

    #[test]
    fn leaderless_group_does_not_block_readiness_if_another_is_healthy() {
        let stuck = GroupObservation {
            has_leader: false,
            ..whole("g2")
        };
        let mut readiness = Readiness::new(Instant::now());
        let ready = seen(&mut readiness, 0..20, &[whole("g1"), stuck.clone()]);
        assert!(!ready[9] && ready[10], "{ready:?}");
        let mut readiness = Readiness::new(Instant::now());
        assert_eq!(seen(&mut readiness, 0..60, &[stuck]), [false; 60]);
    }

    #[test]
    fn stopped_replica_blocks_readiness_only_while_group_has_leader() {
        let stopped = GroupObservation {
            has_violation: true,
            is_reached: false,
            is_caught_up: false,
            ..whole("g2")
        };
        let everywhere = GroupObservation {
            has_leader: false,
            ..stopped.clone()
        };
        let mut readiness = Readiness::new(Instant::now());
        assert_eq!(seen(&mut readiness, 0..1, &[whole("g1"), whole("g2")]), [true]);
        let ready = seen(&mut readiness, 10..60, &[whole("g1"), stopped.clone()]);
        assert!(ready.iter().all(|ready| !ready), "{ready:?}");
        let ready = seen(&mut readiness, 60..80, &[whole("g1"), everywhere]);
        assert!(
            ready[..10].iter().all(|ready| !ready) && ready[10..].iter().all(|ready| *ready),
            "an election is no reason to go on: {ready:?}"
        );
        assert_eq!(seen(&mut readiness, 80..81, &[whole("g1"), stopped]), [false]);
    }

    #[test]
    fn node_is_not_ready_until_first_caught_up() {
        let behind = GroupObservation {
            is_caught_up: false,
            ..whole("g1")
        };
        let unheard = GroupObservation {
            all_respond: false,
            ..whole("g1")
        };
        let unreached = GroupObservation {
            is_reached: false,
            ..whole("g1")
        };
        let mut readiness = Readiness::new(Instant::now());
        assert_eq!(seen(&mut readiness, 0..60, std::slice::from_ref(&behind)), [false; 60]);
        let mut readiness = Readiness::new(Instant::now());
        assert_eq!(seen(&mut readiness, 0..4, &[unreached]), [false; 4]);
        let mut readiness = Readiness::new(Instant::now());
        assert_eq!(seen(&mut readiness, 0..4, &[unheard]), [false, false, false, true]);
        assert_eq!(seen(&mut readiness, 4..5, &[behind]), [true], "it was level once");
    }
}
