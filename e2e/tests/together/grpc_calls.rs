//! Tests gRPC calls that no official client makes: invalid calls are rejected with the protocol's status code, and
//! calls at the limits succeed. The cases run concurrently on one node, each with its own topics.

mod cancelled;
mod compacted;
mod consuming;
mod frames;
mod long_running;
mod overload;
mod quirks;
mod telemetry;
mod wire;

use std::fmt::Debug;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use flotilla_api::grpc::{
    AckMessageEntry, AckMessageRequest, ChangeInvisibleDurationRequest, ChangeInvisibleDurationResponse, Code,
    Encoding, EndTransactionRequest, FilterExpression, FilterType, ForwardMessageToDeadLetterQueueRequest,
    GetOffsetRequest, HeartbeatRequest, Message, PullMessageRequest, PullMessageResponse, QueryOffsetPolicy,
    QueryOffsetRequest, QueryOffsetResponse, RecallMessageRequest, RecallMessageResponse, ReceiveMessageRequest,
    ReceiveMessageResponse, SendMessageRequest, SendMessageResponse, SyncLiteSubscriptionRequest, SystemProperties,
    Timestamp, UpdateOffsetRequest, pull_message_response as pulled, receive_message_response as received,
    telemetry_command::Command,
};
use flotilla_api::limits::MESSAGE_BYTES_MAX;
use flotilla_bench::caller::Caller;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::grpc_requests::{block_on, code, message, message_with, named, queue, route, seconds};
use flotilla_e2e::requests::topic_request;
use flotilla_e2e::{grpc_flows, timing};
use serde_json::json;
use telemetry::Member;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

const TOPIC: &str = "raw";
const PRIORITIES: &str = "urgent";
/// Topics that nobody reads, of the types normal, fifo and delay.
const EDGES: &str = "edges";
const ORDERED: &str = "ordered";
const DELAYED: &str = "delayed";
const HOUR: Duration = Duration::from_secs(3_600);
const GROUP: &str = "callers";
/// Only ends what hangs.
const TIMEOUT: Duration = Duration::from_secs(240);
/// What may be done with a topic.
pub(super) const READ_WRITE: u8 = READ | WRITE;
const READ: u8 = 4;
const WRITE: u8 = 2;
/// "hello", compressed with gzip.
const FOLDED: [u8; 25] = [
    31, 139, 8, 0, 0, 0, 0, 0, 0, 3, 203, 72, 205, 201, 201, 7, 0, 134, 166, 16, 54, 5, 0, 0, 0,
];

fn ahead(time: Duration) -> Option<Timestamp> {
    Some((SystemTime::now() + time).into())
}

fn receive(topic: &str) -> ReceiveMessageRequest {
    ReceiveMessageRequest {
        group: named(GROUP),
        message_queue: queue(topic),
        batch_size: 1,
        invisible_duration: seconds(3_600),
        long_polling_timeout: seconds(10),
        ..ReceiveMessageRequest::default()
    }
}

/// Asks to hide a delivered message for `time` seconds from now.
fn change(group: &str, topic: &str, receipt_handle: String, time: i64) -> ChangeInvisibleDurationRequest {
    ChangeInvisibleDurationRequest {
        group: named(group),
        topic: named(topic),
        receipt_handle,
        invisible_duration: seconds(time),
        ..ChangeInvisibleDurationRequest::default()
    }
}

/// Forwards a delivered message of [`TOPIC`] to the dead letters.
fn give_up(receipt_handle: String) -> ForwardMessageToDeadLetterQueueRequest {
    ForwardMessageToDeadLetterQueueRequest {
        group: named(GROUP),
        topic: named(TOPIC),
        receipt_handle,
        ..ForwardMessageToDeadLetterQueueRequest::default()
    }
}

/// Pulls the first message of a topic.
fn pull_first(topic: &str) -> PullMessageRequest {
    PullMessageRequest {
        group: named(GROUP),
        message_queue: queue(topic),
        batch_size: 1,
        ..PullMessageRequest::default()
    }
}

async fn expect(caller: &Caller, name: &str, question: &(impl prost::Message + Debug), expected: Code) -> Result<()> {
    let code = code(caller, name, question).await?;
    ensure!(code == expected, "{name}: {code:?} instead of {expected:?}");
    Ok(())
}

/// The messages of an answer that has its parts in order: a status, messages if it is OK, and the time.
async fn take(caller: &Caller, request: &ReceiveMessageRequest) -> Result<Vec<Message>> {
    let answers: Vec<ReceiveMessageResponse> = caller.call_all("ReceiveMessage", request).await?;
    let mut contents = answers.into_iter().filter_map(|answer| answer.content);
    let (first, last) = (contents.next(), contents.next_back());
    let mut messages = Vec::new();
    for content in contents {
        match content {
            received::Content::Message(message) => messages.push(message),
            other => anyhow::bail!("no message but {other:?}"),
        }
    }
    let expected = if messages.is_empty() {
        Code::MessageNotFound
    } else {
        Code::Ok
    };
    ensure!(
        matches!(&first, Some(received::Content::Status(status)) if status.code() == expected),
        "{first:?} before {} messages",
        messages.len()
    );
    ensure!(
        matches!(last, Some(received::Content::DeliveryTimestamp(_))),
        "no time at the end"
    );
    Ok(messages)
}

/// Asks until there are messages.
async fn some(caller: &Caller, request: &ReceiveMessageRequest) -> Result<Vec<Message>> {
    loop {
        let messages = take(caller, request).await?;
        if !messages.is_empty() {
            return Ok(messages);
        }
    }
}

/// Asks for one message.
async fn next(caller: &Caller, topic: &str) -> Result<Message> {
    let mut messages = some(caller, &receive(topic)).await?;
    ensure!(messages.len() == 1, "{} messages for one", messages.len());
    Ok(messages.remove(0))
}

fn system(message: &Message) -> SystemProperties {
    message.system_properties.clone().unwrap_or_default()
}

fn handle(message: &Message) -> String {
    system(message).receipt_handle.unwrap_or_default()
}

fn acknowledgement(handles: &[&str]) -> AckMessageRequest {
    let entries = handles.iter().map(|handle| AckMessageEntry {
        receipt_handle: (*handle).to_owned(),
        ..AckMessageEntry::default()
    });
    AckMessageRequest {
        group: named(GROUP),
        topic: named(TOPIC),
        entries: entries.collect(),
    }
}

async fn refuses(caller: &Caller, nobody: &Caller) -> Result<()> {
    let send = "SendMessage";
    expect(nobody, send, &message(TOPIC, "x"), Code::ClientIdRequired).await?;
    expect(caller, send, &SendMessageRequest::default(), Code::MessageCorrupted).await?;
    expect(caller, send, &message(TOPIC, ""), Code::MessageBodyEmpty).await?;
    let long = vec![b'x'; MESSAGE_BYTES_MAX + 1];
    expect(caller, send, &message(TOPIC, long), Code::MessageBodyTooLarge).await?;
    let ordered = message_with(TOPIC, "x", |system| system.message_group = Some("g".to_owned()));
    expect(caller, send, &ordered, Code::MessagePropertyConflictWithType).await?;
    let no_gzip = message_with(TOPIC, "plain text", |system| {
        system.body_encoding = Encoding::Gzip.into()
    });
    expect(caller, send, &no_gzip, Code::MessageCorrupted).await?;

    for topic in ["", "a b", "TBW102", "rmq_sys_x", "t".repeat(128).as_str()] {
        let refused = expect(caller, "QueryRoute", &route(topic), Code::IllegalTopic).await;
        refused.with_context(|| format!("the topic {topic:?}"))?;
    }
    expect(caller, "QueryRoute", &route(&"t".repeat(127)), Code::TopicNotFound).await?;
    expect(caller, send, &message("nowhere", "x"), Code::TopicNotFound).await?;
    expect(caller, "QueryRoute", &route("nowhere"), Code::TopicNotFound).await?;
    let beat = HeartbeatRequest::default();
    expect(caller, "Heartbeat", &beat, Code::UnrecognizedClientType).await?;
    for time in [9, 12 * 3_600 + 1] {
        let request = ReceiveMessageRequest {
            invisible_duration: seconds(time),
            ..receive(TOPIC)
        };
        expect(caller, "ReceiveMessage", &request, Code::IllegalInvisibleTime).await?;
    }
    let filtered = ReceiveMessageRequest {
        filter_expression: Some(FilterExpression {
            r#type: FilterType::Sql.into(),
            expression: "a >".to_owned(),
        }),
        ..receive(TOPIC)
    };
    expect(caller, "ReceiveMessage", &filtered, Code::IllegalFilterExpression).await?;
    let forged = acknowledgement(&["forged"]);
    expect(caller, "AckMessage", &forged, Code::InvalidReceiptHandle).await?;
    let end = EndTransactionRequest {
        topic: named(TOPIC),
        ..EndTransactionRequest::default()
    };
    expect(caller, "EndTransaction", &end, Code::InvalidTransactionId).await?;
    let lite = SyncLiteSubscriptionRequest::default();
    expect(caller, "SyncLiteSubscription", &lite, Code::IllegalTopic).await?;
    ensure!(code(caller, "Nothing", &beat).await.is_err(), "no such call");
    Ok(())
}

/// Each part of a message at its limit, and beyond.
async fn keeps_limits(caller: &Caller) -> Result<()> {
    const PROPERTIES_BYTES: usize = 16 * 1024;
    let own = |properties: Vec<(String, String)>| {
        let mut request = message(EDGES, "x");
        request.messages[0].user_properties.extend(properties);
        request
    };
    let many = |count: usize| {
        own((0..count)
            .map(|number| (format!("p{number}"), "x".to_owned()))
            .collect())
    };
    let one = |name: &str, value: &str| own(vec![(name.to_owned(), value.to_owned())]);
    let long = |bytes: usize| one("a", &"x".repeat(bytes - 1));
    let tag = |tag: &str| message_with(EDGES, "x", |system| system.tag = Some(tag.to_owned()));
    let key = |key: &str| message_with(EDGES, "x", |system| system.keys = vec![key.to_owned()]);
    let id = |id: &str| message_with(EDGES, "x", |system| system.message_id = id.to_owned());
    let group = |group: &str| message_with(ORDERED, "x", |system| system.message_group = Some(group.to_owned()));
    let due = |time: Duration| message_with(DELAYED, "x", |system| system.delivery_timestamp = ahead(time));
    let lite = message_with(EDGES, "x", |system| system.lite_topic = Some("small".to_owned()));
    let recovery = message_with(EDGES, "x", |system| {
        system.orphaned_transaction_recovery_duration = seconds(3_601);
    });
    let too_long = "x".repeat(PROPERTIES_BYTES + 1);
    let (too_large, bad_property) = (Code::MessagePropertiesTooLarge, Code::IllegalMessagePropertyKey);
    let cases = [
        ("128 properties", many(128), Code::Ok),
        ("129 properties", many(129), too_large),
        ("16 KiB of properties", long(PROPERTIES_BYTES), Code::Ok),
        ("a byte more", long(PROPERTIES_BYTES + 1), too_large),
        ("a property of the system", one("TAGS", "x"), bad_property),
        ("a bell in a property", one("a", "\u{7}"), bad_property),
        ("a tag", tag("a"), Code::Ok),
        ("a blank tag", tag(" "), Code::IllegalMessageTag),
        ("a bar in a tag", tag("a|b"), Code::IllegalMessageTag),
        ("a bell in a tag", tag("a\u{7}"), Code::IllegalMessageTag),
        ("a long tag", tag(&too_long), too_large),
        ("a key", key("a"), Code::Ok),
        ("a blank key", key(" "), Code::IllegalMessageKey),
        ("a space in a key", key("a b"), Code::IllegalMessageKey),
        ("an ideographic space in a key", key("a\u{3000}b"), Code::Ok),
        ("a bell in a key", key("a\u{7}"), Code::IllegalMessageKey),
        ("a long key", key(&too_long), too_large),
        ("a group of 63 bytes", group(&"g".repeat(63)), Code::Ok),
        ("a group of 64 bytes", group(&"g".repeat(64)), Code::IllegalMessageGroup),
        ("a blank group", group(" "), Code::IllegalMessageGroup),
        ("a bell in a group", group("a\u{7}"), Code::IllegalMessageGroup),
        ("asked about after more than an hour", recovery, Code::BadRequest),
        ("no id", id(""), Code::IllegalMessageId),
        ("due in 23 hours", due(23 * HOUR), Code::Ok),
        ("due in ten years", due(3_652 * 24 * HOUR), Code::Ok),
        ("due after ten years", due(3_654 * 24 * HOUR), Code::IllegalDeliveryTime),
        ("a light queue", lite, Code::MessagePropertyConflictWithType),
    ];
    for (what, request, expected) in cases {
        expect(caller, "SendMessage", &request, expected).await.context(what)?;
    }
    for name in ["", "a b", "CID_RMQ_SYS_x", "DEFAULT_CONSUMER", "g".repeat(121).as_str()] {
        let request = ReceiveMessageRequest {
            group: named(name),
            ..receive(EDGES)
        };
        let refused = expect(caller, "ReceiveMessage", &request, Code::IllegalConsumerGroup).await;
        refused.with_context(|| format!("the consumer group {name:?}"))?;
    }
    Ok(())
}

async fn recalls(caller: &Caller) -> Result<()> {
    let delayed = message_with(DELAYED, "x", |system| system.delivery_timestamp = ahead(HOUR));
    let sent: SendMessageResponse = caller.call("SendMessage", &delayed).await?;
    let entry = sent.entries.first().context("an entry")?;
    let handle = entry.recall_handle.as_str();
    for (topic, handle, expected) in [
        ("nowhere", handle, Code::TopicNotFound),
        (EDGES, handle, Code::MessagePropertyConflictWithType),
        // As the official proxy answers.
        (DELAYED, "forged", Code::InternalServerError),
        (DELAYED, handle, Code::Ok),
    ] {
        let request = RecallMessageRequest {
            topic: named(topic),
            recall_handle: handle.to_owned(),
        };
        let answer: RecallMessageResponse = caller.call("RecallMessage", &request).await?;
        let code = answer.status.as_ref().map(|status| status.code());
        let is_named = expected != Code::Ok || answer.message_id == entry.message_id;
        ensure!(code == Some(expected) && is_named, "{topic}: {answer:?}");
    }
    Ok(())
}

/// Messages as long as they may be, compressed, given back, and acknowledged together with one that is not there.
async fn delivers(caller: &Caller) -> Result<()> {
    let long = Bytes::from(vec![b'x'; MESSAGE_BYTES_MAX]);
    expect(caller, "SendMessage", &message(TOPIC, long.clone()), Code::Ok).await?;
    let folded = message_with(TOPIC, FOLDED.to_vec(), |system| {
        system.body_encoding = Encoding::Gzip.into();
    });
    expect(caller, "SendMessage", &folded, Code::Ok).await?;
    let first = next(caller, TOPIC).await?;
    ensure!(first.body == long, "{} bytes", first.body.len());
    let change = change(GROUP, TOPIC, handle(&first), 0);
    let changed: ChangeInvisibleDurationResponse = caller.call("ChangeInvisibleDuration", &change).await?;
    ensure!(changed.receipt_handle != handle(&first), "{changed:?}");
    let (one, other) = (next(caller, TOPIC).await?, next(caller, TOPIC).await?);
    let mut got: Vec<_> = [&one, &other]
        .map(|message| {
            let system = message.system_properties.as_ref();
            (message.body.len(), system.and_then(|system| system.delivery_attempt))
        })
        .into();
    got.sort_unstable();
    ensure!(got == [(5, Some(1)), (MESSAGE_BYTES_MAX, Some(2))], "{got:?}");
    let (one, other) = (handle(&one), handle(&other));
    let mixed = acknowledgement(&[&one, "forged"]);
    expect(caller, "AckMessage", &mixed, Code::MultipleResults).await?;
    expect(caller, "AckMessage", &acknowledgement(&[&one, &other]), Code::Ok).await
}

async fn pulls(caller: &Caller) -> Result<()> {
    let pull = |offset| PullMessageRequest {
        group: named("readers"),
        message_queue: queue(TOPIC),
        offset,
        batch_size: 32,
        ..PullMessageRequest::default()
    };
    expect(caller, "PullMessage", &pull(-1), Code::IllegalOffset).await?;
    let answers: Vec<PullMessageResponse> = caller.call_all("PullMessage", &pull(1)).await?;
    let contents: Vec<_> = answers.into_iter().filter_map(|answer| answer.content).collect();
    match &contents[..] {
        [
            pulled::Content::Status(status),
            pulled::Content::Message(message),
            pulled::Content::NextOffset(2),
        ] => ensure!(status.code() == Code::Ok && message.body == "hello", "{status:?}"),
        other => anyhow::bail!("{other:?}"),
    }
    let get = GetOffsetRequest {
        group: named("readers"),
        message_queue: queue(TOPIC),
    };
    expect(caller, "GetOffset", &get, Code::OffsetNotFound).await?;
    let update = UpdateOffsetRequest {
        group: named("readers"),
        message_queue: queue(TOPIC),
        offset: 2,
    };
    expect(caller, "UpdateOffset", &update, Code::Ok).await?;
    expect(caller, "GetOffset", &get, Code::Ok).await
}

fn query(topic: &str, policy: QueryOffsetPolicy, timestamp: Option<Timestamp>) -> QueryOffsetRequest {
    QueryOffsetRequest {
        message_queue: queue(topic),
        query_offset_policy: policy.into(),
        timestamp,
    }
}

async fn expect_offset(caller: &Caller, question: &QueryOffsetRequest, expected: i64) -> Result<()> {
    let answer: QueryOffsetResponse = caller.call("QueryOffset", question).await?;
    let is_ok = answer.status.as_ref().is_some_and(|status| status.code() == Code::Ok);
    ensure!(is_ok && answer.offset == expected, "{answer:?} to {question:?}");
    Ok(())
}

/// The queue has two messages.
async fn finds_offsets(caller: &Caller) -> Result<()> {
    for (policy, timestamp, expected) in [
        (QueryOffsetPolicy::Beginning, None, 0),
        (QueryOffsetPolicy::End, None, 2),
        (QueryOffsetPolicy::Timestamp, Some((SystemTime::now() - HOUR).into()), 0),
        (QueryOffsetPolicy::Timestamp, ahead(HOUR), 2),
    ] {
        expect_offset(caller, &query(TOPIC, policy, timestamp), expected).await?;
    }
    let timeless = query(TOPIC, QueryOffsetPolicy::Timestamp, None);
    expect(caller, "QueryOffset", &timeless, Code::BadRequest).await
}

/// A client that missed the answer gives its message up again.
async fn buries_once(caller: &Caller) -> Result<()> {
    let name = "ForwardMessageToDeadLetterQueue";
    expect(caller, name, &give_up("forged".to_owned()), Code::InvalidReceiptHandle).await?;
    expect(caller, "SendMessage", &message(TOPIC, "hopeless"), Code::Ok).await?;
    let request = give_up(handle(&next(caller, TOPIC).await?));
    let dead_letters = query(&format!("%DLQ%{GROUP}"), QueryOffsetPolicy::End, None);
    for _ in 0..2 {
        expect(caller, name, &request, Code::Ok).await?;
        expect_offset(caller, &dead_letters, 1).await?;
    }
    Ok(())
}

/// The more urgent a message, the sooner it comes, whenever it was sent, though its topic remembers unique keys.
async fn prefers(caller: &Caller) -> Result<()> {
    for priority in [0, 7, 1] {
        let sent = message_with(PRIORITIES, priority.to_string(), |system| {
            system.priority = Some(priority);
        });
        expect(caller, "SendMessage", &sent, Code::Ok).await?;
    }
    for expected in ["7", "1", "0"] {
        let got = next(caller, PRIORITIES).await?.body;
        ensure!(got == expected, "{got:?} before {expected}");
    }
    Ok(())
}

/// Behind a balancer, a message was born where the balancer says.
async fn looks_behind_a_balancer(address: SocketAddr, caller: &Caller) -> Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"PROXY TCP4 10.1.2.3 10.0.0.1 5000 8081\r\n").await?;
    let behind = Caller::over(stream, "behind".to_owned()).await?;
    expect(&behind, "SendMessage", &message(TOPIC, "far"), Code::Ok).await?;
    let system = next(caller, TOPIC).await?.system_properties.unwrap_or_default();
    ensure!(system.born_host == "10.1.2.3:5000", "{}", system.born_host);
    Ok(())
}

/// Makes a topic as `mqadmin` does, which can say more of it than the admin API.
pub(super) fn create_topic(cluster: &Cluster, name: &str, queues: u32, permission: u8, attributes: &str) -> Result<()> {
    let create = topic_request(name, queues, permission.into())
        .with_field("defaultTopic", "TBW102")
        .with_field("topicFilterType", "SINGLE_TAG")
        .with_field("topicSysFlag", "0")
        .with_field("order", "false")
        .with_field("attributes", attributes);
    let created = cluster.client(0)?.call(create)?;
    ensure!(created.code == 0, "{name}: {created:?}");
    Ok(())
}

/// Creates [`TOPIC`] with one queue, which [`GROUP`] consumes from its first message.
fn create_consumed_topic(cluster: &Cluster) -> Result<()> {
    cluster.http(0).create_topic(TOPIC, 1)?;
    cluster.client(0)?.set_consumer_offset(GROUP, TOPIC, 0, 0)
}

/// Topics, and consumer groups that start at their first messages.
fn prepare(cluster: &Cluster) -> Result<()> {
    const NORMAL: &str = "+message.type=NORMAL";
    for (name, kind) in [(EDGES, "normal"), (ORDERED, "fifo"), (DELAYED, "delay")] {
        grpc_flows::topic(cluster, name, kind, None)?;
    }
    let mut client = cluster.client(0)?;
    for (name, queues, attributes) in [
        (TOPIC, 1, NORMAL),
        (PRIORITIES, 3, "+message.type=PRIORITY,+unique.keys=100"),
        (consuming::MIXED, 1, "+message.type=MIXED"),
        (consuming::BATCHES, 1, NORMAL),
        (consuming::RETRIED, 1, NORMAL),
        (frames::TOPIC, 1, NORMAL),
        (telemetry::TOPIC, 1, NORMAL),
        (telemetry::LEFT, 1, NORMAL),
        (telemetry::HALVES, 1, "+message.type=TRANSACTION"),
    ] {
        create_topic(cluster, name, queues, READ_WRITE, attributes)?;
        for queue in 0..queues {
            client.set_consumer_offset(GROUP, name, queue, 0)?;
        }
    }
    create_topic(cluster, consuming::READ_ONLY, 1, READ, NORMAL)?;
    create_topic(cluster, consuming::WRITE_ONLY, 1, WRITE, NORMAL)?;
    let strict = json!({ "consumeMessageOrderly": true, "retryMaxTimes": 2 });
    grpc_flows::group(cluster, telemetry::STRICT, ORDERED, &strict)?;
    grpc_flows::group(cluster, consuming::HASTY, EDGES, &json!({ "retryMaxTimes": 1 }))?;
    for topic in [consuming::BATCHES, consuming::RETRIED] {
        client.set_consumer_offset(consuming::HASTY, topic, 0, 0)?;
    }
    Ok(())
}

fn run<T>(calls: impl Future<Output = Result<T>>) -> Result<T> {
    // On the heap: many cases at once are too much for the stack of a test.
    let calls = Box::pin(calls);
    block_on(async { tokio::time::timeout(2 * TIMEOUT, calls).await? })
}

/// Says which case failed or hangs.
async fn case(name: &'static str, calls: impl Future<Output = Result<()>>) -> Result<()> {
    let ended = tokio::time::timeout(TIMEOUT, calls).await;
    ended.context(name)?.context(name)
}

/// Of three nodes one hands a message out, the second hides it for longer, and the third takes its acknowledgement.
pub(super) fn handles_are_good_at_every_node(cluster: &Cluster) -> Result<()> {
    create_consumed_topic(cluster)?;
    let connect = |node: usize| Caller::connect(cluster.grpc(node), "raw".to_owned());
    let extend = |receipt_handle| change(GROUP, TOPIC, receipt_handle, 120);
    run(async {
        let name = "ChangeInvisibleDuration";
        let (first, second, third) = (connect(0).await?, connect(1).await?, connect(2).await?);
        expect(&first, "SendMessage", &message(TOPIC, "x"), Code::Ok).await?;
        let given = handle(&next(&first, TOPIC).await?);
        let changed: ChangeInvisibleDurationResponse = second.call(name, &extend(given)).await?;
        let ack = acknowledgement(&[&changed.receipt_handle]);
        let acknowledged = expect(&third, "AckMessage", &ack, Code::Ok).await;
        acknowledged.with_context(|| format!("after {changed:?}"))?;
        // The message is in flight no more.
        let spent = extend(changed.receipt_handle);
        expect(&first, name, &spent, Code::InvalidReceiptHandle).await
    })
}

/// Reads frames of HTTP/2 up to one with this type and these flags; returns what it carries.
fn await_frame(stream: &mut std::net::TcpStream, kind: u8, flags: u8) -> Result<Vec<u8>> {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head)?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        stream.read_exact(&mut payload)?;
        if (head[3], head[4]) == (kind, flags) {
            return Ok(payload);
        }
    }
}

/// Starts a node that is down. When it is told to stop, it will wait for its clients to leave.
pub(super) fn launch_with_grace_period(cluster: &mut Cluster, node: usize) -> Result<()> {
    let grace_period = format!("leave_seconds = {}", TIMEOUT.as_secs());
    cluster.edit_config(node, |config| config.replace("leave_seconds = 0", &grace_period))?;
    cluster.launch(node)?;
    cluster.await_node(node)
}

/// The node tells a client to connect anew, and serves it meanwhile.
async fn asks_to_reconnect(cluster: &Cluster, node: usize) -> Result<()> {
    let mut member = Member::join(cluster, node, "staying", telemetry::producer(TOPIC)).await?;
    cluster.nodes()[node].tell_to_stop()?;
    let heard = member.line.hear().await?;
    ensure!(matches!(heard, Command::ReconnectEndpointsCommand(_)), "{heard:?}");
    expect(&member.caller, "SendMessage", &message(TOPIC, "x"), Code::Ok).await
}

/// Stops a node started by [`launch_with_grace_period`]. It must redirect its clients, then send GOAWAY without an
/// error before it closes a connection.
pub(super) fn sends_clients_away(cluster: &mut Cluster, node: usize) -> Result<()> {
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    const ACK: u8 = 1;
    let mut stream = std::net::TcpStream::connect(cluster.grpc(node))?;
    stream.set_read_timeout(Some(timing::timeout(Duration::from_secs(60))))?;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
    stream.write_all(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0])?;
    await_frame(&mut stream, SETTINGS, ACK).context("the node takes the connection")?;
    run(asks_to_reconnect(cluster, node)).context("the command to reconnect")?;
    // In a thread: the node waits for its clients to leave.
    let heard = std::thread::spawn(move || await_frame(&mut stream, GOAWAY, 0));
    // Told a second time, it does not wait for those of other nodes.
    cluster.terminate(node)?;
    let payload = heard.join().expect("it returns its errors").context("GOAWAY")?;
    ensure!(payload.ends_with(&[0; 4]), "GOAWAY with an error: {payload:?}");
    Ok(())
}

/// The cases of [`TOPIC`]: each goes on where the one before left it.
async fn one_queue(address: SocketAddr, caller: &Caller) -> Result<()> {
    delivers(caller).await.context("delivers")?;
    pulls(caller).await.context("pulls")?;
    finds_offsets(caller).await.context("offsets")?;
    buries_once(caller).await.context("dead letters")?;
    looks_behind_a_balancer(address, caller).await.context("balancer")
}

async fn all_cases(cluster: &Cluster) -> Result<()> {
    let address = cluster.grpc(0);
    let caller = &Caller::connect(address, "raw".to_owned()).await?;
    let nobody = &Caller::connect(address, String::new()).await?;
    tokio::try_join!(
        case("refuses", refuses(caller, nobody)),
        case("limits", keeps_limits(caller)),
        case("recalls", recalls(caller)),
        case("one queue", one_queue(address, caller)),
        case("prefers", prefers(caller)),
        case("routes", consuming::routes(address, caller)),
        case("fields", consuming::keeps_fields(caller)),
        case("message groups", consuming::keeps_groups_together(caller)),
        case("batches", consuming::batches(caller)),
        case("retries", consuming::retries(caller)),
        case("frames", frames::all(address, caller)),
        case("settings", telemetry::settles(cluster)),
        case("tools", telemetry::answers_tools(cluster)),
        case("leave", telemetry::takes_leave(cluster, caller)),
        case("transactions", telemetry::decides(cluster)),
    )?;
    Ok(())
}

#[test]
fn invalid_and_boundary_calls_return_protocol_status_codes() {
    let mut cluster = Cluster::start(1).expect("a node starts");
    let behind_balancers = ("FLOTILLA_GRPC_PROXY_PROTOCOL", "true".to_owned());
    cluster.nodes_mut()[0].set_environment([behind_balancers]);
    cluster.restart(0).expect("it restarts");
    prepare(&cluster).expect("topics");
    run(all_cases(&cluster)).expect("every call is answered as it should be");
}
