//! Tests how a killed node affects applications on official Java clients. Clients that are not connected to it see a
//! pause but no error, whichever groups it leads. For clients that are, at most the plain send in flight fails.
//!
//! Pauses and failed sends count as time bounds. Every run requires that sends succeed again after the fault.
//!
//! The short form tests each failure with one client version, the long form with both. `make test-failover` runs a longer
//! measurement that produces a table of pauses.

use std::time::Duration;

use anyhow::{Context as _, Result};
use flotilla_e2e::client_view::{ClientView, KindView};
use flotilla_e2e::cluster::{CLUSTER_NAME, Cluster};
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::progress;
use flotilla_e2e::settings::sized;
use flotilla_e2e::{time_bound, wait};

use crate::alone;

const TOPIC: &str = "client-view";
const QUEUES: u32 = 10;
/// How long is looked on after the kill of another node.
const LOOK_ON: Duration = Duration::from_secs(8);
/// Clients look at routes every 30 s: only after that does all go on after the kill of their own node.
const ROUTE_POLL: Duration = Duration::from_secs(45);
/// A request to a silent node may have been on its way for as long as well.
const SILENT_POLL: Duration = Duration::from_secs(75);
/// The longest pause through another node: an election, on a machine that runs all processes and the clients.
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// Five nodes: the home node, two other nodes that accept sends, and two that clients do not use.
const NODES: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    /// The node under which the clients see all queues.
    Home,
    /// One they may send to as well.
    Alternate,
    /// One that leads queues and that they do not talk to.
    Leader,
}

/// What befalls the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Its connections are closed: clients notice at once.
    Killed,
    /// It answers nothing any more, as a machine without power.
    Silent,
}

/// The name servers of the controllers.
fn name_servers(cluster: &Cluster) -> String {
    let ports = cluster
        .controllers()
        .iter()
        .map(|controller| controller.ports.name_server);
    let addresses: Vec<String> = ports.map(|port| format!("127.0.0.1:{port}")).collect();
    addresses.join(";")
}

/// Waits until the topic grows, as seen through this node.
fn await_more_messages(cluster: &Cluster, node: usize) -> Result<()> {
    let mut client = cluster.client(node)?;
    let mut stored = || -> Result<i64> { (0..QUEUES).map(|queue| client.max_offset(TOPIC, queue)).sum() };
    let before = stored()?;
    wait::until("more messages are stored", ROUTE_POLL, || {
        Ok((stored()? > before).then_some(()))
    })
}

/// Takes a node from clients of one version and returns what they noticed.
fn lose(version: &str, victim: Victim, fault: Fault, look_on: Duration) -> Result<Vec<KindView>> {
    let java = Java::build(version)?;
    let mut cluster = Cluster::start(NODES)?;
    cluster.http(0).create_topic(TOPIC, QUEUES)?;
    let properties = [
        // The killed node must not be the name server in use: what that costs is another story.
        ("namesrv", name_servers(&cluster)),
        ("topic", TOPIC.to_owned()),
        ("queue.name", format!("{CLUSTER_NAME}-all")),
    ];
    let mut view = ClientView::start(&java, cluster.folder(), &properties)?;
    let address = |node: usize| format!("127.0.0.1:{}", cluster.nodes()[node].ports.remoting);
    let is_victim = |node: usize| match victim {
        Victim::Home => address(node) == view.home,
        Victim::Alternate => view.doors.contains(&address(node)),
        Victim::Leader => address(node) != view.home && !view.doors.contains(&address(node)),
    };
    let killed = (0..cluster.len()).find(|node| is_victim(*node));
    let killed = killed.with_context(|| format!("no {victim:?}: home {}, alternates {:?}", view.home, view.doors))?;
    // The client starts up and warms up.
    std::thread::sleep(Duration::from_secs(3));
    view.mark()?;
    // What is steady, beside which the fault is seen.
    std::thread::sleep(Duration::from_secs(1));
    match fault {
        Fault::Killed => cluster.kill(killed)?,
        Fault::Silent => cluster.pause(killed)?,
    }
    std::thread::sleep(look_on);
    let kinds = view.report()?;
    for node in (0..cluster.len()).filter(|node| *node != killed) {
        let metrics = cluster.http(node).metrics()?;
        let all = metrics.get("flotilla_send_seconds_count", &[]);
        let soon = metrics.get("flotilla_send_seconds_bucket", &[("le", "2.048")]);
        time_bound!(
            all == soon,
            "node {node} answered a send late: {soon:?} of {all:?} within 2 s"
        );
    }
    for kind in &kinds {
        progress::line(format!(
            "client {version}, {victim:?} {fault:?}: {:9} failed {:3}  pause {:6} ms  {}",
            kind.kind,
            kind.failed,
            kind.pause.as_millis(),
            kind.error
        ));
    }
    await_more_messages(&cluster, (killed + 1) % NODES)?;
    if victim == Victim::Leader {
        // No client has to wait for its next route poll.
        view.await_success(ROUTE_POLL)?;
    }
    println!("figure: J3 nodes lost under official clients: 1");
    Ok(kinds)
}

/// Kinds that the client sends once more elsewhere by itself, and all consumers.
fn retries_automatically(kind: &KindView) -> bool {
    !["selector", "oneway"].contains(&kind.kind.as_str())
}

#[test]
fn killed_leader_causes_a_pause_but_no_client_errors() {
    let _alone = alone();
    for version in sized(&VERSIONS[..1], &VERSIONS) {
        for kind in lose(version, Victim::Leader, Fault::Killed, LOOK_ON).expect("the run completes") {
            time_bound!(kind.failed == 0, "{version}: {kind:?}");
            time_bound!(kind.pause < PAUSE_MAX, "{version}: {kind:?}");
        }
    }
}

#[test]
fn killed_home_node_fails_only_in_flight_plain_sends() {
    let _alone = alone();
    for version in sized(&VERSIONS[1..], &VERSIONS) {
        let kinds = lose(version, Victim::Home, Fault::Killed, LOOK_ON).expect("the run completes");
        let sync = kinds.iter().find(|kind| kind.kind == "sync").expect("sync sends");
        // The send in flight when the node dies may fail: client 5.3.3 sometimes spends its whole 3 s timeout on it and
        // tries no other node. All live nodes responded in time.
        time_bound!(sync.failed <= 1, "{version}: {sync:?}");
        time_bound!(
            sync.failed == 0 || sync.error.contains("call timeout"),
            "{version}: {sync:?}"
        );
        time_bound!(sync.pause < PAUSE_MAX, "{version}: {sync:?}");
    }
}

#[test]
#[ignore = "a measurement of some minutes: make test-failover"]
fn clients_resume_within_route_poll_interval_after_node_failure() {
    let _alone = alone();
    for version in VERSIONS {
        for victim in [Victim::Leader, Victim::Alternate, Victim::Home] {
            let kinds = lose(version, victim, Fault::Killed, ROUTE_POLL).expect("the run completes");
            let gone_on = kinds.iter().filter(|kind| retries_automatically(kind));
            for kind in gone_on {
                time_bound!(kind.pause < ROUTE_POLL, "{version}: {kind:?}");
            }
        }
        for kind in lose(version, Victim::Home, Fault::Silent, SILENT_POLL).expect("the run completes") {
            time_bound!(kind.pause < SILENT_POLL, "{version}: {kind:?}");
        }
    }
}
