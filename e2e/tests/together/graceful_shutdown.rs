//! A graceful shutdown gives clients time to refresh their routes, including clients that know the node but have not
//! used it yet. Remaining connections are reset, so that a request that races with the close fails immediately.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use flotilla_e2e::admin::at;
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::command::{fails, succeeds_with_progress};
use flotilla_e2e::{time_bound, timing};

/// What the node is told to wait for clients at most.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Nodes have heard of each other's clients by then.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
const LEAVING: usize = 0;

/// How long the node takes to stop.
fn stop(cluster: &mut Cluster) -> Result<Duration> {
    // In steps, so that one freeze of the machine cannot use up the whole time.
    (0..20).for_each(|_| sleep(HEARD_WITHIN / 20));
    let begun = Instant::now();
    cluster.terminate(LEAVING)?;
    Ok(begun.elapsed())
}

/// How a connection ends that is made while the node waits.
fn end_of_late_connection(node: SocketAddr) -> std::io::Result<usize> {
    // In the middle of the wait: an earlier connection would itself keep the node waiting.
    sleep(HEARD_WITHIN + TIMEOUT / 2);
    TcpStream::connect(node)?.read(&mut [0])
}

fn run(cluster: &mut Cluster) -> Result<(Duration, Duration)> {
    let client = cluster.client(1)?;
    let address = cluster.remoting(LEAVING);
    let late = spawn(move || end_of_late_connection(address));
    let with_client = stop(cluster)?;
    let end = late.join().expect("returns its errors").map_err(|error| error.kind());
    // After a stall the node may be gone before the connection is made.
    let is_reset = end == Err(ErrorKind::ConnectionReset);
    ensure!(
        is_reset || end == Err(ErrorKind::ConnectionRefused),
        "the connection ended with {end:?}"
    );
    time_bound!(is_reset, "the connection ended with {end:?}");
    drop(client);
    cluster.launch(LEAVING)?;
    cluster.await_whole()?;
    Ok((with_client, stop(cluster)?))
}

#[test]
fn shutdown_waits_for_clients_of_other_nodes() {
    let mut cluster = Shape::of(3)
        .leave_seconds(TIMEOUT.as_secs())
        .start()
        .expect("three nodes start");
    let (with_client, without) = run(&mut cluster).expect("the run completes");
    assert!(
        with_client >= TIMEOUT,
        "it stopped after {with_client:?}, and a client may have known it"
    );
    time_bound!(
        without < TIMEOUT,
        "it took {without:?} to stop, and there was no client"
    );
}

/// After an orderly close, Java client 4.9.8 waits 30 s for the pulls that it has sent.
#[test]
fn a_killed_node_resets_its_connections() -> Result<()> {
    let mut cluster = Shape::of(1).controllers(1).replicas(1).start()?;
    let mut stream = TcpStream::connect(cluster.remoting(0))?;
    stream.set_read_timeout(Some(timing::timeout(TIMEOUT)))?;
    // Wait for a response: the kernel resets a connection that is not yet accepted, or has unread bytes, anyway.
    let header = br#"{"code":106,"flag":0,"language":"JAVA","opaque":1,"version":0}"#;
    let length = u32::try_from(header.len())?;
    let request = [&(length + 4).to_be_bytes()[..], &length.to_be_bytes()[..], &header[..]].concat();
    stream.write_all(&request)?;
    stream.read_exact(&mut [0])?;
    cluster.kill(0)?;
    let end = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    ensure!(
        end == Err(ErrorKind::ConnectionReset),
        "the connection ended with {end:?}"
    );
    Ok(())
}

/// Otherwise a rolling restart could go on to the next node, and lose the quorum.
#[test]
fn health_check_fails_as_soon_as_a_node_has_exited() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let health = format!("cluster health --http {}", at(cluster.nodes()[0].ports.http));
    succeeds_with_progress(&format!("{health} --wait 2m"), "");
    cluster.terminate(2)?;
    fails(&health, 1, &["lacks its replica on n3"]);
    Ok(())
}
