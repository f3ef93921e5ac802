//! Serves the production checks: gathers the facts from all processes, and passes them to [`findings`].

mod disk;
mod findings;
#[cfg(test)]
mod findings_test;
mod report;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use findings::{Facts, Report, Traffic};
use flotilla_api::http::{Diagnosis, ProcessReport};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::calls::{PeerCall, call_node};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::planning::{Loads, Rate};
use flotilla_controller::protocol::{Request, Response};
use flotilla_tasks::backup::gauges::fetch_status;
use futures_util::future::{BoxFuture, join_all};
pub use report::Reporter;

use super::problem::Problem;
use super::response::ReadResult;
use super::{cluster, load};

/// How long a process may take to report. It waits half as long for its disk.
const REPORT_TIMEOUT: Duration = Duration::from_secs(8);
const NOT_UPGRADED: &str = "other processes report only once the upgrade is finished";

/// `GET /v1/doctor`.
pub fn diagnose(broker: &Arc<Broker>) -> BoxFuture<'_, ReadResult<Diagnosis>> {
    Box::pin(async move {
        let metadata = broker.metadata.snapshot();
        let (mut nodes, mut controllers) = (Vec::new(), Vec::new());
        for name in metadata.nodes.keys() {
            nodes.push(fetch_from_node(broker, name, false));
        }
        for record in metadata.controllers.values() {
            controllers.push(fetch_from_controller(broker, &record.address, false));
        }
        let (cluster, nodes, controllers, backup, loads) = tokio::join!(
            cluster::cluster(broker),
            join_all(nodes),
            join_all(controllers),
            fetch_status(broker),
            load::gather(broker),
        );
        cluster.map(|cluster| Diagnosis {
            findings: findings::find(&Facts {
                cluster,
                nodes: metadata.nodes.keys().cloned().zip(nodes).collect(),
                controllers: metadata.controllers.keys().cloned().zip(controllers).collect(),
                backup: backup.map_err(|error| error.to_string()),
                is_restoring: metadata.restore.as_ref().is_some_and(|restore| !restore.is_finished),
                traffic: traffic(&metadata, &loads),
            }),
            stale: false,
        })
    })
}

/// `GET /v1/nodes/{node}/report`.
pub async fn node_report(broker: &Arc<Broker>, node: &str) -> Result<ReadResult<ProcessReport>, Problem> {
    if !broker.metadata.read(|metadata| metadata.nodes.contains_key(node)) {
        return Err(Problem::missing("node", node));
    }
    respond(node, fetch_from_node(broker, node, true).await)
}

/// `GET /v1/controllers/{controller}/report`.
pub async fn controller_report(broker: &Broker, name: &str) -> Result<ReadResult<ProcessReport>, Problem> {
    let address = broker
        .metadata
        .read(|metadata| Some(metadata.controllers.get(name)?.address.clone()));
    let address = address.ok_or_else(|| Problem::missing("controller", name))?;
    respond(name, fetch_from_controller(broker, &address, true).await)
}

fn respond(process: &str, report: Report) -> Result<ReadResult<ProcessReport>, Problem> {
    let report = report.map_err(|reason| Problem::unavailable(format!("{process} sent no report: {reason}")))?;
    Ok(ReadResult::fresh(report))
}

/// Responds to [`PeerCall::Report`] with JSON.
pub fn serve_report(broker: &Arc<Broker>, details: bool) -> BoxFuture<'_, Bytes> {
    Box::pin(async move { Reporter::of_node(broker).report_as_json(details).await.into() })
}

async fn fetch_from_node(broker: &Arc<Broker>, node: &str, details: bool) -> Report {
    let response = if node == broker.node && !broker.is_controller {
        serve_report(broker, details).await
    } else if broker.directory.allows(Feature::Reports) {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let response = call_node(broker, node, &PeerCall::Report { details }, deadline).await;
        response.map_err(|error| error.to_string())?
    } else {
        return Err(NOT_UPGRADED.to_owned());
    };
    parse(&response)
}

async fn fetch_from_controller(broker: &Broker, address: &str, details: bool) -> Report {
    if !broker.directory.allows(Feature::Reports) {
        return Err(NOT_UPGRADED.to_owned());
    }
    let (request, deadline) = (Request::Report { details }, Instant::now() + REPORT_TIMEOUT);
    match broker.controllers.send_to(address, &request, deadline).await {
        Ok(Response::Report(json)) => parse(json.as_bytes()),
        Ok(Response::Unavailable(reason)) => Err(reason),
        Ok(other) => Err(format!("unexpected response {other:?}")),
        Err(error) => Err(error.to_string()),
    }
}

fn parse(json: &[u8]) -> Report {
    serde_json::from_slice(json).map_err(|error| format!("invalid response: {error}"))
}

/// Returns the incoming traffic by Raft group. Groups without a measured rate are missing.
fn traffic(metadata: &Metadata, loads: &Loads) -> BTreeMap<u16, Vec<Traffic>> {
    let measured = metadata.groups.keys().filter(|group| loads.of_group(**group).is_some());
    let unattributed = |group| Traffic {
        bytes_per_second: loads.unattributed_rate(group).bytes,
        ..Traffic::default()
    };
    let mut traffic: BTreeMap<_, _> = measured.map(|group| (*group, vec![unattributed(*group)])).collect();
    // The size of a compacted topic depends on its keys, not on its rate.
    for topic in metadata.topics.values().filter(|topic| !topic.config.is_compacted()) {
        let config = &topic.config;
        // A limit of 0 is stored as it was given, and means that there is none.
        let retention_ms = config.retention_ms.filter(|ms| *ms > 0);
        let retention_bytes = config.retention_bytes.filter(|bytes| *bytes > 0);
        let open_segments = (0..)
            .zip(&topic.queues)
            .filter_map(|(queue, all)| Some((queue, all.last()?)));
        for (queue, segment) in open_segments {
            if let Some(of_group) = traffic.get_mut(&segment.group) {
                of_group.push(Traffic {
                    bytes_per_second: loads.of_queue((topic.id, queue), segment.group, Rate::default()).bytes,
                    kept_ms: config.local_retention_ms().or(retention_ms),
                    bytes_max: retention_bytes.map(|bytes| bytes / topic.queues.len() as u64),
                });
            }
        }
    }
    traffic
}
