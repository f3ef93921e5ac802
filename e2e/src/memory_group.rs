//! Limits the memory of a process with a cgroup (v1 or v2), as a container does. Requires root.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::control_group::ControlGroup;

/// Memory limit of the smallest useful pod, in bytes.
pub const SMALL_POD: u64 = 512 << 20;

/// A cgroup with a memory limit. It is removed on drop; its process must have exited by then.
pub struct MemoryGroup(ControlGroup);

impl MemoryGroup {
    /// Creates a cgroup limited to `limit` bytes. `name` must be unique within the test.
    pub fn new(name: &str, limit: u64) -> Result<Self> {
        let limit = limit.to_string();
        let group = ControlGroup::new(
            "memory",
            name,
            ("memory.limit_in_bytes", limit.clone()),
            ("memory.max", limit),
        );
        group.map(Self)
    }

    /// Returns a command that runs `program` in the cgroup, with no wrapper process left in between. The process joins
    /// the cgroup before it starts, because the binary reads its limit at startup.
    pub fn command(&self, program: &Path) -> Command {
        let enter = "echo $$ > \"$1\" && shift && exec \"$@\"";
        let mut command = Command::new("sh");
        command.args(["-c", enter, "sh"]).arg(self.0.file("cgroup.procs"));
        // As in the image: see charts/image/Dockerfile.
        command.arg(program).env("MALLOC_MMAP_THRESHOLD_", "131072");
        command
    }

    /// Returns the number of OOM kills.
    pub fn killed(&self) -> Result<u64> {
        let text = ["memory.oom_control", "memory.events"].map(|file| fs::read_to_string(self.0.file(file)));
        let text: String = text.into_iter().flatten().collect();
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        Ok(count.context("oom_kill")?.parse()?)
    }
}
