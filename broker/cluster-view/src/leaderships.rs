//! Tracks the leader of each Raft group, from the local replica or else from the reports of other nodes.

use std::sync::Arc;

use flotilla_errors::Failure;
use flotilla_raft_store::leadership::Leadership;
use flotilla_replica::{Replica, Replicas};
use flotilla_transport::peer::leaders::LeaderCache;

use super::leaderless::LeaderlessGroups;

#[derive(Debug)]
pub struct Leaderships {
    /// Leaders as reported by other nodes.
    pub reported: LeaderCache,
    node: String,
    replicas: Arc<Replicas>,
    leaderless: LeaderlessGroups,
}

impl Leaderships {
    pub fn new(node: &str, replicas: Arc<Replicas>) -> Self {
        Self {
            reported: LeaderCache::default(),
            node: node.to_owned(),
            replicas,
            leaderless: LeaderlessGroups::default(),
        }
    }

    /// Returns the leadership of a Raft group, as far as this process knows.
    pub fn of(&self, raft_group: u16) -> Leadership {
        let Some(replica) = self.replicas.get(raft_group) else {
            return self.reported.of(raft_group);
        };
        let local = replica.group.leadership();
        if local.leader.is_some() {
            return local;
        }
        // A replica that is still being initialized has not heard from the others yet.
        let reported = self.reported.of(raft_group);
        if reported.term >= local.term && reported.leader.as_deref() != Some(&self.node) {
            reported
        } else {
            local
        }
    }

    /// Returns whether requests have found no leader of a group for longer than any election takes.
    pub fn has_no_leader_for_long(&self, raft_group: u16) -> bool {
        let has_leader = self.of(raft_group).leader.is_some();
        self.leaderless
            .observe(raft_group, has_leader, tokio::time::Instant::now())
    }

    /// Waits until the known leadership differs from `seen`.
    pub async fn changed(&self, raft_group: u16, seen: &Leadership) -> Leadership {
        let Some(replica) = self.replicas.get(raft_group) else {
            return self.reported.changed(raft_group, seen).await;
        };
        loop {
            let (local, reported) = (replica.group.leadership(), self.reported.of(raft_group));
            let now = self.of(raft_group);
            if now != *seen {
                return now;
            }
            tokio::select! {
                _ = replica.group.leadership_changed(&local) => {}
                _ = self.reported.changed(raft_group, &reported) => {}
            }
        }
    }

    /// Waits until a node other than the one in `seen` leads.
    pub async fn leader_replaced(&self, raft_group: u16, seen: &Leadership) {
        let mut now = seen.clone();
        while now.leader.is_none() || now.leader == seen.leader {
            now = self.changed(raft_group, &now).await;
        }
    }

    /// Updates the leader hint of a Raft group from a node's response.
    pub fn record_response(&self, raft_group: u16, node: &str, failure: Option<&Failure>) {
        match failure {
            Some(Failure::NotLeader { leader: Some(leader) }) if leader != node => {
                self.reported.hint(raft_group, leader)
            }
            // Only the leader returns these.
            Some(Failure::Moved(_) | Failure::Busy(_)) => {}
            Some(_) => self.reported.invalidate(raft_group, node),
            None => self.reported.hint(raft_group, node),
        }
    }

    /// Like [`Leaderships::led`], but includes a replica that is being recovered.
    pub fn led_even_if_hidden(&self, raft_group: u16) -> Option<Arc<Replica>> {
        let replica = self.replicas.get_even_if_hidden(raft_group);
        replica.filter(|replica| replica.group.is_leader())
    }

    /// Returns the local replica of a Raft group if it is the leader.
    pub fn led(&self, raft_group: u16) -> Option<Arc<Replica>> {
        self.replicas
            .get(raft_group)
            .filter(|replica| replica.group.is_leader())
    }
}
