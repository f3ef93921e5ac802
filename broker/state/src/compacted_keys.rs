//! Defines the key of a message in a compacted topic, its queue, and the hashes that find it in the archive.
//!
//! Archived messages are stored under these hashes, so they are part of the stored format and must never change.

use flotilla_api::properties;
use flotilla_api::tag::java_string_hash;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::append::{KeyHashes, key_hash};

/// The property that marks the deletion of a key, with the value `true`.
pub const TOMBSTONE: &str = "TOMBSTONE";

/// Returns the key of a message: as in RocketMQ, the whole text of `KEYS`.
pub fn key_of(properties: &str) -> Option<&str> {
    properties::get(properties, properties::KEYS).filter(|keys| is_key(keys))
}

/// Returns whether the text of `KEYS` is a key.
pub fn is_key(keys: &str) -> bool {
    keys.bytes().any(|byte| byte != b' ')
}

/// Returns whether a message deletes its key.
pub fn is_tombstone(properties: &str) -> bool {
    properties::get(properties, TOMBSTONE) == Some("true")
}

/// Returns the queue of a key, as the producer of RocketMQ's example selects it. That maps the one hash without an
/// absolute value to queue 0.
pub fn queue_of(key: &str, queues: u32) -> u32 {
    java_string_hash(key).checked_abs().map_or(0, i32::unsigned_abs) % queues.max(1)
}

/// Returns the hash of a key in the archive. It differs from the hash of a word of `KEYS`, which many keys can share.
pub fn archive_hash(topic: &str, queue: u32, key: &str) -> u64 {
    xxh3_64_with_seed(&queue.to_be_bytes(), key_hash(topic, key))
}

/// Returns all hashes under which a message is archived.
pub fn hashes_of(topic: &str, queue: u32, properties: &str) -> KeyHashes {
    let mut hashes = KeyHashes::none();
    let whole = key_of(properties).map(|key| archive_hash(topic, queue, key));
    let words = properties::keys(properties).map(|key| key_hash(topic, key));
    whole.into_iter().chain(words).for_each(|hash| hashes.push(hash));
    hashes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_key_is_the_unsplit_keys_property() {
        let key = |keys: &str| key_of(&properties::encode([("KEYS", keys)])).map(str::to_owned);
        assert_eq!(key("a b").as_deref(), Some("a b"));
        assert_eq!((key("  "), key_of("")), (None, None));
        let hashes = hashes_of("T", 3, &properties::encode([("KEYS", "a b")]));
        let expected = [archive_hash("T", 3, "a b"), key_hash("T", "a"), key_hash("T", "b")];
        assert_eq!(hashes.as_slice(), expected);
    }

    #[test]
    fn the_queue_is_the_absolute_java_hash_modulo_the_queues() {
        assert_eq!(queue_of("TagA", 7), 2_598_919 % 7);
        let negative = java_string_hash("a longer key");
        assert_eq!(i64::from(queue_of("a longer key", 7)), i64::from(negative).abs() % 7);
        assert_eq!(queue_of("polygenelubricants", 7), 0);
    }
}
