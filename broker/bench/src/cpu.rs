//! Reads CPU time and memory usage of processes from `/proc`.

use std::collections::BTreeMap;

/// Clock ticks per second in `/proc/<pid>/stat`; fixed by the kernel ABI.
const TICKS_PER_SECOND: f64 = 100.0;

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
    seconds(&std::fs::read_to_string(format!("/proc/{name}/stat")).ok()?)
}

/// Sums fields 14 and 15 of a stat line. The second field is a name in parentheses and may contain any character.
fn seconds(stat: &str) -> Option<f64> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}

/// Returns the resident memory of a process in bytes.
pub(crate) fn resident_bytes(pid: u32) -> Option<u64> {
    memory_bytes(pid, "VmRSS:")
}

/// Returns the highest resident memory that a process has had, in bytes.
pub(crate) fn peak_resident_bytes(pid: u32) -> Option<u64> {
    memory_bytes(pid, "VmHWM:")
}

fn memory_bytes(pid: u32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_line_is_parsed_after_process_name() {
        let line = "42 (a ) b) S 1 42 42 0 -1 4194560 500 0 0 0 150 50 0 0 20 0 9 0 100 1 1";
        assert_eq!(seconds(line), Some(2.0));
        assert_eq!(seconds("nonsense"), None);
    }

    #[test]
    fn cpu_time_and_memory_of_current_process_are_measured() {
        let before = CpuTimes::read(&[std::process::id(), u32::MAX]);
        let mut sum = 0u64;
        while CpuTimes::read(&[]).since(&before).tool < 0.02 {
            sum = (0..100_000u64).fold(sum, |a, b| a.wrapping_mul(31).wrapping_add(b));
        }
        let used = CpuTimes::read(&[std::process::id(), u32::MAX]).since(&before);
        assert!(used.servers_total() > 0.0 && used.servers.len() == 1, "{used:?} {sum}");
        assert!(resident_bytes(std::process::id()).is_some_and(|bytes| bytes > 100_000));
    }
}
