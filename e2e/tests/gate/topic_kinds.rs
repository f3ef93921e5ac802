//! Tries every setting and operation on every kind of topic. Each has its effect, or is refused as the table says.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::message;
use flotilla_api::properties::{self, INNER_MULTI_DISPATCH, KEYS, LITE_TOPIC, TIMER_DELAY_MS};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_controller::topic::Aspect::{self, *};
use flotilla_controller::topic::CONFLICTS;
use flotilla_e2e::client::{SUCCESS, pull_request, send_back_request, send_request};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::light_queues::{self, read_lmq, received};
use flotilla_e2e::requests::topic_request;
use flotilla_e2e::storage::{self, tiering};
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::{retry, wait};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(20);
const KINDS: [Aspect; 8] = [Fifo, Delay, Transaction, Priority, Lite, Compacted, Tiered, Retention];

/// Returns the setting for an aspect, as a JSON pointer and its value.
fn setting(aspect: Aspect) -> (&'static str, Value) {
    match aspect {
        Fifo | Delay | Transaction | Lite => ("/type", format!("{aspect:?}").to_lowercase().into()),
        Priority => ("/type", "unspecified".into()),
        Compacted => ("/compaction/lag", "1h".into()),
        Tiered => ("/retention/local", "1h".into()),
        Retention => ("/retention/time", "9d".into()),
        Growth => ("/queues", 2.into()),
        other => panic!("{other:?} is no setting"),
    }
}

/// Sends the settings of these aspects. Returns the reason if they are refused.
fn put(cluster: &Cluster, topic: &str, mut body: Value, aspects: &[Aspect]) -> Result<Option<String>> {
    for (pointer, value) in aspects.iter().map(|aspect| setting(*aspect)) {
        *pointer
            .split('/')
            .skip(1)
            .fold(&mut body, |field, name| &mut field[name]) = value;
    }
    if aspects.contains(&Priority) {
        let create = topic_request(&topic.replace("%25", "%"), 1, 6);
        let compaction = if aspects.contains(&Compacted) {
            ",+cleanup.policy=COMPACTION"
        } else {
            ""
        };
        let create = create.with_field("attributes", format!("+message.type=PRIORITY{compaction}"));
        if let Some(reason) = refusal(&cluster.client(0)?.call_idempotent(create)?) {
            return Ok(Some(reason));
        }
    }
    let (status, response) = cluster.http(0).put_retrying(&format!("/v1/topics/{topic}"), &body)?;
    if matches!(status, 400 | 409) {
        return Ok(response["detail"].as_str().map(str::to_owned));
    }
    for (pointer, value) in aspects.iter().map(|aspect| setting(*aspect)) {
        ensure!(
            response.pointer(pointer) == Some(&value),
            "{topic}: {status} {response}"
        );
    }
    Ok(None)
}

fn refusal(response: &RemotingCommand) -> Option<String> {
    (response.code != SUCCESS).then(|| response.remark.clone().unwrap_or_default())
}

/// Sends a message that every kind of topic could store, and waits for it. Returns the reason if it is refused.
fn send(cluster: &Cluster, topic: &str, operation: Aspect) -> Result<Option<String>> {
    let (mut client, lmq) = (cluster.client(0)?, format!("%LMQ%{topic}"));
    let (mut request, property) = match operation {
        DelayedSend => (send_request(topic, 0, "body"), Some((TIMER_DELAY_MS, "200"))),
        LmqSend => (
            send_request(topic, 0, "body"),
            Some((INNER_MULTI_DISPATCH, lmq.as_str())),
        ),
        _ => (half_request(topic, 0, "body", "producers"), None),
    };
    let more = properties::encode([(KEYS, "key"), (LITE_TOPIC, "name")].into_iter().chain(property));
    let all = format!("{}{more}", request.fields.get("properties").unwrap_or_default());
    request.fields.set("properties", all);
    let response = client.call_idempotent(request)?;
    if response.code != SUCCESS {
        return Ok(refusal(&response));
    }
    if operation == TransactionalSend {
        client.call_ok(Half::sent(&response)?.end("producers", true, false))?;
    }
    wait::until("the message arrives", LIMIT, || Ok(client.pull(topic, 0, 0)?.pop()))?;
    ensure!(
        operation != LmqSend || !read_lmq(&mut client, &lmq, topic)?.is_empty(),
        "{lmq} is empty"
    );
    Ok(None)
}

fn check(topic: &str, pair: (Aspect, Aspect), refused: Option<String>) -> Result<()> {
    let mut conflicts = CONFLICTS.iter();
    let conflict = conflicts.find(|(one, other, _)| pair == (*one, *other) || pair == (*other, *one));
    let expected = conflict.map(|(_, _, reason)| reason.replace("{}", topic));
    let is_right = match (&expected, &refused) {
        (Some(expected), Some(refused)) => refused.contains(expected),
        (expected, refused) => expected == refused,
    };
    ensure!(is_right, "{pair:?}: expected {expected:?}, got {refused:?}");
    Ok(())
}

#[test]
fn every_operation_on_every_topic_kind_works_or_is_rejected_with_a_reason() -> Result<()> {
    let bucket = tempfile::tempdir()?;
    let environment = tiering::environment(storage::directory_environment(bucket.path()));
    let cluster = Shape::of(1).start_with_environment(environment)?;
    let create = |topic: &str, aspects: &[Aspect]| put(&cluster, topic, json!({ "queues": 1 }), aspects);
    for (kind, position) in KINDS.into_iter().zip(1..) {
        // A topic has only one type.
        for other in KINDS[position..].iter().filter(|other| setting(**other).0 != "/type") {
            let topic = format!("{kind:?}-{other:?}");
            check(&topic, (kind, *other), create(&topic, &[kind, *other])?)?;
        }
        for operation in [Growth, Conversion, DelayedSend, TransactionalSend, LmqSend] {
            let topic = format!("{kind:?}-{operation:?}");
            let initial = if operation == Conversion { &[][..] } else { &[kind] };
            assert_eq!(create(&topic, initial)?, None);
            let refused = match operation {
                Growth => put(&cluster, &topic, json!({}), &[Growth])?,
                Conversion => put(&cluster, &topic, json!({}), &[kind])?,
                _ => send(&cluster, &topic, operation)?,
            };
            check(&topic, (kind, operation), refused)?;
        }
        for (prefix, delay_level) in [("%DLQ%", -1), ("%RETRY%", 1)] {
            let (group, topic) = (format!("{kind:?}"), format!("{prefix}{kind:?}"));
            let refused = create(&topic.replace('%', "%25"), &[kind])?;
            if refused.is_none() {
                send_back(&cluster, &group, &topic, delay_level)?;
            }
            check(&topic, (kind, OfConsumerGroup), refused)?;
        }
    }
    Ok(())
}

/// Sends an ordinary message back, and waits for it in the consumer group's topic.
fn send_back(cluster: &Cluster, group: &str, topic: &str, delay_level: i32) -> Result<()> {
    let mut client = cluster.client(0)?;
    cluster.http(0).create_topic("plain", 1)?;
    cluster
        .http(0)
        .put_retrying(&format!("/v1/consumer-groups/{group}"), &json!({}))?;
    let offset = client.send("plain", 0, "failed")?;
    let pulled = client.call_idempotent(pull_request("plain", 0, offset, LIMIT))?;
    let request = send_back_request(group, &message::view(&pulled.body)?, delay_level);
    client.call_ok(request).context(topic.to_owned())?;
    wait::until(topic, LIMIT, || Ok(client.pull(topic, 0, 0)?.pop())).map(drop)
}

#[test]
fn retention_update_without_time_keeps_the_time_unless_update_is_empty() -> Result<()> {
    let bucket = tempfile::tempdir()?;
    let cluster = Shape::of(1).start_with_environment(storage::directory_environment(bucket.path()))?;
    for (retention, expected) in [
        (json!({ "time": "365d" }), json!({ "time": "365d" })),
        (json!({ "local": "12h" }), json!({ "time": "365d", "local": "12h" })),
        (json!({ "bytes": 5 }), json!({ "time": "365d", "bytes": 5 })),
        (json!({ "time": null, "bytes": 6 }), json!({ "bytes": 6 })),
        (json!({ "time": "9d" }), json!({ "time": "9d" })),
        (json!({}), json!({})),
    ] {
        let (_, topic) = cluster
            .http(0)
            .put_retrying("/v1/topics/t", &json!({ "retention": retention }))?;
        assert_eq!(topic["retention"], expected, "{retention}: {topic}");
    }
    Ok(())
}

#[test]
fn a_key_with_spaces_is_deleted_by_a_tombstone_with_its_tag() -> Result<()> {
    let cluster = Shape::of(1).start()?;
    let (http, path) = (cluster.http(0), "/v1/topics/t/keys/a%20%20b%20");
    http.put_retrying("/v1/topics/t", &json!({ "compaction": {} }))?;
    assert_eq!(
        http.put_retrying(path, &json!({ "body": "value", "tag": "fruit" }))?.0,
        200
    );
    let deleted = retry::while_transient(|| http.request("DELETE", path, None), |answer| answer.status == 503)?;
    let offset = &deleted.json()?["offset"];
    let tombstone = http.get_ok(&format!("/v1/messages?topic=t&queue=0&offset={offset}"))?;
    assert!(
        tombstone["tag"] == "fruit" && tombstone["properties"]["KEYS"] == "a  b ",
        "{tombstone}"
    );
    Ok(())
}

#[test]
fn an_ordered_consumer_group_receives_one_batch_of_a_queue_at_a_time_over_http() -> Result<()> {
    let cluster = Shape::of(1).start()?;
    let http = cluster.http(0);
    http.create_topic("t", 1)?;
    http.put_retrying("/v1/consumer-groups/g", &json!({ "ordered": true }))?;
    cluster.client(0)?.fill("t", 1, "other", 3, "message")?;
    let wanted = json!({ "group": "g", "invisible": "1h" });
    let receive = || received(&http.post_retrying("/v1/topics/t/receive", &wanted)?.1);
    let next = || {
        wait::until("a message", LIMIT, || {
            Ok(Some(receive()?).filter(|(bodies, _)| !bodies.is_empty()))
        })
    };
    let (first, handles) = next()?;
    assert_eq!(receive()?.0, [""; 0]);
    http.post_retrying("/v1/topics/t/acks", &handles)?;
    assert_ne!(next()?.0, first);
    Ok(())
}

#[test]
fn the_lag_of_a_consumer_group_includes_its_light_queues() -> Result<()> {
    let cluster = Cluster::standalone()?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    light_queues::create(&http, "chat", 2)?;
    light_queues::bind(&cluster, "all", "chat", &[("lite.sub.wildcard", "true")])?;
    let mut send = |name: &str| client.call_ok(light_queues::lite_request("chat", name, "hi")).map(drop);
    send("ann")?;
    light_queues::receive_until(&http, "chat", "phone", "ann", "hi")?;
    ["ann", "ann", "bob"].into_iter().try_for_each(send)?;
    for (group, lag) in [("phone", 2), ("all", 4)] {
        assert_eq!(http.get_ok(&format!("/v1/consumer-groups/{group}"))?["lag"], lag);
    }
    Ok(())
}
