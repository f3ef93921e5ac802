//! Creates, changes and deletes consumer groups, and deletes their offsets in a topic.

use std::sync::Arc;

use axum::http::StatusCode;
use flotilla_api::http::{ConsumerGroup, ConsumerGroupSettings};
use flotilla_api::light::LMQ_TOPIC;
use flotilla_api::names::{self, is_system_group, validate_group};
use flotilla_cluster_view::{Broker, Origin, delivery_limit, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::state::Command;
use flotilla_controller::subscription_group::SubscriptionGroupConfig;
use flotilla_conversions::api_settings::consumer_group;
use flotilla_request_handlers::group_admin;
use futures_util::future::try_join_all;

use super::execute::write;
use super::leader_handlers::requests::writes;
use super::local_metadata::{change_metadata, epoch};
use super::problem::Problem;
use super::response::ApiResponse;
use super::{consumer_groups, topics};

/// `PUT /v1/consumer-groups/{group}`: 201 if the group was created, 200 if it existed.
pub async fn put(
    broker: &Arc<Broker>,
    name: &str,
    settings: &ConsumerGroupSettings,
) -> Result<ApiResponse<ConsumerGroup>, Problem> {
    validate_group(name).map_err(|error| Problem::malformed(error.to_string()).refused())?;
    if is_system_group(name) {
        return Err(Problem::conflict(format!("{name} is a system consumer group")));
    }
    topic_changes::catch_up(broker).await;
    let (status, mut config) = match broker.directory.subscription_group(name) {
        Some(present) => (StatusCode::OK, SubscriptionGroupConfig::clone(&present)),
        None => (StatusCode::CREATED, SubscriptionGroupConfig::new(name)),
    };
    consumer_group::apply(&mut config, settings).map_err(|reason| Problem::malformed(reason).refused())?;
    delivery_limit::check_allowed(broker, config.limits()).map_err(Problem::conflict)?;
    let command = Command::PutSubscriptionGroups {
        configs: vec![config],
        if_absent: false,
    };
    let changed_at = change_metadata(broker, command).await?;
    // The leader of each queue enforces the settings with its own copy of the metadata.
    topic_changes::wait_for_propagation(broker, changed_at).await;
    let group = consumer_groups::one(broker, name).await?.value;
    Ok(ApiResponse::new(status, group, epoch(broker)))
}

/// `DELETE /v1/consumer-groups/{group}`. Running members would create the group again, and skip or repeat messages.
pub async fn delete(broker: &Arc<Broker>, name: &str) -> Result<ApiResponse<()>, Problem> {
    topic_changes::catch_up(broker).await;
    let group = consumer_groups::one(broker, name).await.map_err(Problem::refused)?;
    if group.stale {
        let detail = format!("a Raft group has no leader, so the members of {name} are unknown; try again later");
        return Err(Problem::unavailable(detail).refused());
    }
    if !group.value.members.is_empty() {
        let detail = format!("consumer group {name} has connected members; stop them first");
        return Err(Problem::conflict(detail));
    }
    group_admin::delete_group(broker, name, true, &Origin::local(broker)).await?;
    Ok(ApiResponse::new(StatusCode::NO_CONTENT, (), epoch(broker)))
}

/// Checks that a consumer group's offsets in a topic can be deleted. Members that subscribe to it would store them again.
pub async fn check_delete_offsets(broker: &Arc<Broker>, name: &str, topic: &str) -> Result<(), Problem> {
    topic_changes::catch_up(broker).await;
    let allowed = broker
        .directory
        .require(Feature::FailingConsumers, "deletions of the offsets in a topic");
    allowed.map_err(Problem::conflict)?;
    topics::find(&broker.directory, topic).map_err(Problem::refused)?;
    let group = consumer_groups::one(broker, name).await.map_err(Problem::refused)?;
    if group.stale {
        let detail = format!("a Raft group has no leader, so the members of {name} are unknown; try again later");
        return Err(Problem::unavailable(detail).refused());
    }
    // Members read these two without naming them.
    let is_implicit = topic == LMQ_TOPIC || topic == names::retry_topic(name);
    let mut subscriptions = group.value.subscriptions.iter();
    match subscriptions.any(|subscription| is_implicit || subscription.topic == topic) {
        true => Err(Problem::conflict(format!(
            "members of {name} subscribe to {topic}; stop them first, or reset the offsets"
        ))),
        false => Ok(()),
    }
}

/// `DELETE /v1/consumer-groups/{group}/offsets/{topic}`.
pub async fn delete_offsets(broker: &Arc<Broker>, name: &str, topic: &str) -> Result<ApiResponse<()>, Problem> {
    check_delete_offsets(broker, name, topic).await?;
    // A queue may carry its offset from a Raft group that still has it to one that has deleted it.
    let moves = |metadata: &Metadata| {
        let moves = || metadata.moves.iter().filter(|(_, known)| known.topic == topic);
        (
            moves().any(|(_, known)| known.is_in_flight()),
            moves().next_back().map(|(id, _)| *id),
        )
    };
    let before = broker.metadata.read(moves);
    let part = writes::DeleteOffsets {
        consumer_group: name.to_owned(),
        topic: topic.to_owned(),
    };
    let groups = broker.directory.open_groups_of(topic).into_iter();
    try_join_all(groups.map(|group| write(broker, group, part.clone())))
        .await
        .map_err(Problem::unknown)?;
    if !topic_changes::catch_up(broker).await || before.0 || broker.metadata.read(moves) != before {
        let detail = format!("a queue of {topic} may have moved meanwhile and kept its offset; repeat the request");
        return Err(Problem::unavailable(detail).unknown());
    }
    let uses = [(name.to_owned(), [(topic.to_owned(), None)].into())].into();
    let changed_at = change_metadata(broker, Command::RecordTopicUses { uses }).await?;
    topic_changes::wait_for_propagation(broker, changed_at).await;
    Ok(ApiResponse::new(StatusCode::NO_CONTENT, (), epoch(broker)))
}
