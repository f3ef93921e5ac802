//! Tests the send-back request in detail (codes, limits, and the consumer group's retry delays), and the dead-letter
//! API over HTTP.

use std::time::{Duration, Instant};

use flotilla_api::message::{self, StoredMessage};
use flotilla_api::message_id;
use flotilla_api::properties;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::admin::{get, one};
use flotilla_e2e::client::{Client, pull_request};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::command::succeeds;
use flotilla_e2e::http::Http;
use flotilla_e2e::requests::consumer_group_request;
use flotilla_e2e::{time_bound, wait};
use serde_json::{Value, json};

const TOPIC: &str = "orders";
/// A message that is due comes within this time.
const SOON: Duration = Duration::from_secs(10);

struct Scene {
    cluster: Cluster,
    client: Client,
    http: Http,
}

impl Scene {
    fn new() -> Self {
        let cluster = one();
        let (client, http) = (cluster.client(0).expect("connect"), cluster.http(0));
        http.create_topic(TOPIC, 1).expect("topic");
        Self { cluster, client, http }
    }

    /// Makes a consumer group with these settings beside the defaults.
    fn group(&mut self, name: &str, settings: Value) {
        let answer = self.client.call(consumer_group_request(name, settings));
        assert_eq!(answer.expect("an answer").code, response::SUCCESS);
    }

    /// Stores a message with a property and a key, and reads it.
    fn stored(&mut self, body: &str) -> StoredMessage {
        let message = json!({ "body": body, "keys": ["k"], "properties": { "mine": "kept" } });
        let path = format!("/v1/topics/{TOPIC}/messages");
        let (status, receipt) = self.http.post(&path, &message).expect("send");
        assert_eq!(status, 200, "{receipt}");
        self.message(TOPIC, receipt["offset"].as_i64().expect("offset"))
    }

    /// Waits for the message at an offset of a topic's only queue.
    fn message(&mut self, topic: &str, offset: i64) -> StoredMessage {
        let found = wait::until(&format!("message {offset} of {topic}"), SOON, || {
            let answer = self.client.call(pull_request(topic, 0, offset, Duration::ZERO))?;
            let mut records = message::records(&answer.body);
            Ok(records.next().transpose()?.map(|message| message.to_owned()))
        });
        found.expect("it comes")
    }

    fn send_back(&mut self, group: &str, position: i64, fields: &[(&'static str, &str)]) -> (i32, String) {
        let mut back = RemotingCommand::request(request::CONSUMER_SEND_MSG_BACK)
            .with_field("offset", position)
            .with_field("group", group)
            .with_field("delayLevel", "0");
        for (name, value) in fields {
            back.fields.set(name, *value);
        }
        let answer = self.client.call(back).expect("an answer");
        (answer.code, answer.remark.unwrap_or_default())
    }

    fn sends_back(&mut self, group: &str, position: i64, fields: &[(&'static str, &str)]) {
        assert_eq!(
            self.send_back(group, position, fields),
            (response::SUCCESS, String::new())
        );
    }
}

fn id_of(message: &StoredMessage) -> String {
    message_id::encode(message.store_host, message.position)
}

#[test]
fn invalid_send_back_is_rejected_with_a_reason() {
    let mut scene = Scene::new();
    let message = scene.stored("hello");
    let (code, remark) = scene.send_back("nobody", message.position, &[]);
    assert_eq!(code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    assert_eq!(remark, "subscription group not exist, nobody");
    scene.group("somebody", json!({}));
    for position in [0, -1, 12_345_678_901, message.position + (1 << 20), i64::MAX, i64::MIN] {
        let (code, remark) = scene.send_back("somebody", position, &[]);
        assert_eq!(code, response::SYSTEM_ERROR);
        assert_eq!(remark, format!("look message by offset failed, {position}"));
    }
    assert_eq!(
        scene.send_back("no group", message.position, &[]).0,
        response::INVALID_PARAMETER
    );
    // A group without retries: nothing is done.
    scene.group("careless", json!({ "retryQueueNums": 0 }));
    scene.sends_back("careless", message.position, &[]);
    for topic in [
        "%25RETRY%25careless",
        "%25DLQ%25careless",
        "%25RETRY%25somebody",
        "%25RETRY%25nobody",
    ] {
        let (status, _) = scene.http.get(&format!("/v1/topics/{topic}")).expect("an answer");
        assert_eq!(status, 404, "{topic}");
    }
    // The same for what a client sends to a retry topic itself.
    let sent = flotilla_e2e::client::send_request("%RETRY%nobody", 0, "again");
    let answer = scene.client.call(sent).expect("an answer");
    assert_eq!(answer.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
}

#[test]
fn consumer_group_settings_control_retry_count_and_delays() {
    let mut scene = Scene::new();
    let first = scene.stored("retried");
    let policy = json!({ "type": "CUSTOMIZED", "customizedRetryPolicy": { "next": [1, 1, 700, 1500] } });
    scene.group(
        "listed",
        json!({ "retryMaxTimes": 2, "retryQueueNums": 1, "groupRetryPolicy": policy }),
    );
    let policy =
        json!({ "type": "EXPONENTIAL", "exponentialRetryPolicy": { "initial": 500, "multiplier": 3, "max": 1400 } });
    scene.group("exponential", json!({ "retryMaxTimes": 2, "groupRetryPolicy": policy }));
    for (group, delays) in [("listed", [700, 1_500]), ("exponential", [500, 1_400])] {
        let retry_topic = format!("%RETRY%{group}");
        let mut last = first.clone();
        for (times, delay) in (1..).zip(delays) {
            let begun = Instant::now();
            scene.sends_back(group, last.position, &[]);
            last = scene.message(&retry_topic, i64::from(times) - 1);
            let waited = begun.elapsed();
            let due = Duration::from_millis(delay);
            assert!(waited >= due, "{group} {times}: {waited:?}");
            time_bound!(waited < due + SOON / 4, "{group} {times}: {waited:?}");
            assert_eq!(last.reconsume_times, times);
            assert_eq!((last.flag, &last.body), (first.flag, &first.body));
            assert_eq!(
                (last.born_timestamp, last.born_host),
                (first.born_timestamp, first.born_host)
            );
            let property = |name| properties::get(&last.properties, name);
            assert_eq!(property(properties::RETRY_TOPIC), Some(TOPIC));
            assert_eq!(property(properties::ORIGIN_MESSAGE_ID), Some(&*id_of(&first)));
            assert_eq!(property(properties::KEYS), Some("k"));
            assert_eq!(property("mine"), Some("kept"));
            for name in [properties::CLUSTER, properties::TRACE_ON, properties::WAIT, "mine"] {
                let count = properties::iter(&last.properties).filter(|(n, _)| *n == name).count();
                assert_eq!(count, 1, "{name}");
            }
        }
        // The limit of the request counts more than that of the group.
        scene.sends_back(
            group,
            last.position,
            &[("maxReconsumeTimes", "16"), ("delayLevel", "1")],
        );
        assert_eq!(scene.message(&retry_topic, 2).reconsume_times, 3);
        scene.sends_back(group, last.position, &[]);
        let dead = scene.message(&format!("%DLQ%{group}"), 0);
        assert_eq!((dead.reconsume_times, &dead.body), (3, &first.body));
        let property = |name| properties::get(&dead.properties, name);
        assert_eq!(property(properties::DLQ_ORIGIN_TOPIC), Some(TOPIC));
        assert_eq!(property(properties::DLQ_ORIGIN_MESSAGE_ID), Some(&*id_of(&first)));
    }
}

/// Reported for RocketMQ as apache/rocketmq-dashboard#4913.
#[test]
fn resending_expired_dead_letters_fails_and_resends_no_others() {
    let mut scene = Scene::new();
    scene.group("readers", json!({}));
    let base = "/v1/consumer-groups/readers/dead-letters";
    let give_up = |scene: &mut Scene| {
        let message = scene.stored("letter");
        scene.sends_back("readers", message.position, &[("delayLevel", "-1")]);
    };
    let retain = |scene: &Scene, time: &str| {
        let settings = json!({ "retention": { "time": time } });
        scene
            .http
            .update_topic("%25DLQ%25readers", &settings)
            .expect("retention");
    };
    give_up(&mut scene);
    retain(&scene, "1s");
    wait::until("the dead letter expires", SOON, || {
        Ok((scene.http.get_ok(base)?["items"] == json!([])).then_some(()))
    })
    .expect("no dead letters");
    retain(&scene, "1h");
    give_up(&mut scene);

    let post = |body: Value| scene.http.post(&format!("{base}/resend"), &body).expect("an answer");
    let (status, answer) = post(json!({ "offset": 0, "max": 5 }));
    assert_eq!((status, &answer["outcome"]), (404, &json!("refused")), "{answer}");
    assert!(answer.to_string().contains("the next one is at offset 1"), "{answer}");
    // A cursor to the end of the queue would make the next request fail.
    let (_, answer) = post(json!({ "max": 1 }));
    assert_eq!(
        (&answer["items"][0]["offset"], &answer["next"]),
        (&json!(1), &Value::Null)
    );
}

#[test]
fn dead_letters_are_paginated_and_resent() {
    let mut scene = Scene::new();
    scene.group("readers", json!({}));
    let base = "/v1/consumer-groups/readers/dead-letters";
    assert_eq!(get(&scene.http, base), json!({ "items": [], "next": null }));
    let mut originals = Vec::new();
    for number in 0..5 {
        let message = scene.stored(&format!("letter {number}"));
        scene.sends_back("readers", message.position, &[("delayLevel", "-1")]);
        originals.push(message);
    }
    // In pages of two.
    let mut listed = Vec::new();
    let (mut path, mut pages) = (format!("{base}?max=2"), 0);
    loop {
        let page = get(&scene.http, &path);
        listed.extend(page["items"].as_array().expect("items").clone());
        pages += 1;
        let next = &page["next"];
        if next.is_null() {
            break;
        }
        path = format!("{base}?max=2&queue={}&offset={}", next["queue"], next["offset"]);
    }
    assert_eq!((listed.len(), pages), (5, 3));
    for ((letter, original), offset) in listed.iter().zip(&originals).zip(0..) {
        assert_eq!(letter["topic"], "%DLQ%readers");
        assert_eq!(letter["offset"], offset);
        assert_eq!(letter["original_topic"], TOPIC);
        assert_eq!(letter["original_message_id"], id_of(original));
    }

    let resend = format!("{base}/resend");
    let post = |body: Value| scene.http.post(&resend, &body).expect("an answer");
    let (status, answer) = post(json!({ "offset": 3 }));
    assert_eq!(status, 200, "{answer}");
    let items = answer["items"].as_array().expect("items");
    assert_eq!(
        (items.len(), &items[0]["offset"], &items[0]["topic"]),
        (1, &json!(3), &json!(TOPIC))
    );
    for (body, status) in [
        (json!({ "offset": 9 }), 404),
        (json!({ "queue": 1, "offset": 0 }), 404),
        (json!({ "offset": 9, "max": 5 }), 404),
        (json!({ "queue": 1, "offset": 0, "max": 5 }), 404),
        (json!({ "offset": -1 }), 400),
        (json!({ "max": 0 }), 400),
        (json!({ "other": 1 }), 400),
    ] {
        let (answered, answer) = post(body.clone());
        assert_eq!(
            (answered, &answer["outcome"]),
            (status, &json!("refused")),
            "{body}: {answer}"
        );
    }
    let (status, answer) = post(json!({ "max": 2 }));
    assert_eq!(
        (status, &answer["next"]),
        (200, &json!({ "queue": 0, "offset": 2 })),
        "{answer}"
    );
    let (status, answer) = post(json!({ "queue": 0, "offset": 2, "max": 100 }));
    assert_eq!((status, &answer["next"]), (200, &Value::Null), "{answer}");
    assert_eq!(answer["items"].as_array().map(Vec::len), Some(3));

    // All of them are in the topic again, as they were.
    for (offset, number) in (5..).zip([3, 0, 1, 2, 3, 4]) {
        let (again, original) = (scene.message(TOPIC, offset), &originals[number]);
        assert_eq!(again.body, original.body, "offset {offset}");
        assert_eq!(again.reconsume_times, 0);
        let plain = |message: &StoredMessage| properties::decode(&message.properties);
        let mut expected = plain(original);
        expected.remove(properties::WAIT);
        assert_eq!(plain(&again), expected);
    }
    let (status, _) = scene
        .http
        .get("/v1/consumer-groups/nobody/dead-letters")
        .expect("an answer");
    assert_eq!(status, 404);

    let admin = scene.cluster.admin_command(0);
    let shown = succeeds(&format!("{admin} dead-letters readers --max 1"), "");
    assert!(shown.contains(TOPIC) && shown.contains("NEXT OFFSET"), "{shown}");
    let shown = succeeds(&format!("{admin} dead-letters readers --offset 4 --resend"), "");
    assert!(shown.contains("NEW MESSAGE ID"), "{shown}");
    assert_eq!(scene.message(TOPIC, 11).body, originals[4].body);
}
