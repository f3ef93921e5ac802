//! Promotes the topics of a link, and hands consumer groups back to its source.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::http::Method;
use flotilla_access::audit::AuditDetail;
use flotilla_api::http::{Link, LinkPath, LinkTopicState, PromoteRequest, RevertRequest};
use flotilla_api::names;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_tasks::cutover::{promotion, revert};
use tracing::warn;

use super::input::{JsonBody, OptionalJsonBody, PathParams};
use super::links::{REASONS_MAX, stored_link, view};
use super::local_metadata::epoch;
use super::problem::Problem;
use super::response::ApiResponse;
use super::route_table::{RouteTable, about};

/// Registers the operations.
pub fn routes(table: RouteTable) -> RouteTable {
    table
        .write(
            Method::POST,
            "/v1/links/{link}/promote",
            about(
                "promoteLink",
                "Make this cluster assign the offsets of a link's topics. 409 with the reasons while applications still use \
                 the source, unless `force` is set",
                &[(200, "the link")],
            ),
            |broker, (detail, (PathParams(LinkPath { link }), OptionalJsonBody(request))): (AuditDetail, _)| async move {
                detail.set(describe(&request));
                promote(&broker, &link, request).await
            },
        )
        .write(
            Method::POST,
            "/v1/links/{link}/revert",
            about(
                "revertConsumerGroup",
                "Write a stopped consumer group's offsets to the source, and make it active there. 409 while it has members \
                 here. Its retries follow as they become due",
                &[(200, "the link")],
            ),
            |broker, (detail, (PathParams(LinkPath { link }), JsonBody(RevertRequest { group }))): (AuditDetail, _)| async move {
                detail.set(format!("consumer group {group}"));
                revert_group(&broker, &link, &group).await
            },
        )
}

/// Describes a request for the audit log.
fn describe(request: &PromoteRequest) -> String {
    let force = if request.force { "force; " } else { "" };
    match request.topics.is_empty() {
        true => format!("{force}all topics"),
        false => format!("{force}topics [{}]", request.topics.join(",")),
    }
}

/// `POST /v1/links/{link}/promote`.
async fn promote(broker: &Arc<Broker>, name: &str, request: PromoteRequest) -> Result<ApiResponse<Link>, Problem> {
    topic_changes::catch_up(broker).await;
    let link = stored_link(broker, name).map_err(Problem::refused)?;
    if broker.directory.suspends_retention() {
        let detail = "links are suspended until `flotilla restore finish`";
        return Err(Problem::conflict(detail));
    }
    let mut chosen = view(broker, name).await.map_err(Problem::refused)?.topics;
    let is_foreign = |wanted: &&String| chosen.iter().all(|topic| topic.topic != **wanted);
    if let Some(foreign) = request.topics.iter().find(is_foreign) {
        return Err(Problem::conflict(format!("topic {foreign} is not part of link {name}")));
    }
    // It still makes the consumer groups active here.
    let is_failover_without_topics = request.force && chosen.is_empty();
    chosen.retain(|topic| request.topics.is_empty() || request.topics.contains(&topic.topic));
    chosen.retain(|topic| topic.state != LinkTopicState::Draining);
    let topics: BTreeSet<String> = chosen.iter().map(|topic| topic.topic.clone()).collect();
    if topics.is_empty() && !is_failover_without_topics {
        return Ok(ApiResponse::ok(view(broker, name).await?, epoch(broker)));
    }
    if request.force {
        warn!(link = name, ?topics, "promoting topics without their source");
    } else {
        let mut reasons = match promotion::prepare(broker, &link, &topics).await {
            Ok(reasons) => reasons,
            Err(failure) => vec![format!("failed to check the source: {failure}")],
        };
        let diverged = chosen.iter().filter(|topic| topic.state == LinkTopicState::Diverged);
        reasons.extend(diverged.map(|topic| format!("topic {} has diverged", topic.topic)));
        if !reasons.is_empty() {
            reasons.truncate(REASONS_MAX);
            return Err(Problem::conflict(format!(
                "nothing was promoted: {}. Try again when that has changed, or use `force` if the source is lost",
                reasons.join("; ")
            )));
        }
    }
    promotion::start(broker, &link, &topics, request.force).await?;
    Ok(ApiResponse::ok(view(broker, name).await?, epoch(broker)))
}

/// `POST /v1/links/{link}/revert`.
async fn revert_group(broker: &Arc<Broker>, name: &str, group: &str) -> Result<ApiResponse<Link>, Problem> {
    if names::validate_group(group).is_err() || names::is_system_group(group) {
        return Err(Problem::malformed(format!("group: {group:?} is not an application's consumer group")).refused());
    }
    topic_changes::catch_up(broker).await;
    let link = stored_link(broker, name).map_err(Problem::refused)?;
    match revert::revert(broker, &link, group).await {
        Ok(Ok(())) => Ok(ApiResponse::ok(view(broker, name).await?, epoch(broker))),
        Ok(Err(reason)) => Err(Problem::conflict(format!(
            "consumer group {group} cannot return to the source: {reason}"
        ))),
        // Some offsets may have been written.
        Err(failure) => Err(Problem::unavailable(format!("failed to revert; try again: {failure}")).unknown()),
    }
}
