//! Builds the cluster summary: controllers, nodes, Raft groups and upgrade status.

use std::sync::Arc;

use flotilla_api::http::{Cluster, Controller, Warning, WarningKind};
use flotilla_cluster::context::Broker;
use flotilla_cluster::context::quorums::{self, LostQuorum, REBUILD_ADVICE};
use flotilla_controller::health;
use flotilla_tasks::cluster_health;

use super::local_metadata::epoch;
use super::nodes;
use super::raft_groups;
use super::response::ReadResult;
use super::upgrade::{self, PolledController};

/// `GET /v1/cluster`.
pub async fn cluster(broker: &Arc<Broker>) -> ReadResult<Cluster> {
    let (groups, controllers) = tokio::join!(raft_groups::all_groups(broker), upgrade::poll_controllers(broker));
    let upgrade = upgrade::upgrade_status(broker, &controllers);
    let (id, feature_level) = broker.metadata.read(|metadata| {
        let cluster = &metadata.cluster;
        (cluster.id.clone(), cluster.feature_level)
    });
    let controllers = describe_controllers(controllers);
    let mut problems: Vec<String> = quorums::all_lost(broker).iter().map(LostQuorum::message).collect();
    problems.extend(controller_problem(&controllers));
    let warnings = cluster_health::warnings(broker)
        .into_iter()
        .map(describe_warning)
        .collect();
    let value = Cluster {
        cluster: broker.cluster.clone(),
        id,
        controllers,
        problems,
        warnings,
        nodes: nodes::all(broker, &groups.value),
        groups: groups.value,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level,
        upgrade,
        epoch: epoch(broker),
        stale: false,
    };
    ReadResult {
        value,
        stale: groups.stale,
    }
}

fn describe_warning(warning: health::Warning) -> Warning {
    Warning {
        kind: match warning.kind {
            health::WarningKind::TooFewReplicas => WarningKind::TooFewReplicas,
            health::WarningKind::DiskOverLimit => WarningKind::DiskOverLimit,
            health::WarningKind::NoProgress => WarningKind::NoProgress,
        },
        subject: warning.subject,
        message: warning.message,
        remedy: warning.remedy,
    }
}

/// Returns why the controllers cannot change the metadata without an operator, if that is so.
fn controller_problem(controllers: &[Controller]) -> Option<String> {
    let blocked = controllers.iter().find_map(|controller| controller.blocked.clone());
    let down = controllers.iter().filter(|controller| !controller.alive);
    let down: Vec<&str> = down.map(|controller| controller.node.as_str()).collect();
    let lost = || {
        let down = down.join(", ");
        format!(
            "quorum lost: the controllers have no leader; start {down}; if their data is lost, then {REBUILD_ADVICE}"
        )
    };
    blocked.or_else(|| (2 * down.len() >= controllers.len().max(1)).then(lost))
}

fn describe_controllers(responses: Vec<PolledController>) -> Vec<Controller> {
    // The highest term decides: a partitioned leader may still consider itself the leader.
    let newest = responses.iter().filter_map(|(_, _, status)| status.as_ref());
    let newest = newest.max_by_key(|status| (status.term, status.leader.is_some()));
    let leader = newest.and_then(|status| status.leader.clone());
    let voters = newest.map(|status| status.voters.clone()).unwrap_or_default();
    let shown = responses.into_iter().map(|(name, controller, status)| {
        let lost = voters
            .iter()
            .any(|(id, voter)| *voter == name && *id != controller.replica);
        let program = status.as_ref().map(|status| &status.program);
        Controller {
            leader: leader.as_ref() == Some(&name),
            node: name,
            address: controller.address,
            machine: status.as_ref().map(|status| status.machine.clone()).unwrap_or_default(),
            replica: controller.replica,
            // While the replica of a lost disk still counts as a voter, a quorum is harder to reach.
            voter: voters.contains_key(&controller.replica) && !lost,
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
