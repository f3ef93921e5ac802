//! Bounds the disk space that a leader uses for waiting messages. Does no I/O.
//!
//! A delivery copies its message in the log. The old copy of a paged message is freed at once, but that of a message in
//! memory only with all older log files. So the messages in memory are limited to what the disks' reserve can deliver, and
//! the others wait on disk.

use std::collections::BTreeMap;

/// What the disks of a Raft group have room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceLimits {
    /// The bytes that deliveries and page-ins may log until the next check of the disks.
    pub delivery_bytes: u64,
    /// The most bytes of delayed messages in memory.
    pub memory_bytes: u64,
}

#[derive(Debug)]
pub struct WaitingSpace {
    limits: SpaceLimits,
    /// The bytes that this replica has put into memory as leader, by the second in which they are due.
    due: BTreeMap<i64, u64>,
    in_memory: u64,
}

impl Default for WaitingSpace {
    /// Delivers nothing before the first check of the disks.
    fn default() -> Self {
        Self {
            limits: SpaceLimits {
                delivery_bytes: 0,
                memory_bytes: u64::MAX,
            },
            due: BTreeMap::new(),
            in_memory: 0,
        }
    }
}

impl WaitingSpace {
    /// Takes the limits from a check of the disks. No message in memory is due before `first_due_ms`.
    pub fn renew(&mut self, limits: SpaceLimits, first_due_ms: i64) {
        self.limits = limits;
        self.due = self.due.split_off(&first_due_ms.div_euclid(1_000));
        self.in_memory = self.due.values().sum();
    }

    /// Returns the bytes that the next entry may have. Its last message may exceed them.
    pub fn delivery_room(&self) -> usize {
        usize::try_from(self.limits.delivery_bytes).unwrap_or(usize::MAX)
    }

    /// Counts the bytes of an entry with deliveries or page-ins.
    pub fn spend(&mut self, bytes: usize) {
        self.limits.delivery_bytes = self.limits.delivery_bytes.saturating_sub(bytes as u64);
    }

    /// Returns whether another message may be put into memory.
    pub fn has_memory_room(&self) -> bool {
        self.in_memory < self.limits.memory_bytes
    }

    /// Counts a message that is put into memory, if there is room for it.
    pub fn admit_to_memory(&mut self, due_ms: i64, bytes: usize) -> bool {
        let has_room = self.has_memory_room();
        if has_room {
            *self.due.entry(due_ms.div_euclid(1_000)).or_default() += bytes as u64;
            self.in_memory += bytes as u64;
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: SpaceLimits = SpaceLimits {
        delivery_bytes: 100,
        memory_bytes: 1_000,
    };

    #[test]
    fn deliveries_stop_between_two_checks_of_the_disks() {
        let mut space = WaitingSpace::default();
        assert_eq!(space.delivery_room(), 0);
        space.renew(LIMITS, 0);
        space.spend(60);
        assert_eq!(space.delivery_room(), 40);
        space.spend(60);
        assert_eq!(space.delivery_room(), 0);
        space.renew(LIMITS, 0);
        assert_eq!(space.delivery_room(), 100);
    }

    #[test]
    fn messages_in_memory_count_until_they_are_delivered() {
        let mut space = WaitingSpace::default();
        space.renew(LIMITS, 0);
        assert!(space.admit_to_memory(5_500, 600) && space.admit_to_memory(9_000, 600));
        assert!(!space.admit_to_memory(1_000, 1));
        space.renew(LIMITS, 5_500);
        assert!(!space.has_memory_room());
        space.renew(LIMITS, 9_000);
        assert!(space.admit_to_memory(9_000, 400) && !space.has_memory_room());
    }
}
