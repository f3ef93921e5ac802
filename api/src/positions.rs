//! Encodes the position of a message, which clients call commitLogOffset. It is unique in the cluster and the same on
//! every node.
//!
//! | 0: 1 bit | Raft group number: 12 | log index: 40 | slot in the entry: 11 |
//!
//! Invariants: a position is never negative, increases with the log within a Raft group, and is never reused for
//! another message. It is not a byte offset.

use std::fmt;

const GROUP_BITS: u32 = 12;
const INDEX_BITS: u32 = 40;
const SLOT_BITS: u32 = 11;

/// Highest Raft group number. Numbers are never reused.
pub const GROUP_NUMBER_MAX: u16 = (1 << GROUP_BITS) - 1;
/// Highest log index in a position. Enough for a million entries per second for twelve days, or ten thousand per second
/// for three years.
pub const LOG_INDEX_MAX: u64 = (1 << INDEX_BITS) - 1;
/// Highest slot. A Raft entry holds at most `SLOT_MAX + 1` messages.
pub const SLOT_MAX: u16 = (1 << SLOT_BITS) - 1;

/// The location of a message: Raft group, log index, and slot within the entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(i64);

impl Position {
    /// Creates a position; returns `None` if a component is out of range.
    pub fn new(group: u16, log_index: u64, slot: u16) -> Option<Position> {
        if group > GROUP_NUMBER_MAX || log_index > LOG_INDEX_MAX || slot > SLOT_MAX {
            return None;
        }
        let bits = (u64::from(group) << (INDEX_BITS + SLOT_BITS)) | (log_index << SLOT_BITS) | u64::from(slot);
        Some(Position(bits as i64))
    }

    /// Converts a number sent by a client; returns `None` if it is negative.
    pub fn from_i64(value: i64) -> Option<Position> {
        (value >= 0).then_some(Position(value))
    }

    /// Returns the Raft group number.
    pub fn group(self) -> u16 {
        (self.0 >> (INDEX_BITS + SLOT_BITS)) as u16
    }

    /// Returns the log index of the Raft entry.
    pub fn log_index(self) -> u64 {
        (self.0 as u64 >> SLOT_BITS) & LOG_INDEX_MAX
    }

    /// Returns the index of the message within the entry.
    pub fn slot(self) -> u16 {
        (self.0 as u64 & u64::from(SLOT_MAX)) as u16
    }

    /// Returns the number that clients see.
    pub fn as_i64(self) -> i64 {
        self.0
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group(), self.log_index(), self.slot())
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn position_accepts_field_maximums_and_rejects_out_of_range_values() {
        let last = Position::new(GROUP_NUMBER_MAX, LOG_INDEX_MAX, SLOT_MAX).expect("in range");
        assert_eq!(last.as_i64(), i64::MAX);
        assert_eq!(Position::new(1, 0, 0).expect("in range").as_i64(), 1 << 51);
        assert_eq!(Position::new(GROUP_NUMBER_MAX + 1, 0, 0), None);
        assert_eq!(Position::new(0, LOG_INDEX_MAX + 1, 0), None);
        assert_eq!(Position::new(0, 0, SLOT_MAX + 1), None);
        assert_eq!(Position::from_i64(-1), None);
        assert_eq!(format!("{last}"), format!("4095:{LOG_INDEX_MAX}:2047"));
    }

    proptest! {
        #[test]
        fn position_round_trips_and_sorts_in_log_order(
            group in 0..=GROUP_NUMBER_MAX, index in 0..LOG_INDEX_MAX, slot in 0..SLOT_MAX,
        ) {
            let at = Position::new(group, index, slot).expect("in range");
            prop_assert_eq!((at.group(), at.log_index(), at.slot()), (group, index, slot));
            prop_assert_eq!(Position::from_i64(at.as_i64()), Some(at));
            prop_assert!(at.as_i64() >= 0);
            prop_assert!(at < Position::new(group, index, slot + 1).expect("in range"));
            prop_assert!(at < Position::new(group, index + 1, 0).expect("in range"));
        }
    }
}
