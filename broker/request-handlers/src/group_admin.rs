//! Handles admin requests that read, change and delete subscription groups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies::{
    self, DeleteGroupList, GroupRetryPolicy, SubscriptionGroupList, SubscriptionGroupTable,
};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::admin::{DeleteGroupHeader, GroupPageHeader, GroupPageResponse};
use flotilla_api::remoting::headers::consumer::GroupHeader;
use flotilla_cluster_view::{Broker, Directory, Origin, delivery_limit, topic_changes};
use flotilla_controller::feed::Feed;
use flotilla_controller::state::limits::QUEUES_PER_TOPIC_MAX;
use flotilla_controller::state::{Command as ControllerCommand, Refusal};
use flotilla_controller::subscription_group::SubscriptionGroupConfig;
use flotilla_errors::{ErrorKind, Failure, check_group};
use flotilla_leader_requests::requests::admin::GroupCall;
use flotilla_transport::peer::controllers::ControllerError;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::topic_admin::page;
use crate::leaders;

/// How long the deletion of a consumer group waits for queue moves in progress.
const MOVES_TIMEOUT: Duration = Duration::from_secs(2);

/// Handles UPDATE_AND_CREATE_SUBSCRIPTIONGROUP.
pub async fn put(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let config = bodies::SubscriptionGroupConfig::from_bytes(&request.body)?;
    put_all(broker, request, vec![config]).await
}

/// Handles UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST atomically.
pub async fn put_list(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    put_all(
        broker,
        request,
        SubscriptionGroupList::from_bytes(&request.body)?.groups,
    )
    .await
}

async fn put_all(
    broker: &Broker,
    request: &RemotingCommand,
    sent: Vec<bodies::SubscriptionGroupConfig>,
) -> Result<RemotingCommand, Failure> {
    let mut configs = sent.into_iter().map(from_tool).collect::<Result<Vec<_>, _>>()?;
    for config in &mut configs {
        check_group(&config.name)?;
        let present = delivery_limit::of_group(broker, &config.name);
        config.merge_limits(present).map_err(Failure::invalid)?;
        delivery_limit::check_allowed(broker, config.limits()).map_err(Failure::invalid)?;
    }
    let command = ControllerCommand::PutSubscriptionGroups {
        configs,
        if_absent: false,
    };
    let reply = broker.controllers.propose(command).await?;
    topic_changes::wait_for_epoch(broker, reply.epoch()).await;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Handles DELETE_SUBSCRIPTIONGROUP.
pub async fn delete(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = DeleteGroupHeader::decode(&request.fields)?;
    delete_group(
        broker,
        header.consumer_group,
        header.clean_offset.unwrap_or_default(),
        origin,
    )
    .await?;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Removes a consumer group from every Raft group, then from the metadata. Deleting a group that does not exist succeeds.
pub async fn delete_group(
    broker: &Arc<Broker>,
    consumer_group: &str,
    clean_offsets: bool,
    origin: &Origin,
) -> Result<(), Failure> {
    let request = &GroupCall::Delete {
        consumer_group,
        clean_offsets,
    };
    let newest = broker.metadata.read(|metadata| metadata.moves.keys().last().copied());
    let mut moves = moves_in_progress(&broker.metadata);
    remove_from_raft_groups(broker, request, origin).await?;
    topic_changes::catch_up(broker).await;
    let since = broker.metadata.read(|metadata| metadata.moves.keys().last().copied());
    moves.append(&mut moves_in_progress(&broker.metadata));
    if !moves.is_empty() || since != newest {
        // A queue may have moved, or be moving, from a Raft group that still had the consumer group to one that had
        // already removed it.
        wait_for_moves(&broker.metadata, &moves).await;
        remove_from_raft_groups(broker, request, origin).await?;
    }
    let command = ControllerCommand::DeleteSubscriptionGroup {
        name: consumer_group.to_owned(),
    };
    match broker.controllers.propose(command).await {
        Ok(reply) => drop(topic_changes::wait_for_epoch(broker, reply.epoch()).await),
        Err(ControllerError::Refused(Refusal::GroupNotExist)) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Handles DELETE_SUBSCRIPTION_GROUP_LIST. Checks all names first, then deletes in order and stops at the first failure.
pub async fn delete_list(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let list = DeleteGroupList::from_bytes(&request.body)?;
    if list.groups.is_empty() {
        return Err(Failure::invalid(
            "groupNameList is empty; name at least one consumer group",
        ));
    }
    for group in &list.groups {
        check_group(group)?;
    }
    for group in &list.groups {
        delete_group(broker, group, list.clean_offset, origin).await?;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

fn moves_in_progress(feed: &Feed) -> BTreeSet<u64> {
    feed.read(|metadata| {
        let moves = metadata.moves.iter().filter(|(_, known)| known.is_in_flight());
        moves.map(|(id, _)| *id).collect()
    })
}

/// Waits until these moves have ended, for at most [`MOVES_TIMEOUT`].
async fn wait_for_moves(feed: &Feed, moves: &BTreeSet<u64>) {
    let mut epochs = feed.subscribe();
    let ended = async {
        while !moves_in_progress(feed).is_disjoint(moves) {
            if epochs.changed().await.is_err() {
                return;
            }
        }
    };
    // A slower move is waiting for a quorum: it will be cancelled, or will carry little state.
    let _ = timeout(MOVES_TIMEOUT, ended).await;
}

async fn remove_from_raft_groups(
    broker: &Arc<Broker>,
    request: &GroupCall<'_>,
    origin: &Origin,
) -> Result<(), Failure> {
    let groups = broker.directory.groups().into_iter();
    let forgotten = groups.map(async |(number, _)| {
        // The removal is idempotent.
        let forgotten = leaders::to_group(broker, number, request, origin).await;
        let is_there = broker.metadata.read(|metadata| metadata.groups.contains_key(&number));
        // A Raft group that was deleted meanwhile has nothing to remove.
        if is_there { forgotten.map(drop) } else { Ok(()) }
    });
    join_all(forgotten).await.into_iter().collect()
}

/// Handles GET_SUBSCRIPTIONGROUP_CONFIG. Returns code 26 if the group does not exist.
pub fn group_config(directory: &Directory, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let group = GroupHeader::decode(&request.fields)?.consumer_group;
    let config = directory
        .subscription_group(group)
        .ok_or_else(|| Failure::new(ErrorKind::NoConsumerGroup, format!("No group in this broker: {group}")))?;
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(to_wire(&config).to_bytes()))
}

/// Handles GET_ALL_SUBSCRIPTIONGROUP_CONFIG, with optional pagination.
pub fn all_groups(feed: &Feed, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = GroupPageHeader::decode(&request.fields)?;
    let groups: Vec<_> = feed.read(|metadata| metadata.subscription_groups.values().cloned().collect());
    let total = i32::try_from(groups.len()).unwrap_or(i32::MAX);
    let (skip, take) = page(header.group_sequence, header.max_groups);
    let entries = groups
        .into_iter()
        .skip(skip)
        .take(take)
        .map(|group| (group.name.clone(), to_wire(&group)));
    let body = SubscriptionGroupTable {
        groups: entries.collect(),
        ..SubscriptionGroupTable::default()
    };
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    GroupPageResponse {
        total_groups: Some(total),
    }
    .encode(&mut response.fields);
    Ok(response.with_body(body.to_bytes()))
}

/// Returns the settings for the copy of another cluster's consumer group.
pub fn copied_config(name: &str, wire: bodies::SubscriptionGroupConfig) -> Result<SubscriptionGroupConfig, Failure> {
    check_group(name)?;
    let group_name = name.to_owned();
    from_wire(bodies::SubscriptionGroupConfig { group_name, ..wire })
}

/// Like [`from_wire`], and rejects a negative retry limit: it is meant as no limit, but would allow no retry.
fn from_tool(wire: bodies::SubscriptionGroupConfig) -> Result<SubscriptionGroupConfig, Failure> {
    match wire.retry_max_times {
        ..0 => Err(Failure::invalid(format!(
            "retryMaxTimes: {} is negative; give 0 for no retries, or {} to retry without end",
            wire.retry_max_times,
            i32::MAX
        ))),
        _ => from_wire(wire),
    }
}

/// Converts settings to their stored form. Rejects more retry queues than a topic may have, because the retry topic
/// could never be created.
fn from_wire(wire: bodies::SubscriptionGroupConfig) -> Result<SubscriptionGroupConfig, Failure> {
    let retry_queues = u32::try_from(wire.retry_queue_nums).unwrap_or_default();
    if retry_queues > QUEUES_PER_TOPIC_MAX {
        return Err(Failure::invalid(format!(
            "retryQueueNums: {retry_queues}, at most {QUEUES_PER_TOPIC_MAX} are allowed"
        )));
    }
    let default_policy = wire.group_retry_policy == GroupRetryPolicy::default();
    Ok(SubscriptionGroupConfig {
        consume_enable: wire.consume_enable,
        consume_from_min_enable: wire.consume_from_min_enable,
        consume_broadcast_enable: wire.consume_broadcast_enable,
        consume_message_orderly: wire.consume_message_orderly,
        retry_queues,
        retry_times_max: wire.retry_max_times,
        broker_id: wire.broker_id,
        which_broker_when_consume_slowly: wire.which_broker_when_consume_slowly,
        notify_membership_changes: wire.notify_consumer_ids_changed_enable,
        consume_timeout_minutes: wire.consume_timeout_minute,
        sys_flag: wire.group_sys_flag,
        retry_policy: (!default_policy)
            .then(|| serde_json::to_string(&wire.group_retry_policy).ok())
            .flatten(),
        attributes: wire.attributes,
        ..SubscriptionGroupConfig::new(wire.group_name)
    })
}

fn to_wire(stored: &SubscriptionGroupConfig) -> bodies::SubscriptionGroupConfig {
    let policy = stored
        .retry_policy
        .as_deref()
        .and_then(|text| serde_json::from_str(text).ok());
    bodies::SubscriptionGroupConfig {
        attributes: stored.attributes.clone(),
        broker_id: stored.broker_id,
        consume_broadcast_enable: stored.consume_broadcast_enable,
        consume_enable: stored.consume_enable,
        consume_from_min_enable: stored.consume_from_min_enable,
        consume_message_orderly: stored.consume_message_orderly,
        consume_timeout_minute: stored.consume_timeout_minutes,
        group_name: stored.name.clone(),
        group_retry_policy: policy.unwrap_or_default(),
        group_sys_flag: stored.sys_flag,
        notify_consumer_ids_changed_enable: stored.notify_membership_changes,
        retry_max_times: stored.retry_times_max,
        retry_queue_nums: i32::try_from(stored.retry_queues).unwrap_or(i32::MAX),
        which_broker_when_consume_slowly: stored.which_broker_when_consume_slowly,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_config_round_trips_through_wire_format() {
        let body = br#"{"groupName":"G","consumeEnable":false,"retryMaxTimes":3,"retryQueueNums":2,
            "groupRetryPolicy":{"type":"EXPONENTIAL","exponentialRetryPolicy":{"initial":1}}}"#;
        let asked = bodies::SubscriptionGroupConfig::from_bytes(body).unwrap();
        assert_eq!(to_wire(&from_wire(asked.clone()).unwrap()), asked);
        let plain = bodies::SubscriptionGroupConfig {
            group_name: "G".to_owned(),
            ..Default::default()
        };
        assert_eq!(from_wire(plain.clone()), Ok(SubscriptionGroupConfig::new("G")));
        assert_eq!(to_wire(&from_wire(plain.clone()).unwrap()), plain);
    }

    /// Reported as apache/rocketmq#7842.
    #[test]
    fn negative_retry_limit_is_refused() {
        let with = |retry_max_times| {
            from_tool(bodies::SubscriptionGroupConfig {
                group_name: "G".to_owned(),
                retry_max_times,
                ..Default::default()
            })
        };
        assert!(
            with(-1)
                .unwrap_err()
                .to_string()
                .contains("2147483647 to retry without end")
        );
        assert_eq!(with(0).unwrap().retry_times_max, 0);
    }

    #[test]
    fn retry_queue_count_is_bounded_by_topic_queue_limit() {
        let with = |retry_queue_nums| {
            from_wire(bodies::SubscriptionGroupConfig {
                group_name: "G".to_owned(),
                retry_queue_nums,
                ..Default::default()
            })
        };
        for (asked, kept) in [(-1, 0), (0, 0), (8, 8), (16_384, QUEUES_PER_TOPIC_MAX)] {
            assert_eq!(with(asked).unwrap().retry_queues, kept, "{asked}");
        }
        for asked in [16_385, i32::MAX] {
            let (code, remark) = with(asked).unwrap_err().code_and_remark();
            assert_eq!(code, response::INVALID_PARAMETER, "{asked}");
            assert!(remark.contains("at most 16384"), "{remark}");
        }
    }
}
