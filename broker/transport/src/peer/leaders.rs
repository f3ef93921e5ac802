//! Caches the leaders of Raft groups that have no replica on this node, as reported by their members.
//!
//! Entries come from probes and from leader hints. A wrong entry costs one extra hop, whose response names the right
//! leader. A newer term wins. Within a term, a leader is kept until a call to it fails or no member has confirmed it
//! for [`CONFIRMED_FOR`], since the reporting nodes and the leader may all be down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_raft_store::leadership::Leadership;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a leader is kept without confirmation: a few probe intervals.
const CONFIRMED_FOR: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub struct LeaderCache {
    groups: RwLock<BTreeMap<u16, watch::Sender<CachedLeader>>>,
}

#[derive(Debug, Default)]
struct CachedLeader {
    leadership: Leadership,
    /// When a member last confirmed the leader.
    confirmed: Option<Instant>,
}

impl LeaderCache {
    /// Returns the cached leadership of a Raft group.
    pub fn of(&self, raft_group: u16) -> Leadership {
        let groups = self.groups.read();
        groups
            .get(&raft_group)
            .map(|known| known.borrow().leadership.clone())
            .unwrap_or_default()
    }

    /// Waits until the cached leadership differs from `seen`.
    pub async fn changed(&self, raft_group: u16, seen: &Leadership) -> Leadership {
        let mut known = self.entry(raft_group, watch::Sender::subscribe);
        let changed = known.wait_for(|known| known.leadership != *seen).await;
        let changed = changed.map(|known| known.leadership.clone());
        match changed {
            Ok(leadership) => leadership,
            // The table lives as long as the process.
            Err(_) => std::future::pending().await,
        }
    }

    /// Records the term and leader that a member reported.
    pub fn record(&self, raft_group: u16, term: u64, leader: Option<&str>) {
        self.entry(raft_group, |known| {
            known.send_if_modified(|CachedLeader { leadership, confirmed }| {
                if leader.is_some() && (term, leader) == (leadership.term, leadership.leader.as_deref()) {
                    *confirmed = Some(Instant::now());
                    return false;
                }
                let newer = term > leadership.term || term == leadership.term && leadership.leader.is_none();
                if !newer || leadership.term == term && leader.is_none() {
                    return false;
                }
                *confirmed = Some(Instant::now());
                *leadership = Leadership {
                    term,
                    leader: leader.map(Arc::from),
                    is_leader: false,
                };
                true
            });
        });
    }

    /// Records a leader hint, which has no term, from a node that was assumed to be the leader.
    pub fn hint(&self, raft_group: u16, leader: &str) {
        self.entry(raft_group, |known| {
            known.send_if_modified(|CachedLeader { leadership, confirmed }| {
                let differs = leadership.leader.as_deref() != Some(leader);
                if differs {
                    leadership.leader = Some(Arc::from(leader));
                }
                *confirmed = Some(Instant::now());
                differs
            });
        });
    }

    /// Clears the leader after it failed to respond or denied being the leader.
    pub fn invalidate(&self, raft_group: u16, leader: &str) {
        self.entry(raft_group, |known| {
            known.send_if_modified(|known| {
                let was = known.leadership.leader.as_deref() == Some(leader);
                if was {
                    known.leadership.leader = None;
                }
                was
            });
        });
    }

    pub fn expire_unconfirmed(&self, now: Instant) {
        for known in self.groups.read().values() {
            known.send_if_modified(|CachedLeader { leadership, confirmed }| {
                let lately = confirmed.is_some_and(|at| now.duration_since(at) <= CONFIRMED_FOR);
                !lately && leadership.leader.take().is_some()
            });
        }
    }

    fn entry<T>(&self, raft_group: u16, with: impl FnOnce(&watch::Sender<CachedLeader>) -> T) -> T {
        if let Some(known) = self.groups.read().get(&raft_group) {
            return with(known);
        }
        with(self.groups.write().entry(raft_group).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(leaders: &LeaderCache) -> Option<String> {
        leaders.of(1).leader.as_deref().map(str::to_owned)
    }

    #[test]
    fn newer_term_wins_and_leaderless_report_in_same_term_is_ignored() {
        let leaders = LeaderCache::default();
        leaders.record(1, 3, Some("n1"));
        leaders.record(1, 2, Some("n2"));
        leaders.record(1, 3, None);
        assert_eq!(leader(&leaders).as_deref(), Some("n1"));
        leaders.record(1, 4, None);
        assert_eq!(leader(&leaders), None, "an election is in progress");
        leaders.record(1, 4, Some("n2"));
        assert_eq!(leader(&leaders).as_deref(), Some("n2"));
    }

    #[test]
    fn unconfirmed_leader_expires() {
        let leaders = LeaderCache::default();
        let before = Instant::now();
        leaders.record(1, 1, Some("n1"));
        leaders.expire_unconfirmed(before + CONFIRMED_FOR / 2);
        assert_eq!(leader(&leaders).as_deref(), Some("n1"));
        leaders.expire_unconfirmed(Instant::now() + CONFIRMED_FOR * 2);
        assert_eq!(leader(&leaders), None);
        leaders.record(1, 1, Some("n1"));
        assert_eq!(leader(&leaders).as_deref(), Some("n1"), "it was only out of reach");
    }

    #[tokio::test]
    async fn waiter_is_notified_of_invalidated_leader() {
        let leaders = LeaderCache::default();
        leaders.record(1, 1, Some("n1"));
        let seen = leaders.of(1);
        leaders.invalidate(1, "n2");
        assert_eq!(leaders.of(1), seen);
        leaders.invalidate(1, "n1");
        assert_eq!(leaders.changed(1, &seen).await.leader, None);
        leaders.hint(1, "n3");
        assert_eq!(leader(&leaders).as_deref(), Some("n3"));
    }
}
