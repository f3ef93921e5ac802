//! The official Java gRPC client sends many messages at once to a node that is short of memory for them, or stalls.

use anyhow::{Result, ensure};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program, long_timeout};
use flotilla_e2e::grpc_flows::address;
use flotilla_e2e::time_bound;
use flotilla_e2e::timing::HANG;

const TOPIC: &str = "bursts";

fn start() -> Result<(Cluster, GrpcClient)> {
    let program = Program::install(Language::Java)?;
    let cluster = Cluster::steady(1)?;
    cluster.http(0).create_topic(TOPIC, 4)?;
    let client = program.start(cluster.folder(), &address(&cluster, 0), None)?;
    Ok((cluster, client))
}

/// Waits until `task` has ended, and checks how many of its sends the node read and how many failed otherwise.
fn expect_outcomes(client: &GrpcClient, task: &str, expected: (usize, usize)) -> Result<()> {
    client.await_told(task, "done", 1, 2 * HANG)?;
    // On a busy machine, the node may read a message and then take too long to store it.
    let refused = client.told(task, "refused").into_iter();
    let (late, failed): (Vec<String>, Vec<String>) = refused.partition(|why| why.contains("PROXY_TIMEOUT"));
    time_bound!(late.is_empty(), "{task}: {} sends were not stored in time", late.len());
    let read = client.told(task, "sent").len() + late.len();
    ensure!(
        (read, failed.len()) == expected,
        "{task}: {read} sends were read and {} failed, the last with {:?}",
        failed.len(),
        failed.last()
    );
    Ok(())
}

#[test]
fn large_concurrent_sends_beyond_the_memory_budget_are_all_read() -> Result<()> {
    let (cluster, mut client) = start()?;
    let tasks = [("many", 60, 4_000_000), ("other", 1, 500_000)];
    for (task, count, bytes) in tasks {
        let seconds = HANG.as_secs();
        client.tell(&format!(
            "burst as={task} topic={TOPIC} counts={count} bytes={bytes} timeout={seconds}"
        ))?;
        client.await_told(task, "ready", 1, HANG)?;
    }
    // Otherwise a fast node finishes the first sends before the client has started the last.
    cluster.pause(0)?;
    client.tell("next as=many")?;
    client.await_told("many", "started", 1, HANG)?;
    cluster.resume(0)?;
    client.await_told("many", "sent", 1, HANG)?;
    client.tell("next as=other")?;
    for (task, count, _) in tasks {
        expect_outcomes(&client, task, (count, 0))?;
    }
    client.end()
}

#[test]
fn sends_that_expire_during_a_stall_do_not_fail_later_ones() -> Result<()> {
    let (cluster, mut client) = start()?;
    let timeout = long_timeout();
    client.tell(&format!("burst as=stalled topic={TOPIC} counts=1,40,5 {timeout}"))?;
    client.tell("next as=stalled")?;
    client.await_told("stalled", "sent", 1, HANG)?;
    cluster.pause(0)?;
    client.tell("next as=stalled")?;
    client.await_told("stalled", "refused", 40, HANG)?;
    client.tell("next as=stalled")?;
    client.await_told("stalled", "started", 3, HANG)?;
    cluster.resume(0)?;
    expect_outcomes(&client, "stalled", (6, 40))?;
    client.end()
}
