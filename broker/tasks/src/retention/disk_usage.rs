//! Measures disk usage and decides whether there is enough free space for a write.

use std::path::Path;

use flotilla_base::config::{OnDiskPressure, Policy};

/// Sends are rejected below this much free space, regardless of the percentage: in-flight requests, log preallocation
/// and data other than messages still need space.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// [`OnDiskPressure::Delete`] starts deleting below this much free space, so that space is free again before sends have
/// to be rejected.
const DELETE_BELOW_BYTES: u64 = 2 * FREE_BYTES_MIN;

/// Usage of a file system.
#[derive(Clone, Copy, Debug)]
pub struct DiskUsage {
    pub used_percent: u64,
    pub free_bytes: u64,
}

impl DiskUsage {
    /// Measures the file system that holds a directory. Returns `None` on failure.
    pub fn of(directory: &Path) -> Option<Self> {
        let space = rustix::fs::statvfs(directory).ok().filter(|space| space.f_blocks > 0)?;
        Some(Self {
            used_percent: 100 - (100 * space.f_bavail / space.f_blocks).min(100),
            free_bytes: space.f_bavail.saturating_mul(space.f_frsize),
        })
    }

    /// Returns true if `bytes` can be written in order to reclaim space. Such writes may use part of the reserve that
    /// sends must leave.
    pub fn has_space_for(self, bytes: u64) -> bool {
        has_space_for(self.free_bytes, bytes)
    }

    /// Returns the free space to report to other nodes, rounded down by up to a quarter so that it rarely changes.
    pub fn free_bytes(self) -> u64 {
        let digits = self
            .free_bytes
            .checked_ilog2()
            .map_or(0, |digits| digits.saturating_sub(2));
        self.free_bytes >> digits << digits
    }

    /// Returns about how many bytes can be written before the disk is under pressure, erring low.
    pub fn usable_bytes(self, policy: &Policy) -> u64 {
        let percent_left = policy.disk_used_percent_max.saturating_sub(self.used_percent);
        let by_percent = self.free_bytes() / 100_u64.saturating_sub(self.used_percent).max(1) * percent_left;
        by_percent.min(self.free_bytes().saturating_sub(DELETE_BELOW_BYTES))
    }

    pub fn is_full(self, used_percent_max: u64) -> bool {
        self.used_percent > used_percent_max || self.free_bytes < FREE_BYTES_MIN
    }

    /// Returns true if space must be freed as soon as possible.
    pub fn is_under_pressure(self, policy: &Policy) -> bool {
        let deletes = policy.on_disk_pressure == OnDiskPressure::Delete && self.free_bytes < DELETE_BELOW_BYTES;
        deletes || self.is_full(policy.disk_used_percent_max)
    }

    /// Returns true if sends must be rejected. Deletion can be slower than the producers, and a replica whose disk has
    /// no space at all closes.
    pub fn rejects_sends(self, policy: &Policy) -> bool {
        match policy.on_disk_pressure {
            OnDiskPressure::Refuse => self.is_full(policy.disk_used_percent_max),
            OnDiskPressure::Delete => self.free_bytes < FREE_BYTES_MIN,
        }
    }
}

/// Like [`DiskUsage::has_space_for`], for a disk with `free_bytes` free.
pub fn has_space_for(free_bytes: u64, bytes: u64) -> bool {
    free_bytes >= bytes.saturating_add(FREE_BYTES_MIN / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_starts_before_sends_are_rejected() {
        let decide = |on_disk_pressure, used_percent, free_mib: u64| {
            let policy = Policy {
                on_disk_pressure,
                ..Policy::default()
            };
            let level = DiskUsage {
                used_percent,
                free_bytes: free_mib << 20,
            };
            (level.is_under_pressure(&policy), level.rejects_sends(&policy))
        };
        assert_eq!(decide(OnDiskPressure::Refuse, 50, 127), (false, false));
        assert_eq!(decide(OnDiskPressure::Refuse, 50, 63), (true, true));
        assert_eq!(decide(OnDiskPressure::Refuse, 96, 4096), (true, true));
        assert_eq!(decide(OnDiskPressure::Delete, 50, 128), (false, false));
        assert_eq!(decide(OnDiskPressure::Delete, 50, 127), (true, false));
        assert_eq!(decide(OnDiskPressure::Delete, 50, 63), (true, true));
        assert_eq!(decide(OnDiskPressure::Delete, 96, 4096), (true, false));
    }

    #[test]
    fn disk_is_full_by_used_percent_or_free_bytes() {
        let level = |used_percent, free_bytes| DiskUsage {
            used_percent,
            free_bytes,
        };
        assert!(!level(95, 1 << 40).is_full(95));
        assert!(level(96, 1 << 40).is_full(95));
        assert!(!level(50, FREE_BYTES_MIN).is_full(95));
        assert!(level(50, FREE_BYTES_MIN - 1).is_full(95));
        assert!(DiskUsage::of(Path::new("/")).is_some());
        let told = [0, 3, 1023, 1024, 1279, 1280].map(|free_bytes| level(0, free_bytes).free_bytes());
        assert_eq!(told, [0, 3, 896, 1024, 1024, 1280]);
        let left = level(99, FREE_BYTES_MIN - 1);
        assert!(left.is_full(99) && left.has_space_for(1 << 20) && !left.has_space_for(FREE_BYTES_MIN));
    }
}
