//! Builds the stored properties of a message: those that the client sent, plus those that the broker adds.

use std::fmt::Write;

use flotilla_api::limits::PROPERTIES_BYTES_MAX;
use flotilla_api::properties;
use flotilla_cluster_view::addressed_message::AddressedMessage;

use super::send_kind::is_delivery_property;
use crate::remoting::send::REGION;

/// Properties that make a message wait.
const WAITING_PROPERTIES: [&str; 5] = [
    properties::DELAY,
    properties::TIMER_DELAY_SEC,
    properties::TIMER_DELAY_MS,
    properties::TIMER_DELIVER_MS,
    properties::TRANSACTION_PREPARED,
];
/// The properties of [`added`].
const ADDED_PROPERTIES: [&str; 3] = [properties::MSG_REGION, properties::TRACE_ON, properties::CLUSTER];

/// The properties that the leader needs from every message, extracted in one pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScannedProperties<'a> {
    pub unique_key: Option<&'a str>,
    pub keys: Option<&'a str>,
    pub tags: Option<&'a str>,
    has_pop_handle: bool,
    /// Whether [`super::send_kind::kind_of`] has anything to read.
    pub has_delivery_options: bool,
}

impl<'a> ScannedProperties<'a> {
    pub fn scan(sent: &'a str) -> Self {
        let mut scanned = Self::default();
        for (name, value) in properties::iter(sent) {
            match name {
                properties::UNIQUE_KEY => scanned.unique_key = Some(value),
                properties::KEYS => scanned.keys = Some(value),
                properties::TAGS => scanned.tags = Some(value),
                properties::POP_CHECK_POINT => scanned.has_pop_handle = true,
                _ => scanned.has_delivery_options |= is_delivery_property(name),
            }
        }
        scanned
    }
}

/// Returns the stored properties of a single message: those of [`begin`], then those of [`added`].
pub fn stored(sent: &str, cluster: &str) -> String {
    let mut stored = String::new();
    begin(&mut stored, sent, &ScannedProperties::scan(sent));
    stored + &added(cluster)
}

/// Returns the properties that the server adds to a single message: region, trace switch and cluster.
pub fn added(cluster: &str) -> String {
    let mut added = String::with_capacity(64 + cluster.len());
    properties::append(&mut added, properties::MSG_REGION, REGION);
    properties::append(&mut added, properties::TRACE_ON, "true");
    properties::append(&mut added, properties::CLUSTER, cluster);
    added
}

/// Returns the properties with which a stored message is sent again: without those that would make it wait, and without
/// those that the receiving broker [adds](added) itself.
pub fn of_copy(stored: &str) -> impl Iterator<Item = (&str, &str)> {
    properties::iter(stored).filter(|(name, _)| !WAITING_PROPERTIES.contains(name) && !ADDED_PROPERTIES.contains(name))
}

/// Like [`as_sent`], but ends with a separator so that more pairs can be appended.
pub fn begin(stored: &mut String, sent: &str, scanned: &ScannedProperties<'_>) -> Option<String> {
    let generated_key = as_sent(stored, sent, scanned);
    if !stored.ends_with(properties::PAIR_SEPARATOR) {
        stored.push(properties::PAIR_SEPARATOR);
    }
    generated_key
}

/// Sets `stored` to the properties of a message in a batch: as sent, without the handle of an earlier POP, and always
/// with a unique key. Returns the key if it had to be generated.
pub fn as_sent(stored: &mut String, sent: &str, scanned: &ScannedProperties<'_>) -> Option<String> {
    stored.clear();
    stored.reserve(sent.len() + 128);
    match scanned.has_pop_handle {
        true => stored.push_str(&properties::without(sent, properties::POP_CHECK_POINT)),
        false => stored.push_str(sent),
    }
    let generated_key = scanned.unique_key.is_none().then(unique_key)?;
    properties::append(stored, properties::UNIQUE_KEY, &generated_key);
    Some(generated_key)
}

/// Generates a unique key in the clients' format: 32 upper-case hexadecimal digits.
fn unique_key() -> String {
    let mut key = String::with_capacity(32);
    write!(key, "{:032X}", rand::random::<u128>()).expect("writing to a string does not fail");
    key
}

/// Adds the due time of a delayed message, for consumers.
pub fn mark_delayed(stored: &mut String, due_ms: i64) {
    properties::append(stored, properties::TIMER_OUT_MS, &due_ms.to_string());
}

/// Adds the real topic and queue to a delayed message on delivery, as RocketMQ does. They are omitted if they would
/// exceed the size limit.
pub fn mark_delivered(stored: &mut String, topic: &str, queue: u32) {
    if properties::get(stored, properties::REAL_TOPIC).is_some() {
        return;
    }
    let length = stored.len();
    properties::append(stored, properties::REAL_TOPIC, topic);
    properties::append(stored, properties::REAL_QUEUE, &queue.to_string());
    if stored.len() > PROPERTIES_BYTES_MAX {
        stored.truncate(length);
    }
}

/// Adds the real topic, the queue and the transaction id to a half message.
pub fn mark_half(stored: &mut String, message: &AddressedMessage<'_>) {
    let AddressedMessage { topic, queue, .. } = *message;
    // Commits and checks rely on this property. Without it the transaction could never be decided.
    if properties::get(stored, properties::PRODUCER_GROUP).is_none() {
        properties::append(stored, properties::PRODUCER_GROUP, message.producer_group);
    }
    let id = properties::get(stored, properties::UNIQUE_KEY)
        .unwrap_or_default()
        .to_owned();
    properties::append(stored, properties::REAL_TOPIC, topic);
    properties::append(stored, properties::REAL_QUEUE, &queue.to_string());
    properties::append(stored, properties::TRANSACTION_ID, &id);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored_in_batch(sent: &str) -> String {
        let mut stored = "of the last message".to_owned();
        as_sent(&mut stored, sent, &ScannedProperties::scan(sent));
        stored
    }

    #[test]
    fn last_non_empty_duplicate_property_wins() {
        let scanned =
            ScannedProperties::scan("TAGS\u{1}A\u{2}KEYS\u{1}k\u{2}TAGS\u{1}B\u{2}TAGS\u{1}\u{2}UNIQ_KEY\u{1}U");
        let found = (scanned.tags, scanned.keys, scanned.unique_key);
        assert_eq!(found, (Some("B"), Some("k"), Some("U")));
        assert!(!scanned.has_delivery_options && ScannedProperties::scan("DELAY\u{1}3").has_delivery_options);
    }

    #[test]
    fn broker_properties_are_appended_after_sent_properties() {
        let sent = "UNIQ_KEY\u{1}U\u{2}TAGS\u{1}A";
        let expected = "UNIQ_KEY\u{1}U\u{2}TAGS\u{1}A\u{2}MSG_REGION\u{1}DefaultRegion\u{2}TRACE_ON\u{1}true\u{2}\
            CLUSTER\u{1}c1\u{2}";
        assert_eq!(stored(sent, "c1"), expected);
        assert_eq!(stored_in_batch(sent), sent);
    }

    #[test]
    fn missing_unique_key_is_generated() {
        for stored in [stored("", "c1"), stored_in_batch("TAGS\u{1}A\u{2}")] {
            let key = properties::get(&stored, properties::UNIQUE_KEY).unwrap();
            assert_eq!(key.len(), 32);
            assert!(
                key.bytes()
                    .all(|byte| byte.is_ascii_digit() || (b'A'..=b'F').contains(&byte))
            );
        }
    }

    #[test]
    fn a_pop_handle_is_not_stored() {
        let stored = stored("POP_CK\u{1}x\u{2}KEYS\u{1}k\u{2}UNIQ_KEY\u{1}U\u{2}", "c1");
        assert_eq!(properties::get(&stored, properties::POP_CHECK_POINT), None);
        assert_eq!(properties::get(&stored, properties::KEYS), Some("k"));
    }
}
