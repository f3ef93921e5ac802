//! Queries the status of a cluster's controllers through its nodes.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::Cluster;
use crate::process::READY;
use crate::wait;

/// The status of a controller, as reported by a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerView {
    pub name: String,
    /// Its Raft id.
    pub replica: u64,
    /// Whether it is a voter and no earlier replica of it is.
    pub votes: bool,
    /// Whether it is reachable.
    pub alive: bool,
    /// Whether it is the leader.
    pub leads: bool,
    /// Its metadata epoch.
    pub epoch: Option<u64>,
}

impl Cluster {
    /// Returns the controllers as reported by the node at this index, ordered by name.
    pub fn controllers_seen_at(&self, node: usize) -> Result<Vec<ControllerView>> {
        let document = self.http(node).get_ok("/v1/cluster")?;
        let controllers = document["controllers"].as_array().context("controllers")?;
        controllers.iter().map(view).collect()
    }

    /// Waits until every running node has confirmed its copy of the metadata with the controllers.
    pub fn await_controllers(&self) -> Result<()> {
        wait::until("controllers that all nodes reach", READY, || {
            for node in self.nodes().iter().filter(|node| node.is_running()) {
                let answer = node.http().get_ok("/v1/topics")?;
                ensure!(
                    answer["stale"].is_null(),
                    "{} has not reached a leading controller",
                    node.name
                );
            }
            Ok(Some(()))
        })
    }

    /// Waits until every running node has persisted its copy of the metadata. A node killed earlier may restart without
    /// the last change and fetch it from the controllers, so tests that also stop the controllers must wait.
    pub fn await_copies_on_disk(&self) -> Result<()> {
        wait::until("copies of the metadata on disk", READY, || {
            for node in self.nodes().iter().filter(|node| node.is_running()) {
                let known = node.http().get_ok("/v1/cluster")?["epoch"].as_u64().context("epoch")?;
                let copy: Value = serde_json::from_slice(&fs::read(node.data().join("metadata.json"))?)?;
                ensure!(copy["epoch"].as_u64() >= Some(known), "{} is behind {known}", node.name);
            }
            Ok(Some(()))
        })
    }

    /// Returns the index of the leading controller, once it is running and all running nodes agree.
    pub fn leading_controller(&self) -> Result<usize> {
        wait::until("a controller that leads", READY, || {
            let mut leaders = Vec::new();
            for node in self.running() {
                let seen = self.controllers_seen_at(node)?.into_iter();
                leaders.push(
                    seen.filter(|controller| controller.leads && controller.alive)
                        .collect::<Vec<_>>(),
                );
            }
            let names: Vec<&str> = leaders
                .iter()
                .flatten()
                .map(|controller| controller.name.as_str())
                .collect();
            let Some(first) = names.first() else { return Ok(None) };
            let agreed = names.len() == leaders.len() && names.iter().all(|name| name == first);
            let place = self
                .controllers()
                .iter()
                .position(|controller| controller.name == *first);
            Ok(place.filter(|place| agreed && self.controllers()[*place].is_running()))
        })
    }
}

fn view(controller: &Value) -> Result<ControllerView> {
    let missing = || controller.to_string();
    Ok(ControllerView {
        name: controller["node"].as_str().with_context(missing)?.to_owned(),
        replica: controller["replica"].as_u64().with_context(missing)?,
        votes: controller["voter"].as_bool().with_context(missing)?,
        alive: controller["alive"].as_bool().with_context(missing)?,
        leads: controller["leader"].as_bool().with_context(missing)?,
        epoch: controller["epoch"].as_u64(),
    })
}
