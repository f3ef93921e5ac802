//! Determines the memory limit of the process and divides it into budgets.
//!
//! The limit is the smallest limit of the process's cgroups (v1 or v2, including ancestors), or the machine's memory.
//! It is read once, so resizing a container has no effect on a running process. About half remains for everything that
//! [`MemoryBudgets`] does not list: code, stacks, in-memory indexes and connections.

use std::sync::OnceLock;

use crate::cgroup;

const MIB: u64 = 1 << 20;

/// Memory budgets in bytes. Each covers the whole process unless noted otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudgets {
    /// Responses being built and sent.
    pub responses: usize,
    /// Long requests of ordinary size. Larger requests get the same amount again.
    pub requests: usize,
    /// The first bytes of gRPC calls that wait for the request budget.
    pub queued_calls: usize,
    /// The block cache of the state stores.
    pub block_cache: usize,
    /// The memtables of the state stores.
    pub memtables: usize,
    /// Recent log records, per Raft group.
    pub log_tail: usize,
    /// Older entries that consumers are reading, per Raft group.
    pub entry_cache: usize,
    /// Waiting messages that are due soon, per Raft group.
    pub due_soon: usize,
    /// The in-memory state of waiting messages. It grows into the unbudgeted remainder, up to this limit.
    pub waiting: usize,
    /// The keys that deduplicate sends.
    pub unique_keys: usize,
    /// Long polls, whether they wait here or at another node.
    pub long_polls: usize,
}

impl MemoryBudgets {
    /// Computes the budgets of a process that may use `limit` bytes.
    fn of(limit: u64) -> Self {
        let share = |part: u64, least: u64, most: u64| (limit / part).clamp(least * MIB, most * MIB) as usize;
        Self {
            responses: share(5, 32, 512),
            requests: share(16, 16, 128),
            queued_calls: share(40, 4, 128),
            block_cache: share(10, 16, 1024),
            // Memtables fill up even at a low write rate, so keep them small when memory is scarce.
            memtables: share(16, 16, 1024),
            log_tail: share(64, 4, 40),
            entry_cache: share(128, 2, 16),
            due_soon: share(64, 1, 64),
            waiting: share(8, 32, 1 << 20),
            unique_keys: share(8, 16, 1 << 20),
            long_polls: share(4, 32, 1 << 20),
        }
    }
}

/// Returns the memory budgets of this process.
pub fn budgets() -> &'static MemoryBudgets {
    static BUDGETS: OnceLock<MemoryBudgets> = OnceLock::new();
    BUDGETS.get_or_init(|| MemoryBudgets::of(limit()))
}

/// Returns the memory limit of this process in bytes.
pub fn limit() -> u64 {
    let memory = rustix::system::sysinfo();
    let machine = (memory.totalram as u64).saturating_mul(u64::from(memory.mem_unit).max(1));
    cgroup::memory_limit().map_or(machine, |limit| limit.min(machine))
}

/// Opts this process out of transparent huge pages, which Debian gives to all memory by default. One live buffer keeps a
/// whole huge page resident, and mimalloc's feature `no_thp` only stops it from requesting them.
pub fn disable_huge_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::warn!(%error, "failed to disable transparent huge pages; the process may need up to twice the memory");
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft_store::slab::{EMPTY_MAX, SLAB_BYTES};

    use super::*;

    #[test]
    fn budgets_use_at_most_two_thirds_of_memory_limit() {
        for limit in [512 * MIB, 1024 * MIB, 64 * 1024 * MIB] {
            let budgets = MemoryBudgets::of(limit);
            let stores = budgets.block_cache + budgets.memtables;
            let replica = budgets.log_tail + 2 * SLAB_BYTES + budgets.entry_cache + budgets.due_soon;
            // A node has three replicas by default.
            let requests = 2 * budgets.requests + budgets.queued_calls;
            let sum = budgets.responses + requests + stores + 3 * replica + EMPTY_MAX * SLAB_BYTES;
            assert!(sum as u64 <= limit * 2 / 3, "{sum} of {limit}");
        }
    }
}
