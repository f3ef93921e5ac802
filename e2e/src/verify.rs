//! The verdict at the end of a test with [`Traffic`] or official clients, and the effect of a fault on sends.

use std::time::{Duration, Instant};

use crate::cluster::Cluster;
use crate::history::{self, History, Report};
use crate::progress;
use crate::traffic::{Attempt, Traffic};

/// Checks a history and prints the report. Panics if a guarantee is violated.
#[track_caller]
pub fn history(history: &History) -> Report {
    let report = history::check(history);
    progress::line(report.to_string());
    assert!(report.violations.is_empty(), "{report}");
    report
}

/// Ends the traffic, and checks its history like [`history()`].
#[track_caller]
pub fn traffic(traffic: Traffic, cluster: &Cluster) -> Report {
    history(&traffic.finish(cluster).expect("everything is read"))
}

/// Returns the completed sends that began after `begin` and were not acknowledged.
pub fn unacknowledged(traffic: &Traffic, begin: Instant) -> Vec<Attempt> {
    let mut attempts = traffic.since(begin);
    attempts.retain(|attempt| !attempt.is_acked());
    attempts
}

/// Returns the longest [`Traffic::pause`] of any queue through these nodes, of which there must be one.
pub fn longest_pause(
    traffic: &Traffic,
    nodes: impl IntoIterator<Item = usize>,
    queues: u32,
    begin: Instant,
    end: Instant,
) -> Duration {
    let of_node = |node| (0..queues).map(move |queue| traffic.pause(node, queue, begin, end));
    nodes.into_iter().flat_map(of_node).max().expect("a lane")
}
