//! Handles SyncLiteSubscription, and decides which light queues a ReceiveMessage on a lite topic reads.

use std::collections::BTreeSet;

use flotilla_api::grpc::offset_option::{OffsetType, Policy};
use flotilla_api::grpc::{
    ClientType, Code, LiteSubscriptionAction, OffsetOption, SyncLiteSubscriptionRequest, SyncLiteSubscriptionResponse,
};
use flotilla_api::light;
use flotilla_api::limits::LITE_NAME_BYTES_MAX;
use flotilla_api::remoting::bodies::{ConsumerData, HeartbeatData};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_connected_clients::light::{ClientKey, SetChange};
use flotilla_controller::light::LightGroupSettings;
use flotilla_leader_requests::requests::light::{Source, Start};
use flotilla_request_handlers::light::subscriptions::{self, QUOTA_MAX};
use flotilla_request_handlers::topic_admin::existing_topic;
use flotilla_state::limits::NAME_BYTES_MAX;
use tracing::debug;

use super::error::{GrpcError, ok};
use super::{CallContext, names};

/// Maximum number of last messages at which a subscription may start.
const TAIL_MAX: usize = 10_000;
/// Maximum length of a consumer group's name, so that its scoped group with any light queue is a valid name.
const LITE_GROUP_BYTES_MAX: usize = NAME_BYTES_MAX - 1 - LITE_NAME_BYTES_MAX;

/// Handles SyncLiteSubscription.
pub(super) async fn sync(
    call: CallContext,
    request: SyncLiteSubscriptionRequest,
) -> Result<SyncLiteSubscriptionResponse, GrpcError> {
    let broker = &call.server.broker;
    let action = LiteSubscriptionAction::try_from(request.action);
    let action = action.map_err(|_| GrpcError::new(Code::BadRequest, "the action is unknown"))?;
    let client = ClientKey {
        topic: names::topic(request.topic)?,
        consumer_group: names::group(request.group)?,
        client_id: client_id(&call)?.to_owned(),
    };
    let topic = existing_topic(broker, &client.topic).await?;
    if !topic.config.is_lite() {
        return Err(not_lite(&client.topic));
    }
    let settings = bound_settings(broker, &client.consumer_group, &client.topic)?;
    if request.lite_topic_set.len() > QUOTA_MAX {
        let text = format!("the request names more than {QUOTA_MAX} light queues");
        return Err(GrpcError::new(Code::LiteSubscriptionQuotaExceeded, text));
    }
    let mut wanted: BTreeSet<String> = request.lite_topic_set.into_iter().collect();
    // A subscriber to all names may send `*`.
    if settings.is_wildcard || action == LiteSubscriptionAction::CompleteRemove {
        wanted.clear();
    }
    wanted.iter().try_for_each(|name| check_name(name))?;
    let change = match action {
        LiteSubscriptionAction::PartialAdd => SetChange::Add,
        LiteSubscriptionAction::PartialRemove => SetChange::Remove,
        LiteSubscriptionAction::CompleteAdd | LiteSubscriptionAction::CompleteRemove => SetChange::Replace,
    };
    let start = start(request.offset_option)?;
    subscriptions::sync(broker, &topic, &client, change, wanted, start).await?;
    Ok(SyncLiteSubscriptionResponse { status: Some(ok()) })
}

/// Rejects an invalid name of a light queue.
pub(super) fn check_name(name: &str) -> Result<(), GrpcError> {
    light::validate("", name).map_err(|text| GrpcError::new(Code::IllegalLiteTopic, text))
}

fn not_lite(topic: &str) -> GrpcError {
    let text = format!("topic {topic} has no light queues; bind the consumer to a topic of type LITE");
    GrpcError::new(Code::IllegalTopic, text)
}

/// Returns the caller's client id, which selects its subscriptions, unless that belongs to another user.
fn client_id(call: &CallContext) -> Result<&str, GrpcError> {
    let client_id = call.caller.client_id.as_str();
    if client_id.len() > NAME_BYTES_MAX {
        let text = format!("the client id is longer than {NAME_BYTES_MAX} bytes");
        return Err(GrpcError::new(Code::BadRequest, text));
    }
    if let Some(client) = call.server.known_clients.get(client_id) {
        call.check_owner(&client)?;
    }
    Ok(client_id)
}

/// Returns a consumer group's settings, unless it cannot consume the light queues of this topic.
fn bound_settings(broker: &Broker, consumer_group: &str, topic: &str) -> Result<LightGroupSettings, GrpcError> {
    if consumer_group.len() > LITE_GROUP_BYTES_MAX {
        let text = format!("the consumer group of a lite consumer must have at most {LITE_GROUP_BYTES_MAX} bytes");
        return Err(GrpcError::new(Code::IllegalConsumerGroup, text));
    }
    let settings = subscriptions::settings(broker, consumer_group);
    if let Some(bound) = settings.bound_topic.as_deref().filter(|bound| *bound != topic) {
        let text = format!("consumer group {consumer_group} is bound to topic {bound}, not to {topic}");
        return Err(GrpcError::new(Code::IllegalTopic, text));
    }
    Ok(settings)
}

/// Returns where newly added names start, or `None` for the consumer offset.
fn start(option: Option<OffsetOption>) -> Result<Option<Start>, GrpcError> {
    let Some(option) = option.and_then(|option| option.offset_type) else {
        return Ok(None);
    };
    let start = match option {
        OffsetType::Policy(policy) => match Policy::try_from(policy) {
            Ok(Policy::Last) => return Ok(None),
            Ok(Policy::Min) => Some(Start::Offset(0)),
            Ok(Policy::Max) => Some(Start::Tail(0)),
            Err(_) => None,
        },
        OffsetType::Offset(offset) => (offset >= 0).then_some(Start::Offset(offset)),
        OffsetType::TailN(count) => usize::try_from(count).ok().filter(|n| *n <= TAIL_MAX).map(Start::Tail),
        OffsetType::Timestamp(time_ms) => (time_ms >= 0).then_some(Start::Time(time_ms)),
    };
    let text = || format!("the offset option is unknown or negative, or asks for more than {TAIL_MAX} last messages");
    start
        .map(Some)
        .ok_or_else(|| GrpcError::new(Code::IllegalOffset, text()))
}

/// Returns the light queues that a receive reads, or `None` if the topic has none.
pub(super) async fn source(call: &CallContext, consumer_group: &str, topic: &str) -> Result<Option<Source>, GrpcError> {
    let broker = &call.server.broker;
    let known = topic_changes::confirmed_topic(broker, topic).await;
    if !known.is_some_and(|known| known.config.is_lite()) {
        return Ok(None);
    }
    Ok(Some(match bound_settings(broker, consumer_group, topic)?.is_wildcard {
        true => Source::Wildcard,
        false => Source::Client(client_id(call)?.to_owned()),
    }))
}

/// Rejects an ordinary consumer of a lite topic: it would never receive a message. A lite consumer of another topic is
/// rejected by [`sync`] instead, because only the Java client reports why its settings were refused.
pub(super) fn check_consumer(broker: &Broker, kind: ClientType, consumer: &ConsumerData) -> Result<(), GrpcError> {
    if !matches!(kind, ClientType::PushConsumer | ClientType::SimpleConsumer) {
        return Ok(());
    }
    for name in consumer.subscriptions.iter().map(|one| one.topic.as_str()) {
        if broker.directory.topic(name).is_some_and(|topic| topic.config.is_lite()) {
            let text = format!("topic {name} is a lite topic; use a lite push or lite simple consumer");
            return Err(GrpcError::new(Code::IllegalConsumerGroup, text));
        }
    }
    Ok(())
}

/// Ends the subscriptions of a client that terminates, so that its exclusive names are free at once.
pub(super) async fn unsubscribe(call: &CallContext, heartbeat: &HeartbeatData) {
    let broker = &call.server.broker;
    for consumer in &heartbeat.consumers {
        for subscription in &consumer.subscriptions {
            let client = ClientKey {
                topic: subscription.topic.clone(),
                consumer_group: consumer.group_name.clone(),
                client_id: call.caller.client_id.clone(),
            };
            let topic = broker.directory.topic(&client.topic);
            let Some(topic) = topic.filter(|_| broker.clients.light_sets.contains(&client)) else {
                continue;
            };
            let ended = subscriptions::sync(broker, &topic, &client, SetChange::Replace, BTreeSet::new(), None);
            if let Err(failure) = ended.await {
                debug!(
                    ?client,
                    ?failure,
                    "failed to unsubscribe from light queues; they expire"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_option_maps_to_a_start_or_is_rejected() {
        let read = |offset_type| {
            let offset_type = Some(offset_type);
            start(Some(OffsetOption { offset_type })).map_err(|error| error.code)
        };
        assert_eq!(read(OffsetType::Policy(Policy::Last.into())), Ok(None));
        assert_eq!(read(OffsetType::Policy(Policy::Min.into())), Ok(Some(Start::Offset(0))));
        assert_eq!(read(OffsetType::TailN(3)), Ok(Some(Start::Tail(3))));
        for invalid in [
            OffsetType::Policy(9),
            OffsetType::Offset(-1),
            OffsetType::TailN(10_001),
            OffsetType::Timestamp(-1),
        ] {
            assert_eq!(read(invalid), Err(Code::IllegalOffset));
        }
    }
}
