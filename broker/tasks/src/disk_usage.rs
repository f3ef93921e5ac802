//! Measures disk usage and decides whether there is enough free space for a write.
//!
//! Sends leave a *reserve* of free space ([`DiskUsage::reserve_bytes`]) for the work that frees space. Deliveries of
//! waiting messages use its first half. Reclaiming uses nearly all of it, so that deliveries cannot stop it. The rest
//! is for commands, such as those that expire messages.
//!
//! A lack of inodes rejects sends too, because the log could not start its next file. It deletes no messages early: a log
//! has so few files that all of them would go without freeing enough.

use std::path::Path;

use flotilla_config::{OnDiskPressure, Policy};

/// Sends are rejected below this much free space, regardless of the percentage: in-flight requests, log preallocation
/// and data other than messages still need space. A small disk keeps a quarter of its size instead.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// Sends are rejected below this many free inodes, or a quarter of all if that is less. Checkpoints and reclaiming need the rest.
const FREE_INODES_MIN: u64 = 1024;

/// Usage of a file system.
#[derive(Clone, Copy, Debug)]
pub struct DiskUsage {
    pub used_percent: u64,
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// Whether hardly any more files can be created.
    pub lacks_inodes: bool,
}

impl DiskUsage {
    pub fn new(total_bytes: u64, free_bytes: u64) -> Self {
        let free_percent = u128::from(free_bytes) * 100 / u128::from(total_bytes.max(1));
        Self {
            used_percent: 100 - free_percent.min(100) as u64,
            free_bytes,
            total_bytes,
            lacks_inodes: false,
        }
    }

    /// Measures the file system that holds a directory. Returns `None` on failure.
    pub fn of(directory: &Path) -> Option<Self> {
        let space = rustix::fs::statvfs(directory).ok().filter(|space| space.f_blocks > 0)?;
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        Some(Self::new(bytes(space.f_blocks), bytes(space.f_bavail)).with_inodes(space.f_files, space.f_favail))
    }

    /// A file system without a limit, such as Btrfs, reports a `total` of zero.
    fn with_inodes(self, total: u64, free: u64) -> Self {
        Self {
            lacks_inodes: free < FREE_INODES_MIN.min(total / 4),
            ..self
        }
    }

    /// Returns the usage once `bytes` are deleted.
    pub fn after_freeing(self, bytes: u64) -> Self {
        Self::new(self.total_bytes, self.free_bytes.saturating_add(bytes))
    }

    /// Returns the free space below which the disk is over its limit.
    pub fn reserve_bytes(self, used_percent_max: u64) -> u64 {
        let by_percent = u128::from(self.total_bytes) * u128::from(100_u64.saturating_sub(used_percent_max));
        (by_percent.div_ceil(100) as u64).max(self.free_bytes_min())
    }

    /// Returns how much reclaimable space justifies work by one of `replicas` while the disk is not under pressure. That space
    /// counts as used when the controllers look for a node with room for a replica.
    pub fn reclaimable_bytes_min(self, replicas: usize) -> u64 {
        (self.free_bytes() / 8 / replicas.max(1) as u64).max(1 << 20)
    }

    fn free_bytes_min(self) -> u64 {
        FREE_BYTES_MIN.min(self.total_bytes / 4)
    }

    /// [`OnDiskPressure::Delete`] starts deleting below this much free space, so that space is free again before sends
    /// have to be rejected.
    fn delete_below_bytes(self) -> u64 {
        2 * self.free_bytes_min()
    }

    /// Returns the free space below which sends are rejected. Deletion can be slower than the producers, and a replica
    /// whose disk has no space at all closes.
    pub fn reject_below_bytes(self, policy: &Policy) -> u64 {
        match policy.on_disk_pressure {
            OnDiskPressure::Refuse => self.reserve_bytes(policy.disk_used_percent_max),
            OnDiskPressure::Delete => self.free_bytes_min(),
        }
    }

    /// Returns the bytes that deliveries of waiting messages may write.
    pub fn delivery_room(self, policy: &Policy) -> u64 {
        self.free_bytes.saturating_sub(self.reject_below_bytes(policy) / 2)
    }

    /// Returns the bytes that may be written in order to reclaim space.
    pub fn reclaim_room(self) -> u64 {
        self.free_bytes.saturating_sub(self.free_bytes_min() / 4)
    }

    /// Returns true if `bytes` can be written in order to reclaim space.
    pub fn has_space_for(self, bytes: u64) -> bool {
        self.reclaim_room() >= bytes.max(1)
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
        if self.lacks_inodes {
            return 0;
        }
        let percent_left = policy.disk_used_percent_max.saturating_sub(self.used_percent);
        let by_percent = self.free_bytes() / 100_u64.saturating_sub(self.used_percent).max(1) * percent_left;
        let kept = match policy.on_disk_pressure {
            OnDiskPressure::Refuse => self.free_bytes_min(),
            OnDiskPressure::Delete => self.delete_below_bytes(),
        };
        by_percent.min(self.free_bytes().saturating_sub(kept))
    }

    pub fn is_full(self, used_percent_max: u64) -> bool {
        self.free_bytes < self.reserve_bytes(used_percent_max)
    }

    /// Returns true if space must be freed as soon as possible.
    pub fn is_under_pressure(self, policy: &Policy) -> bool {
        let deletes = policy.on_disk_pressure == OnDiskPressure::Delete && self.free_bytes < self.delete_below_bytes();
        deletes || self.is_full(policy.disk_used_percent_max)
    }

    /// Returns true if sends must be rejected.
    pub fn rejects_sends(self, policy: &Policy) -> bool {
        self.lacks_inodes || self.free_bytes < self.reject_below_bytes(policy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mib(total: u64, free: u64) -> DiskUsage {
        DiskUsage::new(total << 20, free << 20)
    }

    #[test]
    fn deletion_starts_before_sends_are_rejected() {
        let decide = |on_disk_pressure, total_mib, free_mib| {
            let policy = Policy {
                on_disk_pressure,
                ..Policy::default()
            };
            let level = mib(total_mib, free_mib);
            (level.is_under_pressure(&policy), level.rejects_sends(&policy))
        };
        assert_eq!(decide(OnDiskPressure::Refuse, 256, 127), (false, false));
        assert_eq!(decide(OnDiskPressure::Refuse, 256, 63), (true, true));
        assert_eq!(decide(OnDiskPressure::Refuse, 102_400, 4096), (true, true));
        assert_eq!(decide(OnDiskPressure::Delete, 256, 128), (false, false));
        assert_eq!(decide(OnDiskPressure::Delete, 256, 127), (true, false));
        assert_eq!(decide(OnDiskPressure::Delete, 256, 63), (true, true));
        assert_eq!(decide(OnDiskPressure::Delete, 102_400, 4096), (true, false));
    }

    #[test]
    fn disk_is_full_by_used_percent_or_free_bytes() {
        assert_eq!(
            [5_000, 4_999].map(|free| (mib(100_000, free).used_percent, mib(100_000, free).is_full(95))),
            [(95, false), (96, true)]
        );
        let level = |free_bytes| DiskUsage::new(1 << 30, free_bytes);
        assert!(!level(FREE_BYTES_MIN).is_full(95));
        assert!(level(FREE_BYTES_MIN - 1).is_full(95));
        assert!(DiskUsage::of(Path::new("/")).is_some());
        let told = [0, 3, 1023, 1024, 1279, 1280].map(|free_bytes| level(free_bytes).free_bytes());
        assert_eq!(told, [0, 3, 896, 1024, 1024, 1280]);
        let left = level(FREE_BYTES_MIN - 1);
        assert!(left.is_full(99) && left.has_space_for(1 << 20) && !left.has_space_for(FREE_BYTES_MIN));
    }

    #[test]
    fn lack_of_inodes_rejects_sends_but_deletes_nothing() {
        let policy = Policy {
            on_disk_pressure: OnDiskPressure::Delete,
            ..Policy::default()
        };
        let disk = |(total, free)| mib(1024, 1000).with_inodes(total, free);
        for enough in [(1 << 20, 1024), (400, 100), (0, 0)].map(disk) {
            assert!(!enough.rejects_sends(&policy) && enough.usable_bytes(&policy) > 0);
        }
        for short in [(1 << 20, 1023), (400, 99)].map(disk) {
            assert!(short.rejects_sends(&policy) && !short.is_under_pressure(&policy));
            assert_eq!(short.usable_bytes(&policy), 0);
        }
    }

    #[test]
    fn replicas_share_the_space_that_may_stay_unreclaimed() {
        let mibs = |(free, replicas)| mib(20_480, free).reclaimable_bytes_min(replicas) >> 20;
        assert_eq!(
            [(16_384, 0), (16_384, 4), (2_048, 4), (16, 5)].map(mibs),
            [2_048, 512, 64, 1]
        );
    }

    #[test]
    fn reserve_follows_the_size_of_the_disk() {
        let reserves = [16, 256, 1024, 20_480].map(|total| mib(total, 0).reserve_bytes(95) >> 20);
        assert_eq!(reserves, [4, 64, 64, 1024]);
        assert_eq!(mib(1000, 0).reserve_bytes(80) >> 20, 200);
    }

    #[test]
    fn sends_stop_before_deliveries_and_deliveries_before_reclaiming() {
        for on_disk_pressure in [OnDiskPressure::Refuse, OnDiskPressure::Delete] {
            let policy = Policy {
                on_disk_pressure,
                ..Policy::default()
            };
            for total in [16 << 20, 1 << 30, 4 << 40] {
                let limit = DiskUsage::new(total, 0).reject_below_bytes(&policy);
                let full = DiskUsage::new(total, limit - 2);
                assert!(full.rejects_sends(&policy));
                let room = full.delivery_room(&policy);
                assert!(room >= limit / 2 - 2, "{room} of {limit}");
                let delivered = DiskUsage::new(total, full.free_bytes - room);
                assert_eq!(delivered.delivery_room(&policy), 0);
                assert!(delivered.has_space_for(limit / 4));
            }
        }
    }
}
