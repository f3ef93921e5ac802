//! A client that disconnects at any point is removed from its consumer group promptly: its queues are reassigned within
//! seconds, without waiting for the member timeout. A client whose nodes fail remains a member.

use std::time::{Duration, Instant};

use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::raw::Raw;
use flotilla_e2e::requests::{consumer_data, heartbeat_request, unregister_request};
use flotilla_e2e::{time_bound, timing, wait};

/// Consumer groups, each with a client that hangs up.
const GROUPS: usize = 40;
/// Absent members are removed after this time anyway.
const ABSENT_MAX: Duration = Duration::from_secs(45);
/// Shorter than [`ABSENT_MAX`].
const SOON: Duration = Duration::from_secs(15);

fn heartbeat(client: &str, group: &str) -> RemotingCommand {
    heartbeat_request(client, &[consumer_data(group, "T", "*")], &[])
}

fn names(prefix: &str) -> Vec<(String, String)> {
    let one = |n| (format!("{prefix}-{n}"), format!("{prefix}-client-{n}"));
    (0..GROUPS).map(one).collect()
}

/// Consumer groups of `names` that still have a member.
fn with_members(cluster: &Cluster, names: &[(String, String)]) -> anyhow::Result<Vec<String>> {
    let mut left = Vec::new();
    for (group, _) in names {
        let (status, document) = cluster.http(0).get(&format!("/v1/consumer-groups/{group}"))?;
        let members = document["members"].as_array().map_or(0, Vec::len);
        if status == 200 && members > 0 {
            left.push(group.clone());
        }
    }
    Ok(left)
}

fn soon_without_members(cluster: &Cluster, names: &[(String, String)]) {
    let mut last = Vec::new();
    let limit = timing::timeout_before(SOON, ABSENT_MAX);
    wait::at_most("nobody is a member any more", limit, || {
        last = with_members(cluster, names)?;
        Ok(last.is_empty().then_some(()))
    })
    .unwrap_or_else(|error| panic!("{error:#}: {last:?}"));
}

#[test]
fn disconnected_client_is_promptly_removed_from_its_consumer_group() {
    let cluster = Cluster::steady(3).expect("three nodes start");
    let port = |node: usize| cluster.nodes()[node % 3].ports.remoting;

    // In the middle of the first heartbeat.
    let hung_up = names("hung-up");
    for (number, (group, client)) in hung_up.iter().enumerate() {
        let mut connection = Raw::connect(port(number)).expect("connect");
        connection.ask(&heartbeat(client, group)).expect("heartbeat");
    }

    // A heartbeat that overtakes the farewells, at a node that is left first.
    let overtaken = names("overtaken");
    for (number, (group, client)) in overtaken.iter().enumerate() {
        let mut connections: Vec<Raw> = (0..3)
            .map(|n| Raw::connect(port(number + n)).expect("connect"))
            .collect();
        for connection in &mut connections {
            connection.ask(&heartbeat(client, group)).expect("heartbeat");
            connection.answer().expect("answer");
        }
        for connection in &mut connections {
            connection.ask(&unregister_request(client, group)).expect("farewell");
            connection.answer().expect("answer");
        }
        connections[2].ask(&heartbeat(client, group)).expect("heartbeat");
        drop(connections.pop());
    }

    // In the middle of the farewell.
    let farewell = names("farewell");
    for (number, (group, client)) in farewell.iter().enumerate() {
        let mut connection = Raw::connect(port(number)).expect("connect");
        connection.ask(&heartbeat(client, group)).expect("heartbeat");
        connection.answer().expect("answer");
        connection.ask(&unregister_request(client, group)).expect("farewell");
    }

    for names in [hung_up, overtaken, farewell] {
        soon_without_members(&cluster, &names);
    }
}

#[test]
fn a_client_stays_a_member_while_all_nodes_restart() {
    let mut cluster = Cluster::start(3).expect("three nodes start");
    let names = [("restarts".to_owned(), "beats-seldom".to_owned())];
    let [(group, client)] = &names;
    // Official clients beat at every node when they start, and then every 30 s: longer than these restarts take.
    let ports: Vec<u16> = cluster.nodes().iter().map(|node| node.ports.remoting).collect();
    let beat = |port: &u16| {
        let mut connection = Raw::connect(*port)?;
        connection.ask(&heartbeat(client, group))?;
        connection.answer()?;
        anyhow::Ok(connection)
    };
    let before_heartbeats = Instant::now();
    let connections: Vec<Raw> = ports.iter().map(|port| beat(port).expect("heartbeat")).collect();
    for node in 0..3 {
        cluster.terminate(node).expect("it stops");
        cluster.launch_all().expect("it starts again");
        cluster.await_whole().expect("all are there");
        let left = with_members(&cluster, &names).expect("the members");
        let (is_member, silent) = (left == [group.as_str()], before_heartbeats.elapsed());
        let failure = format!(
            "no member after a restart of n{}, {silent:?} after its heartbeats",
            node + 1
        );
        assert!(is_member || silent >= ABSENT_MAX, "{failure}");
        time_bound!(is_member, "{failure}");
    }
    drop(connections);
}
