//! The bucket holds the only copy of a tiered message, so nothing relies on it without proof, and a loss is reported.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Result, ensure};
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::committed_request;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::light_queues::received;
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::storage::restore::{self, RestorePoint};
use flotilla_e2e::storage::{self, BucketFault, Moto, S3Server, objects_in, tiering};
use flotilla_e2e::{command, links, packages, wait};
use serde_json::json;

use super::{LIMIT, ONE_NODE, TOPIC, first_messages, start, tier_some};

fn admin(cluster: &Cluster, arguments: &str) -> String {
    format!("{} {arguments}", cluster.admin_command(0))
}

/// Returns the results of all processes as text.
fn check(cluster: &Cluster) -> Result<String> {
    let (_, results) = cluster.http(0).post_retrying("/v1/storage/check", &json!({}))?;
    Ok(results.to_string())
}

fn with_backup(s3: &S3Server) -> Result<Cluster> {
    let enabled = [("FLOTILLA_BACKUP_ENABLED", "true")];
    ONE_NODE.start_with_environment(storage::with(tiering::environment(s3.environment()), &enabled))
}

#[test]
fn uploads_corrupted_in_transit_are_retried() -> Result<()> {
    let s3 = S3Server::start()?;
    s3.set_fault(BucketFault::Corrupts { every: 2 });
    let original = with_backup(&s3)?;
    let sent = tier_some(&original)?;
    let point = RestorePoint::take(&original.http(0))?;
    drop(original);
    assert!(s3.faults_injected() > 3);
    let restored = point.restore(ONE_NODE, tiering::environment(s3.environment()))?;
    assert_eq!(first_messages(&restored)?, sent);
    Ok(())
}

#[test]
fn moto_passes_storage_check_and_new_consumer_group_skips_tiered_messages() -> Result<()> {
    let moto = Moto::start()?;
    let cluster = ONE_NODE.start_with_environment(tiering::environment(moto.environment()))?;
    let sent = tier_some(&cluster)?;
    assert_eq!(first_messages(&cluster)?, sent);
    command::succeeds(&admin(&cluster, "storage --check"), "");
    let (mut client, mut by_default) = (cluster.client(0)?, committed_request("new", TOPIC, 0));
    by_default.fields.set("setZeroIfNotFound", "true");
    assert_eq!(client.call_idempotent(by_default)?.code, response::QUERY_NOT_FOUND);
    let (mut popper, mut ask) = (Popper::over(client), PopAsk::new(TOPIC, "new"));
    (ask.from_first, ask.poll) = (false, Duration::ZERO);
    assert!(popper.pop(&ask)?.is_empty());
    let end = cluster.client(0)?.consumer_offset("new", TOPIC, 0)?;
    assert_eq!(end, Some(sent.len() as i64));

    let http = cluster.http(0);
    http.update_topic(TOPIC, &json!({ "queues": 2 }))?;
    cluster.client(0)?.send(TOPIC, 1, "in the added queue")?;
    tiering::await_tiered(&http, TOPIC)?;
    let popped = wait::until("a message", LIMIT, || Ok(popper.pop(&ask)?.pop()))?;
    assert_eq!(popped.body, "in the added queue");
    Ok(())
}

#[test]
fn empty_mount_point_is_not_mistaken_for_the_bucket() -> Result<()> {
    let volumes = tempfile::tempdir()?;
    let [mount_point, elsewhere] = ["bucket", "elsewhere"].map(|name| volumes.path().join(name));
    let mut cluster =
        ONE_NODE.start_with_environment(tiering::environment(storage::directory_environment(&mount_point)))?;
    let cluster_id = storage::await_state(&cluster.http(0), "ok")?;
    cluster.kill_all()?;
    fs::rename(&mount_point, elsewhere)?;
    fs::create_dir(&mount_point)?;
    cluster.launch_all()?;
    cluster.await_whole()?;
    wait::until("the controller misses the directory", LIMIT, || {
        let storage = cluster.http(0).get_ok("/v1/storage")?;
        ensure!(storage["error"].to_string().contains("mount its volume"), "{storage}");
        Ok(Some(()))
    })?;
    assert_eq!(objects_in(&mount_point), [""; 0]);
    fs::create_dir(mount_point.join(cluster_id))?;
    storage::await_state(&cluster.http(0), "ok").map(drop)
}

#[test]
fn missing_and_archived_objects_are_reported_until_all_are_readable() -> Result<()> {
    let (s3, cluster) = start(ONE_NODE)?;
    tier_some(&cluster)?;
    let oldest = tiering::objects(&s3.directory());
    cluster.client(0)?.send(TOPIC, 0, "newer")?;
    tiering::await_tiered(&cluster.http(0), TOPIC)?;
    let mut newer = tiering::objects(&s3.directory());
    newer.retain(|name| !oldest.contains(name));
    let [object, aside] = [&oldest[0], "aside"].map(|name| s3.directory().join(name));
    fs::rename(&object, &aside)?;
    s3.archive(&newer);
    let await_named = |names: &[String]| {
        wait::until("the object is named", LIMIT, || {
            let found = check(&cluster)?;
            ensure!(names.iter().any(|name| found.contains(name)), "{found}");
            Ok(Some(()))
        })
    };
    await_named(&oldest)?;
    fs::rename(&aside, &object)?;
    await_named(&newer)
}

#[test]
fn a_missing_object_is_reported_everywhere_and_stops_a_restore() -> Result<()> {
    let s3 = S3Server::start()?;
    let original = with_backup(&s3)?;
    tier_some(&original)?;
    let object = tiering::objects(&s3.directory()).remove(0);
    fs::remove_file(s3.directory().join(&object))?;
    assert!(check(&original)?.contains(&object));
    let http = original.http(0);
    storage::await_state(&http, "unreachable")?;
    assert_eq!(http.metrics()?.sum("flotilla_tiered_topics_incomplete"), 1.0);
    let point = RestorePoint::take(&http)?;
    drop(original);

    let mut restored = point.configure(ONE_NODE, tiering::environment(s3.environment()))?;
    restored.launch_stopped()?;
    let status = restore::await_status(&restored, "the restore stops", |status| status["stopped"] == true)?;
    assert!(status["error"].to_string().contains(&object), "{status}");
    assert_eq!(restored.http(0).post_retrying("/v1/restore/finish", &json!({}))?.0, 409);
    command::succeeds_with_progress(&admin(&restored, "restore --finish --force"), "");
    Ok(())
}

#[test]
fn a_drill_adopts_the_directory_of_a_running_cluster_only_by_force() -> Result<()> {
    let s3 = S3Server::start()?;
    let original = ONE_NODE.start_with_environment(s3.environment())?;
    let point = RestorePoint::take(&original.http(0))?;
    let drill = point.restore(ONE_NODE, s3.environment())?;
    let adopt = admin(&drill, &format!("storage --adopt {}", point.cluster_id));
    command::fails(&adopt, 1, &["still runs", "force"]);
    storage::await_state(&original.http(0), "ok")?;
    command::succeeds(&format!("{adopt} --force"), "");
    storage::await_state(&original.http(0), "conflict").map(drop)
}

#[test]
fn truncated_listings_fail_storage_check_and_restore_requires_an_explicit_point() -> Result<()> {
    let s3 = S3Server::start()?;
    let original = ONE_NODE.start_with_environment(s3.environment())?;
    let take = || RestorePoint::take(&original.http(0));
    let (_, point) = (take()?, take()?);
    drop(original);
    s3.set_fault(BucketFault::TruncatedListings);
    let restored = point.restore(ONE_NODE, tiering::environment(s3.environment()))?;
    assert_eq!(check(&restored)?.matches("continuation token").count(), 2);
    drop(restored);

    let mut latest = point.selected_by("latest").configure(ONE_NODE, s3.environment())?;
    let controller = &mut latest.controllers_mut()[0];
    controller.launch()?;
    let exit = wait::until("the controller exits", LIMIT, || controller.ended())?;
    let log = controller.logged()?;
    assert!(!exit.success() && log.contains("continuation token"), "{exit}: {log}");
    Ok(())
}

#[test]
fn backup_does_not_depend_on_undeletable_archived_objects() -> Result<()> {
    let s3 = S3Server::start()?;
    let short = [
        ("FLOTILLA_STORAGE_DELETE_DELAY", "3s"),
        ("FLOTILLA_BACKUP_RETENTION", "2s"),
    ];
    let original = ONE_NODE.start_with_environment(storage::with(s3.environment(), &short))?;
    let http = original.http(0);
    http.create_topic(TOPIC, 1)?;
    original.client(0)?.send(TOPIC, 0, "kept")?;
    let archived = RestorePoint::take(&http)?;
    let mut old = objects_in(&s3.directory());
    old.retain(|name| name.contains("/backup/"));
    s3.archive(&old);
    let point = wait::until("the Raft group is backed up anew", LIMIT, || {
        let mut objects = objects_in(&s3.directory());
        objects.retain(|name| name.contains("/backup/state/") && !old.contains(name));
        let point = RestorePoint::take(&http)?;
        ensure!(!objects.is_empty(), "there is no new checkpoint");
        Ok(Some(point))
    })?;
    let exists = |point: &RestorePoint| {
        objects_in(&s3.directory())
            .iter()
            .any(|name| name.ends_with(&point.point))
    };
    let point = wait::until(
        "a restore point expires although an older one cannot be deleted",
        LIMIT,
        || {
            let newest = RestorePoint::take(&http)?;
            Ok((!exists(&point)).then_some(newest))
        },
    )?;
    assert!(exists(&archived));
    drop(original);
    let restored = point.restore(ONE_NODE, s3.environment())?;
    assert_eq!(first_messages(&restored)?, [(0, "kept".to_owned())]);
    Ok(())
}

#[test]
fn a_hung_mount_stops_neither_other_topics_nor_a_shutdown() -> Result<()> {
    let bucket = tempfile::tempdir()?;
    let mut cluster =
        ONE_NODE.start_with_environment(tiering::environment(storage::directory_environment(bucket.path())))?;
    tier_some(&cluster)?;
    // Opening a pipe blocks like a hung mount. The restart empties the cache.
    cluster.kill(0)?;
    for name in tiering::objects(bucket.path()) {
        let object = bucket.path().join(name);
        fs::remove_file(&object)?;
        packages::run(Command::new("mkfifo").arg(object))?;
    }
    cluster.launch(0)?;
    cluster.await_whole()?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    let begin = Instant::now();
    let (status, problem) = http.get(&format!("/v1/messages?topic={TOPIC}&queue=0&offset=0"))?;
    assert!(status >= 500, "{problem}");
    assert!(begin.elapsed().as_secs() >= 1, "the read did not hang: {problem}");

    http.create_topic("plain", 1)?;
    client.send("plain", 0, "local")?;
    let mut popper = Popper::over(client);
    let popped = wait::until("a message", LIMIT, || Ok(popper.pop(&PopAsk::new("plain", "g"))?.pop()))?;
    assert_eq!(popped.body, "local");
    assert!(http.metrics()?.sum("flotilla_tiered_bytes") > 0.0);
    cluster.terminate(0)
}

#[test]
fn query_by_key_reports_unsearched_messages() -> Result<()> {
    let (s3, cluster) = start(ONE_NODE)?;
    let (http, topic) = (cluster.http(0), format!("/v1/topics/{TOPIC}"));
    let send = |key: &str| http.post_retrying(&format!("{topic}/messages"), &json!({ "body": "x", "keys": [key] }));
    let query = |rest: &str| http.get(&format!("/v1/messages?topic={TOPIC}&key={rest}"));
    http.put_retrying(&topic, &json!({ "queues": 1, "retention": { "local": "1ms" } }))?;
    send("old")?;
    wait::until("more objects than a query searches", LIMIT, || {
        for _ in 0..20 {
            send("other")?;
        }
        Ok((tiering::objects(&s3.directory()).len() > 70).then_some(()))
    })?;
    tiering::await_tiered(&http, TOPIC)?;
    http.put_retrying(&topic, &json!({ "retention": {} }))?;
    send("local")?;

    s3.set_fault(BucketFault::Down);
    assert_eq!(query("old")?.0, 500);
    let (_, local) = query("local")?;
    assert!(local["items"][0].is_object() && local["truncated"] == true, "{local}");
    s3.set_fault(BucketFault::None);
    wait::until("the bucket is searched", LIMIT, || {
        let (newest, oldest) = (query("old")?.1, query("old&since=1")?.1);
        ensure!(newest["items"] == json!([]) && newest["truncated"] == true, "{newest}");
        ensure!(oldest["items"][0]["offset"] == 0, "{oldest}");
        Ok(Some(()))
    })
}

#[test]
fn tiered_message_awaiting_retry_does_not_block_local_messages_during_outage() -> Result<()> {
    let (s3, cluster) = start(ONE_NODE)?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    http.create_topic(TOPIC, 1)?;
    client.send(TOPIC, 0, "tiered")?;
    let receive = |invisible: &str, body: &str| {
        let (path, wanted) = (
            format!("/v1/topics/{TOPIC}/receive"),
            json!({ "group": "g", "invisible": invisible }),
        );
        wait::until(body, LIMIT, || {
            Ok(received(&http.post_retrying(&path, &wanted)?.1)?
                .0
                .pop()
                .filter(|got| got == body))
        })
    };
    receive("1s", "tiered")?;
    tiering::enable(&http, TOPIC)?;
    tiering::await_tiered(&http, TOPIC)?;
    s3.set_fault(BucketFault::Down);
    // Until the failure is known, a read of the bucket only counts as slow.
    wait::until("the retry fails", LIMIT, || {
        let (status, _) = http.post(&format!("/v1/topics/{TOPIC}/receive"), &json!({ "group": "g" }))?;
        Ok((status == 500).then_some(()))
    })?;
    client.send(TOPIC, 0, "local")?;
    receive("1s", "local")?;
    receive("1h", "local")?;
    s3.set_fault(BucketFault::None);
    receive("1h", "tiered").map(drop)
}

#[test]
fn a_link_copies_new_messages_while_the_bucket_of_its_source_is_down() -> Result<()> {
    let (s3, source) = start(ONE_NODE)?;
    let target = Cluster::standalone_named("target")?;
    let (http, mut client) = (source.http(0), source.client(0)?);
    http.create_topic(TOPIC, 1)?;
    links::put(&target.http(0), &json!({ "source": [source.name_servers()] }))?;
    // A mirror that has to reconnect does need the bucket, so a stall of the machine takes another attempt.
    wait::until("a message is copied during an outage", LIMIT, || {
        s3.set_fault(BucketFault::None);
        let old = client.send(TOPIC, 0, "tiered")?;
        links::await_ends(&target.http(0), TOPIC, &[old + 1])?;
        tiering::enable(&http, TOPIC)?;
        tiering::await_tiered(&http, TOPIC)?;
        s3.set_fault(BucketFault::Down);
        let new = client.send(TOPIC, 0, "local")?;
        // One look per attempt: a mirror that waits for the bucket would outlast any wait.
        thread::sleep(Duration::from_secs(2));
        Ok((target.client(0)?.max_offset(TOPIC, 0)? > new).then_some(()))
    })
}

#[test]
fn query_by_tag_and_reset_by_time_report_unavailable_tiered_messages() -> Result<()> {
    let (s3, mut cluster) = start(ONE_NODE)?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    http.create_topic(TOPIC, 1)?;
    client.send(TOPIC, 0, "first")?;
    let first = links::read(&mut client, TOPIC, 0)?[0].store_timestamp;
    wait::until("a later message", LIMIT, || {
        client.send(TOPIC, 0, "later")?;
        Ok(links::read(&mut client, TOPIC, 0)?
            .pop()
            .filter(|last| last.store_timestamp > first))
    })?;
    http.update_topic(TOPIC, &json!({ "retention": { "local": "1ms" } }))?;
    http.put_retrying("/v1/consumer-groups/readers", &json!({}))?;
    tiering::await_tiered(&http, TOPIC)?;
    let mut by_tag = RemotingCommand::request(request::QUERY_MESSAGE).with_field("endTimestamp", i64::MAX);
    for (name, value) in [
        ("topic", TOPIC),
        ("key", "tag"),
        ("maxNum", "1"),
        ("beginTimestamp", "0"),
        ("indexType", "T"),
    ] {
        by_tag.fields.push(name, value);
    }
    let remark = client.call_idempotent(by_tag)?.remark.unwrap_or_default();
    assert!(remark.contains("not all tiered messages"), "{remark}");

    s3.set_fault(BucketFault::Down);
    links::restart_leader(&mut cluster, TOPIC)?;
    let reset = json!({ "topic": TOPIC, "timestamp": first + 1 });
    let (status, problem) = cluster.http(0).post("/v1/consumer-groups/readers/reset", &reset)?;
    assert!(status >= 500, "{problem}");
    Ok(())
}
