//! Implements the verbs of `flotilla node` that call a running cluster.

use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use clap::Subcommand;
use flotilla_api::http::{Cluster, Node, Warning, WarningKind};
use serde_json::{Value, json};

use super::admin_client::{AdminClient, node_path, parse};
use super::columns::NODES;
use super::moves::ProgressPrinter;
use super::scale::ScaleArgs;
use super::session::{Session, Verb, example};
use super::table::{Column, Tables};

/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The summary of the cluster waits for every controller, so it is read less often.
const POLLS_PER_STALL_CHECK: u32 = 10;

pub(super) const REPLICAS: &[Column] = &[
    ("group", "group"),
    ("role", "role"),
    ("leaving", "leaving"),
    ("to copy", "remaining_bytes"),
];
const WITH_REPLICAS: Tables = &[("", NODES), ("replicas", REPLICAS)];

#[derive(Debug, Subcommand)]
pub enum NodeVerb {
    /// List the nodes.
    #[command(after_help = example("node list"))]
    List,
    /// Show a node and its replicas.
    #[command(after_help = example("node describe n1"))]
    Describe {
        /// Node name.
        node: String,
    },
    /// Move all replicas of a node to other nodes, so that it can be shut down.
    #[command(after_help = example("node evacuate n6 --wait"))]
    Evacuate {
        /// Node name.
        node: String,
        /// Wait until the node has no replicas, and print progress.
        #[arg(long)]
        wait: bool,
    },
    /// Cancel an evacuation, so that the node can receive replicas again. Replacements in progress continue.
    #[command(after_help = example("node reopen n6"))]
    Reopen {
        /// Node name.
        node: String,
    },
    /// Remove a node from the cluster. It must be stopped and have no replicas.
    #[command(visible_alias = "delete", after_help = example("node remove n6"))]
    Remove {
        /// Node name.
        node: String,
    },
    #[command(after_help = example("node scale mq-flotilla-node 3"))]
    Scale(ScaleArgs),
}

impl Verb for NodeVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        let (response, tables): (Value, Tables) = match self {
            Self::List => (client.get("/v1/nodes")?, &[("items", NODES)]),
            Self::Describe { node } => (client.get(&node_path(&node))?, WITH_REPLICAS),
            Self::Evacuate { node, wait } => (evacuate(client, &node, wait)?, WITH_REPLICAS),
            Self::Reopen { node } => (
                client.post(&format!("{}/reopen", node_path(&node)), &json!({}))?,
                WITH_REPLICAS,
            ),
            Self::Remove { node } => (client.delete(&node_path(&node))?, &[]),
            Self::Scale(scale) => (scale.run(client)?, &[("items", NODES)]),
        };
        session.print(&response, tables)
    }
}

/// Starts the evacuation of a node. With `wait`, blocks until the node has no replicas.
fn evacuate(client: &AdminClient, node: &str, wait: bool) -> anyhow::Result<Value> {
    let path = node_path(node);
    let mut shown = client.post(&format!("{path}/evacuate"), &json!({}))?;
    if wait {
        let mut progress = ProgressPrinter::default();
        let mut node: Node = parse(&shown)?;
        let (mut reported, mut polls) = (Vec::new(), 0_u32);
        while progress.remains(node.replicas.len() as u64, "replicas left") {
            sleep(POLL_INTERVAL);
            polls += 1;
            if polls.is_multiple_of(POLLS_PER_STALL_CHECK) {
                report_stalls(client, &node, &mut reported)?;
            }
            shown = client.get(&path)?;
            node = parse(&shown)?;
            ensure!(node.evacuating, "evacuation cancelled: the node was reopened");
        }
    }
    Ok(shown)
}

/// Prints what the Raft groups of a node wait for, unless that was `reported` last time.
fn report_stalls(client: &AdminClient, node: &Node, reported: &mut Vec<Warning>) -> anyhow::Result<()> {
    let Cluster { mut warnings, .. } = parse(&client.get("/v1/cluster")?)?;
    let is_here = |group: &str| node.replicas.iter().any(|replica| replica.group == group);
    warnings.retain(|warning| warning.kind == WarningKind::NoProgress && is_here(&warning.subject));
    for warning in warnings.iter().filter(|warning| !reported.contains(warning)) {
        eprintln!("waiting: {} {}", warning.message, warning.remedy);
    }
    *reported = warnings;
    Ok(())
}
