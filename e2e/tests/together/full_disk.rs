//! When a disk fills up, sends are rejected with a clear code before anything fails. All acknowledged messages stay
//! readable, even after a restart, and sends resume once space is free. Space is reclaimed when one topic's messages
//! expire, even if another topic still retains its own, and also on a disk that is smaller than `log.file_bytes`.
//!
//! The tests use small in-memory disks, which require root; they are skipped otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use flotilla_e2e::client::Client;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command;
use flotilla_e2e::progress;
use flotilla_e2e::resources::{Usage, mib};
use flotilla_e2e::small_disk::SmallDisk;
use flotilla_e2e::storage::{self, S3Server, tiering};
use flotilla_e2e::{filler, moves, skip, timing, wait};
use serde_json::json;

const TOPIC: &str = "full-disk";
/// Size of the disk, and what somebody else has on it.
pub(super) const DISK_BYTES: u64 = 256 << 20;
const BALLAST_BYTES: usize = 96 << 20;
/// Share of the disk in percent that may be used.
const USED_PERCENT_MAX: u64 = 80;
/// What is sent until it is refused.
const BODY_BYTES: usize = 128 << 10;
const SENDERS: u32 = 3;
/// Free space that remains when sends are rejected, regardless of the requests in flight.
pub(super) const FREE_BYTES_MIN: u64 = 8 << 20;
/// The disk is full after this time at the latest.
const FULL_WITHIN: Duration = Duration::from_secs(30);
/// How long sends are tried while it is full.
const REFUSED_FOR: Duration = Duration::from_secs(2);
/// Sends go on after so much time.
const GOES_ON_WITHIN: Duration = Duration::from_secs(10);
const GROUP: &str = "full-disk-group";
/// A topic that goes on keeping the few messages that it got first.
const KEPT: &str = "kept";
const KEPT_MESSAGES: u32 = 3 * SENDERS;
/// A log file.
const FREED_BYTES_MIN: u64 = 32 << 20;
const FREED_WITHIN: Duration = Duration::from_secs(60);
/// Nodes reject sends with less free space than this, and delete messages with less than twice as much.
pub(super) const RESERVE_BYTES: u64 = 64 << 20;
const OVER_LIMIT: &str = "flotilla_nodes_over_disk_limit";
const DELETE_POLICY: &str = "on_disk_pressure = \"delete\"\n";

/// A disk, or the reason why this cannot be tested here.
pub(super) fn disk() -> Option<SmallDisk> {
    let disk = SmallDisk::mount(DISK_BYTES);
    disk.inspect_err(|error| skip::unexpected(format!("{error:#}"))).ok()
}

/// A cluster whose first node has its data on the disk, beside something else.
fn start(nodes: usize, disk: &SmallDisk) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::start(nodes).expect("start");
    cluster.http(0).create_topic(TOPIC, SENDERS).expect("topic");
    cluster.kill(0).expect("kill");
    disk.take_over(&cluster, 0).expect("move the data");
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![7; BALLAST_BYTES]).expect("ballast");
    let limit = format!("disk_used_percent_max = {USED_PERCENT_MAX}\n");
    cluster.edit_config(0, |config| config + &limit).expect("settings");
    cluster.launch(0).expect("start");
    cluster.await_whole().expect("whole");
    (cluster, ballast)
}

/// The message number so-and-so of a queue.
fn body(queue: u32, number: i64) -> String {
    filler::padded(&format!("{queue} {number} "), BODY_BYTES)
}

/// Returns the queues in turn, each with the body of its first message, until these add up to `bytes`.
fn in_turn(bytes: u64) -> impl Iterator<Item = (u32, String)> {
    let bodies: Vec<(u32, String)> = (0..SENDERS).map(|queue| (queue, body(queue, 0))).collect();
    bodies.into_iter().cycle().take(bytes as usize / BODY_BYTES)
}

/// Whether a send failed because the disk is full, and for no other reason.
pub(super) fn is_refusal(error: &anyhow::Error) -> bool {
    let told = format!("{error:#}");
    told.starts_with("code 14:") && told.contains("disk is full")
}

/// Sends to a queue until the disk is full or `stop` says so; how many messages it has then.
fn fill(mut client: Client, queue: u32, stop: &AtomicBool) -> Result<i64> {
    let begin = Instant::now();
    for number in client.max_offset(TOPIC, queue)?.. {
        if stop.load(Ordering::Relaxed) {
            return Ok(number);
        }
        match client.send(TOPIC, queue, &body(queue, number)) {
            Ok(offset) => ensure!(offset == number, "offset {offset} where {number} is next"),
            Err(error) if is_refusal(&error) => return Ok(number),
            Err(error) => return Err(error.context(format!("message {number} of queue {queue}"))),
        }
        ensure!(
            begin.elapsed() < timing::timeout(FULL_WITHIN),
            "not full after {number} messages"
        );
    }
    unreachable!("offsets do not end")
}

/// Sends to every queue at once, until all are refused.
fn fill_up(cluster: &Cluster) -> BTreeMap<u32, i64> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let senders = (0..SENDERS).map(|queue| {
            let (client, stop) = (cluster.client(0).expect("connect"), &stop);
            (queue, scope.spawn(move || fill(client, queue, stop)))
        });
        let senders: Vec<_> = senders.collect();
        let sent = senders.into_iter().map(|(queue, sender)| {
            let sent = sender.join().expect("no panic");
            (queue, sent.unwrap_or_else(|error| panic!("{error:#}")))
        });
        sent.collect()
    })
}

/// Everything acknowledged is there, as it was sent.
fn all_is_there(cluster: &Cluster, node: usize, sent: &BTreeMap<u32, i64>) -> Result<()> {
    let read = cluster.client(node)?.dump(TOPIC, SENDERS)?;
    for (queue, count) in sent {
        let found = &read.0[queue];
        ensure!(
            (found.first_offset, found.end_offset) == (0, *count),
            "queue {queue} has {}..{}, {count} were acknowledged",
            found.first_offset,
            found.end_offset
        );
        for (number, (offset, read)) in (0..*count).zip(&found.messages) {
            ensure!(
                *offset == number && *read == body(*queue, number),
                "queue {queue}: {offset} is not message {number}"
            );
        }
    }
    Ok(())
}

/// Every send is refused for a while, and nothing else happens; how many were.
fn stays_refused(cluster: &Cluster) -> Result<i32> {
    let begin = Instant::now();
    let mut client = cluster.client(0)?;
    let mut tried = 0;
    while begin.elapsed() < REFUSED_FOR {
        for queue in 0..SENDERS {
            match client.send(TOPIC, queue, "one more") {
                Ok(_) => bail!("a send succeeded after {tried} refusals"),
                Err(error) => ensure!(is_refusal(&error), "{error:#}"),
            }
            tried += 1;
        }
        // Somebody who only reads goes on, with the offsets it stores.
        client.set_consumer_offset(GROUP, TOPIC, 0, i64::from(tried))?;
    }
    Ok(tried)
}

/// Reported as apache/rocketmq#4826: a disk counts as full although it has much free space.
#[test]
fn disk_without_inodes_rejects_sends_and_says_why() -> Result<()> {
    let Some(disk) = disk() else { return Ok(()) };
    let (cluster, _) = start(1, &disk);
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    let inodes = 1000;
    disk.limit_inodes(inodes)?;
    let other_program = disk.path().join("other-program");
    fs::create_dir(&other_program)?;
    let filled = (0..inodes).try_for_each(|number| fs::write(other_program.join(number.to_string()), ""));
    assert!(filled.is_err());

    http.await_metric("flotilla_disk_full", GOES_ON_WITHIN, |full| full == 1.0)?;
    assert!(client.send(TOPIC, 0, "rejected").is_err_and(|error| is_refusal(&error)));
    http.await_warning("disk_over_limit", "The disk of n1 is out of inodes.", GOES_ON_WITHIN)?;
    fs::remove_dir_all(other_program)?;
    wait::until("sends resume", GOES_ON_WITHIN, || {
        client.send(TOPIC, 0, "stored").map(|_| Some(()))
    })
}

/// The API, the metric and a strict health check report the disk of the first node.
fn is_reported(cluster: &Cluster) -> Result<()> {
    let (http, admin) = (cluster.http(0), cluster.admin_command(0));
    let message = "The disk of n1 is over its limit.";
    http.await_warning("disk_over_limit", message, GOES_ON_WITHIN)?;
    http.await_metric(OVER_LIMIT, GOES_ON_WITHIN, |nodes| nodes == 1.0)?;
    command::fails(&format!("{admin} health --strict"), 1, &[message]);
    Ok(())
}

fn store_kept(cluster: &Cluster) -> Result<()> {
    cluster.http(0).create_topic(KEPT, SENDERS)?;
    let mut client = cluster.client(0)?;
    for number in 0..KEPT_MESSAGES {
        client.send(KEPT, number % SENDERS, &format!("kept {number}"))?;
    }
    Ok(())
}

/// Files of the log go, and with them nothing that is kept.
fn room_comes_back(cluster: &Cluster, disk: &SmallDisk) -> Result<()> {
    let before = disk.free_bytes()?;
    let retention = json!({ "queues": SENDERS, "retention": { "time": "1s" } });
    cluster.http(0).update_topic(TOPIC, &retention)?;
    let begin = Instant::now();
    wait::until("room comes back", FREED_WITHIN, || {
        Ok((disk.free_bytes()? >= before + FREED_BYTES_MIN).then_some(()))
    })?;
    progress::line(format!("room came back after {:?}", begin.elapsed()));
    kept_is_archived(cluster)
}

fn kept_is_archived(cluster: &Cluster) -> Result<()> {
    let server = cluster.remoting(0);
    let consumed = command::succeeds(
        &format!(
            "consume --server {server} --topic {KEPT} --group later --from first {} --format body --count {KEPT_MESSAGES}",
            command::idle(10)
        ),
        "",
    );
    let consumed: BTreeSet<&str> = consumed.lines().collect();
    let kept: Vec<String> = (0..KEPT_MESSAGES).map(|number| format!("kept {number}")).collect();
    let kept: BTreeSet<&str> = kept.iter().map(String::as_str).collect();
    ensure!(consumed == kept, "{consumed:?}");
    let archived = cluster.http(0).metrics()?.sum("flotilla_archive_bytes");
    ensure!(archived > 0.0, "nothing was archived");
    Ok(())
}

#[test]
fn full_disk_rejects_sends_but_serves_reads_and_allows_restart() {
    let Some(disk) = disk() else { return };
    let (mut cluster, ballast) = start(1, &disk);
    store_kept(&cluster).expect("kept messages");
    let mut sent = fill_up(&cluster);
    let free = disk.free_bytes().expect("free");
    progress::line(format!("refused after {sent:?} messages, {} free", mib(free)));
    assert!(sent.values().all(|count| *count > 0), "{sent:?}");
    assert!(free >= FREE_BYTES_MIN, "{} are left", mib(free));
    let refused = stays_refused(&cluster).expect("refused");
    all_is_there(&cluster, 0, &sent).expect("readable while full");
    is_reported(&cluster).expect("the full disk is reported");

    cluster.kill_and_restart(0).expect("starts on a full disk");
    wait::until("refused again", GOES_ON_WITHIN, || stays_refused(&cluster).map(Some)).expect("refused");
    all_is_there(&cluster, 0, &sent).expect("readable after a restart");
    assert!(Usage::of(&cluster, "n1").expect("the process").is_alive());

    fs::remove_file(ballast).expect("make room");
    let begin = Instant::now();
    for (queue, count) in &mut sent {
        let mut client = cluster.client(0).expect("connect");
        let offset = wait::until("sends go on", GOES_ON_WITHIN, || {
            client.send(TOPIC, *queue, &body(*queue, *count)).map(Some)
        });
        assert_eq!(offset.expect("sends go on"), *count);
        *count += 1;
    }
    progress::line(format!("sends went on after {:?}", begin.elapsed()));
    all_is_there(&cluster, 0, &sent).expect("all there at the end");
    let http = cluster.http(0);
    let cleared = http.await_metric(OVER_LIMIT, GOES_ON_WITHIN, |nodes| nodes == 0.0);
    cleared.expect("the warning ends");
    room_comes_back(&cluster, &disk).expect("room comes back");
    println!("figure: D7 sends refused by a full disk: {refused}");
}

/// A replica that catches up can take the last free block while the process is still starting.
#[test]
fn processes_start_although_there_is_no_space_for_their_ports_file() -> Result<()> {
    let mut cluster = Shape::of(1).controllers(1).start()?;
    cluster.kill_everything()?;
    for data in [cluster.nodes()[0].data(), cluster.controllers()[0].data()] {
        // Every write to this device fails with ENOSPC.
        symlink("/dev/full", data.join("ports.new"))?;
    }
    cluster.launch_all()?;
    wait::until("both processes warn", GOES_ON_WITHIN, || {
        let logs = [cluster.nodes()[0].logged()?, cluster.controllers()[0].logged()?];
        let warns = |log: &String| log.contains("failed to write ports.json");
        Ok(logs.iter().all(warns).then_some(()))
    })?;
    cluster.await_whole()?;
    store_kept(&cluster)
}

/// Starts a cluster with the default `log.file_bytes`, which exceeds the disk, and these lines in `[policy]`. The first
/// nodes have their data on `disks`.
pub(super) fn start_with_large_files(nodes: usize, disks: &[SmallDisk], policy: &str) -> Result<Cluster> {
    restart_with_large_files(Cluster::steady(nodes)?, disks, policy)
}

fn restart_with_large_files(mut cluster: Cluster, disks: &[SmallDisk], policy: &str) -> Result<Cluster> {
    cluster.http(0).create_topic(TOPIC, SENDERS)?;
    cluster.kill_all()?;
    for node in 0..cluster.len() {
        cluster.edit_config(node, |config| {
            let lines = config.lines().filter(|line| !line.starts_with("file_bytes"));
            format!("{}\n{policy}", lines.collect::<Vec<_>>().join("\n"))
        })?;
        if let Some(disk) = disks.get(node) {
            disk.take_over(&cluster, node)?;
        }
        cluster.launch(node)?;
    }
    cluster.await_whole()?;
    cluster.await_preferred_leaders()?;
    Ok(cluster)
}

fn delete_topic(cluster: &Cluster) -> Result<()> {
    wait::until("the topic is deleted", GOES_ON_WITHIN, || {
        let answer = cluster
            .http(0)
            .request("DELETE", &format!("/v1/topics/{TOPIC}"), None)?;
        Ok(matches!(answer.status, 200 | 204 | 404).then_some(()))
    })
}

fn await_free_bytes(disk: &SmallDisk, bytes: u64) -> Result<()> {
    wait::until("space is freed", FREED_WITHIN, || {
        let free = disk.free_bytes()?;
        ensure!(free >= bytes, "only {} are free", mib(free));
        Ok(Some(()))
    })
}

fn await_sends_to_kept(cluster: &Cluster) -> Result<()> {
    for queue in 0..SENDERS {
        wait::until("sends resume", GOES_ON_WITHIN, || {
            cluster.client(0)?.send(KEPT, queue, "again").map(Some)
        })?;
    }
    Ok(())
}

/// Sends `bytes` in all to the queues in turn, repeating sends that fail because of a full disk or a stall. Returns the
/// least free space that `disk` had.
fn send_bytes(cluster: &Cluster, disk: &SmallDisk, bytes: u64) -> Result<u64> {
    let mut client = cluster.client(0)?;
    let mut least_free = u64::MAX;
    for (queue, body) in in_turn(bytes) {
        wait::until("the send is accepted", GOES_ON_WITHIN, || {
            least_free = least_free.min(disk.free_bytes()?);
            client.send(TOPIC, queue, &body).map(Some)
        })?;
    }
    Ok(least_free)
}

/// Sends to the queues in turn until a full disk rejects a send. Other failures may be due to a stall.
fn send_until_rejected(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.client(0)?;
    for (queue, body) in in_turn(2 * DISK_BYTES) {
        let sent = client.send(TOPIC, queue, &body);
        if sent.as_ref().is_err_and(is_refusal) {
            return Ok(());
        }
    }
    bail!("no send was rejected")
}

/// Checks that every queue has lost its oldest messages, and that its newest one is intact.
fn only_the_oldest_are_gone(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.client(0)?;
    for queue in 0..SENDERS {
        let (first, end) = (client.min_offset(TOPIC, queue)?, client.max_offset(TOPIC, queue)?);
        ensure!(0 < first && first < end, "queue {queue} has {first}..{end}");
        let newest = wait::until("the newest message is read", GOES_ON_WITHIN, || {
            Ok(client.pull(TOPIC, queue, end - 1)?.pop())
        })?;
        ensure!(newest == (end - 1, body(queue, 0)), "queue {queue}: wrong message");
    }
    Ok(())
}

/// Returns the size of the largest file in or below `path`.
fn largest_file_bytes(path: &Path) -> Result<u64> {
    if !path.is_dir() {
        return Ok(path.metadata()?.len());
    }
    let mut largest = 0;
    for entry in fs::read_dir(path)? {
        largest = largest.max(largest_file_bytes(&entry?.path())?);
    }
    Ok(largest)
}

#[test]
fn deleting_a_topic_frees_disks_that_are_smaller_than_a_log_file() {
    let disks: Option<Vec<SmallDisk>> = (0..3).map(|_| disk()).collect();
    let Some(disks) = disks else { return };
    for disk in &disks {
        fs::write(disk.path().join("ballast"), vec![7; RESERVE_BYTES as usize]).expect("ballast");
    }
    let cluster = start_with_large_files(3, &disks, "").expect("start");
    store_kept(&cluster).expect("kept messages");
    send_until_rejected(&cluster).expect("fill");
    delete_topic(&cluster).expect("delete");
    for disk in &disks {
        await_free_bytes(disk, 2 * RESERVE_BYTES).expect("freed");
    }
    kept_is_archived(&cluster).expect("the other topic stays");
    await_sends_to_kept(&cluster).expect("sends resume");
}

/// The follower frees space only once the leader has reclaimed the log.
#[test]
fn a_follower_without_room_for_reclaiming_does_not_stop_it() -> Result<()> {
    let Some(disks) = (0..3).map(|_| disk()).collect::<Option<Vec<_>>>() else {
        return Ok(());
    };
    let cluster = start_with_large_files(3, &disks, "")?;
    store_kept(&cluster)?;
    send_until_rejected(&cluster)?;
    let ballast = vec![7; (disks[0].free_bytes()? - FREE_BYTES_MIN) as usize];
    fs::write(disks[0].path().join("ballast"), ballast)?;
    delete_topic(&cluster)?;
    for disk in &disks {
        await_free_bytes(disk, 2 * RESERVE_BYTES)?;
    }
    kept_is_archived(&cluster)?;
    await_sends_to_kept(&cluster)
}

/// The active files grew while there was space, nothing is written any more, and the full node leads only one of the
/// three Raft groups.
#[test]
fn suddenly_full_disk_reclaims_space_from_idle_active_files() {
    const SENT_BYTES: u64 = 120 << 20;
    let Some(disk) = disk() else { return };
    let mut cluster = start_with_large_files(3, &[], "").expect("start");
    store_kept(&cluster).expect("kept messages");
    send_bytes(&cluster, &disk, SENT_BYTES).expect("send");
    delete_topic(&cluster).expect("delete");
    cluster.kill(0).expect("kill");
    disk.take_over(&cluster, 0).expect("move the data");
    let ballast = disk.free_bytes().expect("free") - RESERVE_BYTES * 3 / 4;
    let ballast = vec![7; usize::try_from(ballast).expect("size")];
    fs::write(disk.path().join("ballast"), ballast).expect("ballast");
    cluster.launch(0).expect("start");
    cluster.await_whole().expect("whole");

    wait::until("every Raft group's large file is gone", 2 * FREED_WITHIN, || {
        let largest = largest_file_bytes(&disk.path().join("groups"))?;
        ensure!(largest < FREED_BYTES_MIN, "a file has {}", mib(largest));
        Ok(Some(()))
    })
    .expect("freed");
    await_free_bytes(&disk, SENT_BYTES).expect("freed");
    kept_is_archived(&cluster).expect("the other topic stays");

    cluster.kill_all().expect("kill");
    cluster.launch_all().expect("start");
    cluster.await_whole().expect("starts with the short files");
    await_sends_to_kept(&cluster).expect("sends resume");
    cluster.await_alike(FREED_WITHIN).expect("the replicas agree");
}

#[test]
fn deletion_under_disk_pressure_prevents_a_full_disk() {
    let Some(disk) = disk() else { return };
    let cluster = start_with_large_files(1, std::slice::from_ref(&disk), DELETE_POLICY).expect("start");
    let least_free = send_bytes(&cluster, &disk, 2 * DISK_BYTES).expect("send");
    progress::line(format!("at least {} were free", mib(least_free)));
    assert!(least_free >= FREE_BYTES_MIN, "{} were left", mib(least_free));
    only_the_oldest_are_gone(&cluster).expect("the newest stay");
    await_free_bytes(&disk, 2 * RESERVE_BYTES).expect("freed");
    let used = DISK_BYTES - disk.free_bytes().expect("free");
    assert!(
        used >= RESERVE_BYTES,
        "more was deleted than necessary: {} remain",
        mib(used)
    );
}

#[test]
fn a_tiered_message_that_is_too_small_for_an_object_does_not_fill_the_disk() -> Result<()> {
    let Some(disk) = disk() else { return Ok(()) };
    let s3 = S3Server::start()?;
    let environment = storage::with(s3.environment(), &[("FLOTILLA_BACKUP_ENABLED", "false")]);
    let cluster = Shape::of(1).steady_leaders().start_with_environment(environment)?;
    let cluster = restart_with_large_files(cluster, std::slice::from_ref(&disk), DELETE_POLICY)?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    moves::topic_in(&http, KEPT, 1, &cluster.owner(TOPIC, 0)?)?;
    client.send(KEPT, 0, "small")?;
    tiering::enable(&http, KEPT)?;
    send_bytes(&cluster, &disk, 2 * DISK_BYTES)?;
    tiering::await_tiered(&http, KEPT)?;
    let kept = wait::until("the message is read", GOES_ON_WITHIN, || {
        Ok(client.pull(KEPT, 0, 0)?.pop())
    })?;
    assert_eq!(kept.1, "small");
    Ok(())
}

#[test]
fn a_leader_rejects_sends_before_both_followers_run_out_of_space() -> Result<()> {
    let Some(disks) = [disk(), disk()].into_iter().collect::<Option<Vec<_>>>() else {
        return Ok(());
    };
    let cluster = start_with_large_files(3, &disks, "")?;
    cluster
        .http(0)
        .put_ok("/v1/topics/led", &json!({ "queues": 1, "groups": ["g3"] }))?;
    for disk in &disks {
        fs::write(
            disk.path().join("ballast"),
            vec![7; (disk.free_bytes()? - RESERVE_BYTES / 2) as usize],
        )?;
    }
    let send = || cluster.client(2)?.send("led", 0, "small");
    wait::until("the send is rejected", FREED_WITHIN, || {
        Ok(send().is_err_and(|error| is_refusal(&error)).then_some(()))
    })?;
    fs::remove_file(disks[0].path().join("ballast"))?;
    wait::until("one follower is enough", FREED_WITHIN, || send().map(|_| Some(())))
}

#[test]
fn leaders_delete_data_when_a_follower_is_low_on_disk_space() {
    let Some(disk) = disk() else { return };
    let cluster = start_with_large_files(3, std::slice::from_ref(&disk), DELETE_POLICY).expect("start");
    // Leaders do not reject sends for a follower's sake, so each burst fits into its free space.
    for _ in 0..6 {
        send_bytes(&cluster, &disk, RESERVE_BYTES).expect("send");
        await_free_bytes(&disk, 2 * RESERVE_BYTES).expect("freed");
    }
    only_the_oldest_are_gone(&cluster).expect("the newest stay");
    cluster.await_alike(FREED_WITHIN).expect("the replicas agree");
}

/// Reported for etcd as etcd-io/etcd#3068.
#[test]
fn leader_with_a_full_disk_hands_over_until_it_has_room() -> Result<()> {
    let Some(disk) = disk() else { return Ok(()) };
    let (cluster, _) = start(3, &disk);
    cluster.await_preferred_leaders()?;
    let other_program = disk.path().join("other-program");
    fs::write(
        &other_program,
        vec![7; (disk.free_bytes()? - RESERVE_BYTES / 2) as usize],
    )?;
    let http = cluster.http(0);
    http.await_metric("flotilla_disk_full", GOES_ON_WITHIN, |full| full == 1.0)?;

    wait::until("all queues accept sends", GOES_ON_WITHIN, || {
        let mut client = cluster.client(0)?;
        (0..SENDERS).try_for_each(|queue| client.send(TOPIC, queue, "stored").map(drop))?;
        Ok(Some(()))
    })?;
    fs::remove_file(other_program)?;
    cluster.await_preferred_leaders()
}
