//! Summarizes a cluster: its processes, their metrics, and the placement of replicas and queues.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::Cluster;

impl Cluster {
    /// Returns the indexes of the running nodes.
    pub fn running(&self) -> Vec<usize> {
        (0..self.len()).filter(|node| self.is_running(*node)).collect()
    }

    /// Returns the names of all nodes and controllers except `machine`.
    pub fn other_machines(&self, machine: &str) -> Vec<&str> {
        let nodes = self.nodes().iter().map(|node| node.name.as_str());
        let controllers = self.controllers().iter().map(|controller| controller.name.as_str());
        nodes.chain(controllers).filter(|name| *name != machine).collect()
    }

    /// Returns the sum of a metric's series over all running nodes.
    pub fn metric_sum(&self, name: &str) -> Result<f64> {
        let of_node = |node| Ok(self.http(node).metrics()?.sum(name));
        self.running().into_iter().map(of_node).sum()
    }

    /// Returns the indexes of the nodes with a replica of each Raft group, as the first node reports them.
    pub fn replica_nodes(&self) -> Result<BTreeMap<String, Vec<usize>>> {
        let document = self.http(0).get_ok("/v1/groups")?;
        let nodes_of = |group: &Value| {
            let members = group["members"].as_array()?.iter();
            let nodes = members.map(|member| self.place(member["node"].as_str()?));
            Some((group["name"].as_str()?.to_owned(), nodes.collect::<Option<_>>()?))
        };
        let groups = document["items"].as_array().context("items")?.iter();
        let nodes: Option<_> = groups.map(nodes_of).collect();
        nodes.with_context(|| format!("members in {document}"))
    }

    /// Returns the index of the first node without a replica of a Raft group.
    pub fn node_without_replica(&self, group: &str) -> Result<usize> {
        let members = self.replica_nodes()?.remove(group).context("no such Raft group")?;
        let outsider = (0..self.len()).find(|node| !members.contains(node));
        outsider.context("every node has a replica")
    }

    /// Returns how many queues of a topic each Raft group has.
    pub fn queue_counts(&self, topic: &str) -> Result<BTreeMap<String, usize>> {
        let mut counts = BTreeMap::new();
        for group in self.http(0).owners(topic)? {
            *counts.entry(group).or_default() += 1;
        }
        Ok(counts)
    }
}
