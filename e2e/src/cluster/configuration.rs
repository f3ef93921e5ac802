//! The settings in the configuration files of a test cluster.

use super::Shape;

/// Small log files, so that a run rolls through several.
const LOG_FILE_BYTES: u64 = 32 << 20;
/// A busy machine stalls a process for up to four seconds.
const LONG_ELECTION_TIMEOUTS: &str = "election_min_ms = 5000\nelection_max_ms = 6000\n";

/// Returns the tables of a node's file.
pub fn node_tables(shape: &Shape) -> String {
    let mut tables = format!(
        "[log]\nfile_bytes = {LOG_FILE_BYTES}\n\n[policy]\nleave_seconds = {}\n",
        shape.leave_seconds
    );
    if shape.steady_leaders {
        tables += LONG_ELECTION_TIMEOUTS;
    }
    tables
}

/// Returns the tables of a controller's file.
pub fn controller_tables(shape: &Shape) -> String {
    let mut tables = format!(
        "[policy]\nreplicas = {}\ngroups_per_node = {}\nreplace_after = \"{}\"\nauto_rebalance = {}\n",
        shape.replicas, shape.groups_per_node, shape.replace_after, shape.auto_rebalance
    );
    // Earlier releases do not know the key.
    if shape.fixed_replicas {
        tables += "balance_replicas = \"never\"\n";
    }
    tables
}
