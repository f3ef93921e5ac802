//! Describes the size and policy of a test cluster.

use std::path::Path;

use anyhow::Result;

use super::Cluster;
use crate::storage::Environment;

/// Most replicas of a Raft group, unless a test asks for another number.
const REPLICAS: usize = 3;
/// Controllers of a cluster with more than one node.
const CONTROLLERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Initial number of nodes.
    pub nodes: usize,
    pub controllers: usize,
    /// Replicas per Raft group.
    pub replicas: usize,
    /// Raft groups per node.
    pub groups_per_node: usize,
    /// Whether queues are rebalanced automatically.
    pub auto_rebalance: bool,
    /// Whether every process runs on its own machine in a [`Network`](crate::network::Network).
    pub networked: bool,
    /// Whether clients must authenticate.
    pub auth: bool,
    /// How long a node may be unreachable before it is replaced; empty means never.
    pub replace_after: &'static str,
    /// How long a node keeps serving after a shutdown request, so that clients can refresh their routes.
    pub leave_seconds: u64,
    /// Whether election timeouts are long enough to outlast a stall on a busy machine.
    pub steady_leaders: bool,
    /// Whether replica balancing is off, for tests that rely on where the replicas are.
    pub fixed_replicas: bool,
    /// Whether the nodes are in three zones: see [`Shape::zone_of`].
    pub zoned: bool,
}

impl Shape {
    /// Returns the default shape for `nodes` nodes: one controller for a single node, otherwise three; one replica per
    /// node, up to three; and one Raft group per node.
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
            fixed_replicas: false,
            zoned: false,
        }
    }

    /// Sets the number of controllers.
    pub const fn controllers(self, controllers: usize) -> Self {
        Self { controllers, ..self }
    }

    /// Sets the number of replicas per Raft group.
    pub const fn replicas(self, replicas: usize) -> Self {
        Self { replicas, ..self }
    }

    /// Sets the number of Raft groups per node.
    pub const fn groups_per_node(self, groups_per_node: usize) -> Self {
        Self {
            groups_per_node,
            ..self
        }
    }

    /// Enables automatic rebalancing.
    pub const fn auto_rebalance(self) -> Self {
        Self {
            auto_rebalance: true,
            ..self
        }
    }

    /// Uses a network that can be partitioned; see [`Cluster::network`].
    pub const fn networked(self) -> Self {
        Self {
            networked: true,
            ..self
        }
    }

    /// Sets how long nodes keep serving after a shutdown request.
    pub const fn leave_seconds(self, leave_seconds: u64) -> Self {
        Self { leave_seconds, ..self }
    }

    /// Uses election timeouts that outlast a stall, for tests that need no fast failover. A new Raft group still elects
    /// immediately.
    pub const fn steady_leaders(self) -> Self {
        Self {
            steady_leaders: true,
            ..self
        }
    }

    /// Turns replica balancing off.
    pub const fn fixed_replicas(self) -> Self {
        Self {
            fixed_replicas: true,
            ..self
        }
    }

    /// Puts the nodes into three zones in turn.
    pub const fn zoned(self) -> Self {
        Self { zoned: true, ..self }
    }

    /// Returns the zone of the node with this index in a zoned cluster.
    pub const fn zone_of(node: usize) -> &'static str {
        ["a", "b", "c"][node % 3]
    }

    /// Enables authentication.
    pub const fn auth(self) -> Self {
        Self { auth: true, ..self }
    }

    /// Replaces nodes that are unreachable for `replace_after`.
    pub const fn replace_after(self, replace_after: &'static str) -> Self {
        Self { replace_after, ..self }
    }

    /// Returns the number of Raft groups that the controllers create for `nodes` nodes.
    pub const fn groups(self, nodes: usize) -> usize {
        if nodes < self.replicas {
            return 0;
        }
        nodes * self.groups_per_node
    }

    /// Starts all processes. Returns once all serve clients and all nodes agree on the leader of every Raft group.
    pub fn start(self) -> Result<Cluster> {
        Cluster::of(self, None, Vec::new())
    }

    /// Like `start`, with more environment variables for every process, including nodes that are added later.
    pub fn start_with_environment(self, variables: Environment) -> Result<Cluster> {
        Cluster::of(self, None, variables)
    }

    /// Like `start_with_environment`, but only writes the configuration. The test launches the processes.
    pub fn configure(self, variables: Environment) -> Result<Cluster> {
        Cluster::configured(self, variables)
    }

    /// Like `start`, with another binary than that of this build.
    pub fn start_with(self, program: &Path) -> Result<Cluster> {
        Cluster::of(self, Some(program), Vec::new())
    }
}
