//! Tests that an offset reset reaches a consumer that does not pull, is pending until then, and is executed once.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::send_request;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::command::succeeds;
use flotilla_e2e::java::{Java, VERSIONS};
use flotilla_e2e::pop::{PopAsk, Popper};
use flotilla_e2e::requests::{consumer_data, heartbeat_request};
use flotilla_e2e::signed_clients::SignedClients;
use flotilla_e2e::{moves, wait};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(120);
/// More than a consumer buffers.
const BACKLOG: i64 = 3_000;
/// No credentials.
const ANYONE: &str = "-";

fn first_queue(cluster: &Cluster, name: &str) -> Result<Value> {
    let group = cluster.http(0).get_ok(&format!("/v1/consumer-groups/{name}"))?;
    let mut queues = group["queues"].as_array().into_iter().flatten();
    Ok(queues.find(|queue| queue["topic"] == name).cloned().unwrap_or_default())
}

#[test]
fn a_reset_moves_on_orderly_consumers_that_are_stuck_with_a_full_buffer() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let name_server = format!("127.0.0.1:{}", cluster.nodes()[0].ports.name_server);
    // Each has a topic and a consumer group of its name.
    let mut consumers = Vec::new();
    for (number, version) in VERSIONS.iter().map(Some).chain([None]).enumerate() {
        let name = format!("stuck-{number}");
        cluster.http(0).create_topic(&name, 1)?;
        let body = |offset| if offset == 5 { "poison" } else { "old" };
        let sends = (0..BACKLOG).map(|offset| send_request(&name, 0, body(offset)));
        cluster.client(0)?.call_all_ok(sends)?;
        let (home, arguments) = (cluster.folder().join(&name), [name_server.as_str(), &name, &name]);
        std::fs::create_dir(&home)?;
        let started = match version {
            Some(version) => Some(SignedClients::java(&Java::build(version)?, &home, arguments)?),
            None => SignedClients::go(&home, arguments)?,
        };
        if let Some(mut clients) = started {
            clients.consume_in_order(ANYONE)?;
            consumers.push((name, clients));
        }
    }
    for (name, clients) in &consumers {
        // After a few retries, the buffer is full.
        wait::until("the consumer retries", TIMEOUT, || {
            Ok((clients.got(ANYONE) > 8).then_some(()))
        })?;
        let admin = cluster.admin_command(0);
        let printed = succeeds(
            &format!("{admin} consumers {name} --reset {name} --to end --output json"),
            "",
        );
        assert!(
            printed.contains("\"reset_pending\": true"),
            "{}: {printed}",
            clients.name
        );
        cluster.client(0)?.send(name, 0, "new")?;
    }

    // The reset is in the log, so the next leader goes on with it.
    cluster.kill(cluster.leader_but_first(&cluster.owner("stuck-0", 0)?)?)?;
    for (name, clients) in &consumers {
        wait::until(&format!("{} moves on", clients.name), TIMEOUT, || {
            let queue = first_queue(&cluster, name)?;
            let is_adopted = queue["consumer_offset"] == BACKLOG + 1 && queue["reset_pending"].is_null();
            anyhow::ensure!(is_adopted && clients.has_got("new"), "{queue}");
            Ok(Some(()))
        })?;
    }
    Ok(())
}

/// Overlapping requests would stall all calls of a Java client on a machine with few processors.
#[test]
fn a_client_is_told_of_one_reset_at_a_time_and_not_while_its_group_is_disabled() -> Result<()> {
    const TURN: Duration = Duration::from_secs(15);
    let cluster = Cluster::steady(3)?;
    let (http, mut client) = (cluster.http(0), cluster.client(0)?);
    // Each has a topic of its name, in another Raft group.
    let groups = ["disabled", "first", "second"];
    for (name, raft_group) in groups.iter().zip(["g1", "g2", "g3"]) {
        moves::topic_in(&http, name, 1, raft_group)?;
        let settings = json!({ "enabled": *name != "disabled" });
        http.put_ok(&format!("/v1/consumer-groups/{name}"), &settings)?;
    }
    let heartbeat = heartbeat_request("shared", &groups.map(|name| consumer_data(name, name, "*")), &[]);
    let mut member = cluster.client(1)?;
    member.call_ok(heartbeat)?;
    let start = Instant::now();
    for name in groups {
        client.send(name, 0, "m")?;
        let target = json!({ "topic": name, "timestamp": -1 });
        http.post_ok(&format!("/v1/consumer-groups/{name}/reset"), &target)?;
    }

    let mut told = BTreeSet::new();
    for turn in 1..=2 {
        let asked = wait::until("the client is told", TIMEOUT, || {
            member.asked(request::RESET_CONSUMER_CLIENT_OFFSET).map(Some)
        })?;
        // The first request comes after 12 s.
        assert!(start.elapsed() >= turn * TURN - Duration::from_secs(3), "turn {turn}");
        let name = asked.fields.get("group").unwrap_or_default().to_owned();
        // Adopts the reset.
        client.set_consumer_offset(&name, &name, 0, 1)?;
        told.insert(name);
    }
    assert_eq!(Vec::from_iter(told), groups[1..]);
    Ok(())
}

#[test]
fn a_reset_that_a_tool_sends_to_every_broker_is_executed_once() -> Result<()> {
    let cluster = Cluster::steady(3)?;
    cluster.http(0).create_topic("replay", 1)?;
    let mut client = cluster.client(0)?;
    (0..6).try_for_each(|_| client.send("replay", 0, "m").map(drop))?;
    let mut popper = Popper::over(client);
    let mut consume = || -> Result<usize> {
        let popped = popper.pop(&PopAsk::new("replay", "replay"))?;
        popped.iter().try_for_each(|message| popper.ack(message))?;
        Ok(popped.len())
    };
    assert_eq!(consume()?, 6);
    let reset = RemotingCommand::request(request::INVOKE_BROKER_TO_RESET_OFFSET)
        .with_field("topic", "replay")
        .with_field("group", "replay")
        .with_field("timestamp", 0)
        .with_field("isForce", "true");
    let mut tools = (0..3).map(|node| cluster.client(node)).collect::<Result<Vec<_>>>()?;
    let (mut replayed, start) = (Vec::new(), Instant::now());
    for (node, tool) in tools.iter_mut().enumerate() {
        // One process numbers its requests to all brokers in one sequence, and its other threads send many in between.
        (0..node * 100).try_for_each(|_| tool.max_offset("replay", 0).map(drop))?;
        tool.call_ok(reset.clone())?;
        replayed.push(consume()?);
    }
    // Nodes remember a reset for five seconds, which a stall can outlast.
    let has_stalled = start.elapsed() >= Duration::from_secs(5);
    assert!(replayed == [6, 0, 0] || has_stalled, "{replayed:?}");
    Ok(())
}
