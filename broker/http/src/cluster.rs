//! Builds the cluster summary: controllers, nodes, Raft groups and upgrade status.

use std::sync::Arc;

use flotilla_api::http::{Cluster, Warning, WarningKind};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::quorums::{self, LostQuorum};
use flotilla_controller::health;
use flotilla_tasks::cluster_health;

use super::certificates;
use super::controllers;
use super::local_metadata::epoch;
use super::nodes;
use super::raft_groups;
use super::response::ReadResult;
use super::upgrade;

/// `GET /v1/cluster`.
pub async fn cluster(broker: &Arc<Broker>) -> ReadResult<Cluster> {
    let (groups, controllers, strangers) = tokio::join!(
        raft_groups::all_groups(broker),
        upgrade::poll_controllers(broker),
        controllers::stranger_warnings(broker)
    );
    let upgrade = upgrade::upgrade_status(broker, &controllers);
    let (id, feature_level) = broker.metadata.read(|metadata| {
        let cluster = &metadata.cluster;
        (cluster.id.clone(), cluster.feature_level)
    });
    let mut problems: Vec<String> = quorums::all_lost(broker).iter().map(LostQuorum::message).collect();
    problems.extend(controllers::problem(&controllers));
    let ending = certificates::ending(broker, &controllers);
    problems.extend(certificates::problem(&ending));
    let warnings = cluster_health::warnings(broker).into_iter().map(describe_warning);
    let mut warnings: Vec<Warning> = warnings.collect();
    warnings.extend(ending.into_iter().map(certificates::warning));
    warnings.extend(controllers::policy_warning(broker, &controllers));
    warnings.extend(controllers::outdated_warning(&controllers));
    warnings.extend(strangers);
    let controllers = controllers::describe(broker, controllers);
    warnings.extend(controllers.iter().filter_map(controllers::change_warning));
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
