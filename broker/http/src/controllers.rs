//! Lists and removes controllers, and admits removed ones again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use flotilla_api::http::{Controller, Controllers, Warning, WarningKind};
use flotilla_cluster_view::quorums::REBUILD_ADVICE;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::membership;
use flotilla_controller::metadata::RemovalStep;
use flotilla_controller::protocol::Status;
use flotilla_controller::state::Command;

use super::local_metadata::change_metadata;
use super::problem::Problem;
use super::response::ApiResponse;
use super::upgrade::{self, PolledController};

/// Short, because the configuration may still list a machine that is gone.
const STRANGER_TIMEOUT: Duration = Duration::from_millis(300);

/// `GET /v1/controllers`.
pub async fn list(broker: &Broker) -> Controllers {
    let items = describe(broker, upgrade::poll_controllers(broker).await);
    let removed = broker.metadata.read(|metadata| {
        let removals = metadata.controller_removals.iter();
        let removed = removals.filter(|(_, removal)| removal.step == RemovalStep::Removed);
        removed.map(|(name, _)| name.clone()).collect()
    });
    Controllers {
        items,
        removed,
        stale: false,
    }
}

/// `DELETE /v1/controllers/{controller}`: 202 until the controller has left the Raft group.
pub async fn remove(broker: &Arc<Broker>, name: String) -> Result<ApiResponse<Controllers>, Problem> {
    check_request(broker, &name).await?;
    let epoch = change_metadata(broker, Command::RemoveController { name: name.clone() }).await?;
    let shown = list(broker).await;
    let status = match shown.items.iter().any(|controller| controller.node == name) {
        true => StatusCode::ACCEPTED,
        false => StatusCode::OK,
    };
    Ok(ApiResponse::new(status, shown, epoch))
}

/// `POST /v1/controllers/{controller}/admit`.
pub async fn admit(broker: &Arc<Broker>, name: String) -> Result<ApiResponse<Controllers>, Problem> {
    check_request(broker, &name).await?;
    let epoch = change_metadata(broker, Command::AdmitController { name }).await?;
    Ok(ApiResponse::ok(list(broker).await, epoch))
}

/// Rejects unknown names, and requests that a leader of an earlier release could not read.
async fn check_request(broker: &Arc<Broker>, name: &str) -> Result<(), Problem> {
    let is_current = topic_changes::catch_up(broker).await;
    let is_known = broker
        .metadata
        .read(|metadata| metadata.controllers.contains_key(name) || metadata.removal_step(name).is_some());
    if is_current && !is_known {
        return Err(Problem::missing("controller", name).refused());
    }
    let allowed = broker
        .directory
        .require(Feature::ControllerRemoval, "changes of the controllers");
    allowed.map_err(Problem::conflict)
}

/// Returns the status with the highest term: a partitioned leader may still consider itself the leader.
fn newest(responses: &[PolledController]) -> Option<&Status> {
    let statuses = responses.iter().filter_map(|(_, _, status)| status.as_ref());
    statuses.max_by_key(|status| (status.term, status.leader.is_some()))
}

/// Returns why the controllers cannot change the metadata without an operator, if that is so.
pub fn problem(responses: &[PolledController]) -> Option<String> {
    let blocked = responses
        .iter()
        .find_map(|(_, _, status)| status.as_ref()?.blocked.clone());
    // Learners do not count. Unless a controller knows the voters, all are taken for voters.
    let known = newest(responses)
        .map(|status| &status.voters)
        .filter(|voters| !voters.is_empty());
    let votes = |name: &String| known.is_none_or(|voters| voters.values().any(|voter| voter == name));
    let voters: Vec<_> = responses.iter().filter(|(name, ..)| votes(name)).collect();
    let down = voters.iter().filter(|(_, _, status)| status.is_none());
    let down: Vec<&str> = down.map(|(name, ..)| name.as_str()).collect();
    let lost = || {
        let down = down.join(", ");
        format!(
            "quorum lost: the controllers have no leader; start {down}; if their data is lost, then {REBUILD_ADVICE}"
        )
    };
    blocked.or_else(|| (2 * down.len() >= voters.len().max(1)).then(lost))
}

/// Warns if a controller is configured with more replicas than the policy in force, which is that of the leader.
pub fn policy_warning(broker: &Broker, responses: &[PolledController]) -> Option<Warning> {
    let in_force = broker.metadata.read(|metadata| metadata.cluster.policy.replicas);
    let mut statuses = responses.iter().filter_map(|(_, _, status)| status.as_ref());
    let status = statuses.find(|status| status.configured_replicas > in_force)?;
    let (name, configured) = (&status.name, status.configured_replicas);
    Some(Warning {
        kind: WarningKind::TooFewReplicas,
        subject: name.clone(),
        message: format!("{name} is configured with {configured} replicas, but the leader applies {in_force}."),
        remedy: "Give all controllers the same `policy.replicas`, and restart them.".to_owned(),
    })
}

/// Warns if a controller was down while others were added.
pub fn outdated_warning(responses: &[PolledController]) -> Option<Warning> {
    let mut statuses = responses.iter().filter_map(|(_, _, status)| status.as_ref());
    let status = statuses.find(|status| membership::is_outdated(status, responses.iter().map(|(name, ..)| name)))?;
    Some(Warning {
        kind: WarningKind::ControllersChanging,
        subject: status.name.clone(),
        message: format!("{} does not know all the controllers yet.", status.name),
        remedy: "Wait. If the controllers have no leader, list them all in its `peers`, and restart it.".to_owned(),
    })
}

/// Warns about the configured controllers that belong to another cluster, as after they were started without `peers`.
pub async fn stranger_warnings(broker: &Broker) -> Vec<Warning> {
    let members = broker.metadata.read(|metadata| {
        let controllers = metadata.controllers.values();
        controllers.map(|controller| controller.address.clone()).collect()
    });
    let strangers = broker
        .controllers
        .strangers(&members, Instant::now() + STRANGER_TIMEOUT)
        .await;
    let warning = |address: String| Warning {
        kind: WarningKind::ControllersChanging,
        message: format!("The configured controller at {address} belongs to another cluster."),
        remedy: format!(
            "Read its `/readyz`, or take it out of the configuration of {}.",
            broker.node
        ),
        subject: address,
    };
    strangers.into_iter().map(warning).collect()
}

/// Warns about a controller that is joining or leaving.
pub fn change_warning(controller: &Controller) -> Option<Warning> {
    let name = &controller.node;
    let (message, remedy) = match (controller.leaving, controller.voter) {
        (false, true) => return None,
        (true, _) => (
            format!("The removal of {name} has not ended."),
            "Wait, and keep the other controllers running.".to_owned(),
        ),
        (false, false) => (
            format!("{name} does not vote yet."),
            format!(
                "Start it and wait, or run `flotilla controller remove {name}`. If it runs, check its own address in its `peers`."
            ),
        ),
    };
    Some(Warning {
        kind: WarningKind::ControllersChanging,
        subject: name.clone(),
        message,
        remedy,
    })
}

/// Describes the controllers.
pub fn describe(broker: &Broker, responses: Vec<PolledController>) -> Vec<Controller> {
    let newest = newest(&responses);
    let leader = newest.and_then(|status| status.leader.clone());
    let voters = newest.map(|status| status.voters.clone()).unwrap_or_default();
    let shown = responses.into_iter().map(|(name, controller, status)| {
        let lost = voters
            .iter()
            .any(|(id, voter)| *voter == name && *id != controller.replica);
        // Only controllers know the voters. If none tells, those that are down are taken for voters, as in `problem`.
        let is_presumed_voter = voters.is_empty() && status.is_none();
        let program = status.as_ref().map(|status| &status.program);
        Controller {
            leader: leader.as_ref() == Some(&name),
            leaving: broker.metadata.read(|metadata| metadata.is_leaving(&name)),
            node: name,
            address: controller.address,
            machine: status.as_ref().map(|status| status.machine.clone()).unwrap_or_default(),
            replica: controller.replica,
            // While the replica of a lost disk still counts as a voter, a quorum is harder to reach.
            voter: is_presumed_voter || voters.contains_key(&controller.replica) && !lost,
            blocked: status.as_ref().and_then(|status| status.blocked.clone()),
            alive: status.is_some(),
            failing_tasks: status
                .as_ref()
                .map(|status| status.failing_tasks.clone())
                .unwrap_or_default(),
            epoch: status.as_ref().map(|status| status.epoch),
            version: program.map(|program| program.version.clone()),
            feature_levels: program.map(upgrade::feature_levels),
        }
    });
    shown.collect()
}
