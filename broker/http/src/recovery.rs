//! Plans, starts and reports the recovery of Raft groups that have lost their quorum.

use std::sync::Arc;

use axum::http::StatusCode;
use flotilla_api::http::{RecoveredGroup, Recovery, RecoveryRequest, RecoveryState};
use flotilla_bucket::backup::point_id::rfc3339;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::recovery::{OFFSET_GAP_DEFAULT, RecoveryPlan, RecoverySource, RecoveryStep, Survivor};
use flotilla_controller::state::Command;
use flotilla_state::skip::GAP_MAX;
use flotilla_tasks::recovery::plan::{self, PlanError};
use tracing::warn;

use super::local_metadata::{change_metadata, epoch};
use super::problem::Problem;
use super::response::ApiResponse;

/// `GET /v1/cluster/recover`: returns the latest recovery. If there has been none, it is done and has no groups.
pub fn latest(metadata: &Metadata) -> Recovery {
    let recovery = metadata.recovery.clone().unwrap_or_default();
    let groups = recovery.groups.iter().map(|(number, group)| {
        let survivor = match &group.source {
            RecoverySource::Survivor(survivor) => Some(survivor),
            RecoverySource::Backup | RecoverySource::Nothing => None,
        };
        RecoveredGroup {
            done: group.step == RecoveryStep::Done,
            ..shown_group(metadata.group_name(*number), survivor, group.queues)
        }
    });
    Recovery {
        state: match metadata.is_recovering() {
            true => RecoveryState::Running,
            false => RecoveryState::Done,
        },
        lost_nodes: recovery.lost_nodes.iter().cloned().collect(),
        groups: groups.collect(),
        stale: false,
    }
}

/// `POST /v1/cluster/recover`: returns the plan, or starts it. A repeated request returns the running recovery.
pub async fn recover(broker: &Arc<Broker>, request: RecoveryRequest) -> Result<ApiResponse<Recovery>, Problem> {
    let offset_gap = request.offset_gap.unwrap_or(OFFSET_GAP_DEFAULT);
    if !(1..=GAP_MAX.unsigned_abs()).contains(&offset_gap) {
        return Err(Problem::malformed(format!("offset_gap must be 1 to {GAP_MAX}")).refused());
    }
    if !topic_changes::catch_up(broker).await {
        let detail =
            "a recovery needs a quorum of the controllers; start them, or rebuild them first if their data is lost";
        return Err(Problem::unavailable(detail).refused());
    }
    if !broker.directory.allows(Feature::Recovery) {
        let detail = format!(
            "a recovery requires feature level {}; start the lost nodes with empty volumes and run `flotilla \
             upgrade finish` first",
            Feature::Recovery.level()
        );
        return Err(Problem::conflict(detail));
    }
    let lost_nodes = request.lost_nodes.into_iter().collect();
    let plan = plan::make(broker, &lost_nodes).await.map_err(|error| {
        let status = match error {
            PlanError::UnknownNode(_) => StatusCode::NOT_FOUND,
            _ => StatusCode::CONFLICT,
        };
        Problem::new(status, error.to_string()).refused()
    })?;
    let metadata = broker.metadata.snapshot();
    let shown = match (plan.groups.is_empty(), request.accept_data_loss) {
        (true, _) if metadata.is_recovering() => latest(&metadata),
        (_, false) => planned(&metadata, &plan),
        (true, true) => Recovery {
            state: RecoveryState::Done,
            ..Recovery::default()
        },
        (false, true) => {
            let Recovery { lost_nodes, groups, .. } = planned(&metadata, &plan);
            for group in groups {
                warn!(
                    group = group.group,
                    survivor = group.survivor,
                    last_index = group.last_index,
                    last_store_time = group.last_store_time.map(rfc3339),
                    lost_nodes = lost_nodes.join(","),
                    offset_gap,
                    "starting a recovery from a lost quorum"
                );
            }
            let start = Command::StartRecovery {
                plan,
                offset_gap,
                now_ms: broker.clock.now_ms(),
            };
            change_metadata(broker, start).await?;
            broker.metadata.read(latest)
        }
    };
    Ok(ApiResponse::ok(shown, epoch(broker)))
}

/// Describes a request for the audit log.
pub fn describe(request: &RecoveryRequest) -> String {
    let action = match request.accept_data_loss {
        true => "accept data loss",
        false => "plan only",
    };
    let gap = request.offset_gap.unwrap_or(OFFSET_GAP_DEFAULT);
    format!(
        "{action}; offset gap {gap}; lost nodes [{}]",
        request.lost_nodes.join(",")
    )
}

fn planned(metadata: &Metadata, plan: &RecoveryPlan) -> Recovery {
    let groups = plan.groups.iter().map(|(number, lost)| {
        let queues = metadata.open_queues_in(*number);
        let (mut topics, waiting_only) = (metadata.queues_in(*number), metadata.former_queues_of(*number));
        for (topic, former) in &waiting_only {
            let all = topics.entry(topic.clone()).or_default();
            all.extend(former);
            all.sort_unstable();
        }
        RecoveredGroup {
            topics,
            waiting_only,
            ..shown_group(metadata.group_name(*number), lost.survivor.as_ref(), queues)
        }
    });
    Recovery {
        state: RecoveryState::Planned,
        lost_nodes: plan.lost_nodes.keys().cloned().collect(),
        groups: groups.collect(),
        stale: false,
    }
}

fn shown_group(group: String, survivor: Option<&Survivor>, queues: usize) -> RecoveredGroup {
    RecoveredGroup {
        group,
        survivor: survivor.map(|survivor| survivor.node.clone()),
        last_index: survivor.map_or(0, |survivor| survivor.last_index),
        last_store_time: survivor.and_then(|survivor| survivor.last_store_ms),
        queues,
        ..RecoveredGroup::default()
    }
}
