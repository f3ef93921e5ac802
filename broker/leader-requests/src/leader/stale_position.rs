//! Detects requests whose position has come to name another message.
//!
//! A Raft group that lost the end of its log uses the lost log indexes again, while clients may still hold the old
//! positions. Requests that act on a message also carry its id, which tells the two apart.

use flotilla_api::{message_id, properties};

/// Returns whether the id that a client sent with `position` belongs to another message than the one with these
/// properties.
///
/// Java and Go clients send the unique key, or the offset message id if they have not seen a key. The C++ client sends
/// no id with a send-back.
pub fn names_another_message(sent_id: &str, position: i64, stored_properties: &str) -> bool {
    let key = properties::get(stored_properties, properties::UNIQUE_KEY).unwrap_or_default();
    let is_offset_id = message_id::decode(sent_id).is_some_and(|(_, named)| named == position);
    // The broker generates the key of a message that was sent without one. Its client fills the field with any text.
    let is_placeholder = is_generated_id(key) && !is_generated_id(sent_id);
    !(sent_id.is_empty() || key.is_empty() || sent_id == key || is_offset_id || is_placeholder)
}

/// Returns whether text has the form of the ids that clients and the broker generate.
fn is_generated_id(text: &str) -> bool {
    text.len() >= message_id::V4_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_is_stale_only_if_id_names_another_message() {
        const KEY: &str = "7F00000100002A9F18B4AAC200000001";
        const OTHER_KEY: &str = "7F00000100002A9F18B4AAC200000002";
        let offset_id = |position| message_id::encode("10.0.0.1:10911".parse().unwrap(), position);
        for (sent, stored, is_stale) in [
            (KEY, KEY, false),
            (OTHER_KEY, KEY, true),
            (offset_id(7).as_str(), KEY, false),
            (offset_id(8).as_str(), KEY, true),
            ("", KEY, false),
            ("x", KEY, false),
            ("order-1", "order-1", false),
            ("order-2", "order-1", true),
            (KEY, "order-1", true),
        ] {
            let properties = properties::encode([(properties::UNIQUE_KEY, stored)]);
            assert_eq!(
                names_another_message(sent, 7, &properties),
                is_stale,
                "{sent} for {stored}"
            );
        }
    }
}
