//! Reads the counters of a process from `/proc`.

use std::fs;

use anyhow::{Context, Result};

/// Clock ticks per second in `/proc/<pid>/stat`; fixed by the kernel ABI.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the CPU time in user and kernel mode from the `stat` file of a process or thread.
pub fn cpu_seconds(stat: &str) -> Option<f64> {
    // They are fields 14 and 15. The second field is a name in parentheses and may contain any character.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}

/// Returns the resident memory in bytes.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    Ok(counter(pid, "status", "VmRSS")? * 1024)
}

/// Returns the highest resident memory that the process has had, in bytes.
pub fn peak_resident_bytes(pid: u32) -> Result<u64> {
    Ok(counter(pid, "status", "VmHWM")? * 1024)
}

/// Returns the number of open files and sockets.
pub fn open_files(pid: u32) -> Result<usize> {
    Ok(fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// Returns the number in the line `name: number` of a file such as `status` or `io`.
pub fn counter(pid: u32, file: &str, name: &str) -> Result<u64> {
    let path = format!("/proc/{pid}/{file}");
    let text = fs::read_to_string(&path).with_context(|| format!("failed to read {path}"))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("no {name} in {path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_line_is_parsed_after_process_name() {
        let line = "42 (a ) b) S 1 42 42 0 -1 4194560 500 0 0 0 150 50 0 0 20 0 9 0 100 1 1";
        assert_eq!(cpu_seconds(line), Some(2.0));
        assert_eq!(cpu_seconds("nonsense"), None);
    }
}
