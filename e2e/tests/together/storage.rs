//! Tests the bucket: wrong settings, outages, the detection of a clone, and an independent S3 server.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use flotilla_e2e::admin::{SOON, at};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::http::Http;
use flotilla_e2e::ports::Reserved;
use flotilla_e2e::storage::restore::RestorePoint;
use flotilla_e2e::storage::{self, BucketFault, Environment, Moto, S3Server, SECRET_KEY, await_state, objects_in};
use flotilla_e2e::{command, packages, process, time_bound, wait};
use serde_json::json;

const TOPIC: &str = "orders";
/// Makes the leading controller rewrite the `owner` object several times a second.
const SHORT_DELETE_DELAY: (&str, &str) = ("FLOTILLA_STORAGE_DELETE_DELAY", "1s");

/// Waits until the check passes on the controller and, on the node, fails with all of `says` or passes if that is empty.
/// It polls because a check also fails while the machine stalls.
fn await_check(http: &Http, says: &[&str]) -> Result<()> {
    wait::until(&format!("the check reports {says:?}"), SOON, || {
        let (status, check) = http.post("/v1/storage/check", &json!({}))?;
        assert!(!check.to_string().contains(SECRET_KEY), "{check}");
        let node = &check["nodes"][0];
        let error = node["error"].as_str().unwrap_or_default();
        ensure!(status == 200 && check["controllers"][0]["ok"] == true, "{check}");
        ensure!(node["node"] == "n1" && node["ok"] == says.is_empty(), "{check}");
        ensure!(says.iter().all(|part| error.contains(part)), "{check}");
        Ok(Some(()))
    })
}

fn restart_node(cluster: &mut Cluster, variables: Environment) -> Result<()> {
    cluster.nodes_mut()[0].add_environment(variables);
    cluster.kill_and_restart(0)
}

fn logs(cluster: &Cluster) -> Result<String> {
    let controllers = cluster.controllers().iter().map(|controller| controller.logged());
    controllers
        .chain(cluster.nodes().iter().map(|node| node.logged()))
        .collect()
}

/// Waits until the `owner` object has been rewritten twice, so that a whole round has run since the call.
fn await_rewrites(owner: &Path) -> Result<()> {
    for _ in 0..2 {
        let before = fs::read(owner).ok();
        wait::until("the owner object is rewritten", SOON, || {
            Ok((Some(fs::read(owner)?) != before).then_some(()))
        })?;
    }
    Ok(())
}

fn state_gauge(http: &Http, state: &str) -> Result<()> {
    wait::until(&format!("the metric shows {state}"), SOON, || {
        let metrics = http.metrics()?;
        let is_set = metrics.get("flotilla_storage_state", &[("state", state)]) == Some(1.0);
        Ok((is_set && metrics.sum("flotilla_storage_state") == 1.0).then_some(()))
    })
}

#[test]
fn storage_check_reports_each_invalid_setting() -> Result<()> {
    let s3 = S3Server::start()?;
    let mut cluster = Shape::of(1).start_with_environment(s3.environment())?;
    let (http, port) = (cluster.controllers()[0].http(), cluster.controllers()[0].ports.http);
    let check = format!("admin --http {} storage --check", at(port));
    cluster.http(0).create_topic(TOPIC, 1)?;
    await_check(&http, &[])?;
    assert!(command::succeeds(&check, "").contains("CONTROLLER"));
    let id = await_state(&http, "ok")?;
    assert!(command::succeeds(&format!("admin --http {} storage", at(port)), "").contains(&id));

    let mut ports = Reserved::default();
    let closed = format!("http://{}", at(ports.controller()?.http));
    let not_s3 = format!("http://{}", at(port));
    let (closed, not_s3) = (closed.as_str(), not_s3.as_str());
    let cases: [(&'static str, &str, &[&str]); 9] = [
        (
            "FLOTILLA_STORAGE_URL",
            "s3://other/mq",
            &["s3://other/mq", "bucket name"],
        ),
        ("FLOTILLA_STORAGE_URL", "s3://backups/other", &["not shared"]),
        ("FLOTILLA_STORAGE_REGION", "eu-west-1", &["storage.region"]),
        ("FLOTILLA_STORAGE_ENDPOINT", closed, &[closed, "storage.endpoint"]),
        ("FLOTILLA_STORAGE_ENDPOINT", not_s3, &[not_s3, "storage.endpoint"]),
        ("AWS_ACCESS_KEY_ID", "other", &["AWS_ACCESS_KEY_ID"]),
        ("AWS_SECRET_ACCESS_KEY", "wrong", &["AWS_SECRET_ACCESS_KEY"]),
        ("AWS_SECRET_ACCESS_KEY", "", &["AWS_SECRET_ACCESS_KEY is not set"]),
        ("FLOTILLA_STORAGE_URL", "", &["storage.url is not set"]),
    ];
    for (name, value, says) in cases {
        let settings = [(name, value), ("FLOTILLA_BACKUP_ENABLED", "false")];
        restart_node(&mut cluster, storage::with(s3.environment(), &settings))?;
        await_check(&http, says)?;
        cluster
            .client(0)?
            .send(TOPIC, 0, "the node serves without its bucket")?;
    }
    let failed = Command::new(process::program()?).args(check.split(' ')).output()?;
    let errors = String::from_utf8(failed.stderr)?;
    assert_eq!(failed.status.code(), Some(1), "{errors}");
    assert!(errors.contains("n1: storage.url is not set"), "{errors}");

    assert!(!logs(&cluster)?.contains(SECRET_KEY));
    assert!(!cluster.controllers()[0].printed_config()?.contains(SECRET_KEY));
    let requests = [("operation", "put"), ("result", "ok")];
    assert!(http.metrics()?.get("flotilla_storage_requests_total", &requests) > Some(0.0));
    Ok(())
}

#[test]
fn storage_check_detects_a_missing_or_unshared_directory() -> Result<()> {
    let (parent, local) = (tempfile::tempdir()?, tempfile::tempdir()?);
    // The controllers create it.
    let shared = parent.path().join("backups");
    let mut cluster = Shape::of(1).start_with_environment(storage::directory_environment(&shared))?;
    let http = cluster.controllers()[0].http();
    await_check(&http, &[])?;
    assert!(!objects_in(&shared).iter().any(|name| name.contains("/checks/")));
    restart_node(&mut cluster, storage::directory_environment(local.path()))?;
    await_check(&http, &["not shared"])?;
    let unmounted = local.path().join("unmounted");
    restart_node(&mut cluster, storage::directory_environment(&unmounted))?;
    await_check(&http, &["cannot open the directory", "unmounted"])?;
    await_state(&cluster.http(0), "unreachable")?;
    assert!(!unmounted.exists());
    Ok(())
}

#[test]
fn bucket_ownership_survives_outages_lost_responses_failover_and_controller_rebuild() -> Result<()> {
    let s3 = S3Server::start()?;
    let variables = storage::with(s3.environment(), &[SHORT_DELETE_DELAY]);
    let mut cluster = Shape::of(1).controllers(3).start_with_environment(variables)?;
    let http = cluster.http(0);
    let owner = s3.directory().join(await_state(&http, "ok")?).join("owner");

    s3.set_fault(BucketFault::Down);
    await_state(&http, "unreachable")?;
    state_gauge(&http, "unreachable")?;

    // The leader writes a token without learning that it did, and is killed.
    let before = fs::read(&owner).ok();
    s3.set_fault(BucketFault::LostResponses { every: 1 });
    wait::until("a write whose response is lost", SOON, || {
        Ok((Some(fs::read(&owner)?) != before).then_some(()))
    })?;
    let leader = cluster.leading_controller()?;
    cluster.controllers_mut()[leader].kill()?;
    s3.set_fault(BucketFault::Busy { every: 2 });
    await_rewrites(&owner)?;
    s3.set_fault(BucketFault::None);
    await_state(&http, "ok")?;

    // With the bucket down, no further token is written that the node's copy could lack on a stalled machine.
    s3.set_fault(BucketFault::Down);
    state_gauge(&http, "unreachable")?;
    cluster.kill_controllers()?;
    s3.set_fault(BucketFault::None);
    let node = at(cluster.nodes()[0].ports.peer);
    for controller in cluster.controllers_mut() {
        controller.wipe()?;
        controller.add_environment([("FLOTILLA_RESTORE_NODES", node.clone())]);
    }
    cluster.launch_all()?;
    await_rewrites(&owner)?;
    await_state(&http, "ok")?;
    state_gauge(&http, "ok")?;
    assert!(!logs(&cluster)?.contains("another cluster with the same id"));
    Ok(())
}

#[test]
fn a_clone_reports_a_conflict_and_leaves_the_objects_alone() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (bucket, snapshot) = (directory.path().join("bucket"), directory.path().join("snapshot"));
    let copy = |from: &Path, to: &Path| packages::run(Command::new("cp").arg("-a").arg(from).arg(to));
    let flags = ["--storage", bucket.to_str().expect("a temporary path is text")];
    // Everything expires at once, so a clone that went on would soon delete it.
    let settings = [
        SHORT_DELETE_DELAY,
        ("FLOTILLA_BACKUP_INTERVAL", "1s"),
        ("FLOTILLA_BACKUP_RETENTION", "1s"),
        ("FLOTILLA_BACKUP_PAUSE_MAX", "1s"),
    ];
    let variables = storage::with(Vec::new(), &settings);
    let start_from_snapshot = || Cluster::standalone_with(&flags, |data| copy(&snapshot, data), variables.clone());

    let mut first_run = Cluster::standalone_with(&flags, |_| Ok(()), variables.clone())?;
    let owner = bucket.join(await_state(&first_run.http(0), "ok")?).join("owner");
    first_run.http(0).create_topic(TOPIC, 1)?;
    RestorePoint::take(&first_run.http(0))?;
    first_run.terminate(0)?;
    copy(first_run.nodes()[0].data(), &snapshot)?;
    fs::remove_file(snapshot.join("ports.json"))?;

    let mut original = start_from_snapshot()?;
    await_rewrites(&owner)?;
    let clone = start_from_snapshot()?;
    let http = clone.http(0);
    await_state(&http, "conflict")?;
    state_gauge(&http, "conflict")?;
    let error = http.get_ok("/v1/storage")?["error"].to_string();
    assert!(error.contains("/owner was written by another cluster"), "{error}");
    RestorePoint::take(&original.http(0))?;
    await_state(&original.http(0), "ok")?;

    original.terminate(0)?;
    let objects = objects_in(&bucket);
    clone.client(0)?.send(TOPIC, 0, "a clone still serves")?;
    let requested = Instant::now();
    let (status, problem) = http.post("/v1/backups", &json!({}))?;
    let took = requested.elapsed();
    assert_eq!(status, 503, "{problem}");
    // Retries would take 7.75 s or more.
    time_bound!(took < Duration::from_secs(5), "the rejection took {took:?}");
    // Longer than the interval, the retention and the delete delay together.
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(objects_in(&bucket), objects);

    // What the message tells an operator to do if the other cluster is gone for good.
    fs::remove_file(&owner)?;
    await_state(&http, "ok")?;
    RestorePoint::take(&http).map(drop)
}

#[test]
fn a_backup_in_moto_is_restored() -> Result<()> {
    const MESSAGES: u32 = 20;
    let moto = Moto::start()?;
    let original = Cluster::standalone_on(|_| Ok(()), moto.environment())?;
    let (http, mut client) = (original.http(0), original.client(0)?);
    await_check(&http, &[])?;
    http.create_topic(TOPIC, 2)?;
    for number in 0..MESSAGES {
        client.send(TOPIC, number % 2, &format!("order {number}"))?;
    }
    client.set_consumer_offset("billing", TOPIC, 1, 7)?;
    let sent = [client.pull(TOPIC, 0, 0)?, client.pull(TOPIC, 1, 0)?];
    assert_eq!(sent.concat().len(), MESSAGES as usize);
    let point = RestorePoint::take(&http)?;
    let id = await_state(&http, "ok")?;
    let stored = http.get_ok("/v1/storage")?["backup_bytes"].as_u64();
    assert!(stored > Some(0) && point.bytes > 0, "{stored:?} {point:?}");
    drop(original);

    let restored = Cluster::standalone_with(&["--restore", &id], |_| Ok(()), moto.environment())?;
    let mut client = restored.client(0)?;
    assert_eq!([client.pull(TOPIC, 0, 0)?, client.pull(TOPIC, 1, 0)?], sent);
    assert_eq!(client.consumer_offset("billing", TOPIC, 1)?, Some(7));
    assert_ne!(await_state(&restored.http(0), "ok")?, id);
    Ok(())
}
