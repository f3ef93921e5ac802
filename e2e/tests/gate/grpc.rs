//! The official Java gRPC client sends and consumes normal, FIFO, delayed and transactional messages.
//!
//! A stall can fail a send or repeat a delivery. The checks allow for both, and for nothing else.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::grpc_clients::{GrpcClient, Language, Program};
use flotilla_e2e::grpc_flows::{Flow, Kind, address};
use flotilla_e2e::timing::HANG;

fn ensure_not_early(client: &GrpcClient, delayed: &Flow) -> Result<()> {
    client.await_told(&delayed.consumer, "got", 1, HANG)?;
    let now = SystemTime::now();
    let due = client.told(&delayed.name, "due");
    let due = SystemTime::UNIX_EPOCH + Duration::from_millis(due.first().context("no delivery time")?.parse()?);
    ensure!(now >= due, "a message due at {due:?} had arrived at {now:?}");
    Ok(())
}

fn send_and_consume(cluster: &Cluster, program: &Program) -> Result<()> {
    let mut client = program.start(&cluster.folder().join("client"), &address(cluster, 0), None)?;
    let options = format!("pause=20 timeout={}", HANG.as_secs());
    let start = |kind| Flow::start_with(cluster, &client, kind, None, &options);
    let flows = [
        start(Kind::Delay)?,
        start(Kind::Transaction)?,
        start(Kind::Fifo)?,
        start(Kind::Normal)?,
    ];
    // First, while the delay is still running.
    ensure_not_early(&client, &flows[0])?;
    for flow in &flows {
        flow.await_more(&client, HANG)?;
        flow.stop(&mut client)?;
    }
    // The client is killed afterwards: an orderly shutdown waits up to 20 s for its long polls.
    flows.iter().try_for_each(|flow| flow.check(&client, HANG))
}

#[test]
fn the_official_java_client_sends_and_consumes_every_message_type() {
    let program = Program::install(Language::Java).expect("the client is installed");
    let cluster = Cluster::standalone().expect("standalone starts");
    send_and_consume(&cluster, &program).expect("every acknowledged message arrives under its id, and in order");
}
