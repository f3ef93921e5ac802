//! Official gRPC producers keep sending when the nodes of their route change.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use flotilla_e2e::balancer::Balancer;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program, long_timeout};
use flotilla_e2e::grpc_flows::{self, Flow, Kind, address};
use flotilla_e2e::{progress, time_bound, timing};

/// Enough for every message group to be tried several times.
const SENDS: usize = 60;

/// Waits for more acknowledged sends. Returns the longest time without one, counting from `since`.
fn longest_pause(client: &GrpcClient, flow: &Flow, mut since: Instant) -> Result<Duration> {
    let sent = || client.told(&flow.name, "sent").len();
    let (before, mut longest) = (sent(), Duration::ZERO);
    let mut seen = before;
    while seen < before + SENDS {
        // The client's output has no times, so this interval is the resolution of the pause. `wait::until` would back off.
        sleep(Duration::from_millis(10));
        longest = longest.max(since.elapsed());
        ensure!(longest < timing::HANG, "sends have stopped: {}", flow.counts(client));
        if sent() > seen {
            (seen, since) = (sent(), Instant::now());
        }
    }
    Ok(longest)
}

fn kill_each_node_under_ordered_sends(language: Language) -> Result<()> {
    // `Program::all` has reported the skip of a client that is missing.
    let Some(program) = Program::all()?.into_iter().find(|program| program.language == language) else {
        return Ok(());
    };
    let (remoting, grpc) = (Balancer::bind()?, Balancer::bind()?);
    let home = vec![("FLOTILLA_HOME_ADDRESS", remoting.address.to_string())];
    let mut cluster = Shape::of(3).start_with_environment(home)?;
    remoting.serve((0..3).map(|node| cluster.remoting(node)).collect());
    let endpoint = grpc.serve((0..3).map(|node| cluster.grpc(node)).collect());
    let mut client = program.start(&cluster.folder().join("client"), &endpoint.to_string(), None)?;
    let words = format!("pause=20 {}", long_timeout());
    let flow = Flow::start_with(&cluster, &client, Kind::Fifo, None, &words)?;
    for node in 0..cluster.len() {
        cluster.await_preferred_leaders()?;
        flow.await_more(&client, timing::HANG)?;
        let before = client.told(&flow.name, "refused").len();
        let killed = Instant::now();
        cluster.kill(node)?;
        let pause = longest_pause(&client, &flow, killed)?;
        let failed = &client.told(&flow.name, "refused")[before..];
        let name = language.name();
        progress::line(format!(
            "{name}: {} sends failed, longest pause {pause:.2?}",
            failed.len()
        ));
        time_bound!(failed.is_empty(), "{name}: sends failed: {failed:?}");
        time_bound!(pause < Duration::from_secs(1), "{name}: sends paused for {pause:?}");
        cluster.launch(node)?;
        cluster.await_whole()?;
    }
    flow.stop(&mut client)?;
    // A message that a killed node had handed out stays invisible for a minute.
    flow.check(&client, 2 * timing::HANG)
}

#[test]
fn ordered_java_sends_survive_the_kill_of_any_node() -> Result<()> {
    kill_each_node_under_ordered_sends(Language::Java)
}

#[test]
fn ordered_go_sends_survive_the_kill_of_any_node() -> Result<()> {
    kill_each_node_under_ordered_sends(Language::Go)
}

#[test]
fn ordered_python_sends_survive_the_kill_of_any_node() -> Result<()> {
    kill_each_node_under_ordered_sends(Language::Python)
}

/// The client's 30 minutes are a constant, so an unchanged client cannot show this sooner.
#[test]
#[ignore = "33 minutes: make soak SOAK_ARGS=\"--rows grpc-new-nodes\""]
fn java_producers_keep_sending_long_after_nodes_were_added() -> Result<()> {
    // The client looks every minute for connections that it has not used for 30 minutes, and closes them.
    const CLOSED_AFTER: Duration = Duration::from_secs(33 * 60);
    // A route has three of the five nodes, so nine producers in ten leave a node that is still running.
    const PRODUCERS: usize = 6;
    let mut cluster = Cluster::steady(3)?;
    grpc_flows::topic(&cluster, "slow", "fifo", None)?;
    let home = cluster.folder().join("client");
    let client = Program::install(Language::Java)?.start(&home, &address(&cluster, 0), None)?;
    let producers = (0..PRODUCERS).map(|number| format!("producer-{number}"));
    for producer in producers.clone() {
        let (count, timeout) = (i32::MAX, long_timeout());
        client.tell(&format!(
            "send as={producer} topic=slow groups=3 count={count} pause=3000 {timeout}"
        ))?;
        client.await_told(&producer, "sent", 1, timing::HANG)?;
    }
    cluster.add_node()?;
    cluster.add_node()?;
    sleep(CLOSED_AFTER);
    for producer in producers {
        let before = client.told(&producer, "sent").len();
        client.await_told(&producer, "sent", before + 2, timing::HANG)?;
    }
    Ok(())
}
