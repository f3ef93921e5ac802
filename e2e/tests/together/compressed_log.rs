//! Messages in compressed and in raw blocks survive a failover and a restart, and a corrupt block is never served.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::calls::Calls;
use flotilla_e2e::client::{Client, SUCCESS, number, send_request};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::{damage, filler, moves, progress, wait};

const TOPIC: &str = "blocks";
const RAFT_GROUP: &str = "g1";
const QUEUES: u32 = 3;
const LIMIT: Duration = Duration::from_secs(60);
/// Several messages in a block, about one, and a message that exceeds any shared block.
const SIZES: [usize; 5] = [50, 400, 1_500, 3_000, 20_000];
/// Every size three times: once incompressible, and twice compressible.
const BATCH: usize = 3 * SIZES.len();
/// Batches of the official producer before and after the kill.
const BATCHES: usize = 10;
/// The start of a body is unique, so it is also in a compressed block as it is.
const UNIQUE_BYTES: usize = 32;

/// The queue, the queue offset and the number of an acknowledged message.
type Acked = (u32, i64, usize);

fn is_compressible(number: usize) -> bool {
    !number.is_multiple_of(3)
}

/// Returns the body of a message. Each queue has one producer, which numbers its messages.
fn body(queue: u32, number: usize) -> String {
    let (label, bytes) = (format!("{number} {queue} "), SIZES[number % SIZES.len()]);
    match is_compressible(number) {
        true => filler::padded(&label, UNIQUE_BYTES) + &"x".repeat(bytes - UNIQUE_BYTES),
        false => filler::padded(&label, bytes),
    }
}

/// Sends a batch to queue 0 with the official producer.
fn send_batch(calls: &Calls, batch: usize) -> Result<Vec<Acked>> {
    let numbers = batch * BATCH..(batch + 1) * BATCH;
    let bodies: Vec<String> = numbers.clone().map(|number| body(0, number)).collect();
    let messages: Vec<(&str, &str)> = bodies.iter().map(|body| ("key", body.as_str())).collect();
    let first = wait::until("a batch is stored", LIMIT, || calls.send(TOPIC, Some(0), &messages))?;
    Ok((first..).zip(numbers).map(|(offset, sent)| (0, offset, sent)).collect())
}

/// Pipelines sends to a queue until `stop`, and until some were acknowledged.
fn pipeline(address: SocketAddr, queue: u32, stop: &AtomicBool) -> Result<Vec<Acked>> {
    let (mut client, mut acked, mut first) = (Client::stall_tolerant(address)?, Vec::new(), 0);
    wait::until("the official producer is done", LIMIT, || {
        let numbers = first..first + BATCH;
        first = numbers.end;
        let request = |sent| send_request(TOPIC, queue.into(), body(queue, sent));
        let responses = client.call_together(numbers.clone().map(request).collect())?;
        for (response, sent) in responses.iter().zip(numbers) {
            if response.code == SUCCESS {
                acked.push((queue, number(response, "queueOffset")?, sent));
            }
        }
        Ok((stop.load(Ordering::Relaxed) && !acked.is_empty()).then_some(()))
    })?;
    Ok(acked)
}

/// Sends to all queues concurrently, while the leader is killed and restarted.
fn send_across_failover(cluster: &mut Cluster, calls: &Calls) -> Result<Vec<Acked>> {
    let (leader, stop) = (cluster.leader(RAFT_GROUP)?, &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let pipelines = [1, 2].map(|queue| {
            let follower = cluster.remoting((leader + queue as usize) % cluster.len());
            scope.spawn(move || pipeline(follower, queue, stop))
        });
        let batches = (0..2 * BATCHES).map(|batch| {
            if batch == BATCHES {
                cluster.kill(leader)?;
                cluster.leader(RAFT_GROUP)?;
                cluster.launch(leader)?;
            }
            send_batch(calls, batch)
        });
        let batches: Result<Vec<Vec<Acked>>> = batches.collect();
        stop.store(true, Ordering::Relaxed);
        let mut acked = batches?.concat();
        for pipeline in pipelines {
            acked.extend(pipeline.join().expect("no panic")?);
        }
        Ok(acked)
    })
}

/// Checks every message at a node, including those whose send had an unknown outcome. Returns the size of all bodies,
/// and that of the incompressible ones.
fn check_messages(cluster: &Cluster, node: usize, acked: &[Acked]) -> Result<(usize, usize)> {
    let dump = cluster.client(node)?.dump(TOPIC, QUEUES)?.0;
    for (queue, offset, sent) in acked {
        let found = dump[queue].messages.get(usize::try_from(*offset)?);
        let is_right = found == Some(&(*offset, body(*queue, *sent)));
        ensure!(is_right, "node {node} lost or changed offset {offset} of queue {queue}");
    }
    let (mut all, mut incompressible) = (0, 0);
    for (queue, read) in dump {
        for (offset, found) in read.messages {
            let sent = found.split_once(' ').context("a label")?.0.parse()?;
            ensure!(found == body(queue, sent), "offset {offset} of queue {queue} differs");
            all += found.len();
            incompressible += if is_compressible(sent) { 0 } else { found.len() };
        }
    }
    Ok((all, incompressible))
}

#[test]
fn mixed_bodies_are_compressed_and_stay_readable_despite_corrupt_blocks() -> Result<()> {
    // Only reads may find the corruption.
    let no_scrub = vec![("FLOTILLA_LOG_SCRUB_SECONDS", "0".to_owned())];
    let mut cluster = Shape::of(3).controllers(1).start_with_environment(no_scrub)?;
    moves::topic_in(&cluster.http(0), TOPIC, QUEUES, RAFT_GROUP)?;
    let calls = Calls::start(&cluster)?;
    // Waits for the JVM, so that the pipelines do not run alone meanwhile.
    let mut acked = send_batch(&calls, 2 * BATCHES)?;
    acked.extend(send_across_failover(&mut cluster, &calls)?);
    cluster.await_whole()?;
    cluster.await_alike(LIMIT)?;

    // After a graceful stop no entry is applied again, so none is in memory.
    (0..cluster.len()).try_for_each(|node| cluster.terminate(node))?;
    cluster.launch_all()?;
    cluster.await_whole()?;
    // The largest messages have blocks of their own: a raw one, and a compressed one in another entry.
    let corrupt = [(0, body(0, 9)), (1, body(0, BATCH + 4))];
    for (node, body) in &corrupt {
        damage::flip_bit_in_log(&cluster.replica_directory(*node, RAFT_GROUP), &body[..UNIQUE_BYTES])?;
    }

    let mut sizes = (0, 0);
    for node in 0..cluster.len() {
        sizes = check_messages(&cluster, node, &acked)?;
    }
    for (node, body) in &corrupt {
        let repaired = cluster.http(*node).metrics()?.sum("flotilla_commitlog_mended_records");
        ensure!(repaired == 1.0, "node {node} repaired {repaired} records");
        damage::find_in_log(&cluster.replica_directory(*node, RAFT_GROUP), &body[..UNIQUE_BYTES])?;
    }
    let consumed: BTreeSet<String> = calls.replay(TOPIC)?.into_iter().map(|(_, body)| body).collect();
    for (queue, offset, sent) in &acked {
        let is_consumed = consumed.contains(&body(*queue, *sent));
        ensure!(
            is_consumed,
            "the official consumer missed offset {offset} of queue {queue}"
        );
    }

    let group = cluster.http(0).get_ok(&format!("/v1/groups/{RAFT_GROUP}"))?;
    let log_bytes = usize::try_from(group["commitlog"]["max_offset"].as_u64().context("the log's end")?)?;
    let (all, incompressible) = sizes;
    let report = format!("{log_bytes} bytes of log for bodies of {all}, of which {incompressible} are incompressible");
    progress::line(&report);
    ensure!((incompressible..all / 2).contains(&log_bytes), "{report}");
    Ok(())
}
