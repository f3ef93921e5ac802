//! Defines the permissions that each gRPC call requires. Only calls listed here can be served: see `grpc/service.rs`.

use flotilla_api::grpc::{
    AckMessageRequest, ChangeInvisibleDurationRequest, ClientType, EndTransactionRequest,
    ForwardMessageToDeadLetterQueueRequest, GetOffsetRequest, HeartbeatRequest, MessageQueue,
    NotifyClientTerminationRequest, PullMessageRequest, QueryAssignmentRequest, QueryOffsetRequest, QueryRouteRequest,
    RecallMessageRequest, ReceiveMessageRequest, Resource as Name, SendMessageRequest, Settings,
    SyncLiteSubscriptionRequest, UpdateOffsetRequest, settings::PubSub,
};

use super::{PermissionCheck, READ, UPDATE_OFFSET, consume, publish, topic};
use crate::{AccessDenied, Action, Resource};

/// A client request that requires permissions.
pub trait Authorize {
    /// Checks every permission that the request requires.
    fn check(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied>;
}

/// A request to act as a member of a consumer group.
pub struct GroupMembership<'a>(pub &'a str);

impl Authorize for GroupMembership<'_> {
    fn check(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        may(&[Action::Sub], Resource::Group(self.0))
    }
}

fn name(resource: &Option<Name>) -> &str {
    resource.as_ref().map_or("", |resource| &resource.name)
}

fn topic_of(queue: &Option<MessageQueue>) -> &str {
    queue.as_ref().map_or("", |queue| name(&queue.topic))
}

macro_rules! asked {
    ($($request:ty: |$asked:ident, $may:ident| $needs:expr;)*) => {
        $(impl Authorize for $request {
            fn check(&self, $may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
                let $asked = self;
                $needs
            }
        })*
    };
}

asked! {
    QueryRouteRequest: |asked, may| match topic(name(&asked.topic)) {
        Resource::Topic(name) => may(&[Action::Pub, Action::Sub], Resource::Topic(name)),
        group => may(&[Action::Sub], group),
    };
    SendMessageRequest: |asked, may| {
        // A send without messages passes here; the handler rejects it.
        let topics = asked.messages.iter().map(|message| name(&message.topic));
        topics.into_iter().try_for_each(|topic| publish(topic, may))
    };
    RecallMessageRequest: |asked, may| publish(name(&asked.topic), may);
    EndTransactionRequest: |asked, may| publish(name(&asked.topic), may);
    QueryAssignmentRequest: |asked, may| consume(name(&asked.group), name(&asked.topic), may);
    ReceiveMessageRequest: |asked, may| consume(name(&asked.group), topic_of(&asked.message_queue), may);
    AckMessageRequest: |asked, may| consume(name(&asked.group), name(&asked.topic), may);
    ForwardMessageToDeadLetterQueueRequest: |asked, may| consume(name(&asked.group), name(&asked.topic), may);
    // RocketMQ checks only the consumer group. A client that holds a message to change may also consume its topic.
    ChangeInvisibleDurationRequest: |asked, may| consume(name(&asked.group), name(&asked.topic), may);
    PullMessageRequest: |asked, may| consume(name(&asked.group), topic_of(&asked.message_queue), may);
    SyncLiteSubscriptionRequest: |asked, may| consume(name(&asked.group), name(&asked.topic), may);
    UpdateOffsetRequest: |asked, may| {
        may(UPDATE_OFFSET, topic(topic_of(&asked.message_queue)))?;
        may(UPDATE_OFFSET, Resource::Group(name(&asked.group)))
    };
    GetOffsetRequest: |asked, may| {
        may(READ, topic(topic_of(&asked.message_queue)))?;
        may(READ, Resource::Group(name(&asked.group)))
    };
    QueryOffsetRequest: |asked, may| may(READ, topic(topic_of(&asked.message_queue)));
    // Producers need no permission to connect. `grpc/presence.rs` checks who owns the client id in the header.
    HeartbeatRequest: |asked, may| match asked.client_type() {
        ClientType::Producer => Ok(()),
        _ => may(&[Action::Sub], Resource::Group(name(&asked.group))),
    };
    NotifyClientTerminationRequest: |asked, may| match name(&asked.group) {
        "" => Ok(()),
        group => may(&[Action::Sub], Resource::Group(group)),
    };
    Settings: |asked, may| match &asked.pub_sub {
        Some(PubSub::Publishing(publishing)) => {
            publishing.topics.iter().try_for_each(|topic| publish(&topic.name, may))
        }
        Some(PubSub::Subscription(subscription)) => {
            may(&[Action::Sub], Resource::Group(name(&subscription.group)))?;
            let topics = subscription.subscriptions.iter().map(|entry| name(&entry.topic));
            topics.into_iter().try_for_each(|name| may(&[Action::Sub], topic(name)))
        }
        None => Ok(()),
    };
}
