//! Rows Q1 and Q1k: the cost of 10,000 and 100,000 queues.

use std::time::Instant;

use serde_json::json;

use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow};
use super::traffic;
use crate::SendArgs;
use crate::send;
use crate::target::TargetArgs;

/// The number of queues in a row, and its goals.
pub(super) struct QueueScale {
    /// Prefix of the row ids.
    id: &'static str,
    /// Number of topics, each with the maximum number of queues.
    topics: u32,
    queues_per_topic: u32,
    /// Minimum throughput relative to a topic with eight queues.
    share: f64,
    /// Maximum memory growth per node, in MiB.
    memory: f64,
}

/// Row Q1.
pub(super) const TEN_THOUSAND: QueueScale = QueueScale {
    id: "Q1",
    topics: 1,
    queues_per_topic: 10_000,
    share: 0.9,
    memory: 64.0,
};

/// Row Q1k.
pub(super) const HUNDRED_THOUSAND: QueueScale = QueueScale {
    id: "Q1k",
    topics: 10,
    queues_per_topic: 10_000,
    share: 0.75,
    memory: 300.0,
};

/// Compares topics with many queues to a topic with eight. Measures the relative send throughput over all queues of one
/// topic, the memory growth per node, the creation time, the restart time and the open files per node.
pub(super) fn many_queues(
    cluster: &mut LocalCluster,
    scale: &QueueScale,
    seconds: f64,
    runs: usize,
) -> anyhow::Result<Vec<MatrixRow>> {
    let few = traffic::send_to(cluster, "few", 8, seconds);
    send(&few)?;
    let before = cluster.resident();
    let start = Instant::now();
    for number in 0..scale.topics {
        cluster.create_topic(&format!("many-{number}"), &json!({ "queues": scale.queues_per_topic }))?;
    }
    let created = start.elapsed().as_secs_f64();
    let (mut shares, mut errors) = (Vec::new(), 0);
    for run in 0..runs.max(1) {
        let many = SendArgs {
            target: TargetArgs {
                topic: format!("many-{}", run as u32 % scale.topics),
                create_topic: None,
                ..few.target.clone()
            },
            ..few.clone()
        };
        // Run back to back, so that noise on the machine affects both.
        let (on_few, on_many) = (send(&few)?, send(&many)?);
        let share = on_many.messages_per_second / on_few.messages_per_second.max(1.0);
        eprintln!(
            "  {:.0}/s on 8 queues, {:.0}/s on {} of {}: {share:.3}",
            on_few.messages_per_second,
            on_many.messages_per_second,
            scale.queues_per_topic,
            scale.topics * scale.queues_per_topic,
        );
        errors += on_many.error_count();
        shares.push(share);
    }
    let grown: Vec<f64> = cluster
        .resident()
        .iter()
        .zip(&before)
        .map(|(after, before)| after.saturating_sub(*before) as f64 / f64::from(1 << 20))
        .collect();
    let restarted = cluster.seconds_to_restart()?;
    let files: Vec<f64> = cluster.open_files()?.into_iter().map(|files| files as f64).collect();
    let id = |part: &str| format!("{}{part}", scale.id);
    let share = MatrixRow {
        errors,
        ..MatrixRow::new(scale.id, "of 8 queues", Goal::AtLeast(scale.share), shares)
    };
    Ok(vec![
        share,
        MatrixRow::new(&id("m"), "MiB a node", Goal::AtMost(scale.memory), grown),
        MatrixRow::new(&id("c"), "s to create", Goal::AtMost(5.0), vec![created]),
        MatrixRow::new(&id("r"), "s to restart", Goal::AtMost(10.0), vec![restarted]),
        MatrixRow::new(&id("f"), "files a node", Goal::AtMost(2_000.0), files),
    ])
}
