//! A node that returns after its leaders have removed the log that it missed catches up, also on a disk that cannot hold
//! its old and new copies together, and from a leader whose log is corrupt.
//!
//! The small disks are in memory, which requires root; those tests are skipped otherwise.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::small_disk::SmallDisk;
use flotilla_e2e::{damage, filler, skip, wait};
use serde_json::{Value, json};

const MIB: u64 = 1 << 20;
const DISK_BYTES: u64 = 256 * MIB;
/// What a refill leaves free on that disk, less what other writers may take meanwhile.
const FREE_BYTES_MIN: u64 = 6 * MIB;
const BODY_BYTES: u64 = MIB / 2;
const LIMIT: Duration = Duration::from_secs(120);
/// The node that is stopped and returns.
const RETURNING: usize = 2;
const LACKING: &str = "flotilla_refill_lacking_bytes";
const RENEWED: &str = "flotilla_replicas_renewed_total";

fn disk() -> Option<SmallDisk> {
    let disk = SmallDisk::mount(DISK_BYTES);
    disk.inspect_err(|error| skip::unexpected(format!("{error:#}"))).ok()
}

fn start() -> Result<Cluster> {
    let environment = vec![
        ("FLOTILLA_LOG_FILE_BYTES", (16 * MIB).to_string()),
        ("FLOTILLA_LOG_SCRUB_SECONDS", "0".to_owned()),
    ];
    Shape::of(3).controllers(1).start_with_environment(environment)
}

fn body(topic: &str, number: u64) -> String {
    filler::text((topic, number), BODY_BYTES as usize)
}

/// Creates the topic `{prefix}-{group}` in each of `groups`, and sends `mib` to it.
fn store(cluster: &Cluster, prefix: &str, groups: &[&str], mib: u64) -> Result<()> {
    for group in groups {
        let (topic, settings) = (format!("{prefix}-{group}"), json!({ "queues": 1, "groups": [group] }));
        wait::until("the topic is created", LIMIT, || {
            cluster
                .http(0)
                .put_ok(&format!("/v1/topics/{topic}"), &settings)
                .map(Some)
        })?;
        for number in 0..mib * MIB / BODY_BYTES {
            wait::until("the message is stored", LIMIT, || {
                cluster.client(0)?.send(&topic, 0, &body(&topic, number)).map(Some)
            })?;
        }
    }
    Ok(())
}

fn gauge(cluster: &Cluster, node: usize, name: &str, group: &str) -> Result<u64> {
    let value = cluster.http(node).metrics()?.get(name, &[("group", group)]);
    Ok(value.with_context(|| format!("{name} of {group}"))? as u64)
}

fn await_lacking(cluster: &Cluster, holds: impl Fn(u64) -> bool) -> Result<()> {
    wait::until("the node reports what it lacks", LIMIT, || {
        Ok(holds(gauge(cluster, RETURNING, LACKING, "g1")?).then_some(()))
    })
}

fn members(cluster: &Cluster, group: &str) -> Result<Vec<Value>> {
    let document = cluster.http(0).get_ok(&format!("/v1/groups/{group}"))?;
    document["members"].as_array().cloned().context("members")
}

/// Stops the returning node once it has `old_mib` in each of `groups`. The others then replace that by `new_mib`.
fn fall_behind(cluster: &mut Cluster, groups: &[&str], old_mib: u64, new_mib: u64) -> Result<()> {
    store(cluster, "old", groups, old_mib)?;
    cluster.await_alike(LIMIT)?;
    cluster.kill(RETURNING)?;
    // More than a log file, so that the leader removes a file that the node has not seen completely.
    store(cluster, "missed", groups, 18)?;
    let mut ends = Vec::new();
    for group in groups {
        ends.push(gauge(cluster, 0, "flotilla_commitlog_max_offset", group)?);
        cluster.http(0).delete_topic(&format!("old-{group}"))?;
        cluster.http(0).delete_topic(&format!("missed-{group}"))?;
    }
    store(cluster, "new", groups, new_mib)?;
    for (group, end) in groups.iter().zip(ends) {
        for node in 0..RETURNING {
            wait::until("the missed log is removed", LIMIT, || {
                let start = gauge(cluster, node, "flotilla_commitlog_min_offset", group)?;
                Ok((start + 17 * MIB > end).then_some(()))
            })?;
        }
    }
    Ok(())
}

/// Waits until every replica votes and all agree. Checks meanwhile that `disk` never fills up.
fn await_refilled(cluster: &Cluster, disk: Option<&SmallDisk>, groups: &[&str]) -> Result<()> {
    let mut least_free = u64::MAX;
    wait::until("the replicas have caught up and vote", LIMIT, || {
        least_free = least_free.min(disk.map_or(Ok(u64::MAX), SmallDisk::free_bytes)?);
        for group in groups {
            let members = members(cluster, group)?;
            let is_whole = |member: &Value| member["role"] != "learner" && member["lag_bytes"] == 0;
            ensure!(members.len() == 3 && members.iter().all(is_whole), "{members:?}");
        }
        Ok(Some(()))
    })?;
    ensure!(least_free >= FREE_BYTES_MIN, "only {least_free} bytes were free");
    cluster.await_alike(LIMIT)
}

/// Checks that the returning node serves the new messages.
fn has_new_messages(cluster: &Cluster, groups: &[&str], mib: u64) -> Result<()> {
    for group in groups {
        let topic = format!("new-{group}");
        let dump = cluster.await_dump(RETURNING, &topic, 1, LIMIT)?;
        let mut found: Vec<&String> = dump.0[&0].messages.iter().map(|(_, body)| body).collect();
        // A send may have been repeated.
        found.dedup();
        let sent: Vec<String> = (0..mib * MIB / BODY_BYTES).map(|number| body(&topic, number)).collect();
        ensure!(found.into_iter().eq(&sent), "{topic} has other messages than were sent");
    }
    Ok(())
}

#[test]
fn replicas_take_turns_on_a_disk_that_is_more_than_half_full() -> Result<()> {
    const GROUPS: [&str; 3] = ["g1", "g2", "g3"];
    let Some(disk) = disk() else { return Ok(()) };
    let mut cluster = start()?;
    fall_behind(&mut cluster, &GROUPS, 47, 47)?;
    disk.take_over(&cluster, RETURNING)?;
    ensure!(disk.free_bytes()? < DISK_BYTES * 45 / 100);
    cluster.launch(RETURNING)?;
    await_refilled(&cluster, Some(&disk), &GROUPS)?;
    has_new_messages(&cluster, &GROUPS, 47)?;
    assert_eq!(cluster.http(RETURNING).metrics()?.sum(RENEWED), 0.0);
    Ok(())
}

#[test]
fn an_old_copy_is_given_up_only_once_that_helps_and_the_others_are_healthy() -> Result<()> {
    const GROUPS: [&str; 1] = ["g1"];
    let Some(disk) = disk() else { return Ok(()) };
    let mut cluster = start()?;
    fall_behind(&mut cluster, &GROUPS, 110, 140)?;
    disk.take_over(&cluster, RETURNING)?;
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![7; (disk.free_bytes()? - 20 * MIB) as usize])?;
    cluster.launch(RETURNING)?;
    let await_reason = |cluster: &Cluster, reason: &str| {
        wait::until(reason, LIMIT, || {
            let log = cluster.nodes()[RETURNING].logged()?;
            let mut warnings = log.lines().filter(|line| line.contains("refill lacks disk space"));
            Ok(warnings.any(|line| line.contains(reason)).then_some(()))
        })
    };
    await_reason(&cluster, "would not make enough room")?;
    let lacking = gauge(&cluster, RETURNING, LACKING, "g1")?;
    ensure!((130 * MIB..160 * MIB).contains(&lacking), "{lacking} bytes");
    wait::until("the API shows the lack", LIMIT, || {
        let members = members(&cluster, "g1")?;
        let short = members.iter().filter(|member| member["refill_lacking_bytes"] != 0);
        Ok(short.map(|member| &member["node"]).eq([&json!("n3")]).then_some(()))
    })?;
    let http = cluster.http(0);
    http.await_warning("no_progress", "The refill of g1 on n3 lacks", LIMIT)?;
    http.await_metric("flotilla_operations_stalled", LIMIT, |count| count >= 1.0)?;

    // Now the new copy would fit in place of the old one, but the leader would be left alone.
    cluster.kill(RETURNING)?;
    let follower = 1 - cluster.leader("g1")?;
    cluster.kill(follower)?;
    fs::remove_file(ballast)?;
    cluster.launch(RETURNING)?;
    await_reason(&cluster, "the old copy is kept")?;
    assert_eq!(cluster.http(RETURNING).metrics()?.sum(RENEWED), 0.0);
    ensure!(gauge(&cluster, RETURNING, "flotilla_commitlog_bytes", "g1")? >= 110 * MIB);

    cluster.launch(follower)?;
    await_refilled(&cluster, Some(&disk), &GROUPS)?;
    has_new_messages(&cluster, &GROUPS, 140)?;
    assert_eq!(cluster.http(RETURNING).metrics()?.sum(RENEWED), 1.0);
    await_lacking(&cluster, |bytes| bytes == 0)
}

#[test]
fn a_replay_of_the_log_waits_for_space_instead_of_filling_the_disk() -> Result<()> {
    const GROUPS: [&str; 1] = ["g1"];
    let Some(disk) = disk() else { return Ok(()) };
    let mut cluster = start()?;
    cluster.kill(RETURNING)?;
    store(&cluster, "new", &GROUPS, 60)?;
    disk.take_over(&cluster, RETURNING)?;
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![7; (disk.free_bytes()? - 40 * MIB) as usize])?;
    cluster.launch(RETURNING)?;
    await_lacking(&cluster, |bytes| bytes >= 20 * MIB)?;
    ensure!(disk.free_bytes()? >= FREE_BYTES_MIN);
    assert_eq!(cluster.http(RETURNING).metrics()?.sum("flotilla_raft_closed"), 0.0);
    fs::remove_file(ballast)?;
    await_refilled(&cluster, Some(&disk), &GROUPS)?;
    has_new_messages(&cluster, &GROUPS, 60)
}

#[test]
fn a_follower_that_has_run_out_of_space_is_refilled_once_the_messages_are_gone() -> Result<()> {
    const GROUPS: [&str; 1] = ["g1"];
    let Some(disk) = disk() else { return Ok(()) };
    let mut cluster = start()?;
    cluster.kill(RETURNING)?;
    disk.take_over(&cluster, RETURNING)?;
    fs::write(
        disk.path().join("ballast"),
        vec![7; (disk.free_bytes()? - 100 * MIB) as usize],
    )?;
    cluster.launch(RETURNING)?;
    store(&cluster, "old", &GROUPS, 70)?;
    cluster.await_alike(LIMIT)?;
    cluster.kill(RETURNING)?;
    fs::write(
        disk.path().join("rest"),
        vec![7; (disk.free_bytes()? - (32 << 10)) as usize],
    )?;
    cluster.launch(RETURNING)?;
    store(&cluster, "missed", &GROUPS, 1)?;
    cluster.http(0).delete_topic("old-g1")?;
    store(&cluster, "new", &GROUPS, 18)?;
    await_refilled(&cluster, None, &GROUPS)?;
    ensure!(disk.free_bytes()? >= 16 * MIB);
    has_new_messages(&cluster, &GROUPS, 18)
}

#[test]
fn a_leader_repairs_a_corrupt_record_instead_of_sending_it() -> Result<()> {
    const GROUPS: [&str; 1] = ["g1"];
    let mut cluster = start()?;
    fall_behind(&mut cluster, &GROUPS, 1, 60)?;
    // Each of the two may lead when the node returns.
    for (node, number) in [(0, 2), (1, 3)] {
        damage::flip_bit_in_log(
            &cluster.replica_directory(node, "g1"),
            &body("new-g1", number)[1_000..1_030],
        )?;
    }
    cluster.wipe(RETURNING)?;
    cluster.launch(RETURNING)?;
    await_refilled(&cluster, None, &GROUPS)?;
    ensure!(cluster.metric_sum("flotilla_commitlog_mended_records")? >= 1.0);
    let log = cluster.nodes()[RETURNING].logged()?;
    ensure!(log.contains("snapshot installed") && !log.contains("failed to install snapshot"));
    let mut sent = 0.0;
    for node in 0..RETURNING {
        let metrics = cluster.http(node).metrics()?;
        let bytes = metrics.get("flotilla_group_transfer_bytes_total", &[("purpose", "files")]);
        sent += bytes.unwrap_or_default();
    }
    ensure!(sent < (90 * MIB) as f64, "{sent} bytes were sent");
    has_new_messages(&cluster, &GROUPS, 60)
}

#[test]
fn a_replica_is_refilled_if_it_must_replay_a_corrupt_record_that_the_others_have_removed() -> Result<()> {
    let mut cluster = start()?;
    // More than a log file. The next one is kept, so the leader sees no reason for a snapshot.
    store(&cluster, "old", &["g1"], 17)?;
    store(&cluster, "new", &["g1"], 2)?;
    // When a replica opens, it reads its log backwards, 64 entries at a time, until it has the last two changes of the members. That
    // must end before the corrupt record.
    store(&cluster, "small", &["g1"], 0)?;
    for _ in 0..80 {
        wait::until("the message is stored", LIMIT, || {
            cluster.client(0)?.send("small-g1", 0, "small").map(Some)
        })?;
    }
    wait::until("a replica is removed", LIMIT, || {
        cluster.http(0).request("DELETE", "/v1/groups/g1/members/n2", None)?;
        Ok((members(&cluster, "g1")?.len() == 2).then_some(()))
    })?;
    wait::until("it is added again", LIMIT, || {
        cluster
            .http(0)
            .post("/v1/groups/g1/members", &json!({ "node": "n2" }))?;
        Ok((members(&cluster, "g1")?.len() == 3).then_some(()))
    })?;
    wait::until("every replica has the log", LIMIT, || {
        let is_whole = |member: &&Value| member["role"] != "learner" && member["lag_bytes"] == 0;
        Ok((members(&cluster, "g1")?.iter().filter(is_whole).count() == 3).then_some(()))
    })?;
    cluster.kill(RETURNING)?;
    cluster.http(0).delete_topic("old-g1")?;
    for node in 0..RETURNING {
        wait::until("the first log file is removed", LIMIT, || {
            Ok((gauge(&cluster, node, "flotilla_commitlog_min_offset", "g1")? > 0).then_some(()))
        })?;
        // Otherwise it has the record in memory.
        cluster.kill(node)?;
        cluster.launch(node)?;
    }
    let directory = cluster.replica_directory(RETURNING, "g1");
    damage::flip_bit_in_log(&directory, &body("old-g1", 20)[1_000..1_030])?;
    cluster.launch(RETURNING)?;
    wait::until("the replica is re-created", 2 * LIMIT, || {
        Ok((cluster.http(RETURNING).metrics()?.get(RENEWED, &[]) == Some(1.0)).then_some(()))
    })?;
    let log = cluster.nodes()[RETURNING].logged()?;
    ensure!(
        log.contains("replica closed after a failure"),
        "it failed before its replay"
    );
    await_refilled(&cluster, None, &["g1"])?;
    has_new_messages(&cluster, &["g1"], 2)
}
