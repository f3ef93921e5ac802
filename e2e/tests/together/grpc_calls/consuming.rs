//! Tests the endpoints that routes return to clients, and the messages that clients receive there.

use std::net::SocketAddr;
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::grpc::{
    AckMessageRequest, Address, ChangeInvisibleDurationResponse, Code, DigestType, FilterExpression, FilterType,
    Message, MessageQueue, MessageType, Permission, QueryAssignmentRequest, QueryAssignmentResponse, QueryOffsetPolicy,
    QueryOffsetResponse, QueryRouteResponse, ReceiveMessageRequest, SendMessageRequest, SendMessageResponse,
};
use flotilla_bench::caller::Caller;
use flotilla_e2e::grpc_requests::{message, message_with, named, route, seconds};

use super::telemetry::STRICT;
use super::{
    DELAYED, EDGES, GROUP, HOUR, ORDERED, PRIORITIES, acknowledgement, change, expect, handle, next, query, receive,
    some, system, take,
};

/// Topics of one queue each. The mixed one takes all types.
pub(super) const MIXED: &str = "mixed";
pub(super) const BATCHES: &str = "batches";
pub(super) const RETRIED: &str = "retried";
pub(super) const READ_ONLY: &str = "read-only";
pub(super) const WRITE_ONLY: &str = "write-only";
/// A consumer group that tries once more.
pub(super) const HASTY: &str = "hasty";

pub(super) async fn routes(address: SocketAddr, caller: &Caller) -> Result<()> {
    use MessageType::{Delay, Fifo, Normal, Priority, Transaction};
    let here = Address {
        host: address.ip().to_string(),
        port: address.port().into(),
    };
    let is_here = |queue: &MessageQueue| {
        let broker = queue.broker.clone().unwrap_or_default();
        broker.id == 0 && broker.endpoints.unwrap_or_default().addresses.first() == Some(&here)
    };
    for (topic, queues, permission, kinds) in [
        (EDGES, 4, Permission::ReadWrite, vec![Normal]),
        (ORDERED, 4, Permission::ReadWrite, vec![Fifo]),
        (DELAYED, 4, Permission::ReadWrite, vec![Delay]),
        (PRIORITIES, 3, Permission::ReadWrite, vec![Priority]),
        (MIXED, 1, Permission::ReadWrite, vec![Normal, Fifo, Delay, Transaction]),
        (READ_ONLY, 1, Permission::Read, vec![Normal]),
        (WRITE_ONLY, 1, Permission::Write, vec![Normal]),
    ] {
        let route: QueryRouteResponse = caller.call("QueryRoute", &route(topic)).await?;
        let kinds: Vec<i32> = kinds.into_iter().map(i32::from).collect();
        let is_right = |queue: &MessageQueue| {
            is_here(queue) && queue.permission() == permission && queue.accept_message_types == kinds
        };
        let shown = &route.message_queues;
        let is_numbered = shown.iter().map(|queue| queue.id).eq(0..queues);
        ensure!(is_numbered && shown.iter().all(is_right), "{topic}: {route:?}");
    }
    let name = "QueryAssignment";
    let question = |topic: &str, group: &str| QueryAssignmentRequest {
        topic: named(topic),
        group: named(group),
        endpoints: None,
    };
    for (group, expected) in [("nobody", vec![-1]), (STRICT, vec![0, 1, 2, 3])] {
        let answer: QueryAssignmentResponse = caller.call(name, &question(ORDERED, group)).await?;
        let queues = answer.assignments.iter().filter_map(|one| one.message_queue.as_ref());
        let ids: Vec<i32> = queues.filter(|queue| is_here(queue)).map(|queue| queue.id).collect();
        ensure!(ids == expected, "{group}: {answer:?}");
    }
    expect(caller, name, &question("nowhere", GROUP), Code::TopicNotFound).await?;
    expect(caller, name, &question(EDGES, "a b"), Code::IllegalConsumerGroup).await?;
    expect(caller, name, &question(WRITE_ONLY, GROUP), Code::Forbidden).await?;
    expect(caller, "ReceiveMessage", &receive(WRITE_ONLY), Code::Forbidden).await?;
    expect(caller, "SendMessage", &message(READ_ONLY, "x"), Code::Forbidden).await
}

/// A message comes with all that it was sent with, and with what the node adds.
pub(super) async fn keeps_fields(caller: &Caller) -> Result<()> {
    let mut request = message_with(MIXED, "hello", |system| {
        system.tag = Some("red".to_owned());
        system.keys = vec!["one".to_owned(), "two".to_owned()];
        system.message_group = Some("g".to_owned());
        system.trace_context = Some("trace".to_owned());
        system.born_host = "home".to_owned();
        system.born_timestamp = Some((SystemTime::UNIX_EPOCH + HOUR).into());
        // Only topics for priorities keep it.
        system.priority = Some(3);
    });
    request.messages[0]
        .user_properties
        .insert("colour".to_owned(), "blue".to_owned());
    expect(caller, "SendMessage", &request, Code::Ok).await?;
    let (sent, got) = (&request.messages[0], next(caller, MIXED).await?);
    let is_same = got.topic == sent.topic && got.body == sent.body && got.user_properties == sent.user_properties;
    ensure!(is_same, "{got:?}");
    let got = system(&got);
    let mut expected = system(sent);
    expected.priority = None;
    expected.message_type = MessageType::Fifo.into();
    expected.queue_offset = Some(0);
    expected.delivery_attempt = Some(1);
    expected.invisible_duration = seconds(3_600);
    let digest = expected.body_digest.insert(Default::default());
    digest.r#type = DigestType::Md5.into();
    digest.checksum = "5D41402ABC4B2A76B9719D911017C592".to_owned();
    expected.store_timestamp = Some(got.store_timestamp.context("when it was stored")?);
    expected.store_host = got.store_host.parse::<SocketAddr>()?.to_string();
    expected.receipt_handle = Some(got.receipt_handle.clone().context("a handle")?);
    ensure!(got == expected, "{got:?} for {expected:?}");

    // A time in the past means now.
    let overdue = message_with(MIXED, "overdue", |system| {
        system.delivery_timestamp = Some((SystemTime::now() - HOUR).into());
    });
    expect(caller, "SendMessage", &overdue, Code::Ok).await?;
    let got = next(caller, MIXED).await?;
    ensure!(got.body == "overdue", "{got:?}");
    Ok(())
}

/// The node chooses the queue of a message group, whichever the client names.
pub(super) async fn keeps_groups_together(caller: &Caller) -> Result<()> {
    let mut offsets = Vec::new();
    for queue in 0..4 {
        let request = message_with(ORDERED, "x", |system| {
            system.message_group = Some("together".to_owned());
            system.queue_id = queue;
        });
        let sent: SendMessageResponse = caller.call("SendMessage", &request).await?;
        offsets.push(sent.entries.first().context("an entry")?.offset);
    }
    ensure!(offsets.windows(2).all(|pair| pair[0] < pair[1]), "{offsets:?}");
    Ok(())
}

/// Many messages in a call, in either direction.
pub(super) async fn batches(caller: &Caller) -> Result<()> {
    // Both tags have the same hash.
    let tagged = |number: usize| {
        let tag = if number == 7 { "Aa" } else { "BB" };
        message_with(BATCHES, number.to_string(), |system| system.tag = Some(tag.to_owned())).messages
    };
    let request = SendMessageRequest {
        messages: (0..40).flat_map(tagged).collect(),
    };
    let sent: SendMessageResponse = caller.call("SendMessage", &request).await?;
    let entries = sent
        .entries
        .iter()
        .map(|entry| (entry.message_id.clone(), entry.offset));
    let ids = request.messages.iter().map(|one| system(one).message_id);
    ensure!(entries.eq(ids.zip(0_i64..)), "{sent:?}");
    let astray = SendMessageRequest {
        messages: [tagged(0), message(EDGES, "x").messages].concat(),
    };
    expect(caller, "SendMessage", &astray, Code::MessageCorrupted).await?;

    let asking = |group: &str, tags: &str| ReceiveMessageRequest {
        group: named(group),
        batch_size: 100,
        filter_expression: Some(FilterExpression {
            r#type: FilterType::Tag.into(),
            expression: tags.to_owned(),
        }),
        ..receive(BATCHES)
    };
    let all = some(caller, &asking(GROUP, "*")).await?;
    ensure!(all.len() == 32, "{} at a time", all.len());
    let few = some(caller, &asking(HASTY, "aa || Aa ")).await?;
    ensure!(few.len() == 1 && few[0].body == "7", "{few:?}");

    // On a queue of which nothing was removed yet, a new group begins at the first message.
    let new = some(caller, &asking("newcomers", "")).await?;
    ensure!(new[0].body == "0", "{:?}", new[0]);
    Ok(())
}

/// A message that is put off comes again, its old handles are spent, and after its last attempt it is buried.
pub(super) async fn retries(caller: &Caller) -> Result<()> {
    let name = "ChangeInvisibleDuration";
    let asking = ReceiveMessageRequest {
        group: named(HASTY),
        long_polling_timeout: seconds(1),
        ..receive(RETRIED)
    };
    let put_off = |message: &Message, time: i64| change(HASTY, RETRIED, handle(message), time);
    expect(caller, "SendMessage", &message(RETRIED, "stubborn"), Code::Ok).await?;
    let first = some(caller, &asking).await?.remove(0);
    expect(
        caller,
        name,
        &put_off(&first, 12 * 3_600 + 1),
        Code::IllegalInvisibleTime,
    )
    .await?;
    let changed: ChangeInvisibleDurationResponse = caller.call(name, &put_off(&first, 1)).await?;
    let second = some(caller, &asking).await?.remove(0);
    ensure!(
        second.topic == named(RETRIED) && system(&second).delivery_attempt == Some(2),
        "{second:?}"
    );
    expect(caller, name, &put_off(&first, 3_600), Code::InvalidReceiptHandle).await?;
    expect(caller, name, &put_off(&second, 0), Code::Ok).await?;
    let dead_letters = format!("%DLQ%{HASTY}");
    let end = query(&dead_letters, QueryOffsetPolicy::End, None);
    loop {
        let third = take(caller, &asking).await?;
        ensure!(third.is_empty(), "{third:?}");
        let buried: QueryOffsetResponse = caller.call("QueryOffset", &end).await?;
        if buried.offset == 1 {
            break;
        }
    }
    let expired = AckMessageRequest {
        group: named(HASTY),
        topic: named(RETRIED),
        ..acknowledgement(&[changed.receipt_handle.as_str()])
    };
    expect(caller, "AckMessage", &expired, Code::InvalidReceiptHandle).await
}
