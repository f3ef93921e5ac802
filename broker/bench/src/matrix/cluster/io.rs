//! Counts the reads and the open files of the nodes, and empties their page cache.

use std::fs::File;
use std::path::Path;

use anyhow::Context;

use super::LocalCluster;

impl LocalCluster {
    /// Evicts the nodes' files from the page cache. Dirty pages remain.
    pub(in crate::matrix) fn evict_page_cache(&self) -> anyhow::Result<()> {
        self.nodes
            .iter()
            .try_for_each(|node| evict_directory(&self.directory.join(&node.name).join("groups")))
    }

    /// Returns the bytes that the nodes have read from disk since they started.
    pub(in crate::matrix) fn bytes_read(&self) -> anyhow::Result<u64> {
        self.io_counter("read_bytes: ")
    }

    /// Returns the bytes that the nodes have read from files, cached or not. The kernel does not count `recv`, with
    /// which they read their sockets.
    pub(in crate::matrix) fn file_bytes_read(&self) -> anyhow::Result<u64> {
        self.io_counter("rchar: ")
    }

    fn io_counter(&self, prefix: &str) -> anyhow::Result<u64> {
        let read = self.pids().into_iter().map(|pid| {
            let text = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
            let line = text.lines().find_map(|line| line.strip_prefix(prefix));
            Ok(line
                .with_context(|| format!("no {prefix:?} in /proc/{pid}/io"))?
                .parse::<u64>()?)
        });
        read.sum()
    }

    /// Returns the number of open files of each node.
    pub(in crate::matrix) fn open_files(&self) -> anyhow::Result<Vec<usize>> {
        let counted = self.pids().into_iter().map(|pid| {
            let files = std::fs::read_dir(format!("/proc/{pid}/fd"))?;
            Ok(files.count())
        });
        counted.collect()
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
