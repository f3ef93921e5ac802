//! Restarts and reconfigures single nodes of a [`Cluster`], and locates their files and addresses.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use super::Cluster;

impl Cluster {
    /// Shuts a node down gracefully, starts it again and waits until the cluster is healthy.
    pub fn restart(&mut self, node: usize) -> Result<()> {
        self.terminate(node)?;
        self.launch(node)?;
        self.await_whole()
    }

    /// Like [`Cluster::restart`], but kills the node.
    pub fn kill_and_restart(&mut self, node: usize) -> Result<()> {
        self.kill(node)?;
        self.launch(node)?;
        self.await_whole()
    }

    /// Rewrites a node's configuration file for its next start. The file's last table is `[policy]`.
    pub fn edit_config(&self, node: usize, edit: impl FnOnce(String) -> String) -> Result<()> {
        let file = self.folder().join(format!("{}.toml", self.nodes()[node].name));
        Ok(fs::write(&file, edit(fs::read_to_string(&file)?))?)
    }

    /// Returns the index of the first node that is running.
    pub fn first_running(&self) -> Result<usize> {
        self.running().into_iter().next().context("no node runs")
    }

    /// Returns the directory of a node's replica of a Raft group.
    pub fn replica_directory(&self, node: usize, group: &str) -> PathBuf {
        self.nodes()[node].data().join("groups").join(group)
    }

    /// Returns the gRPC address of a node.
    pub fn grpc(&self, node: usize) -> SocketAddr {
        let node = &self.nodes()[node];
        SocketAddr::from((node.host.address, node.ports.grpc))
    }

    /// Returns the first arguments of a `flotilla admin` command that calls a node.
    pub fn admin_command(&self, node: usize) -> String {
        let node = &self.nodes()[node];
        format!("admin --http {}:{}", node.host.address, node.ports.http)
    }
}
