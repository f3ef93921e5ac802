//! Reports the state of the bucket, tests it from every process, and adopts the directory of another cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_api::http::{Adoption, Storage, StorageCheck, StorageCheckResult, StorageState};
use flotilla_bucket::storage::check::{self, CHECK_TIMEOUT};
use flotilla_bucket::storage::{Bucket, OWNER_OBJECT, StorageError, adoption, conflict_message};
use flotilla_cluster_view::calls::{PeerCall, call_node, call_other_nodes};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::protocol::{Request, Response, cluster_id_bytes};
use flotilla_controller::storage::StorageStatus;
use flotilla_tasks::bucket_proof;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::timeout;

use super::execute::read_each;
use super::leader_handlers::requests::reads;
use super::local_metadata::epoch;
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};

/// How long a status request waits for the bucket.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(4);
/// Allowance for a call to another process.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const NOT_UPGRADED: &str = "the bucket cannot be used until the upgrade is finished; run `flotilla upgrade finish`";

fn is_upgraded(broker: &Broker) -> bool {
    broker
        .metadata
        .read(|metadata| metadata.cluster.allows(Feature::Storage))
}

fn cluster_id(broker: &Broker) -> String {
    broker.metadata.read(|metadata| metadata.cluster.id.clone())
}

/// Returns the state that the leading controller last recorded.
fn recorded_state(status: &StorageStatus) -> StorageState {
    if status.conflict {
        StorageState::Conflict
    } else if status.error.is_empty() && !status.tokens.is_empty() {
        StorageState::Ok
    } else {
        StorageState::Unreachable
    }
}

/// Updates `flotilla_storage_state` before a scrape.
pub fn sample_state(broker: &Broker) {
    if broker.bucket.is_none() {
        return;
    }
    let current = broker.metadata.read(|metadata| recorded_state(&metadata.storage));
    for (label, state) in [
        ("ok", StorageState::Ok),
        ("unreachable", StorageState::Unreachable),
        ("conflict", StorageState::Conflict),
    ] {
        let gauge = broker.metrics.storage_state.with_label_values(&[label]);
        gauge.set(i64::from(state == current));
    }
}

/// `GET /v1/storage`.
pub async fn storage(broker: &Arc<Broker>) -> Result<ReadResult<Storage>, Problem> {
    let Some(root) = &broker.bucket else {
        return Err(Problem::not_found(
            "no storage is configured; set storage.url on all nodes and controllers",
        ));
    };
    let cluster_id = cluster_id(broker);
    let bucket = root.within(&cluster_id);
    let (own_error, missing, used, pending_bytes) = tokio::join!(
        probe(&bucket),
        missing_messages(broker),
        broker.storage_usage.bytes(bucket.clone(), BUCKET_TIMEOUT),
        pending_bytes(broker),
    );
    let status = broker.metadata.read(|metadata| metadata.storage.clone());
    let (state, error) = match recorded_state(&status) {
        StorageState::Conflict => (StorageState::Conflict, Some(conflict_message(&bucket))),
        _ if own_error.is_some() => (StorageState::Unreachable, own_error),
        StorageState::Ok if missing.value.is_some() => (StorageState::Unreachable, missing.value),
        StorageState::Ok => (StorageState::Ok, None),
        StorageState::Unreachable => {
            let error = match status.error.as_str() {
                "" if !is_upgraded(broker) => NOT_UPGRADED.to_owned(),
                "" => "the controllers have not used the bucket yet; check that they have storage.url too".to_owned(),
                error => format!("the leading controller {error}"),
            };
            (StorageState::Unreachable, Some(error))
        }
    };
    let value = Storage {
        url: root.url().to_owned(),
        cluster_id,
        state,
        tiered_bytes: used.tiered,
        backup_bytes: used.backup,
        pending_bytes,
        error,
        stale: false,
    };
    Ok(ReadResult {
        value,
        stale: missing.stale,
    })
}

/// Describes the tiered messages that the bucket lacks, as the leaders last found. It is stale if one cannot tell.
pub(super) async fn missing_messages(broker: &Arc<Broker>) -> ReadResult<Option<String>> {
    let has_checks = broker.bucket.is_some() && broker.directory.allows(Feature::Completeness);
    let groups = if has_checks {
        broker.directory.group_numbers()
    } else {
        Vec::new()
    };
    let reads = read_each(broker, &groups, &reads::IncompleteTopics {});
    let Ok(reports) = timeout(BUCKET_TIMEOUT, reads).await else {
        return ReadResult::stale(None);
    };
    let stale = reports.iter().any(Option::is_none);
    let mut topics = reports.into_iter().flatten().flat_map(|report| report.value);
    ReadResult {
        value: topics.next(),
        stale,
    }
}

/// Returns why this process cannot read the bucket, if it cannot.
async fn probe(bucket: &Bucket) -> Option<String> {
    match timeout(BUCKET_TIMEOUT, bucket.get(OWNER_OBJECT)).await {
        Ok(read) => read
            .err()
            .filter(|error| !error.is_missing())
            .map(|error| error.message),
        Err(_) => Some(format!(
            "no response from {} within {BUCKET_TIMEOUT:?}; check storage.endpoint and the network",
            bucket.url()
        )),
    }
}

async fn pending_bytes(broker: &Broker) -> u64 {
    if !is_upgraded(broker) {
        return 0;
    }
    let others = call_other_nodes(broker, &PeerCall::PendingUploads, CALL_TIMEOUT).await;
    let all = others.into_iter().flatten().chain([serve_pending_uploads(broker)]);
    all.filter_map(|answer| serde_json::from_slice::<u64>(&answer).ok())
        .sum()
}

/// Answers [`PeerCall::PendingUploads`] with a JSON number.
pub fn serve_pending_uploads(broker: &Broker) -> Bytes {
    broker.metrics.storage_pending_bytes.get().to_string().into()
}

/// `POST /v1/storage/adopt`. Adopting an unrelated cluster would delete all its tiered messages, so it must be the source
/// of the restore, or one that the source has adopted. It must not belong to another restored cluster either.
pub async fn adopt(broker: &Arc<Broker>, request: Adoption, force: bool) -> Result<ApiResponse<Adoption>, Problem> {
    let (old, own) = (&request.cluster_id, cluster_id(broker));
    if cluster_id_bytes(old).is_none() {
        let detail = "cluster_id: must be 32 hexadecimal digits; `flotilla restore status` shows the id";
        return Err(Problem::malformed(detail).refused());
    }
    let restore = broker.metadata.read(|metadata| metadata.restore.clone());
    let (Some(root), Some(restore)) = (&broker.bucket, restore) else {
        return Err(Problem::conflict(
            "only a cluster that was restored from a backup, and has storage.url, can adopt another",
        ));
    };
    let failed = |error: StorageError| Problem::unavailable(error.message);
    let (source, adopter) = (restore.cluster_id, adoption::adopter(root, old).await.map_err(failed)?);
    let owns_source = adoption::adopter(root, &source).await.map_err(failed)?.as_ref() == Some(&own);
    match adopter {
        Some(adopter) if adopter == own || (adopter == source && owns_source) => {}
        None if *old == source && force => {}
        None if *old == source => {
            let (idle, needed) = (
                adoption::idle_time(root, old, &own).await,
                broker.settings.storage.delete_delay(),
            );
            if let Some(idle) = idle.map_err(failed)?.filter(|idle| *idle < needed) {
                return Err(Problem::conflict(format!(
                    "cluster {old} wrote to the bucket {} s ago, and would lose tiered messages if it still runs; try again \
                     once it has been stopped for storage.delete_delay ({} s), or use `force` if it is gone for good",
                    idle.as_secs(),
                    needed.as_secs()
                )));
            }
        }
        Some(adopter) if *old == source => {
            return Err(Problem::conflict(format!(
                "cluster {adopter} has adopted {old}, and would lose tiered messages; if it is gone for good, delete {} and try again",
                root.within(old).url_of(OWNER_OBJECT)
            )));
        }
        _ => {
            return Err(Problem::conflict(format!(
                "this cluster was restored from {source}; it can adopt only that cluster, and after it those that it had adopted"
            )));
        }
    }
    adoption::adopt(root, old, &own).await.map_err(failed)?;
    Ok(ApiResponse::ok(request, epoch(broker)))
}

/// `POST /v1/storage/check`.
pub async fn check_all(broker: &Arc<Broker>) -> Result<ApiResponse<StorageCheck>, Problem> {
    topic_changes::catch_up(broker).await;
    if !is_upgraded(broker) {
        return Err(Problem::conflict(NOT_UPGRADED));
    }
    let metadata = broker.metadata.snapshot();
    let bucket = broker.bucket.as_ref().map(|root| root.within(&metadata.cluster.id));
    let marker = match &bucket {
        Some(bucket) => check::write_marker(bucket, &broker.node).await,
        None => None,
    };
    let deadline = Instant::now() + CHECK_TIMEOUT + CALL_TIMEOUT;
    let name = marker.as_deref().unwrap_or_default();
    let mut nodes = Vec::new();
    for node in metadata.nodes.keys() {
        nodes.push(check_node(broker, node, name, deadline));
    }
    let mut controllers = Vec::new();
    for (controller, record) in &metadata.controllers {
        controllers.push(check_controller(broker, controller, &record.address, name, deadline));
    }
    let (nodes, controllers) = tokio::join!(join_all(nodes), join_all(controllers));
    if let (Some(bucket), Some(marker)) = (&bucket, &marker) {
        check::delete_marker(bucket, marker).await;
    }
    Ok(ApiResponse::ok(StorageCheck { nodes, controllers }, epoch(broker)))
}

async fn check_node(broker: &Broker, node: &str, marker: &str, deadline: Instant) -> StorageCheckResult {
    let answer = match node == broker.node {
        true => Ok(serve_storage_check(broker, marker).await),
        false => call_node(broker, node, &PeerCall::CheckStorage { marker }, deadline).await,
    };
    let error = match answer {
        Ok(answer) => {
            serde_json::from_slice(&answer).unwrap_or_else(|_| Some("the node sent an invalid response".into()))
        }
        Err(error) => Some(format!("the node did not respond: {error}")),
    };
    result(node, error)
}

async fn check_controller(
    broker: &Broker,
    name: &str,
    address: &str,
    marker: &str,
    deadline: Instant,
) -> StorageCheckResult {
    let request = Request::CheckStorage {
        marker: marker.to_owned(),
    };
    let error = match broker.controllers.send_to(address, &request, deadline).await {
        Ok(Response::StorageChecked { error }) => error,
        Ok(other) => Some(format!("the controller did not run the check: {other:?}")),
        Err(error) => Some(format!("the controller did not respond: {error}")),
    };
    result(name, error)
}

fn result(process: &str, error: Option<String>) -> StorageCheckResult {
    StorageCheckResult {
        node: process.to_owned(),
        ok: error.is_none(),
        error,
    }
}

/// Answers [`PeerCall::CheckStorage`] with JSON: the error, or null.
pub fn serve_storage_check<'a>(broker: &'a Broker, marker: &'a str) -> BoxFuture<'a, Bytes> {
    Box::pin(async move {
        let cluster_id = cluster_id(broker);
        let requests = check::run(broker.bucket.as_ref(), &cluster_id, &broker.node, marker);
        let (error, missing) = tokio::join!(requests, check_tiered_messages(broker));
        serde_json::json!(error.or(missing)).to_string().into()
    })
}

/// Returns why this node cannot read all tiered messages of the Raft groups that it leads, if it cannot.
async fn check_tiered_messages(broker: &Broker) -> Option<String> {
    let replicas = broker.replicas.leading();
    let checks = replicas
        .iter()
        .map(|replica| timeout(CHECK_TIMEOUT, bucket_proof::check_topics(broker, replica)));
    let outcomes = join_all(checks).await.into_iter().zip(&replicas);
    let mut errors = outcomes.filter_map(|(outcome, replica)| match outcome {
        Ok(Ok(incomplete)) => incomplete.into_iter().next(),
        Ok(Err(error)) => Some(format!("{error:#}")),
        // A large bucket takes longer to list. The periodic check has no such limit.
        Err(_) => match replica.bucket_findings.lock().incomplete.clone() {
            Some(incomplete) => incomplete.into_iter().next(),
            None => Some(format!(
                "the tiered messages of {} are not checked yet; try again",
                replica.name
            )),
        },
    });
    errors.next()
}
