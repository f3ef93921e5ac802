//! Counts the bytes that reach a block device, including the file system's journal and the writes of other processes.
//!
//! A process's own `write_bytes` would count pages when they become dirty, not when they are written.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;
use rustix::fs::{major, minor, syncfs};

/// The unit of `/proc/diskstats`, whatever the device's own sector size.
const SECTOR_BYTES: u64 = 512;

/// Flushes the file system that holds `directory`, and returns the bytes written to its device since boot. Returns
/// `None` if the file system has no block device of its own, as with tmpfs, overlayfs and Btrfs.
pub fn bytes_written(directory: &Path) -> anyhow::Result<Option<u64>> {
    let file = File::open(directory).with_context(|| format!("failed to open {}", directory.display()))?;
    syncfs(&file).context("failed to sync the file system")?;
    let device = file.metadata()?.dev();
    let table = std::fs::read_to_string("/proc/diskstats").unwrap_or_default();
    Ok(sectors_written(&table, [major(device), minor(device)]).map(|sectors| sectors * SECTOR_BYTES))
}

/// Returns field 10 of the line that starts with the device's major and minor number.
fn sectors_written(table: &str, device: [u32; 2]) -> Option<u64> {
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
        number(9).filter(|_| [number(0), number(1)] == device.map(|part| Some(u64::from(part))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sectors_written_are_parsed_per_device() {
        let table = " 254       0 vda 1 2 3 4 5 6 700 8 0 9 10\n 254       1 vda1 1 2 3 4 5 6 70 8 0 9 10\n";
        assert_eq!(sectors_written(table, [254, 0]), Some(700));
        assert_eq!(sectors_written(table, [254, 1]), Some(70));
        assert_eq!(sectors_written(table, [0, 31]), None);
    }
}
