//! Row S1: queues move to another Raft group under write load.

use serde_json::Value;

use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow, median_index};
use super::traffic;

const TOPIC: &str = "moving";
const QUEUES: u32 = 8;
const BODY_BYTES: usize = 4096;
/// Sends per second while the queues move.
const SEND_RATE: u64 = 2_000;
/// The two Raft groups that the queues move between.
const GROUPS: [&str; 2] = ["g1", "g2"];

/// Moves each queue of a topic with `mib` MiB of messages to the other Raft group, one at a time, under write load.
/// Measures the duration of a move, the write pause and the stored bytes copied.
pub(super) fn move_every_queue(cluster: &LocalCluster, mib: u64, seconds: f64) -> anyhow::Result<Vec<MatrixRow>> {
    traffic::fill(cluster, TOPIC, BODY_BYTES, mib)?;
    cluster.wait_until_caught_up()?;
    let mut sending = traffic::steady(cluster, SEND_RATE, seconds.max(5.0));
    sending.target.topic = TOPIC.to_owned();
    let sender = traffic::Sender::start(sending)?;
    let (mut times, mut pauses, mut copied) = (Vec::new(), Vec::new(), 0.0);
    while !sender.is_finished() || times.is_empty() {
        for queue in 0..QUEUES {
            let from = cluster.owner(TOPIC, queue)?;
            let to = GROUPS.iter().find(|group| **group != from).unwrap_or(&GROUPS[0]);
            let (moved, taken) = cluster.move_queue(TOPIC, queue, to)?;
            times.push(taken.as_secs_f64());
            let number = |name: &str| moved.get(name).and_then(Value::as_f64).unwrap_or(f64::NAN);
            pauses.push(number("writer_pause_ms"));
            copied += number("bytes_copied");
        }
    }
    let sent = sender.report()?;
    let (longest, median) = (
        pauses.iter().copied().fold(0.0, f64::max),
        median_index(&pauses).map(|at| pauses[at]),
    );
    eprintln!(
        "  {} moves, writer pause median {:.0} ms, longest {longest:.0} ms, sends p99 {:.2} ms",
        times.len(),
        median.unwrap_or(0.0),
        sent.latency_ms.p99
    );
    Ok(vec![
        MatrixRow::new("S1", "s a move", Goal::AtMost(2.0), times).with_report(&sent),
        MatrixRow::new("S1p", "ms of pause", Goal::AtMost(50.0), pauses),
        MatrixRow::new("S1b", "bytes copied", Goal::AtMost(0.0), vec![copied]),
    ])
}
