//! Measures the CPU time of this process and of the servers.

use std::collections::BTreeMap;

use crate::local::procfs;

/// CPU time in seconds, user plus system.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct CpuTimes {
    pub(crate) tool: f64,
    pub(crate) servers: BTreeMap<u32, f64>,
}

impl CpuTimes {
    /// Reads the current CPU times. Processes that have exited are omitted.
    pub(crate) fn read(pids: &[u32]) -> CpuTimes {
        CpuTimes {
            tool: seconds_of("self").unwrap_or(0.0),
            servers: pids.iter().filter_map(|pid| Some((*pid, seconds_of(pid)?))).collect(),
        }
    }

    /// Returns the CPU time used between `before` and this reading.
    pub(crate) fn since(&self, before: &CpuTimes) -> CpuTimes {
        let used = |(pid, time): (&u32, &f64)| (*pid, time - before.servers.get(pid).unwrap_or(time));
        CpuTimes {
            tool: self.tool - before.tool,
            servers: self.servers.iter().map(used).collect(),
        }
    }

    /// Returns the sum over all servers.
    pub(crate) fn servers_total(&self) -> f64 {
        self.servers.values().sum()
    }
}

/// Returns the CPU seconds used by the current thread.
pub(crate) fn thread_seconds() -> f64 {
    seconds_of("thread-self").unwrap_or(0.0)
}

/// Returns the CPU seconds from `/proc/<name>/stat`.
pub(crate) fn seconds_of(name: impl std::fmt::Display) -> Option<f64> {
    procfs::cpu_seconds(&std::fs::read_to_string(format!("/proc/{name}/stat")).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_and_memory_of_current_process_are_measured() {
        let before = CpuTimes::read(&[std::process::id(), u32::MAX]);
        let mut sum = 0u64;
        while CpuTimes::read(&[]).since(&before).tool < 0.02 {
            sum = (0..100_000u64).fold(sum, |a, b| a.wrapping_mul(31).wrapping_add(b));
        }
        let used = CpuTimes::read(&[std::process::id(), u32::MAX]).since(&before);
        assert!(used.servers_total() > 0.0 && used.servers.len() == 1, "{used:?} {sum}");
        assert!(procfs::resident_bytes(std::process::id()).is_ok_and(|bytes| bytes > 100_000));
    }
}
