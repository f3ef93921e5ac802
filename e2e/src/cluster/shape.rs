//! How many processes a cluster has, and what its controllers are told to make of them.

use std::path::Path;

use anyhow::Result;

use super::Cluster;

/// Most replicas of a Raft group, unless a test asks for another number.
const REPLICAS: usize = 3;
/// Controllers of a cluster with more than one node.
const CONTROLLERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Nodes at the start.
    pub nodes: usize,
    pub controllers: usize,
    /// Replicas of a Raft group.
    pub replicas: usize,
    /// Raft groups for each node.
    pub groups_per_node: usize,
    /// Whether queues move without being asked.
    pub auto_rebalance: bool,
    /// Whether every process runs on a machine of its own in a [`Network`](crate::network::Network).
    pub networked: bool,
    /// Whether clients have to sign in.
    pub auth: bool,
    /// How long a node may be silent before it is replaced; empty: for ever.
    pub replace_after: &'static str,
    /// How long a node that is told to stop serves on, so that clients look at their routes again.
    pub leave_seconds: u64,
    /// Whether election timeouts are longer than a busy machine stalls a process.
    pub steady_leaders: bool,
}

impl Shape {
    /// The usual shape for so many nodes: one controller for one node, three for more; as many replicas as there are
    /// nodes, but at most three; a Raft group a node.
    pub const fn of(nodes: usize) -> Self {
        let alone = nodes == 1;
        Self {
            nodes,
            controllers: if alone { 1 } else { CONTROLLERS },
            replicas: if nodes < REPLICAS { nodes } else { REPLICAS },
            groups_per_node: 1,
            auto_rebalance: false,
            networked: false,
            auth: false,
            replace_after: "",
            leave_seconds: 0,
            steady_leaders: false,
        }
    }

    /// With so many controllers.
    pub const fn controllers(self, controllers: usize) -> Self {
        Self { controllers, ..self }
    }

    /// With so many replicas of a Raft group.
    pub const fn replicas(self, replicas: usize) -> Self {
        Self { replicas, ..self }
    }

    /// With so many Raft groups for each node.
    pub const fn groups_per_node(self, groups_per_node: usize) -> Self {
        Self {
            groups_per_node,
            ..self
        }
    }

    /// With the policy that queues move without being asked.
    pub const fn auto_rebalance(self) -> Self {
        Self {
            auto_rebalance: true,
            ..self
        }
    }

    /// With a network whose connections can be cut; see [`Cluster::network`].
    pub const fn networked(self) -> Self {
        Self {
            networked: true,
            ..self
        }
    }

    /// With nodes that serve on for so long when they are told to stop.
    pub const fn leave_seconds(self, leave_seconds: u64) -> Self {
        Self { leave_seconds, ..self }
    }

    /// With leaders that outlast a stall, for tests that need no fast election. A new Raft group elects at once anyway.
    pub const fn steady_leaders(self) -> Self {
        Self {
            steady_leaders: true,
            ..self
        }
    }

    /// With users.
    pub const fn auth(self) -> Self {
        Self { auth: true, ..self }
    }

    /// With nodes that are replaced when they are silent for so long.
    pub const fn replace_after(self, replace_after: &'static str) -> Self {
        Self { replace_after, ..self }
    }

    /// How many Raft groups the controllers make once there are so many nodes.
    pub const fn groups(self, nodes: usize) -> usize {
        if nodes < self.replicas {
            return 0;
        }
        nodes * self.groups_per_node
    }

    /// Starts all processes; returns once all serve clients and every Raft group has a leader that all nodes name.
    pub fn start(self) -> Result<Cluster> {
        Cluster::of(self, None)
    }

    /// The same with another program than that of this build.
    pub fn start_with(self, program: &Path) -> Result<Cluster> {
        Cluster::of(self, Some(program))
    }
}
