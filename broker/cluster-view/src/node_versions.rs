//! Reports the versions that the cluster's nodes run, as this process sees them. An upgrade waits on these.

use std::time::{Duration, Instant};

use flotilla_controller::features::BinaryVersion;
use flotilla_controller::upgrade::Process;
use flotilla_transport::peer::NodeInfo;
use futures_util::future::join_all;

use crate::Broker;

/// How long to wait for a node that has been silent recently.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);

/// Returns a node's version, unless the node is shutting down or leaving.
fn version_if_staying(info: NodeInfo) -> Option<BinaryVersion> {
    (!info.stopping && !info.leaving).then_some(info.program)
}

/// Returns the registered nodes, with the version of each live node.
pub fn nodes(broker: &Broker) -> Vec<Process> {
    let names: Vec<String> = broker
        .metadata
        .read(|metadata| metadata.nodes.keys().cloned().collect());
    let process = |name: String| {
        let seen = broker.peers.node(&name).filter(|node| node.live);
        Process {
            program: seen.and_then(|node| node.info).and_then(version_if_staying),
            name,
        }
    };
    names.into_iter().map(process).collect()
}

/// Like [`nodes`], but first probes the nodes that have been silent: they may have just started.
pub async fn probe_nodes(broker: &Broker) -> Vec<Process> {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let probes = nodes(broker).into_iter().map(|process| async move {
        if process.program.is_some() {
            return process;
        }
        let info = broker.peers.fetch_info(&process.name, deadline).await.ok();
        Process {
            program: info.and_then(version_if_staying),
            ..process
        }
    });
    join_all(probes).await
}
