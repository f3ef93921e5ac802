//! Row E1: spurious elections with saturated CPUs and no failures.

use super::cluster::LocalCluster;
use super::row::{Goal, MatrixRow};
use super::traffic;
use crate::send;

/// Sends at full load and counts the elections in the Raft groups, plus one if the controller leader changed.
pub(super) fn under_full_load(cluster: &LocalCluster, seconds: f64) -> anyhow::Result<MatrixRow> {
    let leading = cluster.leading_controller()?;
    let before = cluster.terms()?;
    let report = send(&traffic::full_load(cluster, seconds))?;
    let after = cluster.terms()?;
    let groups: u64 = after.iter().zip(&before).map(|(after, before)| after - before).sum();
    let controllers = u64::from(cluster.leading_controller()? != leading);
    eprintln!(
        "  {:.0} messages/s for {seconds:.0} s: {groups} Raft group elections, {controllers} controller elections",
        report.messages_per_second
    );
    let elections = vec![(groups + controllers) as f64];
    Ok(MatrixRow {
        cpu_us_per_message: Some(report.cpu_us_per_message()),
        ..MatrixRow::new("E1", "elections", Goal::AtMost(0.0), elections).with_report(&report)
    })
}
