//! Defines the coordinator slots. The membership of a consumer group belongs to one of 64 slots, and each slot is a
//! queue of an internal topic without messages. A slot is therefore placed, moved, drained and owned like any other
//! queue.
//!
//! The topic is created with the first Raft groups and is never deleted. It is hidden from users: it cannot be written
//! or read, is not listed, and does not count towards limits ([`crate::metadata::Metadata::topic`]). Its moves are
//! visible, because they relocate the membership of consumer groups.

use crate::topic::TopicConfig;

/// Name of the topic. Clients cannot create topics with this prefix.
pub const TOPIC: &str = "rmq_sys_coordinator_slots";

/// Id of the topic, reserved for it.
pub const TOPIC_ID: u64 = 0;

/// Number of slots. It can never change.
pub const SLOTS: u32 = 64;

pub fn slot(consumer_group: &str) -> u32 {
    (xxhash_rust::xxh3::xxh3_64(consumer_group.as_bytes()) % u64::from(SLOTS)) as u32
}

/// Returns the topic's configuration, which permits neither reads nor writes.
pub fn config() -> TopicConfig {
    TopicConfig {
        perm: 0,
        ..TopicConfig::new(TOPIC, SLOTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members recorded by one version are looked for by the next.
    #[test]
    fn name_to_slot_mapping_is_stable() {
        let slots = ["", "CG", "orders", "%RETRY%x"].map(slot);
        assert_eq!(slots, [2, 48, 59, 47]);
    }
}
