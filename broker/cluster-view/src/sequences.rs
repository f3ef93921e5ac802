//! Numbers the requests that this process forwards. Numbers are consecutive per Raft group, so that the group need
//! remember only the latest ones.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use flotilla_state::ForwardMark;
use parking_lot::RwLock;

#[derive(Debug)]
pub struct Sequences {
    ingress: u64,
    next: RwLock<HashMap<u16, AtomicU64>>,
}

impl Default for Sequences {
    /// Starts with a random ingress id, so that numbers never collide with those of an earlier process.
    fn default() -> Self {
        Self {
            ingress: rand::random(),
            next: RwLock::default(),
        }
    }
}

impl Sequences {
    /// Returns the next number for a Raft group.
    pub fn next(&self, raft_group: u16) -> ForwardMark {
        self.reserve(raft_group, 1)
    }

    /// Reserves `count` numbers and returns the first.
    pub fn reserve(&self, raft_group: u16, count: u64) -> ForwardMark {
        let known = self
            .next
            .read()
            .get(&raft_group)
            .map(|next| next.fetch_add(count, Ordering::Relaxed));
        let sequence = known.unwrap_or_else(|| {
            let mut table = self.next.write();
            table.entry(raft_group).or_default().fetch_add(count, Ordering::Relaxed)
        });
        ForwardMark {
            ingress: self.ingress,
            sequence,
            part: 0,
            repeated: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_consecutive_per_raft_group() {
        let sequences = Sequences::default();
        let drawn: Vec<u64> = [1, 1, 2, 1, 2].map(|group| sequences.next(group).sequence).into();
        assert_eq!(drawn, [0, 1, 0, 2, 1]);
        assert_eq!(
            [sequences.reserve(2, 5), sequences.next(2)].map(|mark| mark.sequence),
            [2, 7]
        );
        assert_ne!(sequences.next(1).ingress, Sequences::default().next(1).ingress);
    }
}
