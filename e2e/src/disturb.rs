//! Kills nodes and moves queues in rounds, while clients run.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use crate::cluster::Cluster;
use crate::moves;

/// Between two disturbances: messages come and go in each state of the cluster, and some become due amid each change.
const UNDISTURBED: Duration = Duration::from_secs(2);
const ROUNDS: usize = 4;

/// Kills and restarts each node with an index below `stays`, in turn. Returns the number of Raft groups that lost their
/// leader.
pub fn kill_in_turn(cluster: &mut Cluster, stays: usize) -> Result<usize> {
    let mut deposed = 0;
    for round in 0..ROUNDS {
        sleep(UNDISTURBED);
        let node = round % stays;
        deposed += cluster.leaders()?.values().filter(|leader| **leader == node).count();
        cluster.kill(node)?;
        sleep(UNDISTURBED);
        cluster.launch(node)?;
        cluster.await_ready()?;
    }
    Ok(deposed)
}

/// Drains, reopens and rebalances each Raft group in turn. Each step may take up to `limit`.
pub fn move_in_turn(cluster: &Cluster, limit: Duration) -> Result<()> {
    let groups = cluster.groups()?;
    for round in 0..ROUNDS {
        sleep(UNDISTURBED);
        drain_and_refill(cluster, &groups[round % groups.len()], limit)?;
    }
    Ok(())
}

/// Drains a Raft group, reopens it and rebalances the queues.
pub fn drain_and_refill(cluster: &Cluster, group: &str, limit: Duration) -> Result<()> {
    let http = cluster.http(0);
    moves::carry_out(&http, &format!("/v1/groups/{group}/drain"), limit)?;
    sleep(UNDISTURBED);
    http.post_ok(&format!("/v1/groups/{group}/reopen"), &json!({}))?;
    moves::carry_out(&http, "/v1/rebalance", limit)?;
    Ok(())
}
