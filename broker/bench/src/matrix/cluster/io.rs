//! Counts the memory, the reads and the open files of the nodes, and empties their page cache.

use std::fs::File;
use std::path::Path;

use anyhow::Context;

use super::LocalCluster;
use crate::local::procfs;

impl LocalCluster {
    /// Evicts the nodes' files from the page cache. Dirty pages remain.
    pub(in crate::matrix) fn evict_page_cache(&self) -> anyhow::Result<()> {
        self.nodes
            .iter()
            .try_for_each(|node| evict_directory(&node.data.join("groups")))
    }

    /// Returns the bytes that the nodes have read from disk since they started.
    pub(in crate::matrix) fn bytes_read(&self) -> anyhow::Result<u64> {
        self.io_counter("read_bytes")
    }

    /// Returns the bytes that the nodes have read from files, cached or not. The kernel does not count `recv`, with
    /// which they read their sockets.
    pub(in crate::matrix) fn file_bytes_read(&self) -> anyhow::Result<u64> {
        self.io_counter("rchar")
    }

    fn io_counter(&self, name: &str) -> anyhow::Result<u64> {
        self.pids()
            .into_iter()
            .map(|pid| procfs::counter(pid, "io", name))
            .sum()
    }

    /// Returns the number of open files of each node.
    pub(in crate::matrix) fn open_files(&self) -> anyhow::Result<Vec<usize>> {
        self.pids().into_iter().map(procfs::open_files).collect()
    }

    /// Returns the resident memory of each running node, in bytes.
    pub(in crate::matrix) fn resident(&self) -> Vec<u64> {
        self.pids().into_iter().flat_map(procfs::resident_bytes).collect()
    }

    /// Returns the resident memory of the largest node, in whole MiB.
    pub(in crate::matrix) fn largest_mib(&self) -> f64 {
        (self.resident().into_iter().max().unwrap_or(0) >> 20) as f64
    }

    /// Returns the highest resident memory that a running node has had.
    pub(in crate::matrix) fn peak_mib(&self) -> anyhow::Result<f64> {
        let peak = self.pids().into_iter().flat_map(procfs::peak_resident_bytes).max();
        Ok(peak.context("failed to read the memory of the nodes")? as f64 / f64::from(1 << 20))
    }
}

/// Recursively evicts the files in a directory from the page cache.
pub(super) fn evict_directory(directory: &Path) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(directory).with_context(|| format!("failed to read {}", directory.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            evict_directory(&entry.path())?;
        } else {
            let file = match File::open(entry.path()) {
                // A running node has deleted it in the meantime.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)
                .context("failed to evict cached pages")?;
        }
    }
    Ok(())
}
