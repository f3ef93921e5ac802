//! Queries a cluster's Raft groups: their leaders, and whether their replicas are identical.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::Cluster;
use crate::http::Http;
use crate::process::{Node, READY};
use crate::wait;

/// Leadership goes back to a node that has been level for ten seconds, one group after another.
const SETTLED: Duration = Duration::from_secs(60);

impl Cluster {
    /// Returns the names of all Raft groups.
    pub fn groups(&self) -> Result<Vec<String>> {
        let named = self.any_http()?.leaders()?;
        Ok(named.into_keys().collect())
    }

    /// Returns the term of every Raft group. A changed term indicates an election.
    pub fn terms(&self) -> Result<Vec<Option<u64>>> {
        let http = self.any_http()?;
        let groups = self.groups()?.into_iter();
        let terms = groups.map(|group| Ok(http.get_ok(&format!("/v1/groups/{group}"))?["term"].as_u64()));
        terms.collect()
    }

    /// Waits until all Raft groups expected for the node count exist and all running nodes agree on their leaders.
    /// Returns the leaders' indexes by group name.
    pub fn leaders(&self) -> Result<BTreeMap<String, usize>> {
        let groups = self.shape.groups(self.len());
        wait::until(
            &format!("{groups} Raft groups with leaders that all nodes name"),
            READY,
            || {
                let mut views: Vec<_> = self.running_http().map(|http| http.leaders()).collect::<Result<_>>()?;
                views.dedup();
                let [view] = views.as_slice() else {
                    return Ok(None);
                };
                // Raft groups that are to end stay until their messages are gone.
                ensure!(view.len() >= groups, "there are {view:?}");
                let places = view.iter().map(|(group, leader)| {
                    let place = leader.as_ref().and_then(|leader| self.running_place(leader));
                    Some((group.clone(), place?))
                });
                Ok(places.collect())
            },
        )
    }

    /// Returns the preferred leader of each Raft group.
    pub fn preferred_leaders(&self) -> Result<BTreeMap<String, usize>> {
        let http = self.any_http()?;
        let preferred = self.groups()?.into_iter().map(|group| {
            let body = http.get_ok(&format!("/v1/groups/{group}"))?;
            let name = body["preferred_leader"].as_str().context("a preferred leader")?;
            let place = self.place(name).with_context(|| format!("no node {name}"))?;
            Ok((group, place))
        });
        preferred.collect()
    }

    /// Waits until every Raft group is led by its preferred leader.
    pub fn await_preferred_leaders(&self) -> Result<()> {
        let preferred = self.preferred_leaders()?;
        wait::until("leaders are where they should be", SETTLED, || {
            let leaders = self.leaders()?;
            ensure!(leaders == preferred, "the leaders are {leaders:?}, not {preferred:?}");
            Ok(Some(()))
        })
    }

    /// Returns the leader of a Raft group, once all running nodes agree.
    pub fn leader(&self, group: &str) -> Result<usize> {
        wait::until(&format!("one leader of {group} that all nodes name"), READY, || {
            let mut leaders: Vec<_> = self
                .running_http()
                .map(|http| http.leader(group))
                .collect::<Result<_>>()?;
            leaders.dedup();
            let [Some(leader)] = leaders.as_slice() else {
                return Ok(None);
            };
            Ok(self.running_place(leader))
        })
    }

    /// Until the election all nodes may still name a leader that is dead.
    fn running_place(&self, name: &str) -> Option<usize> {
        self.place(name).filter(|place| self.is_running(*place))
    }

    /// Transfers leadership of a Raft group to `node`.
    pub fn transfer_leadership(&self, group: &str, node: usize, limit: Duration) -> Result<()> {
        wait::until(&format!("node {node} leads {group}"), limit, || {
            let leader = self.leader(group)?;
            if leader != node {
                let wanted = json!({ "node": self.nodes()[node].name });
                self.http(leader).post(&format!("/v1/groups/{group}/leader"), &wanted)?;
            }
            Ok((leader == node).then_some(()))
        })
    }

    /// Like [`Cluster::leader`], but first transfers leadership away from the first node. For tests that kill the
    /// leader and need that node.
    pub fn leader_but_first(&self, group: &str) -> Result<usize> {
        match self.leader(group)? {
            0 => self.transfer_leadership(group, 1, READY).map(|()| 1),
            leader => Ok(leader),
        }
    }

    /// Returns the Raft group that owns a queue.
    pub fn owner(&self, topic: &str, queue: usize) -> Result<String> {
        let owners = self.any_http()?.owners(topic)?;
        owners
            .get(queue)
            .cloned()
            .with_context(|| format!("{topic} has no queue {queue}"))
    }

    /// Returns the leader of the Raft group that owns a queue.
    pub fn queue_leader(&self, topic: &str, queue: usize) -> Result<usize> {
        self.leader(&self.owner(topic, queue)?)
    }

    /// Waits until all replicas of every Raft group have computed a digest at the same log index. Differing digests
    /// fail immediately.
    pub fn await_alike(&self, limit: Duration) -> Result<()> {
        for group in self.groups()? {
            let digests = wait::until(&format!("a digest of every replica of {group}"), limit, || {
                // An empty Raft group that is to end may do so meanwhile.
                if !self.groups()?.contains(&group) {
                    return Ok(Some(Vec::new()));
                }
                let digests = self.any_http()?.digests(&group, limit / 4)?;
                let complete = digests.len() == self.shape.replicas;
                Ok((complete && digests.iter().all(|digest| digest.index == digests[0].index)).then_some(digests))
            })?;
            ensure!(
                digests.iter().all(|digest| digest.value == digests[0].value),
                "replicas of {group} differ: {digests:?}"
            );
        }
        Ok(())
    }

    /// Makes the checks of this cluster expect as many replicas as a test has set in the policy.
    pub fn expect_replicas(&mut self, replicas: usize) {
        self.shape.replicas = replicas;
    }

    /// The admin API of the first node that runs.
    fn any_http(&self) -> Result<Http> {
        Ok(self.http(self.first_running()?))
    }

    fn running_http(&self) -> impl Iterator<Item = Http> {
        self.nodes().iter().filter(|node| node.is_running()).map(Node::http)
    }
}
