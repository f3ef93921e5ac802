//! Every way to read a queue steps over the offsets that a recovery skipped, and stale positions touch no other message.

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::remoting::codes::response;
use flotilla_e2e::client::{Client, expect, number, pull_request, send_request};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::grpc_clients::{Language, Program, long_timeout};
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::transaction::{Half, half_request};
use flotilla_e2e::{grpc_flows, moves, wait};
use serde_json::{Value, json};

use crate::recovery::{position, replace_disks, send_back_at, with_unique_key};

const TOPIC: &str = "orders";
const GAP: i64 = 1_000_000_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Loses two of three disks once the third has everything, and recovers.
fn recover(cluster: &mut Cluster) -> Result<()> {
    cluster.await_alike(TIMEOUT)?;
    replace_disks(cluster, &[1, 2])?;
    let (http, groups) = (cluster.http(0), cluster.len());
    wait::until("the recovery starts", TIMEOUT, || {
        let (_, started) = http.post("/v1/cluster/recover", &json!({ "accept_data_loss": true }))?;
        Ok(started["groups"][groups - 1].is_object().then_some(()))
    })?;
    wait::until("the recovery is done", TIMEOUT, || {
        Ok((http.get_ok("/v1/cluster/recover")?["state"] == "done").then_some(()))
    })?;
    cluster.await_whole()
}

/// Returns the code, the next offset and whether the body is empty.
fn pull(client: &mut Client, queue: i64, offset: i64) -> Result<(i32, i64, bool)> {
    let answer = client.call_idempotent(pull_request(TOPIC, queue, offset, Duration::ZERO))?;
    Ok((answer.code, number(&answer, "nextBeginOffset")?, answer.body.is_empty()))
}

fn offsets(list: &Value) -> Vec<i64> {
    let items = list["items"].as_array().into_iter().flatten();
    items.filter_map(|message| message["offset"].as_i64()).collect()
}

#[test]
fn readers_skip_a_gap_before_and_after_a_move() -> Result<()> {
    let mut cluster = Shape::of(3).controllers(1).steady_leaders().start()?;
    let http = cluster.http(0);
    moves::topic_in(&http, TOPIC, 3, "g1")?;
    let mut client = cluster.client(0)?;
    // The gap will be in the middle of queue 0, at the start of queue 1 and at the end of queue 2's first segment.
    for queue in [0, 0, 2] {
        client.send(TOPIC, queue, "old")?;
    }
    client.set_consumer_offset("slow", TOPIC, 0, 1)?;
    recover(&mut cluster)?;

    let mut client = cluster.client(0)?;
    for (queue, offset, end) in [(0, 2, GAP + 2), (0, 777, GAP + 2), (1, 0, GAP), (1, 5, GAP)] {
        assert_eq!(
            pull(&mut client, queue, offset)?,
            (response::PULL_RETRY_IMMEDIATELY, end, true)
        );
    }
    let waiting = cluster.client(1)?.begin_pull(TOPIC, 0, GAP + 2, TIMEOUT)?;
    assert_eq!(client.send(TOPIC, 0, "new")?, GAP + 2);
    assert_eq!(waiting.finish()?, [(GAP + 2, "new".to_owned())]);
    assert_eq!(client.send(TOPIC, 1, "new")?, GAP);
    for queue in 0..3 {
        moves::complete(&http, TOPIC, queue, "g2", TIMEOUT)?;
    }
    assert_eq!(client.send(TOPIC, 2, "new")?, GAP + 1);
    cluster.await_alike(TIMEOUT)?;

    let expected = [vec![0, 1, GAP + 2], vec![GAP], vec![0, GAP + 1]];
    let dump = client.dump(TOPIC, 3)?;
    let queues = http.get_ok(&format!("/v1/topics/{TOPIC}/queues"))?;
    for (expected, queue) in expected.iter().zip(0_u32..) {
        let read: Vec<i64> = dump.0[&queue].messages.iter().map(|(offset, _)| *offset).collect();
        assert_eq!(&read, expected);
        assert_eq!(queues["queues"][queue as usize]["messages"], expected.len());
        let path = format!("/v1/messages?topic={TOPIC}&queue={queue}");
        assert_eq!(&offsets(&http.get_ok(&format!("{path}&since=0&max=10"))?), expected);
        let last = expected[expected.len() - 1];
        assert_eq!(offsets(&http.get_ok(&format!("{path}&offset=500&max=10"))?), [last]);
        assert_eq!(http.get(&format!("{path}&offset=500"))?.0, 404);
        for offset in expected {
            let message = http.get_ok(&format!("{path}&offset={offset}"))?;
            let id = message["message_id"].as_str().unwrap_or_default();
            assert_eq!(http.get_ok(&format!("/v1/messages?id={id}"))?["offset"], *offset);
        }
    }
    // The recovery started the consumer group at the first message of the other queues.
    assert_eq!(http.get_ok("/v1/consumer-groups/slow")?["lag"], 5);

    for (group, attempt) in [("plain", None), ("ordered", Some(String::new()))] {
        let ask = PopAsk {
            attempt,
            from_first: false,
            ..PopAsk::new(TOPIC, group)
        };
        let (mut popper, mut received) = (Popper::over(cluster.client(2)?), vec![Vec::new(); 3]);
        wait::until("all messages are popped", TIMEOUT, || {
            let popped = popper.pop(&ask)?;
            for message in &popped {
                let mut of_queue = popped.iter().filter(|other| other.queue == message.queue);
                assert!(
                    of_queue.all(|other| other.offset.abs_diff(message.offset) < 10),
                    "{popped:?}"
                );
                received[message.queue as usize].push(message.offset);
                popper.ack(message)?;
            }
            Ok((received.iter().flatten().count() >= 6).then_some(()))
        })?;
        assert_eq!(received, expected, "{group}");
        assert_eq!(http.get_ok(&format!("/v1/consumer-groups/{group}"))?["lag"], 0);
    }
    Ok(())
}

#[test]
fn java_grpc_consumers_cross_a_gap() -> Result<()> {
    /// The producer takes the queues in turn, so each gets messages on both sides of its gap.
    const COUNT: usize = 2 * grpc_flows::QUEUES as usize;
    let program = Program::install(Language::Java)?;
    let mut cluster = Shape::of(3).controllers(1).steady_leaders().start()?;
    grpc_flows::topic(&cluster, TOPIC, "normal", None)?;
    for group in ["running", "late"] {
        grpc_flows::group(&cluster, group, TOPIC, &json!({}))?;
    }
    let client = program.start(cluster.folder(), &grpc_flows::address(&cluster, 0), None)?;
    let start = |task: &str| client.tell(&format!("{task} topic={TOPIC} {}", long_timeout()));
    let send = |series: &str| {
        start(&format!("send as={series} count={COUNT}"))?;
        client.await_told(series, "sent", COUNT, TIMEOUT)
    };
    let await_got = |consumer: &str, series: &str| {
        wait::until("the consumer has every message", TIMEOUT, || {
            let got = client.got(consumer);
            for body in (0..COUNT).map(|number| format!("{series}-{number}")) {
                ensure!(
                    got.iter().any(|got| got.body == body),
                    "{consumer} lacks {body}: {got:?}"
                );
            }
            Ok(Some(()))
        })
    };

    start("push as=running group=running")?;
    send("old")?;
    await_got("running", "old")?;
    recover(&mut cluster)?;
    send("new")?;
    assert!(cluster.client(0)?.max_offset(TOPIC, 0)? >= GAP);
    await_got("running", "new")?;
    start("simple as=late group=late")?;
    await_got("late", "old")?;
    await_got("late", "new")
}

#[test]
fn a_position_with_the_id_of_another_message_is_refused() -> Result<()> {
    const KEY: &str = "7F00000100002A9F18B4AAC200000001";
    const STALE_KEY: &str = "7F00000100002A9F18B4AAC200000002";
    let cluster = Cluster::standalone()?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    let mut client = cluster.client(0)?;
    let keyed = |send| with_unique_key(send, KEY);

    let sent = client.call_idempotent(keyed(send_request(TOPIC, 0, "plain")))?;
    let position = position(&sent)?;
    let half = Half::sent(&client.call_idempotent(keyed(half_request(TOPIC, 0, "half", "payers")))?)?;
    assert_eq!(cluster.http(0).put("/v1/consumer-groups/readers", &json!({}))?.0, 201);
    for (id, code) in [(STALE_KEY, response::SYSTEM_ERROR), (KEY, response::SUCCESS)] {
        let send_back = send_back_at("readers", position, id);
        expect(&client.call_idempotent(send_back)?, &[code])?;
        assert_eq!(client.max_offset("%DLQ%readers", 0)?, i64::from(id == KEY));
        // The commit succeeds only if the stale rollback left the half message alone.
        let mut end = half.end("payers", id == KEY, false);
        end.fields.set("msgId", id);
        expect(&client.call_idempotent(end)?, &[code])?;
    }
    Ok(())
}
