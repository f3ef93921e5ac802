//! Reads the memory usage, CPU time and open files of a cluster's process from `/proc`.
//!
//! A process is identified by its command line: every process of a [`Cluster`] is a child of this process, and has an
//! argument below the cluster's directory.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_bench::local::{config, procfs};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cluster::Cluster;

/// A handle for inspecting one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub(crate) pid: u32,
}

impl Usage {
    /// Finds a running node or controller by name.
    pub fn of(cluster: &Cluster, name: &str) -> Result<Self> {
        let directory = cluster.folder();
        Self::started_with(&config::file_of(&directory.join(name)))
            .or_else(|_| Self::started_with(&directory.join("standalone")))
            .with_context(|| format!("look for the process of {name}"))
    }

    /// Finds the child of this process that has `path` as an argument.
    pub fn started_with(path: &Path) -> Result<Self> {
        for entry in fs::read_dir("/proc")? {
            let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            // A process that ended meanwhile has no command line.
            let Ok(arguments) = fs::read(format!("/proc/{pid}/cmdline")) else {
                continue;
            };
            let mut arguments = arguments.split(|byte| *byte == 0);
            if arguments.any(|argument| argument == path.as_os_str().as_bytes())
                && procfs::counter(pid, "status", "PPid").is_ok_and(|parent| parent == u64::from(std::process::id()))
            {
                return Ok(Self { pid });
            }
        }
        anyhow::bail!("no child of this process was started with {}", path.display())
    }

    /// Returns the process id.
    pub const fn pid(self) -> u32 {
        self.pid
    }

    /// Returns whether the process is running; a zombie does not count.
    pub fn is_alive(self) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let state = status.lines().find_map(|line| line.strip_prefix("State:"));
        state.is_some_and(|state| !state.trim_start().starts_with(['Z', 'X']))
    }

    /// Returns its resident memory in bytes.
    pub fn resident_bytes(self) -> Result<u64> {
        procfs::resident_bytes(self.pid)
    }

    /// Returns its peak resident memory since [`Usage::forget_peak`].
    pub fn peak_bytes(self) -> Result<u64> {
        procfs::peak_resident_bytes(self.pid)
    }

    /// Resets [`Usage::peak_bytes`].
    pub fn forget_peak(self) -> Result<()> {
        fs::write(format!("/proc/{}/clear_refs", self.pid), "5").context("reset the peak of the memory")
    }

    /// Returns its CPU time in user and kernel mode.
    pub fn cpu_time(self) -> Result<Duration> {
        cpu_time_in(&fs::read_to_string(format!("/proc/{}/stat", self.pid))?)
    }

    /// Returns the CPU time of its running threads whose names contain `name`.
    pub fn thread_cpu_time(self, name: &str) -> Result<Duration> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid))?;
        // A thread may end meanwhile.
        let stats = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
        stats
            .filter(|stat| stat.contains(name))
            .map(|stat| cpu_time_in(&stat))
            .sum()
    }

    /// Returns the bytes that it has read from files, including those in the page cache.
    pub fn read_bytes(self) -> Result<u64> {
        procfs::counter(self.pid, "io", "rchar")
    }

    /// Returns its number of open files and sockets.
    pub fn open_files(self) -> Result<usize> {
        procfs::open_files(self.pid)
    }
}

/// Parses the `stat` file of a process or thread.
fn cpu_time_in(stat: &str) -> Result<Duration> {
    let seconds = procfs::cpu_seconds(stat).with_context(|| format!("malformed status {stat}"))?;
    Ok(Duration::from_secs_f64(seconds))
}

/// Formats a byte count in MiB.
pub fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

/// Sets the soft open-file limit of this process and its future children. Fails if the system forbids it, or if the
/// hard limit is below `needed`.
pub fn allow_open_files(wanted: u64, needed: Option<u64>) -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let allowed = limit.maximum.map_or(wanted, |maximum| maximum.min(wanted));
    ensure!(
        needed.is_none_or(|needed| allowed >= needed),
        "at most {allowed} open files are allowed here, {needed:?} are needed"
    );
    let changed = Rlimit {
        current: Some(allowed),
        maximum: limit.maximum,
    };
    setrlimit(Resource::Nofile, changed).with_context(|| format!("allow {allowed} open files"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_memory_and_open_files_are_reported() {
        let own = Usage {
            pid: std::process::id(),
        };
        assert!(own.is_alive());
        let held = std::hint::black_box(vec![1_u8; 32 << 20]);
        assert!(own.resident_bytes().unwrap() > std::hint::black_box(&held).len() as u64);
        // Not compared with the resident size, which other tests of this process change between two reads.
        assert!(own.peak_bytes().unwrap() > std::hint::black_box(&held).len() as u64);
        assert!(own.open_files().unwrap() > 2);
        assert!(Usage::started_with(Path::new("/nobody/was/started/with/this")).is_err());
    }
}
