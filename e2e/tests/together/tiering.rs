//! Tiered topics: reads answer as before, failures of the bucket stay visible and never fail a send, and objects are
//! deleted once neither a queue nor a restore point needs them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::calls::{CONSUMER_GROUP, Calls};
use flotilla_e2e::client::{Client, number, pull_request};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::grpc_clients::{Language, Program, long_timeout};
use flotilla_e2e::grpc_flows::address;
use flotilla_e2e::java::Java;
use flotilla_e2e::load_run::LoadRun;
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::requests::consumer_group_request;
use flotilla_e2e::storage::restore::RestorePoint;
use flotilla_e2e::storage::{self, BucketFault, S3Server, objects_in, tiering};
use flotilla_e2e::{command, filler, moves, verify, wait};
use serde_json::{Value, json};

mod last_copy;

const TOPIC: &str = "history";
const GROUP: &str = "auditors";
const LIMIT: Duration = Duration::from_secs(60);
const ONE_NODE: Shape = Shape::of(1).steady_leaders();

const QUEUES: u32 = 16;
/// With these, the topic holds 100 MiB.
const MESSAGES: i64 = 100;
const BODY_BYTES: usize = 64 << 10;
/// Starts the bodies in the first half of each queue.
const EARLY: &str = "an early message";

/// Starts an S3 server, and a cluster that tiers to it.
fn start(shape: Shape) -> Result<(S3Server, Cluster)> {
    let s3 = S3Server::start()?;
    let cluster = shape.start_with_environment(tiering::environment(s3.environment()))?;
    Ok((s3, cluster))
}

fn body(queue: u32, offset: i64) -> String {
    let start = if offset < MESSAGES / 2 { EARLY } else { "a late message" };
    filler::padded(&format!("{start} {queue} {offset} "), BODY_BYTES)
}

fn send(calls: &Calls, queue: u32, offset: i64) -> Result<()> {
    let (key, body) = (format!("key-{queue}-{offset}"), body(queue, offset));
    let stored = calls.send(TOPIC, Some(queue), &[(key.as_str(), body.as_str())])?;
    ensure!(stored == Some(offset), "{key} is at {stored:?}");
    Ok(())
}

/// Looks up some messages by offset, key, id and time.
fn lookups(cluster: &Cluster, calls: &Calls) -> Result<Vec<Value>> {
    let (http, mut client, mut found) = (cluster.http(0), cluster.client(0)?, Vec::new());
    for (queue, offset) in [(0, 0), (0, 49), (0, 50), (7, 23), (15, 99)] {
        let path = format!("/v1/messages?topic={TOPIC}");
        let message = http.get_ok(&format!("{path}&queue={queue}&offset={offset}"))?;
        let by_key = http.get_ok(&format!("{path}&key=key-{queue}-{offset}"))?;
        ensure!(by_key["items"] == json!([message]), "by key: {queue} {offset}");
        let id = message["message_id"].as_str().context("an id")?;
        ensure!(http.get_ok(&format!("{path}&id={id}"))? == message, "by id: {id}");
        let time = message["stored_at"].as_i64().context("a time")?;
        for (time, boundary) in [
            (time, "LOWER"),
            (time + 1, "LOWER"),
            (time, "UPPER"),
            (time - 1, "UPPER"),
        ] {
            let search = RemotingCommand::request(request::SEARCH_OFFSET_BY_TIMESTAMP)
                .with_field("topic", TOPIC)
                .with_field("queueId", i64::from(queue))
                .with_field("timestamp", time)
                .with_field("boundaryType", boundary);
            found.push(json!(number(&client.call_idempotent(search)?, "offset")?));
        }
        let (read, details) = calls.find(TOPIC, queue, offset)?;
        ensure!(read == body(queue, offset), "another message at {queue} {offset}");
        found.push(json!([id, time, message["keys"], details]));
    }
    Ok(found)
}

fn replay(client: &mut Client, queue: u32) -> Result<()> {
    let mut next = 0;
    wait::until("the queue is read", LIMIT, || {
        for (offset, read) in client.pull(TOPIC, queue, next)? {
            assert!(
                offset == next && read == body(queue, next),
                "{queue} {offset} for {next}"
            );
            next += 1;
        }
        Ok((next == MESSAGES).then_some(()))
    })
}

/// Sends the first message of a queue back, and checks that it becomes a dead letter.
fn send_back(client: &mut Client, calls: &Calls, queue: u32) -> Result<()> {
    client.call_ok(consumer_group_request(CONSUMER_GROUP, json!({})))?;
    let dead = wait::until("a dead letter", LIMIT, || {
        calls.send_back(TOPIC, queue, 0)?;
        Ok(client.pull(&format!("%DLQ%{CONSUMER_GROUP}"), 0, 0)?.pop())
    })?;
    ensure!(dead.1 == body(queue, 0), "another message was sent back");
    Ok(())
}

fn has_text(directory: &Path, text: &str) -> bool {
    objects_in(directory).iter().any(|name| {
        let bytes = fs::read(directory.join(name)).unwrap_or_default();
        bytes.windows(text.len()).any(|window| window == text.as_bytes())
    })
}

/// Waits until the log of `g1` starts beyond so many MiB.
fn await_log_trimmed(cluster: &Cluster, what: &str, mib: u64) -> Result<()> {
    wait::until(what, LIMIT, || {
        let log = &cluster.http(0).get_ok("/v1/groups/g1")?["commitlog"];
        ensure!(log["min_offset"].as_u64() > Some(mib << 20), "{log}");
        Ok(Some(()))
    })
}

fn await_no_objects(s3: &S3Server) -> Result<()> {
    wait::until("the objects are deleted", LIMIT, || {
        let left = tiering::objects(&s3.directory());
        ensure!(left.is_empty(), "{left:?}");
        Ok(Some(()))
    })
}

/// Creates the topic with one queue, and moves 10 messages to the bucket.
fn tier_some(cluster: &Cluster) -> Result<Vec<(i64, String)>> {
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    http.create_topic(TOPIC, 1)?;
    client.fill(TOPIC, 1, GROUP, 10, "old")?;
    let sent = client.pull(TOPIC, 0, 0)?;
    // Otherwise the messages could fall into two objects.
    std::thread::sleep(Duration::from_millis(1_100));
    tiering::enable(&http, TOPIC)?;
    tiering::await_tiered(&http, TOPIC)?;
    Ok(sent)
}

fn first_messages(cluster: &Cluster) -> Result<Vec<(i64, String)>> {
    wait::until("the first messages", LIMIT, || {
        Ok(Some(cluster.client(0)?.pull(TOPIC, 0, 0)?).filter(|pulled| !pulled.is_empty()))
    })
}

#[test]
fn tiering_preserves_read_results_and_new_replica_copies_no_tiered_message() -> Result<()> {
    let (s3, mut cluster) = start(Shape::of(3).controllers(1))?;
    moves::topic_in(&cluster.http(0), TOPIC, QUEUES, "g1")?;
    let calls = Calls::start(&cluster)?;
    for offset in 0..MESSAGES {
        if offset == MESSAGES / 2 {
            moves::complete(&cluster.http(0), TOPIC, 0, "g2", LIMIT)?;
        }
        (0..QUEUES).try_for_each(|queue| send(&calls, queue, offset))?;
    }
    let before = lookups(&cluster, &calls)?;

    s3.set_fault(BucketFault::Busy { every: 3 });
    tiering::enable(&cluster.http(0), TOPIC)?;
    for objects in [1, 2] {
        wait::until("an upload", LIMIT, || {
            Ok((tiering::objects(&s3.directory()).len() >= objects).then_some(()))
        })?;
        let leader = cluster.leader("g1")?;
        cluster.kill(leader)?;
        cluster.launch(leader)?;
        cluster.await_ready()?;
    }
    tiering::await_tiered(&cluster.http(0), TOPIC)?;
    assert!(s3.faults_injected() > 0);
    cluster.await_alike(LIMIT)?;

    let (mut client, fetched) = (cluster.client(0)?, s3.range_bytes());
    replay(&mut client, 5)?;
    // Compression saves a quarter of each body.
    let (fetched, bytes) = (s3.range_bytes() - fetched, MESSAGES as u64 * BODY_BYTES as u64 * 3 / 4);
    assert!(
        (bytes..=bytes * 3 / 2).contains(&fetched),
        "{fetched} bytes for {bytes}"
    );
    replay(&mut client, 0)?;
    let after = wait::until("the lookups", LIMIT, || lookups(&cluster, &calls).map(Some))?;
    assert_eq!(after, before);
    send_back(&mut client, &calls, 3)?;
    drop(calls);
    let (mut popper, mut ask) = (Popper::over(client), PopAsk::new(TOPIC, "poppers"));
    ask.queue = 9;
    let popped = wait::until("a pop", LIMIT, || Ok(popper.pop(&ask)?.into_iter().next()))?;
    assert!(popped.offset == 0 && popped.body == body(9, 0), "{}", popped.offset);
    popper.ack(&popped)?;

    cluster.await_preferred_leaders()?;
    await_log_trimmed(&cluster, "the leader has removed its first two log files", 60)?;
    let follower = (cluster.leader("g1")? + 1) % 3;
    cluster.kill(follower)?;
    cluster.wipe(follower)?;
    cluster.launch(follower)?;
    cluster.await_whole()?;
    cluster.await_alike(LIMIT)?;
    replay(&mut cluster.client(follower)?, 11)?;
    let replica = cluster.replica_directory(follower, "g1");
    assert!(replica.is_dir());
    for queue in [0, 15] {
        assert!(
            !has_text(&replica, &format!("{EARLY} {queue} ")),
            "queue {queue} was copied"
        );
    }
    Ok(())
}

#[test]
fn tiering_moves_and_kills_are_transparent_to_official_clients() -> Result<()> {
    let (s3, mut cluster) = start(Shape::of(3).controllers(1))?;
    let java = Java::build("5.3.3")?;
    moves::topic_in(&cluster.http(0), TOPIC, 4, "g1")?;
    tiering::enable(&cluster.http(0), TOPIC)?;
    s3.set_fault(BucketFault::LostResponses { every: 4 });
    let mut run = LoadRun::start(&cluster, &java, TOPIC, 4, &[])?;
    for (queue, group) in [(0, "g2"), (0, "g1")] {
        run.load.await_more_acks(500, LIMIT)?;
        moves::complete(&cluster.http(0), TOPIC, queue, group, LIMIT)?;
        let leader = cluster.leader(group)?;
        cluster.kill(leader)?;
        cluster.launch(leader)?;
        cluster.await_ready()?;
    }
    run.load.await_more_acks(500, LIMIT)?;
    run.load.stop_sending(LIMIT)?;
    tiering::await_tiered(&cluster.http(0), TOPIC)?;
    // A consumer of another group starts at the first message, and so reads everything from the bucket.
    let fetched = s3.range_bytes();
    run.join(&cluster, &java, &[("group", GROUP), ("ordered", "0"), ("plain", "0")])?;
    let acked = run.load.state().acked;
    wait::until("the second group has everything", LIMIT, || {
        Ok((run.others[0].state().received >= acked).then_some(()))
    })?;
    assert!(s3.range_bytes() > fetched);
    verify::history(&run.finish(&cluster)?);

    let home = cluster.folder().join("grpc");
    let grpc = Program::install(Language::Java)?.start_for_failover(&home, &address(&cluster, 0), None)?;
    grpc.tell(&format!("send as=sender topic={TOPIC} count=100 {}", long_timeout()))?;
    grpc.await_told("sender", "done", 1, LIMIT)?;
    assert_eq!(grpc.told("sender", "sent ").len(), 100);
    tiering::await_tiered(&cluster.http(0), TOPIC)?;
    let queues = cluster.client(0)?.dump(TOPIC, 4)?.0.into_values();
    let stored: BTreeSet<String> = queues.flat_map(|queue| queue.messages).map(|(_, body)| body).collect();
    assert!((0..100).all(|number| stored.contains(&format!("sender-{number}"))));
    // A gRPC client cannot ask for the start, and a new consumer group would skip the tiered messages.
    let (http, group) = (cluster.http(0), "/v1/consumer-groups/readers");
    http.put_retrying(group, &json!({}))?;
    http.post_ok(&format!("{group}/reset"), &json!({ "topic": TOPIC, "timestamp": 0 }))?;
    // This empties the caches.
    cluster.kill_all()?;
    cluster.launch_all()?;
    cluster.await_whole()?;
    let fetched = s3.range_bytes();
    grpc.tell(&format!(
        "push as=reader topic={TOPIC} group=readers {}",
        long_timeout()
    ))?;
    grpc.await_told("reader", "ready", 1, LIMIT)?;
    wait::until("the gRPC consumer has everything", LIMIT, || {
        let got: BTreeSet<String> = grpc.got("reader").into_iter().map(|got| got.body).collect();
        ensure!(got == stored, "{} of {}", got.len(), stored.len());
        Ok(Some(()))
    })?;
    assert!(s3.range_bytes() > fetched);
    Ok(())
}

#[test]
fn no_send_fails_while_the_bucket_is_down_and_a_deleted_topic_leaves_no_object() -> Result<()> {
    let (s3, mut cluster) = start(ONE_NODE.groups_per_node(2))?;
    let mut sent = tier_some(&cluster)?;
    let (http, calls) = (cluster.http(0), Calls::start(&cluster)?);
    s3.set_fault(BucketFault::Down);
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(20) || sent.len() < 30 {
        let body = format!("sent after {:?}", begin.elapsed());
        let offset = calls.send(TOPIC, Some(0), &[("key", body.as_str())])?;
        sent.push((offset.context("the outcome of a send is unknown")?, body));
        if sent.len() == 20 {
            moves::move_elsewhere(&http, TOPIC, 0, LIMIT)?;
        }
        // Spreads a few hundred sends over the outage. Unpaced, the backlog to upload and compare below would grow with
        // the speed of the machine.
        std::thread::sleep(Duration::from_millis(50));
    }
    cluster.kill(0)?;
    cluster.launch_all()?;
    let mut client = cluster.client(0)?;
    assert_eq!(client.pull(TOPIC, 0, 10)?.first(), sent.get(10), "it is still local");
    wait::until("the metrics show the backlog", LIMIT, || {
        let metrics = http.metrics()?;
        let gauges = ["flotilla_tiering_lag_seconds", "flotilla_storage_pending_bytes"];
        Ok(gauges.iter().all(|name| metrics.sum(name) > 0.0).then_some(()))
    })?;
    s3.set_fault(BucketFault::LostResponses { every: 2 });
    tiering::await_tiered(&http, TOPIC)?;
    assert_eq!(client.dump(TOPIC, 1)?.0[&0].messages, sent);
    s3.set_fault(BucketFault::None);
    wait::until("the storage shows the bytes", LIMIT, || {
        Ok((http.get_ok("/v1/storage")?["tiered_bytes"].as_u64() > Some(0)).then_some(()))
    })?;
    cluster.http(0).delete_topic(TOPIC)?;
    await_no_objects(&s3)
}

#[test]
fn damaged_or_missing_object_returns_an_error_with_the_affected_offsets() -> Result<()> {
    let (s3, cluster) = start(ONE_NODE)?;
    let sent = tier_some(&cluster)?;
    let path = s3.directory().join(&tiering::objects(&s3.directory())[0]);
    let intact = fs::read(&path)?;
    let mut damaged = intact.clone();
    damaged[20] ^= 1;
    let mut client = cluster.client(0)?;
    let mut fails_with = |reason: &str| {
        let answer = wait::until("an answer of the bucket", LIMIT, || {
            let answer = client.call(pull_request(TOPIC, 0, 3, Duration::ZERO))?;
            Ok(Some(answer).filter(|answer| answer.code != response::PULL_RETRY_IMMEDIATELY))
        })?;
        let remark = answer.remark.unwrap_or_default();
        let is_named = remark.contains("offsets 0 to 9 of queue 0") && remark.contains(reason);
        ensure!(answer.code == response::SYSTEM_ERROR && is_named, "{remark}");
        anyhow::Ok(())
    };
    fs::write(&path, damaged)?;
    fails_with("damaged")?;
    fs::remove_file(&path)?;
    fails_with("does not exist")?;

    fs::write(&path, intact)?;
    s3.set_fault(BucketFault::Delay(LIMIT));
    let answer = client.call(pull_request(TOPIC, 0, 3, Duration::ZERO))?;
    let nothing_yet = (response::PULL_RETRY_IMMEDIATELY, 3);
    assert_eq!((answer.code, number(&answer, "nextBeginOffset")?), nothing_yet);
    s3.set_fault(BucketFault::None);
    assert_eq!(first_messages(&cluster)?, sent);
    Ok(())
}

#[test]
fn restore_point_pins_objects_and_restored_cluster_deletes_them_only_after_adoption() -> Result<()> {
    let s3 = S3Server::start()?;
    let without_backup = tiering::environment(s3.environment());
    let with_backup = storage::with(without_backup.clone(), &[("FLOTILLA_BACKUP_ENABLED", "true")]);
    let original = ONE_NODE.start_with_environment(with_backup)?;
    let sent = tier_some(&original)?;
    let objects = tiering::objects(&s3.directory());
    let point = RestorePoint::take(&original.http(0))?;
    original.http(0).delete_topic(TOPIC)?;
    wait::until("the objects are listed as unused", LIMIT, || {
        let all = objects_in(&s3.directory());
        Ok(all.iter().any(|name| name.contains("/unused/")).then_some(()))
    })?;
    // Several sweeps, and more than the delete delay.
    let deletion = Duration::from_secs(8);
    std::thread::sleep(deletion);
    drop(original);

    let restored = point.restore(ONE_NODE, without_backup)?;
    assert_eq!(first_messages(&restored)?, sent);
    let admin = restored.admin_command(0);
    command::succeeds_with_progress(&format!("{admin} restore --finish"), "");
    restored.http(0).delete_topic(TOPIC)?;
    std::thread::sleep(deletion);
    assert_eq!(tiering::objects(&s3.directory()), objects);
    let unrelated = format!("{admin} storage --adopt {}", "0".repeat(32));
    command::fails(&unrelated, 1, &["can adopt only"]);
    let adopt = format!("{admin} storage --adopt {}", point.cluster_id);
    let (directory, _) = objects[0].split_once("/tiered/").context("a directory")?;
    let owner = s3.directory().join(directory).join("owner");
    fs::write(&owner, format!("adopted by {}\n", "1".repeat(32)))?;
    command::fails(&adopt, 1, &["has adopted"]);
    fs::remove_file(&owner)?;
    command::succeeds(&adopt, "");
    await_no_objects(&s3)
}

#[test]
fn a_shorter_retention_removes_tiered_messages_and_their_objects() -> Result<()> {
    let (s3, cluster) = start(ONE_NODE)?;
    tier_some(&cluster)?;
    let admin = cluster.admin_command(0);
    command::succeeds(&format!("{admin} topics {TOPIC} --put --retention 2s"), "");
    let topic = cluster.http(0).get_ok(&format!("/v1/topics/{TOPIC}"))?;
    assert_eq!(topic["retention"], json!({ "time": "2s", "local": "1s" }));
    await_no_objects(&s3)?;
    assert_eq!(cluster.client(0)?.min_offset(TOPIC, 0)?, 10);
    Ok(())
}

#[test]
fn messages_too_few_for_an_object_are_archived_and_size_limit_keeps_those_that_fit() -> Result<()> {
    const MIB: usize = 1 << 20;
    let s3 = S3Server::start()?;
    let four_mib = [("FLOTILLA_STORAGE_OBJECT_BYTES_MIN", "4194304")];
    let cluster = ONE_NODE.start_with_environment(storage::with(tiering::environment(s3.environment()), &four_mib))?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    let fill = |client: &mut Client, topic: &str, mib: usize| {
        let end = client.max_offset(topic, 0)?;
        (0..mib).try_for_each(|number| client.send(topic, 0, &filler::text((end, number), MIB)).map(drop))
    };
    for topic in [TOPIC, "idle", "last"] {
        moves::topic_in(&http, topic, 1, "g1")?;
        tiering::enable(&http, topic)?;
    }
    for topic in [TOPIC, "idle"] {
        fill(&mut client, topic, 4)?;
        tiering::await_tiered(&http, topic)?;
        fill(&mut client, topic, 3)?;
    }
    let sent = client.dump(TOPIC, 1)?;
    // The log then has 18 MiB, which is less than `log.file_bytes`.
    fill(&mut client, "last", 4)?;
    await_log_trimmed(&cluster, "the first log file is removed", 14)?;
    assert!(http.metrics()?.sum("flotilla_archive_bytes") > 0.0);
    assert!(client.dump(TOPIC, 1)? == sent, "the archived messages differ");
    fill(&mut client, TOPIC, 1)?;
    tiering::await_tiered(&http, TOPIC)?;
    fill(&mut client, TOPIC, 4)?;
    tiering::await_tiered(&http, TOPIC)?;

    // Of three objects, the last and half of the second fit.
    let limit = json!({ "retention": { "local": "1s", "bytes": 6 * MIB } });
    http.update_topic(TOPIC, &limit)?;
    wait::until("the first object expires", LIMIT, || {
        Ok((client.min_offset(TOPIC, 0)? > 0).then_some(()))
    })?;
    let kept = &client.dump(TOPIC, 1)?.0[&0].messages;
    assert_eq!((kept[0].0, kept.len()), (4, 8));
    assert!(kept[..3] == sent.0[&0].messages[4..], "the tiered messages differ");
    Ok(())
}

#[test]
fn tiering_without_storage_is_refused_with_the_reason() -> Result<()> {
    let cluster = ONE_NODE.start()?;
    let put = format!("{} topics {TOPIC} --put", cluster.admin_command(0));
    command::fails(&format!("{put} --local-retention 24h"), 1, &["storage.url"]);
    command::fails(&format!("{put} --local-retention soon"), 1, &["retention.local"]);
    Ok(())
}
