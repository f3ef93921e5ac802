//! A node that lost its disk returns empty under the same name. The controllers assign new ids to its replicas, and the
//! Raft leaders catch it up without operator action.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::history::Dump;
use flotilla_e2e::process::{Process, READY};
use flotilla_e2e::progress;
use flotilla_e2e::wait;

const TOPIC: &str = "lost-disk";
const QUEUES: u32 = 6;
const GROUP: &str = "lost-disk-group";
/// Messages sent to every queue before and while a node is away.
const MESSAGES: i64 = 40;
/// An empty node has every message again.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(60);
/// The rest goes on after a node was killed.
const GOES_ON_WITHIN: Duration = Duration::from_secs(10);

/// Raft ids by node, of every Raft group; there must be three members, and all of them must vote.
fn replicas(cluster: &Cluster, node: usize) -> Result<BTreeMap<String, BTreeMap<String, u64>>> {
    let document = cluster.http(node).get_ok("/v1/groups")?;
    let groups = document["items"].as_array().context("items")?.iter().map(|group| {
        let members = group["members"].as_array().context("members")?;
        let voters = members.iter().filter(|member| member["role"] != "learner");
        ensure!(members.len() == 3 && voters.count() == 3, "not three voters: {group}");
        let ids = members.iter().map(|member| {
            let node = member["node"].as_str().context("node")?;
            Ok((node.to_owned(), member["replica"].as_u64().context("replica")?))
        });
        let name = group["name"].as_str().context("name")?;
        Ok((name.to_owned(), ids.collect::<Result<_>>()?))
    });
    groups.collect()
}

fn send(cluster: &Cluster, node: usize, what: &str) -> Result<()> {
    cluster.client(node)?.fill(TOPIC, QUEUES, GROUP, MESSAGES, what)
}

fn view(cluster: &Cluster, node: usize) -> (Dump, Vec<Option<i64>>) {
    let client = cluster.client(node);
    let read = client.and_then(|mut client| client.view(TOPIC, QUEUES, GROUP));
    read.unwrap_or_else(|error| panic!("read at node {node}: {error:#}"))
}

/// Kills a node, goes on without it, gives it an empty disk, and waits until it is a full member again.
fn lose_the_disk_of(cluster: &mut Cluster, victim: usize) {
    let name = cluster.nodes()[victim].name.clone();
    let (other, third) = ((victim + 1) % 3, (victim + 2) % 3);
    let before = replicas(cluster, other).expect("replicas");
    cluster.kill(victim).expect("kill");
    wait::until("the others go on", GOES_ON_WITHIN, || {
        send(cluster, other, &format!("without {name}")).map(Some)
    })
    .expect("send without it");
    cluster.wipe(victim).expect("wipe");
    cluster.launch(victim).expect("start with an empty disk");
    cluster.await_ready().expect("ready");
    let begin = std::time::Instant::now();
    let after = wait::until("three voters in every Raft group", CAUGHT_UP_WITHIN, || {
        let after = replicas(cluster, third)?;
        let renewed = after.iter().all(|(group, ids)| {
            let taken = before[group].values();
            ids.keys().eq(before[group].keys()) && !taken.into_iter().any(|id| *id == ids[&name])
        });
        Ok(renewed.then_some(after))
    })
    .expect("the empty node becomes a member of every Raft group under new ids");
    progress::line(format!("{name} was taken in again after {:?}", begin.elapsed()));
    for (group, ids) in &after {
        for node in [other, third].map(|place| &cluster.nodes()[place].name) {
            assert_eq!(ids[node], before[group][node], "{group}: {node} keeps its id");
        }
    }
    cluster.await_alike(CAUGHT_UP_WITHIN).expect("all replicas are alike");
    let views = [0, 1, 2].map(|node| view(cluster, node));
    assert_eq!(views[0], views[1], "n1 and n2 after {name} lost its disk");
    assert_eq!(views[0], views[2], "n1 and n3 after {name} lost its disk");
}

#[test]
fn losing_each_disk_in_sequence_loses_no_data() {
    let mut cluster = Cluster::start(3).expect("three nodes start");
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    send(&cluster, 0, "before").expect("send");
    let before = view(&cluster, 0).0;
    for victim in 0..3 {
        lose_the_disk_of(&mut cluster, victim);
    }
    // Nothing is left of the first disks; what stood on them stands where it stood.
    let (after, offsets) = view(&cluster, 1);
    for (queue, dump) in &before.0 {
        let kept = &after.0[queue].messages[..dump.messages.len()];
        assert_eq!(kept, dump.messages, "queue {queue}");
        assert_eq!(after.0[queue].end_offset, 4 * MESSAGES, "queue {queue}");
    }
    assert_eq!(offsets, vec![Some(3 * MESSAGES + MESSAGES / 2); QUEUES as usize]);
    println!("figure: R6 disks lost in turn: 3");
}

#[test]
fn node_that_lost_its_disk_counts_toward_quorum_again() {
    let mut cluster = Cluster::start(3).expect("three nodes start");
    cluster.http(0).create_topic(TOPIC, QUEUES).expect("topic");
    send(&cluster, 0, "before").expect("send");
    lose_the_disk_of(&mut cluster, 0);
    let before = view(&cluster, 0);
    // n1, with its new disk, and n3 are all that is left of any majority.
    cluster.kill(1).expect("kill");
    let after = wait::until("the other two go on", GOES_ON_WITHIN, || {
        let mut client = cluster.client(0)?;
        for queue in 0..QUEUES {
            client.send(TOPIC, queue, "after")?;
        }
        Ok(Some(view(&cluster, 0)))
    })
    .expect("a majority with the new disk in it");
    for (queue, dump) in &before.0.0 {
        assert_eq!(
            after.0.0[queue].messages[..dump.messages.len()],
            dump.messages,
            "queue {queue}"
        );
    }
    assert_eq!(after.1, before.1, "consumer offsets");
}

/// Clients with an older route still name it. They try another node if they are refused, but not while they wait for an answer.
#[test]
fn node_rejects_clients_until_it_has_joined_its_cluster() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.kill_controllers()?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    cluster.launch(0)?;
    let http = cluster.http(0);
    let is_ready = wait::until("the node answers over HTTP", READY, || http.is_ready().map(Some))?;
    ensure!(!is_ready, "ready without controllers");
    let ports = cluster.nodes()[0].ports;
    let connect = |port| TcpStream::connect((cluster.remoting(0).ip(), port)).map_err(|error| error.kind());
    for port in [ports.remoting, ports.remoting - 2, ports.name_server, ports.grpc] {
        assert_eq!(connect(port).err(), Some(ErrorKind::ConnectionRefused), "port {port}");
    }
    cluster.launch_all()?;
    cluster.client(0).map(drop)
}

/// Deletes a directory in which a process may be creating files.
fn delete(directory: &Path) -> Result<()> {
    wait::until("the directory is deleted", READY, || {
        Ok(Some(fs::remove_dir_all(directory)?))
    })
}

/// Deletes the data of a running process, which must exit and say why. Then starts it again.
fn delete_data_of<P>(process: &mut Process<P>) -> Result<()> {
    // In one step, so that the process cannot notice a part of it first.
    let deleted = process.data().with_extension("deleted");
    fs::rename(process.data(), &deleted)?;
    delete(&deleted)?;
    let status = wait::until("the process exits", READY, || process.ended())?;
    let log = process.logged()?;
    let says = |last: &str| last.contains("the data directory") && last.contains("deleted or replaced");
    ensure!(!status.success() && log.lines().last().is_some_and(says), "{log}");
    process.bury()?;
    process.launch()
}

/// Reported for NATS as nats-io/nats-server#2922.
#[test]
fn process_exits_when_its_data_directory_is_deleted() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    send(&cluster, 0, "before")?;
    let before = view(&cluster, 1);
    delete_data_of(&mut cluster.nodes_mut()[0])?;
    cluster.await_whole()?;
    cluster.await_alike(CAUGHT_UP_WITHIN)?;
    assert_eq!(view(&cluster, 0), before);
    delete_data_of(&mut cluster.controllers_mut()[0])
}

#[test]
fn replica_is_rebuilt_when_its_files_are_deleted_under_a_running_node() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    send(&cluster, 0, "before")?;
    cluster.await_alike(CAUGHT_UP_WITHIN)?;
    let (before, ids) = (view(&cluster, 1), replicas(&cluster, 1)?);
    delete(&cluster.replica_directory(0, "g1"))?;
    delete(&cluster.replica_directory(0, "g2").join("commitlog"))?;
    let mut find = Command::new("find");
    find.arg(cluster.replica_directory(0, "g3").join("commitlog"));
    ensure!(find.args(["-name", "*.log", "-delete"]).status()?.success());

    wait::until("the node closes the replicas", CAUGHT_UP_WITHIN, || {
        let log = cluster.nodes()[0].logged()?;
        let says = ["g1/commitlog", "g2/commitlog", "g3/commitlog/files-"];
        let closings = || log.lines().filter(|line| line.contains("deleted or replaced"));
        Ok(says
            .iter()
            .all(|path| closings().any(|line| line.contains(path)))
            .then_some(()))
    })?;
    wait::until("the replicas without a vote get new ids", CAUGHT_UP_WITHIN, || {
        let now = replicas(&cluster, 1)?;
        Ok(["g1", "g2"]
            .iter()
            .all(|group| now[*group]["n1"] != ids[*group]["n1"])
            .then_some(()))
    })?;
    cluster.await_whole()?;
    cluster.await_alike(CAUGHT_UP_WITHIN)?;
    assert_eq!(view(&cluster, 0), before);
    Ok(())
}
