//! Sends well-formed but semantically invalid messages and requests. Each is rejected with its code and reason, nothing
//! is stored, and the process keeps running.

use flotilla_api::names::CLIENT_INNER_PRODUCER;
use flotilla_api::properties;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{Client, pull_request, send_request};
use flotilla_e2e::clock::now_ms;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::requests::consumer_group_request;
use flotilla_e2e::transaction::{Half, half_request};
use serde_json::json;

const TOPIC: &str = "bad-kinds";
const FIFO: &str = "bad-kinds-fifo";
const RETRIES: &str = "%RETRY%readers";
/// A half message that its producer committed.
const COMMITTED: i32 = 8;
const CENTURY_MS: i64 = 100 * 365 * 24 * 3_600 * 1_000;

fn with(named: &[(&str, &str)]) -> RemotingCommand {
    let encoded = properties::encode(named.iter().copied());
    send_request(TOPIC, 0, "bad").with_field("properties", encoded)
}

/// A send under the name that official clients give their copies.
fn as_copy(topic: &str, body: &'static str) -> RemotingCommand {
    send_request(topic, 0, body).with_field("producerGroup", CLIENT_INNER_PRODUCER)
}

fn long(bytes: usize) -> String {
    properties::encode([("long", "x".repeat(bytes))])
}

fn half(topic: &str) -> RemotingCommand {
    half_request(topic, 0, "half", "p")
}

fn end(id: i64, position: i64, producers: &str) -> RemotingCommand {
    Half { id, position }.end(producers, true, false)
}

fn filtered(sql: &str) -> RemotingCommand {
    pull_request(TOPIC, 0, 0, std::time::Duration::ZERO)
        .with_field("subscription", sql)
        .with_field("expressionType", "SQL92")
}

/// Requests, the codes they get, and a part of what is said.
fn impossible(sent: Half) -> Vec<(RemotingCommand, i32, &'static str)> {
    let century = (now_ms() + CENTURY_MS).to_string();
    let bomb = "x".repeat(40_000);
    let many: String = (0..40_000).map(|number| format!("{number}\u{1}\u{2}")).collect();
    let nested = format!("{}a = 1{}", "(".repeat(5_000), ")".repeat(5_000));
    let illegal = response::MESSAGE_ILLEGAL;
    let (failed, unparsable) = (response::SYSTEM_ERROR, response::SUBSCRIPTION_PARSE_FAILED);
    let too_far = "further ahead than policy.delay_seconds_max allows";
    let too_long = "at most 32000 are allowed";
    let no_half = "Find prepared transaction message failed";
    let bad = || send_request(TOPIC, 0, "bad");
    vec![
        (with(&[(properties::TIMER_DELIVER_MS, &century)]), illegal, too_far),
        (
            with(&[(properties::TIMER_DELAY_SEC, "9223372036854775807")]),
            illegal,
            too_far,
        ),
        (with(&[(properties::DELAY, "soon")]), illegal, "DELAY is not a number"),
        (with(&[("bomb", &bomb)]), illegal, too_long),
        (bad().with_field("properties", many), illegal, too_long),
        (send_request(TOPIC, 0, ""), illegal, "body length is zero"),
        (as_copy(TOPIC, ""), illegal, "body length is zero"),
        (as_copy(RETRIES, ""), illegal, "body length is zero"),
        (
            as_copy(TOPIC, "bad").with_field("properties", long(32_100)),
            illegal,
            too_long,
        ),
        (
            as_copy(RETRIES, "bad").with_field("properties", long(32_650)),
            illegal,
            "leave no room",
        ),
        (
            bad().with_field("sysFlag", 1),
            illegal,
            "not compressed as its sysFlag says",
        ),
        (bad().with_field("sysFlag", COMMITTED), illegal, "with no half message"),
        (half(FIFO), illegal, "the expected type is FIFO"),
        (end(1, 1, "p"), failed, no_half),
        (end(-1, i64::MIN, "p"), failed, no_half),
        (end(sent.id, sent.position, "others"), failed, "producer group wrong"),
        (end(sent.id, 7, "p"), failed, ""),
        (filtered("price >"), unparsable, ""),
        (filtered(&nested), unparsable, ""),
        (filtered(&"a = 1 OR ".repeat(5_000)), unparsable, ""),
    ]
}

#[test]
fn invalid_requests_are_rejected_with_a_reason_and_change_nothing() {
    let cluster = Cluster::standalone().expect("starts");
    let http = cluster.http(0);
    http.create_topic(TOPIC, 1).expect("topic");
    let fifo = json!({ "queues": 1, "type": "fifo" });
    assert_eq!(http.put(&format!("/v1/topics/{FIFO}"), &fifo).expect("topic").0, 201);
    let mut client = cluster.client(0).expect("connect");
    client.send(TOPIC, 0, "first").expect("send");
    let answer = client.call(half(TOPIC)).expect("a half message");
    assert_eq!(answer.code, response::SUCCESS, "{answer:?}");
    let sent = Half::sent(&answer).expect("an id");
    let group = consumer_group_request("readers", json!({}));
    assert_eq!(client.call(group).expect("a consumer group").code, response::SUCCESS);
    // A copy may be longer than a new message: when it is consumed again, and when it is buried.
    for times in ["1", "17"] {
        let copy = as_copy(RETRIES, "copy").with_field("properties", long(32_100));
        let answer = client.call(copy.with_field("reconsumeTimes", times)).expect("a copy");
        assert_eq!(answer.code, response::SUCCESS, "{answer:?}");
    }

    for (number, (request, code, says)) in impossible(sent).into_iter().enumerate() {
        let answer = client
            .call(request)
            .unwrap_or_else(|error| panic!("request {number}: {error:#}"));
        let remark = answer.remark.unwrap_or_default();
        assert!(
            answer.code == code && remark.contains(says),
            "request {number}: {} {remark}",
            answer.code
        );
    }

    let illegal = response::MESSAGE_ILLEGAL.to_string();
    let counted = http.metrics().expect("metrics");
    let counted = counted.get("flotilla_responses_total", &[("code", &illegal)]);
    assert!(counted.is_some_and(|answers| answers >= 1.0), "{counted:?}");

    // The half message is still there for the right word, and comes once.
    assert_eq!(
        client.call(sent.end("p", true, false)).expect("commit").code,
        response::SUCCESS
    );
    let again = client.call(sent.end("p", true, false)).expect("commit again");
    assert_eq!(again.code, response::SYSTEM_ERROR, "{again:?}");
    expect_stored(&mut client, &["first", "half"]);
}

fn expect_stored(client: &mut Client, bodies: &[&str]) {
    let stored = flotilla_e2e::wait::until("the committed message", std::time::Duration::from_secs(10), || {
        let stored: Vec<String> = client.pull(TOPIC, 0, 0)?.into_iter().map(|(_, body)| body).collect();
        Ok((stored.len() >= bodies.len()).then_some(stored))
    });
    assert_eq!(stored.expect("messages"), bodies);
}
