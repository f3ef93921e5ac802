//! Registers the operations on topics, consumer groups and messages.

use axum::http::Method;
use flotilla_access::{Action, Resource};
use flotilla_api::http::{ConsumerGroupPath, OffsetReset, OffsetsPath, QueuePath, TopicPath, WaitingPath};

use crate::admission::Principal;
use crate::input::{JsonBody, OptionalJsonBody, PathParams, QueryParams};
use crate::response::ReadResult;
use crate::route_table::{RouteTable, about};
use crate::waiting::Decision;
use crate::{consumer_groups, dead_letters, group_changes, messages, offset_reset, pop, topics, waiting};

pub(super) fn topics_and_queues(table: RouteTable) -> RouteTable {
    table
        .read(
            "/v1/topics",
            about("topics", "List topics", &[(200, "a list")]),
            |broker, ()| async move { Ok(ReadResult::fresh(topics::list(&broker))) },
        )
        .read(
            "/v1/topics/{topic}",
            about("topic", "Get a topic", &[(200, "the topic")]),
            |broker, PathParams(TopicPath { topic })| async move { topics::one(&broker, &topic).map(ReadResult::fresh) },
        )
        .write(
            Method::PUT,
            "/v1/topics/{topic}",
            about(
                "putTopic",
                "Create or update a topic. The queue count can only increase. Omitted settings, including pins, are unchanged",
                &[(200, "updated"), (201, "created: every queue is open")],
            ),
            |broker, (PathParams(TopicPath { topic }), change)| async move {
                topics::put(&broker, &topic, &change).await
            },
        )
        .write(
            Method::DELETE,
            "/v1/topics/{topic}",
            about(
                "deleteTopic",
                "Delete a topic with its messages and consumer offsets",
                &[(204, "deleted")],
            ),
            |broker, PathParams(TopicPath { topic })| async move { topics::delete(&broker, &topic).await },
        )
        .read(
            "/v1/topics/{topic}/queues",
            about("queues", "List a topic's queues and their placement", &[(200, "the queues")]),
            |broker, PathParams(TopicPath { topic })| async move { topics::queues(&broker, &topic).await },
        )
        .write(
            Method::PUT,
            "/v1/topics/{topic}/queues/{queue}",
            about(
                "putQueue",
                "Pin a queue to Raft groups, overriding its topic's pins. A queue in another group stays there until the next \
                 rebalance",
                &[(200, "the topic")],
            ),
            |broker, (PathParams(QueuePath { topic, queue }), JsonBody(settings))| async move {
                topics::put_queue(&broker, topic, queue, &settings).await
            },
        )
}

pub(super) fn consumers(table: RouteTable) -> RouteTable {
    table
        .read(
            "/v1/consumer-groups",
            about("consumerGroups", "List consumer groups", &[(200, "a list")]),
            |broker, ()| async move { Ok(consumer_groups::list(&broker).await) },
        )
        .read(
            "/v1/consumer-groups/{group}",
            about("consumerGroup", "Get a consumer group", &[(200, "the consumer group")]),
            |broker, PathParams(ConsumerGroupPath { group })| async move {
                consumer_groups::with_light_queues(&broker, &group).await
            },
        )
        .write(
            Method::PUT,
            "/v1/consumer-groups/{group}",
            about(
                "putConsumerGroup",
                "Create or update a consumer group. Omitted settings are unchanged",
                &[(200, "updated"), (201, "created")],
            ),
            |broker, (PathParams(ConsumerGroupPath { group }), OptionalJsonBody(settings))| async move {
                group_changes::put(&broker, &group, &settings).await
            },
        )
        .write(
            Method::DELETE,
            "/v1/consumer-groups/{group}",
            about(
                "deleteConsumerGroup",
                "Delete a consumer group with its consumer offsets. 409 while it has members",
                &[(204, "deleted")],
            ),
            |broker, PathParams(ConsumerGroupPath { group })| async move { group_changes::delete(&broker, &group).await },
        )
        .write(
            Method::POST,
            "/v1/consumer-groups/{group}/reset",
            about(
                "resetOffsets",
                "Reset a consumer group's offsets in a topic, even while it is consuming",
                &[(200, "the new offsets")],
            ),
            |broker, (principal, (PathParams(ConsumerGroupPath { group }), JsonBody::<OffsetReset>(wanted))): (Principal, _)| async move {
                principal.require(Action::Update, Resource::Topic(&wanted.topic))?;
                offset_reset::reset(&broker, &group, wanted).await
            },
        )
        .write(
            Method::DELETE,
            "/v1/consumer-groups/{group}/offsets/{topic}",
            about(
                "deleteOffsets",
                "Delete a consumer group's offsets and unacknowledged messages in a topic. 409 while members subscribe to it",
                &[(204, "deleted")],
            ),
            |broker, PathParams(OffsetsPath { group, topic })| async move {
                group_changes::delete_offsets(&broker, &group, &topic).await
            },
        )
        .read(
            "/v1/consumer-groups/{group}/dead-letters",
            about(
                "deadLetters",
                "List messages that exceeded a consumer group's retry limit, by queue and offset",
                &[(200, "a page of dead letters")],
            ),
            |broker, (PathParams(ConsumerGroupPath { group }), QueryParams(query))| async move {
                dead_letters::list(&broker, &group, query).await
            },
        )
        .write(
            Method::POST,
            "/v1/consumer-groups/{group}/dead-letters/resend",
            about(
                "resendDeadLetters",
                "Resend copies of dead letters to their original topics, or to this group alone: the one at an offset, or up to max starting there",
                &[(200, "the outcome for each message, and the start of the next page")],
            ),
            |broker, (principal, (PathParams(ConsumerGroupPath { group }), OptionalJsonBody(selection))): (Principal, _)| async move {
                dead_letters::resend(&broker, &group, selection, &principal).await
            },
        )
}

pub(super) fn messages_in_topics(table: RouteTable) -> RouteTable {
    table
        .read(
            "/v1/messages",
            about(
                "messages",
                "Look up stored messages: by topic, queue and offset; by topic and key; by topic and time; or by id",
                &[(200, "one message by id or offset; a list by key, by time or with max")],
            ),
            |broker, (principal, QueryParams(query)): (Principal, _)| async move {
                messages::find_authorized(&broker, &principal, query).await
            },
        )
        .write(
            Method::POST,
            "/v1/topics/{topic}/messages",
            about("send", "Send a message", &[(200, "stored")]),
            |broker, (PathParams(TopicPath { topic }), JsonBody(new))| async move {
                messages::send(&broker, &topic, new).await
            },
        )
        .write(
            Method::POST,
            "/v1/topics/{topic}/receive",
            about(
                "receive",
                "Receive messages, which stay invisible to the rest of the consumer group until their invisible time ends",
                &[(200, "messages, or none")],
            ),
            |broker, (principal, (PathParams(TopicPath { topic }), JsonBody(request)))| async move {
                pop::receive(&broker, &principal, &topic, request).await
            },
        )
        .write(
            Method::POST,
            "/v1/topics/{topic}/acks",
            about(
                "acknowledge",
                "Acknowledge received messages",
                &[(200, "acknowledged")],
            ),
            |broker, (principal, (PathParams(TopicPath { topic }), JsonBody(request)))| async move {
                pop::acknowledge(&broker, &principal, &topic, request).await
            },
        )
        .read(
            "/v1/topics/{topic}/waiting",
            about(
                "waiting",
                "List a topic's waiting messages: delayed messages and half messages",
                &[(200, "a list, oldest first")],
            ),
            |broker, (PathParams(TopicPath { topic }), QueryParams(query))| async move {
                waiting::list(&broker, &topic, query).await
            },
        )
        .write(
            Method::POST,
            "/v1/topics/{topic}/waiting/{id}/resume",
            about(
                "resumeTransaction",
                "Ask the producers about an undecided transaction again, from the first check on. 409 if it has ended",
                &[(204, "done")],
            ),
            |broker, PathParams(WaitingPath { topic, id })| async move {
                waiting::decide(&broker, &topic, &id, Decision::Resume).await
            },
        )
        .write(
            Method::POST,
            "/v1/topics/{topic}/waiting/{id}/commit",
            about(
                "commitTransaction",
                "Commit an undecided transaction, so that its message is delivered. 409 if it has ended",
                &[(204, "done")],
            ),
            |broker, PathParams(WaitingPath { topic, id })| async move {
                waiting::decide(&broker, &topic, &id, Decision::Commit).await
            },
        )
        .write(
            Method::POST,
            "/v1/topics/{topic}/waiting/{id}/rollback",
            about(
                "rollBackTransaction",
                "Roll back an undecided transaction, so that its message is never delivered. 409 if it has ended",
                &[(204, "done")],
            ),
            |broker, PathParams(WaitingPath { topic, id })| async move {
                waiting::decide(&broker, &topic, &id, Decision::Rollback).await
            },
        )
}
