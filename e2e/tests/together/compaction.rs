//! Compacted topics: readers and lookups agree with a map through kills and moves, superseded messages free their space,
//! and a Raft group that held keys can be removed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::remoting::codes::response;
use flotilla_e2e::admin::{ask, get, is_problem};
use flotilla_e2e::calls::Calls;
use flotilla_e2e::client::{expect, send_request};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::compaction::{self, KeyModel, Replay, await_compacted, key, key_path, write_request};
use flotilla_e2e::moves::move_elsewhere;
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::requests::topic_request;
use flotilla_e2e::{command, filler, links, retry, wait};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

const TOPIC: &str = "state";
const QUEUES_PATH: &str = "/v1/topics/state/queues";
const LIMIT: Duration = Duration::from_secs(60);
const ONE_NODE: Shape = Shape::of(1).steady_leaders();

/// Sets and deletes random keys among the first 40. The official producer writes about half of them, so it must select
/// the same queues as the node that takes the others.
fn write_randomly(
    cluster: &Cluster,
    calls: &Calls,
    node: usize,
    random: &mut StdRng,
    model: &mut KeyModel,
) -> Result<()> {
    let mut client = cluster.client(node)?;
    for _ in 0..100 {
        let key = key(random.random_range(0..40));
        let value = random.random_bool(0.7).then(|| random.random::<u64>().to_string());
        if random.random_bool(0.5) {
            model.write(calls, TOPIC, &key, value.as_deref())?;
        } else {
            let answer = client.call(write_request(TOPIC, &key, value.as_deref()))?;
            model.record(&key, value.as_deref(), &answer)?;
        }
    }
    Ok(())
}

fn check_lookups(cluster: &Cluster, node: usize, model: &KeyModel) -> Result<()> {
    let http = cluster.http(node);
    for key in model.keys() {
        let is_unconfirmed = |(status, message): &(u16, Value)| *status == 503 || message["stale"] == true;
        let found = retry::while_transient(|| http.get(&key_path(TOPIC, &key)), is_unconfirmed)?;
        model.check_lookup(&key, found)?;
    }
    Ok(())
}

/// Waits until compaction is done, and checks what every node then serves and what the official consumer gets.
fn check_all(cluster: &Cluster, calls: &Calls, nodes: usize, queues: u32, model: &KeyModel) -> Result<()> {
    await_compacted(&cluster.http(0), TOPIC, model.values_max())?;
    cluster.await_alike(LIMIT)?;
    for node in 0..nodes {
        let mut client = cluster.client(node)?;
        let replay = Replay::read(TOPIC, queues, |pull| client.call_idempotent(pull))?;
        ensure!(replay.messages <= model.values_max() + queues as usize, "{replay:?}");
        model.check_replay(&replay)?;
        check_lookups(cluster, node, model)?;
    }
    model.check_replay(&Replay::consume(calls, TOPIC)?)
}

fn await_one_segment(cluster: &Cluster, queue: usize) -> Result<()> {
    wait::until("the old segment is dropped", LIMIT, || {
        let queues = cluster.http(0).get_ok(QUEUES_PATH)?;
        Ok(queues["queues"][queue]["segments"][1].is_null().then_some(()))
    })
}

#[test]
fn reads_and_lookups_match_the_model_across_kills_and_moves() -> Result<()> {
    let mut cluster = Shape::of(3).controllers(1).start()?;
    compaction::create(&cluster.http(0), TOPIC, 2)?;
    let calls = Calls::start(&cluster)?;
    let (mut random, mut model) = (StdRng::seed_from_u64(46), KeyModel::default());
    // Queue 0 returns to Raft groups that it has left.
    for (round, queue) in [0_u32, 0, 1, 0, 0].into_iter().enumerate() {
        write_randomly(&cluster, &calls, round % 3, &mut random, &mut model)?;
        await_one_segment(&cluster, queue as usize)?;
        let source = cluster.owner(TOPIC, queue as usize)?;
        let target = move_elsewhere(&cluster.http(0), TOPIC, queue, LIMIT)?;
        check_lookups(&cluster, round % 3, &model)?;
        write_randomly(&cluster, &calls, round % 3, &mut random, &mut model)?;
        // The leader that copies the keys, or the one that it copies from.
        let victim = cluster.leader(if round % 2 == 0 { target } else { source.as_str() })?;
        cluster.kill(victim)?;
        let other = (victim + 1) % 3;
        wait::until("the other nodes lead", LIMIT, || {
            Ok((cluster.http(other).get_ok(QUEUES_PATH)?["stale"] != true).then_some(()))
        })?;
        write_randomly(&cluster, &calls, other, &mut random, &mut model)?;
        check_lookups(&cluster, other, &model)?;
        cluster.launch(victim)?;
        cluster.await_whole()?;
    }
    check_all(&cluster, &calls, 3, 2, &model)?;
    // Copies have new message ids.
    let http = cluster.http(0);
    for message in get(&http, "/v1/messages?topic=state&queue=0&offset=0&max=100")["items"]
        .as_array()
        .expect("a list")
    {
        if message["properties"]["TOMBSTONE"].is_null() {
            let id = message["message_id"].as_str().expect("an id");
            assert_eq!(&get(&http, &format!("/v1/messages?id={id}")), message);
        }
    }
    Ok(())
}

#[test]
fn many_writes_to_few_keys_leave_one_message_each_and_free_the_log() -> Result<()> {
    const KEYS: usize = 1_000;
    const ROUNDS: usize = 200;
    /// The values alone fill two log files, because the rest of a message is compressed.
    const VALUE_BYTES: usize = 360;
    let mut cluster = ONE_NODE.groups_per_node(2).start()?;
    let (http, mut model) = (cluster.http(0), KeyModel::default());
    compaction::create(&http, TOPIC, 1)?;
    let calls = Calls::start(&cluster)?;
    let keys: Vec<String> = (0..KEYS).map(key).collect();
    for round in 0..ROUNDS {
        // Early, so that the new Raft group still fills two log files.
        if round == 5 {
            move_elsewhere(&http, TOPIC, 0, LIMIT)?;
        } else if round == ROUNDS / 2 {
            cluster.kill(0)?;
            cluster.launch_all()?;
        }
        // The first key is written only once, so that a wide hole follows it.
        for keys in keys[usize::from(round > 0)..].chunks(250) {
            let values: Vec<String> = keys.iter().map(|key| filler::text((round, key), VALUE_BYTES)).collect();
            let batch = keys.iter().zip(&values);
            let batch: Vec<(&str, &str)> = batch.map(|(key, value)| (key.as_str(), value.as_str())).collect();
            wait::until("a batch is stored", LIMIT, || calls.send(TOPIC, Some(0), &batch))?;
            batch.iter().for_each(|(key, value)| model.set(key, Some(value)));
        }
    }
    await_compacted(&http, TOPIC, KEYS - 1)?;
    let mut client = cluster.client(0)?;
    let pulled = Replay::read(TOPIC, 1, |pull| client.call_idempotent(pull))?;
    for replay in [pulled, Replay::consume(&calls, TOPIC)?] {
        assert_eq!(replay.messages, KEYS);
        model.check_replay(&replay)?;
    }
    wait::until("the log is freed", LIMIT, || {
        let metrics = http.metrics()?;
        let (pending, first) = (
            metrics.sum("flotilla_compaction_pending_messages"),
            metrics.sum("flotilla_commitlog_min_offset"),
        );
        ensure!(pending == 0.0 && first >= f64::from(48 << 20), "{pending} {first}");
        Ok(Some(()))
    })?;
    let archived = http.metrics()?.sum("flotilla_archive_bytes");
    assert!(archived < KEYS as f64 * 1_000.0, "{archived}");
    check_lookups(&cluster, 0, &model)?;
    assert_eq!(http.get("/v1/messages?topic=state&queue=0&offset=1")?.0, 404);

    let (mut popper, mut offsets) = (Popper::over(cluster.client(0)?), BTreeSet::new());
    wait::until("all values are popped", LIMIT, || {
        let popped = popper.pop(&PopAsk::new(TOPIC, "poppers"))?;
        for message in &popped {
            assert!(message.offset - popped[0].offset < 1 << 16, "{popped:?}");
            offsets.insert(message.offset);
            popper.ack(message)?;
        }
        Ok((offsets.len() == KEYS).then_some(()))
    })?;
    assert_eq!(get(&http, "/v1/consumer-groups/poppers")["lag"], 0);
    Ok(())
}

#[test]
fn a_superseded_message_in_flight_counts_as_acknowledged() -> Result<()> {
    let cluster = ONE_NODE.start()?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    compaction::create(&http, TOPIC, 1)?;
    let mut write = |value| {
        expect(
            &client.call(write_request(TOPIC, "k", Some(value)))?,
            &[response::SUCCESS],
        )
    };
    let mut popper = Popper::over(cluster.client(0)?);
    let briefly = PopAsk {
        invisible: Duration::from_secs(1),
        ..PopAsk::new(TOPIC, "poppers")
    };
    write("old")?;
    wait::until("the old value is in flight", LIMIT, || Ok(popper.pop(&briefly)?.pop()))?;
    write("new")?;
    await_compacted(&http, TOPIC, 0)?;
    wait::until("nothing is in flight", LIMIT, || {
        for message in popper.pop(&PopAsk::new(TOPIC, "poppers"))? {
            assert_eq!(message.body, "new");
            popper.ack(&message)?;
        }
        Ok((client.consumer_offset("poppers", TOPIC, 0)? == Some(2)).then_some(()))
    })
}

#[test]
fn drained_raft_group_is_removed_without_resurrecting_deleted_keys() -> Result<()> {
    const QUEUES: u32 = 4;
    let mut cluster = Shape::of(4).controllers(1).start()?;
    let (http, mut model) = (cluster.http(0), KeyModel::default());
    compaction::create(&http, TOPIC, QUEUES)?;
    let calls = Calls::start(&cluster)?;
    assert_eq!(BTreeSet::from_iter(http.owners(TOPIC)?).len(), 4);
    let mut write = |numbers: std::ops::Range<usize>, value: Option<&str>| {
        for key in numbers.map(key) {
            model.write(&calls, TOPIC, &key, value)?;
        }
        anyhow::Ok(())
    };
    write(0..80, Some("before"))?;
    http.post_retrying("/v1/nodes/n4/evacuate", &json!({}))?;
    wait::until("n4 is empty", LIMIT, || {
        Ok((http.get_ok("/v1/nodes/n4")?["evacuated"] == true).then_some(()))
    })?;
    cluster.terminate(3)?;
    wait::until("n4 is removed", LIMIT, || {
        Ok((ask(&http, "DELETE", "/v1/nodes/n4", "").status == 200).then_some(()))
    })?;
    wait::until("a Raft group has lost its queue", LIMIT, || {
        Ok((BTreeSet::from_iter(http.owners(TOPIC)?).len() == 3).then_some(()))
    })?;
    // The values of these keys are in the old segment, and their tombstones in the new one.
    write(0..40, None)?;
    (0..3).try_for_each(|node| cluster.kill(node))?;
    (0..3).try_for_each(|node| cluster.launch(node))?;
    (0..3).try_for_each(|node| cluster.await_node(node))?;
    wait::until("the drained Raft group is removed", LIMIT, || {
        Ok(http.get_ok("/v1/groups")?["items"][3].is_null().then_some(()))
    })?;
    check_all(&cluster, &calls, 3, QUEUES, &model)
}

#[test]
fn a_link_copies_the_remaining_messages_and_compacts_the_copy() -> Result<()> {
    // Each is followed by a removed message, which makes more gaps than a queue records.
    const KEYS: usize = 270;
    let (source, target) = (Cluster::standalone_named("source")?, Cluster::standalone()?);
    let (mut there, mut here, mut model) = (source.client(0)?, target.client(0)?, KeyModel::default());
    // A stalled link must not miss a tombstone.
    let settings = json!({ "compaction": { "lag": "1s", "tombstones": "1h" } });
    source.http(0).put_ok("/v1/topics/state", &settings)?;
    let mut write = |numbers: std::ops::Range<usize>, value: Option<&str>| {
        for number in numbers {
            for (key, value) in [(key(number), value), ("hot".to_owned(), Some("hot"))] {
                expect(&there.call(write_request(TOPIC, &key, value))?, &[response::SUCCESS])?;
                model.set(&key, value);
            }
        }
        await_compacted(&source.http(0), TOPIC, KEYS)
    };
    write(0..KEYS, Some("first"))?;
    let link = json!({ "source": [source.name_servers()], "read_only": true });
    links::put(&target.http(0), &link)?;
    links::await_ends(&target.http(0), TOPIC, &[2 * KEYS as i64])?;
    write(0..10, None)?;
    write(5..15, Some("second"))?;
    links::await_ends(&target.http(0), TOPIC, &[2 * (KEYS as i64 + 20)])?;
    await_compacted(&target.http(0), TOPIC, KEYS)?;
    links::ensure_copied(&links::read(&mut there, TOPIC, 0)?, &links::read(&mut here, TOPIC, 0)?)?;
    assert_eq!(links::topic(&target.http(0), TOPIC)?["skipped_messages"], 0);
    check_lookups(&target, 0, &model)
}

#[test]
fn cli_manages_keys_and_rejects_invalid_input() -> Result<()> {
    let cluster = ONE_NODE.start()?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    let admin = |arguments: &str| format!("{} -o json {arguments}", cluster.admin_command(0));
    let run = |arguments: &str| serde_json::from_str::<Value>(&command::succeeds(&admin(arguments), ""));
    let topic = run("topics state --put --compact --tombstones 2h")?;
    assert_eq!(topic["compaction"], json!({ "lag": "10m", "tombstones": "2h" }));
    assert_eq!(topic["attributes"]["cleanup.policy"], "COMPACTION");
    assert_eq!(topic["queues"], 1);
    assert_eq!(run("keys state a/b --put hello")?["offset"], 0);
    assert_eq!(run("keys state a/b")?["body_base64"], "aGVsbG8=");
    assert_eq!(run("keys state a/b --delete")?["offset"], 1);
    command::fails(&admin("keys state a/b"), 1, &["404", "has no value"]);

    let keyless = client.call_idempotent(send_request(TOPIC, 0, "no key"))?;
    expect(&keyless, &[response::MESSAGE_ILLEGAL])?;
    assert!(keyless.remark.is_some_and(|remark| remark.contains("needs a key")));
    http.create_topic("plain", 1)?;
    for (status, method, path, body) in [
        (400, "POST", "/v1/topics/state/messages", r#"{"body":"no key"}"#),
        (
            400,
            "PUT",
            "/v1/topics/state/keys/k",
            r#"{"body":"x","keys":["other"]}"#,
        ),
        (404, "PUT", "/v1/topics/state/keys/k?queue=1", r#"{"body":"x"}"#),
        (404, "PUT", "/v1/topics/none/keys/k", r#"{"body":"x"}"#),
        (409, "DELETE", "/v1/topics/plain/keys/k", ""),
        (409, "PUT", "/v1/topics/plain", r#"{"compaction":{}}"#),
        (409, "PUT", "/v1/topics/state", r#"{"queues":2}"#),
        (409, "PUT", "/v1/topics/state", r#"{"retention":{"time":"1h"}}"#),
        (400, "PUT", "/v1/topics/state", r#"{"compaction":{"lag":"soon"}}"#),
    ] {
        let answer = ask(&http, method, path, body);
        assert!(is_problem(&answer, status, true), "{method} {path} {body}: {answer:?}");
    }

    for (policy, code) in [
        ("COMPACTION", response::SUCCESS),
        ("DELETE", response::INVALID_PARAMETER),
    ] {
        let put = topic_request("ctopic", 8, 6)
            .with_field("defaultTopic", "TBW102")
            .with_field("attributes", format!("+cleanup.policy={policy}").as_str());
        expect(&client.call_idempotent(put)?, &[code])?;
    }
    assert_eq!(get(&http, "/v1/topics/ctopic")["compaction"]["lag"], "10m");
    Ok(())
}
