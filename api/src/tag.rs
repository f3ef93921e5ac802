//! Computes tag hashes. Brokers filter by the hash, and consumers check the tag itself again.

use crate::properties;

/// Computes Java's `String.hashCode`: h = 31·h + UTF-16 unit, wrapping.
pub fn java_string_hash(text: &str) -> i32 {
    text.encode_utf16()
        .fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}

/// Returns the tag hash of a message, or 0 if it has no tag.
pub fn tag_hash(properties_text: &str) -> i32 {
    properties::get(properties_text, properties::TAGS).map_or(0, java_string_hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_hash_matches_java_hash_code() {
        assert_eq!(java_string_hash("TagA"), 2_598_919);
        assert_eq!(java_string_hash("TagB"), 2_598_920);
        assert_eq!(java_string_hash(""), 0);
        assert_eq!(java_string_hash("polygenelubricants"), i32::MIN);
        // One code point outside the basic plane is two units.
        assert_eq!(
            java_string_hash("\u{1F600}"),
            0xD83D_i32.wrapping_mul(31).wrapping_add(0xDE00)
        );
    }

    #[test]
    fn a_message_without_a_tag_has_hash_zero() {
        assert_eq!(tag_hash("KEYS\u{1}k\u{2}"), 0);
        assert_eq!(tag_hash("TAGS\u{1}TagA\u{2}"), 2_598_919);
    }
}
