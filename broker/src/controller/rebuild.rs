//! Fetches the metadata from the nodes in `restore.nodes`, to rebuild controllers that lost their volumes. The decisions
//! are in [`flotilla_controller::rebuild`].

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_config::ControllerSettings;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::rebuild::{self, NodeReport, NodeRequest};
use flotilla_transport::peer::controllers::ControllerClient;
use flotilla_transport::tls::peers::PeerTls;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use tracing::{debug, info, warn};

/// Timeout of a node's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for transferring a copy of the metadata.
const COPY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for Raft groups that could elect a leader. One that cannot must not prevent the rebuild.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The newest copy of the metadata, and the reports of all nodes that answered.
struct Survey {
    /// The node that has the copy.
    source: String,
    copy: Metadata,
    reports: Vec<NodeReport>,
}

/// Returns the metadata to start from, or the reason why there is none yet.
pub(super) async fn fetch_metadata(settings: &ControllerSettings, tls: &Arc<PeerTls>) -> Result<Metadata, String> {
    let client = ControllerClient::new(&settings.node, &[], [0; 16], tls.clone());
    client.set_version_handshake(true);
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    loop {
        let Survey { source, copy, reports } = survey(&client, &settings.restore.nodes).await?;
        let (epoch, electing) = (copy.epoch, rebuild::electing_groups(&copy, &reports));
        let planned = rebuild::plan(copy, &reports, &settings.restore.lost_nodes);
        let metadata = planned.map_err(|obstacle| obstacle.to_string())?;
        if !electing.is_empty() {
            if Instant::now() < deadline {
                tokio::time::sleep(ELECTION_POLL_INTERVAL).await;
                continue;
            }
            warn!(groups = ?electing, "Raft groups elected no leader; using what their replicas have applied");
        }
        let completed = metadata.topics.values().filter(|topic| topic.epoch > epoch).count();
        info!(
            epoch,
            completed_topics = completed,
            "rebuilding the controllers from the metadata of node {source}"
        );
        return Ok(metadata);
    }
}

/// Asks the nodes at `configured`, and then all other nodes that the newest copy names.
async fn survey(client: &ControllerClient, configured: &[String]) -> Result<Survey, String> {
    let mut asked = BTreeSet::new();
    let mut next = configured.to_vec();
    let mut reports: Vec<(String, NodeReport)> = Vec::new();
    let mut newest: Option<(String, Metadata)> = None;
    let mut last_error = String::new();
    while !next.is_empty() {
        let requests = next.iter().map(|address| ask(client, address, NodeRequest::Report));
        let responses: Vec<io::Result<NodeReport>> = join_all(requests).await;
        for (address, response) in next.iter().zip(responses) {
            match response {
                Ok(report) if reports.iter().any(|(_, known)| *known == report) => {}
                Ok(report) => reports.push((address.clone(), report)),
                Err(error) => {
                    debug!(address, %error, "node sent no report");
                    last_error = error.to_string();
                }
            }
        }
        asked.extend(next);
        let best = reports.iter().max_by_key(|(_, report)| report.revision.epoch);
        if let Some((address, report)) = best
            && newest
                .as_ref()
                .is_none_or(|(_, copy)| copy.epoch < report.revision.epoch)
        {
            let copy = ask(client, address, NodeRequest::Copy).await;
            let copy = copy.map_err(|error| format!("failed to fetch the metadata of {}: {error}", report.node))?;
            newest = Some((report.node.clone(), copy));
        }
        let nodes = newest.iter().flat_map(|(_, copy)| &copy.nodes);
        let silent = nodes.filter(|(name, _)| reports.iter().all(|(_, report)| report.node != **name));
        let addresses = silent.map(|(_, node)| node.peer.clone());
        next = addresses.filter(|address| !asked.contains(address)).collect();
    }
    let Some((source, copy)) = newest else {
        return Err(format!(
            "no node in `restore.nodes` has sent its metadata; list the peer ports of running nodes ({last_error})"
        ));
    };
    let reports = reports.into_iter().map(|(_, report)| report).collect();
    Ok(Survey { source, copy, reports })
}

async fn ask<T: DeserializeOwned>(client: &ControllerClient, address: &str, request: NodeRequest) -> io::Result<T> {
    let timeout = match request {
        NodeRequest::Report => REPORT_TIMEOUT,
        NodeRequest::Copy => COPY_TIMEOUT,
    };
    let payload = serde_json::to_vec(&request)?;
    let response = client.call(address, payload.into(), Instant::now() + timeout).await?;
    Ok(serde_json::from_slice(&response)?)
}
