//! The Raft groups of a cluster: which there are, who leads them, whether their replicas are alike.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::Cluster;
use crate::http::Http;
use crate::process::READY;
use crate::wait;

/// Leadership goes back to a node that has been level for ten seconds, one group after another.
const SETTLED: Duration = Duration::from_secs(60);

impl Cluster {
    /// Names of all Raft groups.
    pub fn groups(&self) -> Result<Vec<String>> {
        let named = self.any_http()?.leaders()?;
        Ok(named.into_keys().collect())
    }

    /// The term of every Raft group: another one means that there was an election.
    pub fn terms(&self) -> Result<Vec<Option<u64>>> {
        let http = self.any_http()?;
        let groups = self.groups()?.into_iter();
        let terms = groups.map(|group| Ok(http.get_ok(&format!("/v1/groups/{group}"))?["term"].as_u64()));
        terms.collect()
    }

    /// Waits until every Raft group that belongs to so many nodes exists and has a leader that all running nodes name;
    /// returns the leaders' places by the names of the groups.
    pub fn leaders(&self) -> Result<BTreeMap<String, usize>> {
        let groups = self.shape.groups(self.len());
        wait::until(
            &format!("{groups} Raft groups with leaders that all nodes name"),
            READY,
            || {
                let mut views = Vec::new();
                for node in self.nodes().iter().filter(|node| node.is_running()) {
                    views.push(node.http().leaders()?);
                }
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

    /// Which node is to lead each Raft group while all run.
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

    /// Waits until each Raft group is led where it should be.
    pub fn await_preferred_leaders(&self) -> Result<()> {
        let preferred = self.preferred_leaders()?;
        wait::until("leaders are where they should be", SETTLED, || {
            Ok((self.leaders()? == preferred).then_some(()))
        })
    }

    /// Which node leads the group, once all running nodes agree.
    pub fn leader(&self, group: &str) -> Result<usize> {
        wait::until(&format!("one leader of {group} that all nodes name"), READY, || {
            let mut leaders = Vec::new();
            for node in self.nodes().iter().filter(|node| node.is_running()) {
                leaders.push(node.http().leader(group)?);
            }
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

    /// Has this node lead the group.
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

    /// As [`Cluster::leader`], for a test that kills the leader and needs the first node: that one hands the group over.
    pub fn leader_but_first(&self, group: &str) -> Result<usize> {
        match self.leader(group)? {
            0 => self.transfer_leadership(group, 1, READY).map(|()| 1),
            leader => Ok(leader),
        }
    }

    /// The Raft group that owns a queue.
    pub fn owner(&self, topic: &str, queue: usize) -> Result<String> {
        let owners = self.any_http()?.owners(topic)?;
        owners
            .get(queue)
            .cloned()
            .with_context(|| format!("{topic} has no queue {queue}"))
    }

    /// Which node leads the Raft group that owns a queue.
    pub fn queue_leader(&self, topic: &str, queue: usize) -> Result<usize> {
        self.leader(&self.owner(topic, queue)?)
    }

    /// Waits until, in every Raft group, all replicas computed the same digest at the same place of the log. Digests
    /// that differ are no matter of time.
    pub fn await_alike(&self, limit: Duration) -> Result<()> {
        for group in self.groups()? {
            let digests = wait::until(&format!("a digest of every replica of {group}"), limit, || {
                // An empty Raft group that is to end may do so meanwhile.
                if !self.groups()?.contains(&group) {
                    return Ok(Some(Vec::new()));
                }
                let digests = self.any_http()?.digests(&group)?;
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

    /// The admin API of the first node that runs.
    fn any_http(&self) -> Result<Http> {
        let mut running = self.nodes().iter().filter(|node| node.is_running());
        Ok(running.next().context("no node runs")?.http())
    }
}
