//! Parses and validates topic attributes. Some integer attributes change the server's behavior; for those, 0 is the
//! same as unset.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

pub use crate::deprecated::topic_attributes::*;

/// RocketMQ's attribute for the message type of a topic.
pub const MESSAGE_TYPE: &str = "message.type";
/// Size of each queue's deduplication window: [`Attributes::unique_keys`].
pub const UNIQUE_KEYS: &str = "unique.keys";
/// Limit on messages per second.
pub const MESSAGES: &str = "limit.messages";
/// Limit on body bytes per second.
pub const BYTES: &str = "limit.bytes";
/// Limit on messages per second for each client.
pub const CLIENT_MESSAGES: &str = "limit.client.messages";
/// Limit on body bytes per second for each client.
pub const CLIENT_BYTES: &str = "limit.client.bytes";

/// RocketMQ's attribute for a topic's retention time in hours; -1 and 0 select the default.
pub const RESERVE_TIME: &str = "reserve.time";
/// RocketMQ's cleanup policy: `DELETE` or [`COMPACTION`].
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// The cleanup policy of a compacted topic.
pub const COMPACTION: &str = "COMPACTION";
/// The compaction lag in milliseconds. Without it a topic is not compacted: release 0.1.0 stored any cleanup policy, with
/// no effect.
pub const COMPACTION_LAG: &str = "flotilla.compaction.lag.ms";
/// How long a compacted topic keeps tombstones, in milliseconds.
pub const COMPACTION_TOMBSTONES: &str = "flotilla.compaction.tombstones.ms";
/// The age in milliseconds after which a tiered topic's messages move to the bucket.
pub const LOCAL_RETENTION: &str = "flotilla.retention.local.ms";

/// The earlier queue counts of a topic, oldest first: `2/8`. They decide the queue of an ordering key.
pub const EARLIER_COUNTS: &str = "flotilla.earlier.queues";
/// The phase of a topic that a link copies. Only the controllers set it.
pub const LINK_PHASE: &str = "flotilla.link.phase";

const NUMERIC_ATTRIBUTES: [&str; 8] = [
    UNIQUE_KEYS,
    MESSAGES,
    BYTES,
    CLIENT_MESSAGES,
    CLIENT_BYTES,
    COMPACTION_LAG,
    COMPACTION_TOMBSTONES,
    LOCAL_RETENTION,
];

/// Maximum number of unique keys that a queue remembers.
pub const UNIQUE_KEYS_PER_QUEUE_MAX: u32 = 16_384;

/// Per-second send limits of a topic; 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SendLimits {
    /// Messages across all clients.
    pub messages: u64,
    /// Body bytes across all clients.
    pub bytes: u64,
    pub client_messages: u64,
    /// Body bytes for each client.
    pub client_bytes: u64,
}

/// RocketMQ's attributes without the `+` sign. Numbers that are needed for every message are parsed once, when they
/// change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, String>", into = "BTreeMap<String, String>")]
pub struct Attributes {
    values: BTreeMap<String, String>,
    unique_keys: u32,
    limits: SendLimits,
    is_linked: bool,
    pub(super) is_compacted: bool,
    pub(super) is_lite: bool,
    pub(super) local_retention_ms: Option<u64>,
}

impl Attributes {
    /// Returns the size of the deduplication window. Each queue remembers the unique keys of this many recent messages
    /// and does not store duplicates of them. 0 disables deduplication.
    pub fn unique_keys(&self) -> u32 {
        self.unique_keys
    }

    /// Returns the send limits of the topic.
    pub fn send_limits(&self) -> SendLimits {
        self.limits
    }

    /// Returns whether a link copies the topic.
    pub fn is_linked(&self) -> bool {
        self.is_linked
    }

    /// Returns the [name](crate::link::LinkPhase::name) of the topic's phase, if a link copies the topic.
    pub fn link_phase(&self) -> Option<&str> {
        self.values.get(LINK_PHASE).map(String::as_str)
    }

    /// Sets or removes [`LINK_PHASE`].
    pub fn set_link_phase(&mut self, phase: Option<&str>) {
        match phase {
            Some(phase) => self.insert(LINK_PHASE, phase),
            None => drop(self.remove(LINK_PHASE)),
        }
    }

    /// Sets an attribute.
    pub fn insert(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.values.insert(name.into(), value.into());
        self.parse_numbers();
    }

    /// Removes an attribute; returns its value.
    pub fn remove(&mut self, name: &str) -> Option<String> {
        let removed = self.values.remove(name);
        self.parse_numbers();
        removed
    }

    /// Sets a numeric attribute; 0 removes it.
    pub fn set_number(&mut self, name: &str, value: u64) {
        match value {
            0 => drop(self.remove(name)),
            value => self.insert(name, value.to_string()),
        }
    }

    fn parse_numbers(&mut self) {
        self.is_linked = self.values.contains_key(LINK_PHASE);
        let keys = self.number(UNIQUE_KEYS).min(u64::from(UNIQUE_KEYS_PER_QUEUE_MAX));
        self.unique_keys = u32::try_from(keys).unwrap_or(UNIQUE_KEYS_PER_QUEUE_MAX);
        self.limits = SendLimits {
            messages: self.number(MESSAGES),
            bytes: self.number(BYTES),
            client_messages: self.number(CLIENT_MESSAGES),
            client_bytes: self.number(CLIENT_BYTES),
        };
        self.is_compacted = self.values.get(CLEANUP_POLICY).is_some_and(|name| name == COMPACTION)
            && self.values.contains_key(COMPACTION_LAG);
        self.is_lite = (self.values.get(MESSAGE_TYPE)).is_some_and(|name| name.eq_ignore_ascii_case("LITE"));
        self.local_retention_ms = self.positive(LOCAL_RETENTION);
    }

    /// Returns a numeric attribute, unless it is unset or 0.
    pub(super) fn positive(&self, name: &str) -> Option<u64> {
        Some(self.number(name)).filter(|number| *number > 0)
    }

    fn number(&self, name: &str) -> u64 {
        let value = self.values.get(name);
        value.and_then(|value| value.parse().ok()).unwrap_or(0)
    }
}

impl Deref for Attributes {
    type Target = BTreeMap<String, String>;

    fn deref(&self) -> &Self::Target {
        &self.values
    }
}

impl From<BTreeMap<String, String>> for Attributes {
    fn from(values: BTreeMap<String, String>) -> Self {
        let mut attributes = Self {
            values,
            ..Self::default()
        };
        attributes.parse_numbers();
        attributes
    }
}

impl From<Attributes> for BTreeMap<String, String> {
    fn from(attributes: Attributes) -> Self {
        attributes.values
    }
}

/// Returns the reason that a value is invalid, if any, for an attribute that the server interprets or does not support.
pub fn attribute_error(name: &str, value: &str) -> Option<String> {
    match name {
        _ if NUMERIC_ATTRIBUTES.contains(&name) => {}
        RESERVE_TIME if !value.parse::<i64>().is_ok_and(|hours| hours >= -1) => {
            return Some(format!(
                "{name}: {value:?} is not a number of hours, or -1 for the default retention"
            ));
        }
        CLEANUP_POLICY if !["DELETE", COMPACTION].contains(&value) => {
            return Some(format!("{name}: {value:?} is neither DELETE nor {COMPACTION}"));
        }
        _ => return None,
    }
    match value.parse::<u64>() {
        Err(_) => Some(format!("{name}: {value:?} is not a non-negative integer")),
        Ok(keys) if name == UNIQUE_KEYS && keys > u64::from(UNIQUE_KEYS_PER_QUEUE_MAX) => {
            Some(format!("{name}: must be at most {UNIQUE_KEYS_PER_QUEUE_MAX}"))
        }
        Ok(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attribute_values_are_validated_and_clamped() {
        let mut attributes = Attributes::default();
        assert_eq!(
            (attributes.unique_keys(), attributes.send_limits()),
            (0, SendLimits::default())
        );
        attributes.set_number(UNIQUE_KEYS, 100);
        attributes.set_number(CLIENT_BYTES, 7);
        assert_eq!(
            (attributes.unique_keys(), attributes.send_limits().client_bytes),
            (100, 7)
        );
        attributes.set_number(UNIQUE_KEYS, u64::MAX);
        assert_eq!(attributes.unique_keys(), UNIQUE_KEYS_PER_QUEUE_MAX);
        attributes.set_number(UNIQUE_KEYS, 0);
        assert!(!attributes.contains_key(UNIQUE_KEYS));
        assert_eq!(attribute_error(MESSAGES, "10"), None);
        assert!(attribute_error(MESSAGES, "-1").is_some());
        assert!(attribute_error(UNIQUE_KEYS, "16385").is_some());
        assert_eq!(attribute_error("anything.else", "any text"), None);
        assert_eq!(attribute_error("reserve.time", "-1"), None);
        assert_eq!(attribute_error("cleanup.policy", "DELETE"), None);
        assert_eq!(attribute_error("reserve.time", "60"), None);
        for invalid in ["-2", "3d", "1.5", ""] {
            assert!(attribute_error("reserve.time", invalid).is_some(), "{invalid:?}");
        }
        assert_eq!(attribute_error("cleanup.policy", "COMPACTION"), None);
        assert!(attribute_error("cleanup.policy", "compact").is_some());
    }

    #[test]
    fn attributes_round_trip_as_json_map() {
        let mut attributes = Attributes::default();
        attributes.insert(MESSAGE_TYPE, "FIFO");
        attributes.set_number(MESSAGES, 9);
        let text = serde_json::to_string(&attributes).unwrap();
        assert_eq!(text, r#"{"limit.messages":"9","message.type":"FIFO"}"#);
        let read: Attributes = serde_json::from_str(&text).unwrap();
        assert_eq!((&read, read.send_limits().messages), (&attributes, 9));
    }
}
