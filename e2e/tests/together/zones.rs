//! A cluster in three zones doubles: its replicas even out, and clients and reads stay in their zone.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::request::GET_ROUTEINFO_BY_TOPIC;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::Client;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::java::Java;
use flotilla_e2e::load_run::LoadRun;
use flotilla_e2e::{moves, verify, wait};

const TOPIC: &str = "zoned";
const LIMIT: Duration = Duration::from_secs(90);

fn routes_lead_to_the_named_zone(cluster: &Cluster) -> Result<()> {
    for (name_server, zone) in (0..6).zip([1, 2, 0, 0, 1, 2]) {
        let request = RemotingCommand::request(GET_ROUTEINFO_BY_TOPIC)
            .with_field("topic", TOPIC)
            .with_field("acceptStandardJsonOnly", "true")
            .with_field("__ZONE_NAME", Shape::zone_of(zone));
        let response = Client::connect(cluster.nodes()[name_server].ports.name_server)?.call(request)?;
        let route: serde_json::Value = serde_json::from_slice(&response.body)?;
        let home = &route["brokerDatas"][0]["brokerAddrs"]["0"];
        ensure!(*home == cluster.remoting(zone + 3).to_string(), "zone {zone}: {route}");
    }
    Ok(())
}

/// A node without a replica reads from its neighbour, and from the leader once the neighbour is killed.
fn reads_stay_in_their_zone(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader("g1")?;
    let follower = cluster.replica_nodes()?["g1"]
        .iter()
        .copied()
        .find(|node| *node != leader)
        .context("a follower")?;
    let ingress = (follower + 3) % 6;
    let waiting = |cluster: &Cluster, node: usize| {
        wait::until("the pull waits at the node", Duration::from_secs(15), || {
            Ok((cluster.http(node).metrics()?.sum("flotilla_parked_pulls") == 1.0).then_some(()))
        })
    };
    for (offset, kills) in [(1, false), (2, true)] {
        let pull = cluster
            .client(ingress)?
            .begin_pull(TOPIC, 0, offset, Duration::from_secs(20))?;
        waiting(cluster, follower)?;
        if kills {
            cluster.kill(follower)?;
            waiting(cluster, leader)?;
        }
        cluster.client(leader)?.send(TOPIC, 0, "news")?;
        ensure!(pull.finish()? == [(offset, "news".to_owned())]);
    }
    Ok(())
}

#[test]
fn a_doubled_cluster_balances_its_replicas_and_serves_clients_in_their_zones() -> Result<()> {
    let mut cluster = Shape::of(3).controllers(1).zoned().steady_leaders().start()?;
    moves::topic_in(&cluster.http(0), TOPIC, 1, "g1")?;
    cluster.client(0)?.send(TOPIC, 0, "before")?;
    for _ in 0..3 {
        cluster.add_node()?;
    }
    wait::until("every node has three replicas", LIMIT, || {
        let all: Vec<usize> = cluster.replica_nodes()?.into_values().flatten().collect();
        let counts: Vec<usize> = (0..6)
            .map(|node| all.iter().filter(|other| **other == node).count())
            .collect();
        ensure!(counts == [3; 6], "{counts:?}");
        Ok(Some(()))
    })?;
    for (group, nodes) in cluster.replica_nodes()? {
        ensure!(
            nodes.iter().map(|node| node % 3).collect::<BTreeSet<_>>().len() == 3,
            "{group}: {nodes:?}"
        );
    }
    cluster.await_alike(LIMIT)?;
    cluster.await_preferred_leaders()?;
    ensure!(cluster.client(5)?.pull(TOPIC, 0, 0)? == [(0, "before".to_owned())]);
    routes_lead_to_the_named_zone(&cluster)?;
    reads_stay_in_their_zone(&mut cluster)
}

#[test]
fn an_official_client_stays_in_its_zone_and_survives_the_loss_of_it() -> Result<()> {
    const NEAR: [usize; 2] = [1, 4];
    let mut cluster = Shape::of(6).controllers(1).zoned().start()?;
    cluster.http(0).create_topic(TOPIC, 6)?;
    let settings = [("rocketmq.zone", Shape::zone_of(NEAR[0])), ("ordered", "0")];
    let run = LoadRun::start(&cluster, &Java::build("5.3.3")?, TOPIC, 6, &settings)?;
    run.load.await_more_acks(200, LIMIT)?;
    wait::until("messages are received", LIMIT, || {
        Ok((run.load.state().received > 0).then_some(()))
    })?;
    let mut pulls_at = Vec::new();
    for node in 0..6 {
        let metrics = cluster.http(node).metrics()?;
        if metrics.get("flotilla_requests_total", &[("code", "PULL_MESSAGE")]) > Some(0.0) {
            pulls_at.push(node);
        }
    }
    ensure!(
        !pulls_at.is_empty() && pulls_at.iter().all(|node| NEAR.contains(node)),
        "pulls arrived at nodes {pulls_at:?}"
    );
    NEAR.into_iter().try_for_each(|node| cluster.kill(node))?;
    run.load.await_more_acks(200, LIMIT).context("without the zone")?;
    NEAR.into_iter().try_for_each(|node| cluster.launch(node))?;
    cluster.await_ready()?;
    verify::history(&run.finish(&cluster)?);
    Ok(())
}
