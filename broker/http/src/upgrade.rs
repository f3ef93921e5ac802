//! Reports the status of a cluster upgrade, and finishes it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_api::http::{FeatureLevel, FeatureLevels, LateProcess, Upgrade};
use flotilla_cluster_view::node_versions::{nodes, probe_nodes};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::features::BinaryVersion;
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::Controller;
use flotilla_controller::protocol::{Request, Response, Status};
use flotilla_controller::state::Reply;
use flotilla_controller::upgrade::{self, Process, UpgradeStatus};
use flotilla_transport::peer::controllers::{ControllerError, PROPOSE_TIMEOUT};
use futures_util::future::join_all;

use super::local_metadata::{epoch, wait_for_epoch};
use super::problem::Problem;
use super::response::ApiResponse;

/// Timeout for a controller's status.
const CONTROLLER_STATUS_TIMEOUT: Duration = Duration::from_millis(800);

/// A controller's name, its metadata record, and its status if it responded.
pub type PolledController = (String, Controller, Option<Status>);

/// Fetches the status of every controller in the metadata.
pub async fn poll_controllers(broker: &Broker) -> Vec<PolledController> {
    let known = broker.metadata.read(|metadata| metadata.controllers.clone());
    let deadline = Instant::now() + CONTROLLER_STATUS_TIMEOUT;
    let polls = known.into_iter().map(|(name, controller)| async move {
        let status = broker.controllers.status(&controller.address, deadline).await;
        (name, controller, status)
    });
    join_all(polls).await
}

/// Returns the feature levels that a binary supports.
pub fn feature_levels(program: &BinaryVersion) -> FeatureLevels {
    FeatureLevels {
        oldest: program.oldest,
        newest: program.newest,
    }
}

fn outlook(feed: &Feed, controllers: &[PolledController], nodes: Vec<Process>) -> UpgradeStatus {
    let statuses = controllers
        .iter()
        .map(|(name, _, status)| (name.clone(), status.clone()));
    let mut processes = upgrade::controllers(statuses.collect());
    processes.extend(nodes);
    let level = feed.read(|metadata| metadata.cluster.feature_level);
    UpgradeStatus::of(level, &processes)
}

/// Returns the progress towards the next feature level; `None` if no process supports a higher level.
pub fn upgrade_status(broker: &Broker, controllers: &[PolledController]) -> Option<Upgrade> {
    let outlook = outlook(&broker.metadata, controllers, nodes(broker));
    let next_level = outlook.next()?;
    let waits_for = outlook.missing().iter().map(|process| LateProcess {
        process: process.name.clone(),
        version: process.program.as_ref().map(|program| program.version.clone()),
    });
    let statuses = controllers.iter().filter_map(|(_, _, status)| status.as_ref());
    let leading = statuses.filter(|status| status.leader.as_ref() == Some(&status.name));
    let leading = leading.max_by_key(|status| status.term);
    let upgraded = leading.and_then(|status| status.upgraded);
    let left = upgraded.and_then(|upgraded| Some(upgraded.finishes_after_ms?.saturating_sub(upgraded.for_ms)));
    Some(Upgrade {
        next_level,
        waits_for: waits_for.collect(),
        finishes_in_ms: left.filter(|_| outlook.missing().is_empty()),
    })
}

/// `POST /v1/cluster/finish-upgrade`: raises the feature level now. Succeeds if no upgrade is pending.
pub async fn finish(broker: &Arc<Broker>) -> Result<ApiResponse<FeatureLevel>, Problem> {
    topic_changes::catch_up(broker).await;
    let controllers = poll_controllers(broker).await;
    let outlook = outlook(&broker.metadata, &controllers, probe_nodes(broker).await);
    if let Some(obstacle) = outlook.obstacle() {
        return Err(Problem::conflict(obstacle));
    }
    // At this point every controller understands the request; one of the first release would not.
    if outlook != UpgradeStatus::Newest {
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        let reply = match broker
            .controllers
            .send_to_leader(&Request::FinishUpgrade, deadline)
            .await?
        {
            Response::Reply(Reply::Refused(refusal)) => return Err(ControllerError::Refused(refusal).into()),
            Response::Reply(reply) => reply.epoch(),
            Response::Epoch(epoch) => epoch,
            other => return Err(Problem::unavailable(format!("unexpected response {other:?}")).unknown()),
        };
        wait_for_epoch(broker, reply).await?;
    }
    let feature_level = broker.metadata.read(|metadata| metadata.cluster.feature_level);
    Ok(ApiResponse::ok(FeatureLevel { feature_level }, epoch(broker)))
}
