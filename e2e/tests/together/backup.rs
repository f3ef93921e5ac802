//! Tests the continuous backup: outages of the bucket, crashes during uploads, expiry, and the commands. `restore.rs`
//! tests what a restore point holds.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::history::Dump;
use flotilla_e2e::http::Http;
use flotilla_e2e::java::Java;
use flotilla_e2e::load_run::LoadRun;
use flotilla_e2e::storage::restore::RestorePoint;
use flotilla_e2e::storage::{self, BucketFault, Environment, S3Server, objects_in};
use flotilla_e2e::{command, filler, time_bound, verify, wait};
use serde_json::{Value, json};

const TOPIC: &str = "orders";
const LIMIT: Duration = Duration::from_secs(60);
const ONE_NODE: Shape = Shape::of(1).steady_leaders();
const EVERY_SECOND: (&str, &str) = ("FLOTILLA_BACKUP_INTERVAL", "1s");
const CHECKPOINT_EVERY_SECOND: (&str, &str) = ("FLOTILLA_BACKUP_CHECKPOINT_INTERVAL", "1s");
const SHORT_DELETE_DELAY: (&str, &str) = ("FLOTILLA_STORAGE_DELETE_DELAY", "2s");
const AGE: &str = "flotilla_backup_age_seconds";
const PENDING: &str = "flotilla_storage_pending_bytes";

/// Returns the ids of the listed restore points, newest first.
fn points(http: &Http, query: &str) -> Result<Vec<String>> {
    let list = http.get_ok(&format!("/v1/backups{query}"))?;
    let items = list["items"].as_array().context("items")?;
    let ids = items.iter().filter_map(|item| item["id"].as_str());
    Ok(ids.map(str::to_owned).collect())
}

/// Returns the objects below `directory` whose names contain `part`.
fn objects_named(directory: &Path, part: &str) -> Vec<String> {
    let mut names = objects_in(directory);
    names.retain(|name| name.contains(part));
    names
}

/// Returns the objects that contain `text`.
fn objects_with(directory: &Path, text: &str) -> Vec<String> {
    let mut names = objects_named(directory, "/backup/");
    // An object may be deleted meanwhile.
    let content = |name: &String| storage::decompressed(&fs::read(directory.join(name)).unwrap_or_default());
    names.retain(|name| String::from_utf8_lossy(&content(name)).contains(text));
    names
}

/// Restores `point` on one node, and checks that the topic has exactly the messages of `expected`.
fn assert_restores(point: &RestorePoint, storage: Environment, expected: &Dump) -> Result<()> {
    let restored = point.restore(ONE_NODE, storage)?;
    let found = restored.client(0)?.dump(TOPIC, expected.0.len() as u32)?;
    for (queue, expected) in &expected.0 {
        assert!(!expected.messages.is_empty(), "queue {queue} is empty");
        let (found, expected) = (&found.0[queue].messages, &expected.messages);
        // The messages are too large to print.
        let is_equal = found == expected;
        assert!(
            is_equal,
            "queue {queue}: {} messages differ from the {} sent",
            found.len(),
            expected.len()
        );
    }
    Ok(())
}

#[test]
fn no_send_fails_while_the_bucket_is_down_and_restore_points_resume() -> Result<()> {
    const OUTAGE: Duration = Duration::from_secs(20);
    let (s3, java) = (S3Server::start()?, Java::build("5.3.3")?);
    let variables = storage::with(s3.environment(), &[EVERY_SECOND]);
    let cluster = Shape::of(3).steady_leaders().start_with_environment(variables)?;
    let http = cluster.http(0);
    http.create_topic(TOPIC, 3)?;
    let run = LoadRun::start(&cluster, &java, TOPIC, 3, &[])?;
    run.load.await_more_acks(100, LIMIT)?;
    let before = RestorePoint::take(&http)?;

    s3.set_fault(BucketFault::Down);
    let began = Instant::now();
    while began.elapsed() < OUTAGE {
        run.load.await_more_acks(50, LIMIT)?;
    }
    for process in [&http, &cluster.controllers()[0].http()] {
        process.await_metric(AGE, LIMIT, |age| age >= OUTAGE.as_secs_f64())?;
    }
    cluster
        .http(cluster.queue_leader(TOPIC, 0)?)
        .await_metric(PENDING, LIMIT, |bytes| bytes > 0.0)?;
    assert!(s3.faults_injected() > 0);

    s3.set_fault(BucketFault::None);
    // No request asks for a restore point.
    http.await_metric(AGE, LIMIT, |age| age < OUTAGE.as_secs_f64())?;
    assert!(points(&http, "")?[0] > before.point);
    let report = verify::history(&run.finish(&cluster)?);
    time_bound!(report.failed + report.unknown == 0, "sends failed: {report}");
    Ok(())
}

#[test]
fn a_crash_at_any_step_leaves_sends_and_the_backup_intact() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let storage = storage::directory_environment(directory.path());
    let settings = [EVERY_SECOND, CHECKPOINT_EVERY_SECOND, SHORT_DELETE_DELAY];
    let mut cluster = Shape::of(3).start_with_environment(storage::with(storage.clone(), &settings))?;
    cluster.http(0).create_topic(TOPIC, 3)?;
    let send_to_all_queues = |cluster: &Cluster, body: &str| {
        let node = cluster.first_running()?;
        (0..3).try_for_each(|queue| {
            wait::until("a send", LIMIT, || {
                cluster.client(node)?.send(TOPIC, queue, body)?;
                Ok(Some(()))
            })
        })
    };
    send_to_all_queues(&cluster, "first")?;
    RestorePoint::take(&cluster.http(0))?;
    for (point, role) in [
        ("backup-entries-uploaded", 'n'),
        ("backup-checkpoint-read", 'n'),
        ("backup-paused", 'c'),
        ("backup-manifest-next", 'c'),
    ] {
        cluster.arm(point)?;
        // Only a Raft group with new entries uploads anything.
        wait::until(point, LIMIT, || {
            let _ = cluster.client(0).and_then(|mut client| client.send(TOPIC, 0, point));
            Ok((!cluster.is_armed(point)).then_some(()))
        })?;
        let dead = cluster.await_death(point, LIMIT)?;
        assert!(dead.len() == 1 && dead[0].starts_with(role), "{point}: {dead:?}");
        // The leaders end a pause by themselves, and the remaining processes continue the backup.
        send_to_all_queues(&cluster, point)?;
        RestorePoint::take(&cluster.http(cluster.first_running()?))?;
        cluster.launch_all()?;
    }
    let expected = cluster.client(0)?.dump(TOPIC, 3)?;
    let point = RestorePoint::take(&cluster.http(0))?;
    // No successor started again from the first entry.
    let marker = objects_with(directory.path(), "first");
    assert!(
        marker.iter().filter(|name| name.contains("/entries/")).count() <= 3,
        "{marker:?}"
    );
    drop(cluster);
    assert_restores(&point, storage, &expected)
}

#[test]
fn retention_proceeds_during_bucket_outage_and_expired_objects_are_deleted() -> Result<()> {
    const FILLER: &str = "filler";
    const EXPIRING: &str = "a message that expires";
    /// More than a log file holds.
    const FILLER_MIB: usize = 34;
    let s3 = S3Server::start()?;
    let settings = [
        EVERY_SECOND,
        SHORT_DELETE_DELAY,
        ("FLOTILLA_BACKUP_RETENTION", "3s"),
        ("FLOTILLA_LOG_FLUSH", "async"),
    ];
    let cluster = ONE_NODE.start_with_environment(storage::with(s3.environment(), &settings))?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    http.create_topic(TOPIC, 1)?;
    let filler = json!({ "queues": 1, "retention": { "time": "1s" } });
    let (status, body) = http.put_retrying(&format!("/v1/topics/{FILLER}"), &filler)?;
    assert_eq!(status, 201, "{body}");
    client.send(TOPIC, 0, "before the outage")?;
    client.send(FILLER, 0, EXPIRING)?;
    let first = RestorePoint::take(&http)?;
    assert!(!objects_with(&s3.directory(), EXPIRING).is_empty());

    s3.set_fault(BucketFault::Down);
    for number in 0..FILLER_MIB {
        client.send(FILLER, 0, &filler::text(number, 1 << 20))?;
    }
    wait::until("the first log file is removed", LIMIT, || {
        let group = http.get_ok("/v1/groups/g1")?;
        Ok((group["commitlog"]["min_offset"].as_u64() > Some(0)).then_some(()))
    })?;
    client.send(TOPIC, 0, "during the outage")?;
    s3.set_fault(BucketFault::LostResponses { every: 5 });

    wait::until("the expired message leaves the bucket", LIMIT, || {
        let left = objects_with(&s3.directory(), EXPIRING);
        ensure!(left.is_empty(), "{left:?}");
        Ok(Some(()))
    })?;
    s3.set_fault(BucketFault::None);
    assert!(!points(&http, "")?.contains(&first.point));
    let expected = client.dump(TOPIC, 1)?;
    let point = RestorePoint::take(&http)?;
    drop(cluster);
    assert_restores(&point.selected_by("latest"), s3.environment(), &expected)
}

#[test]
fn an_object_that_was_deleted_from_the_bucket_is_uploaded_again() -> Result<()> {
    const MESSAGE: &str = "a message that is kept";
    let directory = tempfile::tempdir()?;
    let storage = storage::directory_environment(directory.path());
    let variables = storage::with(storage.clone(), &[EVERY_SECOND, SHORT_DELETE_DELAY]);
    let cluster = ONE_NODE.start_with_environment(variables)?;
    cluster.http(0).create_topic(TOPIC, 1)?;
    cluster.client(0)?.send(TOPIC, 0, MESSAGE)?;
    RestorePoint::take(&cluster.http(0))?;
    let objects = objects_with(directory.path(), MESSAGE);
    assert_eq!(objects.len(), 1, "{objects:?}");
    fs::remove_file(directory.path().join(&objects[0]))?;
    wait::until("the message is in the bucket again", LIMIT, || {
        Ok(objects_with(directory.path(), MESSAGE).pop())
    })?;
    let expected = cluster.client(0)?.dump(TOPIC, 1)?;
    let point = RestorePoint::take(&cluster.http(0))?;
    drop(cluster);
    assert_restores(&point, storage, &expected)
}

#[test]
fn a_large_backlog_reaches_a_slow_bucket_and_checkpoints_share_their_tables() -> Result<()> {
    /// More than one call uploads.
    const BACKLOG_MIB: usize = 72;
    let s3 = S3Server::start()?;
    s3.set_fault(BucketFault::Down);
    let variables = storage::with(s3.environment(), &[EVERY_SECOND, CHECKPOINT_EVERY_SECOND]);
    let cluster = ONE_NODE.start_with_environment(variables)?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    http.create_topic(TOPIC, 1)?;
    for number in 0..BACKLOG_MIB {
        client.send(TOPIC, 0, &filler::text(number, 1 << 20))?;
    }
    // The gauge takes the entries of a log file to be of equal size, so it can be off by one message.
    http.await_metric(PENDING, LIMIT, |bytes| bytes >= ((BACKLOG_MIB - 1) << 20) as f64)?;
    http.await_metric(AGE, LIMIT, |age| age > 1.0)?;
    s3.set_fault(BucketFault::Delay(Duration::from_millis(300)));
    RestorePoint::take(&http)?;
    s3.set_fault(BucketFault::None);

    wait::until("a table of an earlier checkpoint is reused", LIMIT, || {
        client.send(TOPIC, 0, "a new entry makes a checkpoint due")?;
        RestorePoint::take(&http)?;
        for list in objects_named(&s3.directory(), "/state/") {
            let own = list.rsplit('/').next().context("a name")?;
            let object = fs::read(s3.directory().join(&list))?;
            // A file list has no number, and is JSON between a header and a checksum.
            if !own.contains('.') {
                let header_bytes = if object[4] == 1 { 5 } else { 21 };
                let json = storage::decompressed(&object[header_bytes..object.len() - 4]);
                let files: Vec<Value> = serde_json::from_slice(&json)?;
                let is_table = |file: &&Value| file["name"].as_str().is_some_and(|name| name.ends_with(".sst"));
                if files
                    .iter()
                    .filter(is_table)
                    .any(|file| !file["parts"].to_string().contains(own))
                {
                    return Ok(Some(()));
                }
            }
        }
        Ok(None)
    })?;
    let expected = client.dump(TOPIC, 1)?;
    let point = RestorePoint::take(&http)?;
    assert!(point.bytes < ((BACKLOG_MIB as u64 + 8) << 20), "{point:?}");
    drop(cluster);
    assert_restores(&point, s3.environment(), &expected)
}

#[test]
fn the_commands_list_restore_points_and_an_idle_cluster_uploads_only_manifests() -> Result<()> {
    let (directory, files) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let storage = storage::directory_environment(directory.path());
    let mut cluster = ONE_NODE.start_with_environment(storage::with(storage, &[CHECKPOINT_EVERY_SECOND]))?;
    let (http, admin) = (cluster.http(0), cluster.admin_command(0));
    http.create_topic(TOPIC, 1)?;
    cluster.client(0)?.send(TOPIC, 0, "hello")?;
    let first = RestorePoint::take(&http)?;
    let data = || ["/entries/", "/state/", "/metadata/"].map(|part| objects_named(directory.path(), part));
    wait::until("a restore point adds only its manifest", LIMIT, || {
        let before = data();
        // Long enough for a checkpoint to be due.
        std::thread::sleep(Duration::from_millis(1_100));
        RestorePoint::take(&http)?;
        Ok((data() == before).then_some(()))
    })?;
    http.await_metric(PENDING, LIMIT, |bytes| bytes == 0.0)?;
    http.await_metric("flotilla_backup_pause_seconds_count", LIMIT, |count| count >= 2.0)?;

    let taken: Value = serde_json::from_str(&command::succeeds(&format!("{admin} backups --now -o json"), ""))?;
    let id = taken["id"].as_str().context("id")?;
    assert!(
        taken["groups"][0]["group"] == "g1" && taken["groups"][0]["index"].as_u64() > Some(0),
        "{taken}"
    );
    let listed = command::succeeds(&format!("{admin} backups"), "");
    assert!(listed.contains(id) && listed.contains(&first.point), "{listed}");
    assert_eq!(points(&http, &format!("?max=1&before={id}"))?.len(), 1);
    assert!(!points(&http, &format!("?before={}", first.time))?.contains(&first.point));
    command::fails(&format!("{admin} backups --before yesterday"), 1, &["400", "RFC 3339"]);

    cluster.kill_controllers()?;
    cluster.controllers_mut()[0].add_environment([("FLOTILLA_BACKUP_ENABLED", "false".to_owned())]);
    cluster.launch_all()?;
    http.await_metric(AGE, LIMIT, |age| age == 0.0)?;
    command::fails(&format!("{admin} backups --now"), 1, &["409", "backup.enabled"]);

    drop(cluster);
    let config = files.path().join("storage.toml");
    fs::write(
        &config,
        format!("[storage]\nurl = \"file://{}\"\n", directory.path().display()),
    )?;
    let listed = command::succeeds(&format!("backups --config {}", config.display()), "");
    assert!(listed.contains(&first.cluster_id) && listed.contains(id), "{listed}");
    // An operator needs the feature level to choose a point for an older release. Reported for etcd as etcd-io/etcd#13070.
    let level = listed.lines().nth(1).and_then(|row| row.split_whitespace().last());
    assert_eq!(
        level,
        Some(&*flotilla_controller::features::NEWEST.to_string()),
        "{listed}"
    );
    fs::write(&config, "")?;
    command::fails(&format!("backups --config {}", config.display()), 1, &["storage.url"]);
    Ok(())
}
