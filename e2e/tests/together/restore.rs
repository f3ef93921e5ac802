//! Restores backups into new clusters of other sizes, despite crashes and damaged objects.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::admin::{at, found, get, send, topics};
use flotilla_e2e::checking_program::CheckingProgram;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::storage::restore::{RestorePoint, await_restored, await_status};
use flotilla_e2e::storage::{self, Environment, S3Server};
use flotilla_e2e::{command, filler, moves, process, wait};
use serde_json::{Value, json};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
const LIMIT: Duration = Duration::from_secs(90);
/// The default of `restore.offset_gap`.
const GAP: i64 = 1_000_000_000;
const ONE_NODE: Shape = Shape::of(1).steady_leaders();

/// Reads the messages of a queue up to `end`.
fn read(cluster: &Cluster, topic: &str, queue: u32, end: i64) -> Result<Vec<(i64, String)>> {
    let mut client = cluster.client(0)?;
    let mut messages: Vec<(i64, String)> = Vec::new();
    wait::until(&format!("{end} messages of {topic}"), LIMIT, || {
        let next = messages.last().map_or(0, |(offset, _)| offset + 1);
        messages.extend(client.pull(topic, queue, next)?);
        Ok(messages
            .last()
            .is_some_and(|(offset, _)| offset + 1 >= end)
            .then_some(()))
    })?;
    Ok(messages)
}

/// Sends `count` messages of about `bytes` to queue 0, and returns their offsets and bodies.
fn fill(cluster: &Cluster, topic: &str, count: usize, bytes: usize) -> Result<Vec<(i64, String)>> {
    let mut client = cluster.client(0)?;
    let end = client.max_offset(topic, 0)?;
    let bodies = (0..count).map(|number| format!("{number} {}", filler::text((end, number), bytes)));
    bodies.map(|body| Ok((client.send(topic, 0, &body)?, body))).collect()
}

/// The caller owns the cluster, so that its logs are kept after a failure.
fn launch_and_await(cluster: &mut Cluster) {
    cluster.launch_stopped().expect("launch");
    await_restored(cluster).expect("the restore completes");
}

/// Moves every queue to the next Raft group, again and again.
fn move_queues_until(cluster: &Cluster, stop: &AtomicBool) -> Result<()> {
    let (http, groups) = (cluster.http(0), cluster.groups()?);
    while !stop.load(Ordering::Relaxed) {
        let mut ids = Vec::new();
        for (owner, queue) in http.owners(TOPIC)?.iter().zip(0..) {
            let index = groups.iter().position(|group| group == owner).context("the owner")?;
            ids.push(moves::start(&http, TOPIC, queue, &groups[(index + 1) % groups.len()])?);
        }
        moves::await_ended(&http, &ids, LIMIT)?;
    }
    Ok(())
}

#[test]
fn every_message_kind_is_restored_on_fewer_nodes_from_a_point_taken_during_moves() {
    const QUEUES: u32 = 4;
    let s3 = S3Server::start().expect("the S3 server starts");
    let shape = |nodes| Shape::of(nodes).controllers(1).steady_leaders().auth();
    let original = shape(3)
        .start_with_environment(s3.environment())
        .expect("three nodes start");
    original.http(0).create_topic(TOPIC, QUEUES).expect("create the topic");
    let user = json!({ "password": "apps-password", "super": true });
    original.http(0).put_ok("/v1/users/app", &user).expect("a user");
    let java = Java::build(VERSIONS[1]).expect("the programs compile");
    let consumer_group = format!("{TOPIC}-{}", java.version.replace('.', "-"));
    let offsets = |cluster: &Cluster| -> Result<Vec<Option<i64>>> {
        let mut client = cluster.client(0)?;
        let offsets = (0..QUEUES).map(|queue| client.consumer_offset(&consumer_group, TOPIC, queue));
        offsets.collect()
    };
    let properties = [("credentials", "app:apps-password")];
    let clients =
        CheckingProgram::start("Restored", &java, &original, &[0], TOPIC, &properties).expect("the clients start");

    let stop = AtomicBool::new(false);
    let (committed, point) = std::thread::scope(|scope| {
        let mover = scope.spawn(|| move_queues_until(&original, &stop));
        let marked = clients.ask("mark", LIMIT).and_then(|()| offsets(&original));
        let taken = marked.and_then(|committed| Ok((committed, RestorePoint::take(&original.http(0))?)));
        stop.store(true, Ordering::Relaxed);
        mover.join().expect("returns its errors").expect("queues move");
        taken.expect("a restore point under load")
    });
    assert!(committed.iter().any(|offset| *offset > Some(0)), "{committed:?}");
    clients.ask("stop", LIMIT).expect("the clients stop");
    drop(original);

    let mut restored = point.configure(shape(2), s3.environment()).expect("configure");
    launch_and_await(&mut restored);
    let now = offsets(&restored).expect("consumer offsets");
    assert!(
        now.iter().zip(&committed).all(|(now, before)| now >= before),
        "{now:?} after {committed:?}"
    );
    let cluster = get(&restored.http(0), "/v1/cluster");
    assert_ne!(cluster["id"], point.cluster_id.as_str());
    assert_eq!(cluster["nodes"].as_array().map(Vec::len), Some(2));
    let name_server = at(restored.nodes()[0].ports.name_server);
    clients
        .ask(&format!("restored {name_server}"), LIMIT)
        .expect("new clients start");
    let outcome = clients.outcome(2 * LIMIT).expect("a verdict");
    assert!(outcome.keeps_promises(), "{outcome:?}");
    assert!(outcome.kinds.len() == 10 && outcome.get("checks") > 0, "{outcome:?}");
    moves::await_none(&restored.http(0), LIMIT).expect("the interrupted moves end");
    restored.await_alike(LIMIT).expect("replicas are alike");
}

#[test]
fn earlier_point_restores_deleted_topic_and_expiry_waits_until_restore_finishes() {
    let s3 = S3Server::start().expect("the S3 server starts");
    let original = ONE_NODE
        .start_with_environment(s3.environment())
        .expect("a node starts");
    let http = original.http(0);
    http.create_topic(TOPIC, 1).expect("create the topic");
    let sent = fill(&original, TOPIC, 5, 10).expect("send");
    let before = RestorePoint::take(&http).expect("a restore point");
    command::succeeds(&format!("{} topics {TOPIC} --delete", original.admin_command(0)), "");
    let after = RestorePoint::take(&http).expect("a restore point");
    assert_eq!(http.get("/v1/restore").expect("a response").0, 404);
    drop(original);
    let directory = s3.directory().join(&before.cluster_id);
    let objects = storage::objects_in(&directory);

    let latest = after
        .selected_by("latest")
        .restore(ONE_NODE, s3.environment())
        .expect("restore the latest point");
    assert!(!topics(&latest.http(0)).contains(&json!(TOPIC)));
    drop(latest);

    // This cluster deletes its own restore points as early as it can.
    let eager = [
        ("FLOTILLA_BACKUP_INTERVAL", "1s"),
        ("FLOTILLA_BACKUP_CHECKPOINT_INTERVAL", "1s"),
        ("FLOTILLA_BACKUP_RETENTION", "1s"),
        ("FLOTILLA_STORAGE_DELETE_DELAY", "1s"),
    ];
    let by_time = before.selected_by(&before.time);
    let mut restored = by_time
        .restore(ONE_NODE, storage::with(s3.environment(), &eager))
        .expect("restore by time");
    let brief = json!({ "retention": { "time": "1s" } });
    restored.http(0).update_topic(TOPIC, &brief).expect("a short retention");
    let own = RestorePoint::take(&restored.http(0)).expect("a restore point of the restored cluster");
    let manifest = s3
        .directory()
        .join(&own.cluster_id)
        .join("backup/points")
        .join(&own.point);
    // The keys stay in the configuration, and a restart ignores them.
    restored.kill_everything().expect("kill");
    launch_and_await(&mut restored);
    // Topic retention runs every two seconds.
    sleep(Duration::from_secs(5));
    assert_eq!(read(&restored, TOPIC, 0, 5).expect("read"), sent);

    let finish = format!("{} -o json restore --finish", restored.admin_command(0));
    for _ in 0..2 {
        let status: Value = serde_json::from_str(&command::succeeds_with_progress(&finish, "").0).expect("JSON");
        assert_eq!(
            (&status["state"], &status["point"]),
            (&json!("finished"), &json!(before.point))
        );
    }
    wait::until("the messages and the first own restore point expire", LIMIT, || {
        let has_expired = restored.client(0)?.min_offset(TOPIC, 0)? >= 5;
        Ok((has_expired && !manifest.exists()).then_some(()))
    })
    .expect("retention resumes");
    assert_eq!(storage::objects_in(&directory), objects);
}

/// A backup of one node whose entries are spread over several objects.
struct Backup {
    directory: tempfile::TempDir,
    point: RestorePoint,
    sent: Vec<(i64, String)>,
}

impl Backup {
    fn take(shape: Shape) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let original = shape.start_with_environment(storage::directory_environment(directory.path()))?;
        original.http(0).create_topic(TOPIC, 1)?;
        let mut sent = Vec::new();
        for _ in 0..3 {
            RestorePoint::take(&original.http(0))?;
            sent.extend(fill(&original, TOPIC, 10, 1_000)?);
        }
        let point = RestorePoint::take(&original.http(0))?;
        Ok(Self { directory, point, sent })
    }

    fn storage(&self) -> Environment {
        storage::directory_environment(self.directory.path())
    }

    fn assert_is_in(&self, cluster: &Cluster) {
        let end = self.sent.len() as i64;
        assert_eq!(read(cluster, TOPIC, 0, end).expect("read"), self.sent);
        assert_eq!(
            cluster.client(0).expect("connect").send(TOPIC, 0, "new").expect("send"),
            end + GAP
        );
    }
}

/// Returns the name of an object below `directory` that contains `text`.
fn object_with(directory: &Path, text: &str) -> String {
    let content = |name: &String| storage::decompressed(&fs::read(directory.join(name)).expect("read"));
    let has_text = |name: &String| String::from_utf8_lossy(&content(name)).contains(text);
    storage::objects_in(directory)
        .into_iter()
        .find(has_text)
        .expect("such an object")
}

#[test]
fn a_damaged_or_missing_object_stops_the_restore_until_it_is_back() {
    let backup = Backup::take(ONE_NODE).expect("a backup");
    let directory = backup.directory.path().join(&backup.point.cluster_id);
    // Compression within the entry may alter either end of the body.
    let name = object_with(&directory, &backup.sent[9].1[100..200]);
    let path = directory.join(&name);
    let intact = fs::read(&path).expect("read the object");
    assert_eq!(intact[..5], *b"FLbk\x02", "the object is compressed");
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 1;
    fs::write(&path, damaged).expect("damage the object");
    let mut cluster = backup.point.configure(ONE_NODE, backup.storage()).expect("configure");
    cluster.launch_stopped().expect("launch");
    let await_error = |cluster: &Cluster, text: String| {
        let is_reported = |status: &Value| status["error"].as_str().is_some_and(|error| error.contains(&text));
        let status = await_status(cluster, &text, is_reported).expect("the status names the object");
        assert_eq!(
            (&status["state"], &status["stopped"]),
            (&json!("downloading"), &json!(true))
        );
        let log = cluster.nodes()[0].logged().expect("read the log");
        assert!(log.contains(&text), "{log}");
        let http = at(cluster.controllers()[0].ports.http);
        let mut cli = Command::new(process::program().expect("the program"));
        let output = cli
            .args(["admin", "--http", &http, "restore", "--wait"])
            .output()
            .expect("run");
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(&text),
            "{output:?}"
        );
    };
    await_error(&cluster, format!("{name} is damaged"));
    let http = cluster.controllers()[0].http();
    assert_eq!(
        http.post_retrying("/v1/restore/finish", &json!({}))
            .expect("a response")
            .0,
        409
    );
    assert!(!cluster.http(0).is_ready().expect("a response"));

    fs::remove_file(&path).expect("remove the object");
    await_error(&cluster, format!("{name} is missing"));
    fs::write(&path, intact).expect("put the object back");
    await_restored(&mut cluster).expect("the restore continues");
    backup.assert_is_in(&cluster);
}

#[test]
fn a_download_survives_crashes_at_every_step_and_the_loss_of_its_disk() {
    let backup = Backup::take(ONE_NODE).expect("a backup");
    let mut cluster = backup.point.configure(ONE_NODE, backup.storage()).expect("configure");
    let steps = [
        ("recovery-forced", true),
        ("restore-file-written", false),
        ("restore-appended", false),
        ("restore-appended", false),
        ("restore-downloaded", false),
        ("recovery-skipped", false),
    ];
    for (point, loses_disk) in steps {
        cluster.arm(point).expect("arm");
        cluster.launch_stopped().expect("launch");
        assert_eq!(cluster.await_death(point, LIMIT).expect("a crash"), ["n1"]);
        if loses_disk {
            cluster.wipe(0).expect("wipe");
            cluster.kill_controllers().expect("kill");
        }
    }
    launch_and_await(&mut cluster);
    backup.assert_is_in(&cluster);
}

#[test]
fn a_trimmed_and_archived_log_is_restored_on_more_nodes() {
    const FILLER: &str = "filler";
    /// Together more than a log file holds.
    const FILLER_MIB: [usize; 5] = [7; 5];
    let directory = tempfile::tempdir().expect("a directory");
    let variables = storage::directory_environment(directory.path());
    let checkpoints = storage::with(variables.clone(), &[("FLOTILLA_BACKUP_CHECKPOINT_INTERVAL", "1s")]);
    let original = ONE_NODE
        .groups_per_node(3)
        .start_with_environment(checkpoints)
        .expect("a node starts");
    for (topic, time) in [(TOPIC, "72h"), (FILLER, "1s")] {
        let settings = json!({ "queues": 1, "groups": ["g1"], "retention": { "time": time } });
        let path = format!("/v1/topics/{topic}");
        original.http(0).put_ok(&path, &settings).expect("create the topic");
    }
    let mut sent = fill(&original, TOPIC, 40, 5_000).expect("send");
    let receipt = send(
        &original.http(0),
        TOPIC,
        json!({ "body": "keyed", "keys": ["order-17"] }),
    );
    sent.push((40, "keyed".to_owned()));
    for mib in FILLER_MIB {
        fill(&original, FILLER, mib, 1 << 20).expect("send");
        // A restore point keeps the whole run of objects in which its log begins, and only a checkpoint ends a run. A restore point
        // after the checkpoint interval takes one, which keeps each run below the bound that follows.
        std::thread::sleep(Duration::from_secs(1));
        RestorePoint::take(&original.http(0)).expect("take a restore point");
    }
    wait::until("the first log file is removed", LIMIT, || {
        let group = original.http(0).get_ok("/v1/groups/g1")?;
        Ok((group["commitlog"]["min_offset"].as_u64() > Some(0)).then_some(()))
    })
    .expect("the log is trimmed");
    sent.extend(fill(&original, TOPIC, 5, 5_000).expect("send"));
    let point = wait::until("a restore point without the filler", LIMIT, || {
        let point = RestorePoint::take(&original.http(0))?;
        ensure!(point.bytes < (16 << 20), "{point:?}");
        Ok(Some(point))
    });
    let point = point.expect("a checkpoint follows the trim");
    drop(original);

    let mut restored = point
        .configure(Shape::of(4).steady_leaders(), variables)
        .expect("configure");
    launch_and_await(&mut restored);
    restored
        .await_alike(LIMIT)
        .expect("every group has three equal replicas");
    assert_eq!(read(&restored, TOPIC, 0, sent.len() as i64).expect("read"), sent);
    let id = receipt["message_id"].as_str().expect("a message id");
    for node in 0..restored.len() {
        assert_eq!(found(&restored.http(node), &format!("id={id}"))["offset"], 40);
        assert_eq!(
            found(&restored.http(node), &format!("topic={TOPIC}&key=order-17"))["items"][0]["offset"],
            40
        );
    }
    let preferred: BTreeSet<usize> = restored.preferred_leaders().expect("leaders").into_values().collect();
    assert!(preferred.len() >= 3, "{preferred:?}");
}

#[test]
fn wrong_cluster_id_restore_point_or_key_is_reported_and_can_be_corrected() {
    let shape = ONE_NODE.auth();
    let backup = Backup::take(shape).expect("a backup");
    let RestorePoint { cluster_id, point, .. } = &backup.point;
    let mut cluster = backup.point.configure(shape, backup.storage()).expect("configure");
    let key = flotilla_e2e::cluster::SECRETS_KEY;
    let mistakes = [
        (
            "FLOTILLA_RESTORE_CLUSTER_ID",
            "0123456789abcdef0123456789abcdef",
            cluster_id.as_str(),
            cluster_id.as_str(),
        ),
        (
            "FLOTILLA_RESTORE_POINT",
            "2001-01-01T00:00:00Z",
            point.as_str(),
            point.as_str(),
        ),
        (
            "FLOTILLA_AUTH_KEY",
            "another-key-that-is-long-enough-to-use",
            key,
            "the original cluster's key",
        ),
    ];
    for (variable, wrong, right, says) in mistakes {
        let controller = &mut cluster.controllers_mut()[0];
        controller.add_environment([(variable, wrong.to_owned())]);
        controller.launch().expect("launch");
        wait::until("the controller exits", LIMIT, || controller.bury()).expect("it refuses");
        controller.add_environment([(variable, right.to_owned())]);
        let log = controller.logged().expect("read the log");
        assert!(log.lines().last().is_some_and(|last| last.contains(says)), "{log}");
    }
    launch_and_await(&mut cluster);
    backup.assert_is_in(&cluster);
}

#[test]
fn a_standalone_cluster_is_restored_by_its_flags() {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = directory.path().to_str().expect("text");
    let pause = [("FLOTILLA_BACKUP_PAUSE_MAX", "1s".to_owned())];
    let original = Cluster::standalone_with(&["--storage", storage], |_| Ok(()), pause).expect("standalone starts");
    original.http(0).create_topic(TOPIC, 1).expect("create the topic");
    let sent = fill(&original, TOPIC, 5, 10).expect("send");
    original
        .client(0)
        .expect("connect")
        .set_consumer_offset(GROUP, TOPIC, 0, 3)
        .expect("commit");
    let point = RestorePoint::take(&original.http(0)).expect("a restore point");
    drop(original);

    let flags = ["--storage", storage, "--restore", &point.cluster_id];
    let restored = Cluster::standalone_with(&flags, |_| Ok(()), []).expect("standalone is restored");
    assert_eq!(read(&restored, TOPIC, 0, 5).expect("read"), sent);
    let mut client = restored.client(0).expect("connect");
    assert_eq!(client.consumer_offset(GROUP, TOPIC, 0).expect("the offset"), Some(3));
    assert_eq!(get(&restored.http(0), "/v1/restore")["state"], "restored");
}
