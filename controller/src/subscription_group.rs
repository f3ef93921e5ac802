//! Defines the settings of subscription groups (RocketMQ: `SubscriptionGroupConfig`). A group without a record uses the
//! defaults. The record is created when its first member joins.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How the members of a group fetch the messages of a topic (RocketMQ: `MessageRequestMode`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestMode {
    /// Each member pulls from its own queues.
    #[default]
    Pull,
    /// Members pop messages.
    Pop {
        /// Number of other members that also pop from each member's queues; 0 means that all members pop from all
        /// queues.
        share: u32,
    },
}

/// How a group is known to use a topic. Every node needs this for the lag, also after the group's members are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicUse {
    /// Its members subscribe to the topic, or its last members did.
    Subscribed,
    /// It has offsets in the topic without a subscription, as consumers do that are assigned their queues.
    Read,
    /// Its members have stopped subscribing to the topic, and its offsets there have not advanced since.
    Left,
}

/// The attribute that holds [`DeliveryLimits::messages`].
pub const LIMIT_MESSAGES: &str = "limit.messages";
/// The attribute that holds [`DeliveryLimits::bytes`].
pub const LIMIT_BYTES: &str = "limit.bytes";

/// How much the whole cluster delivers to a group per second. Zero means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryLimits {
    pub messages: u64,
    /// Stored bytes.
    pub bytes: u64,
}

impl DeliveryLimits {
    /// Returns whether either rate is limited.
    pub fn is_limited(self) -> bool {
        self != Self::default()
    }
}

/// The settings of one group; defaults are RocketMQ's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionGroupConfig {
    pub name: String,
    /// False stops consumption.
    pub consume_enable: bool,
    /// Whether a new group may start at the queue's minimum.
    pub consume_from_min_enable: bool,
    /// Whether broadcasting members are allowed.
    pub consume_broadcast_enable: bool,
    /// Ordered POP consumption.
    pub consume_message_orderly: bool,
    /// Number of queues of the retry topic.
    pub retry_queues: u32,
    /// Attempts before a message goes to the dead-letter topic.
    pub retry_times_max: i32,
    /// Reported to clients; not used by the server.
    pub broker_id: i64,
    /// Reported to clients; not used by the server.
    pub which_broker_when_consume_slowly: i64,
    /// Whether members are notified to rebalance immediately.
    pub notify_membership_changes: bool,
    /// Reported to clients.
    pub consume_timeout_minutes: i32,
    /// Unit flags.
    pub sys_flag: i32,
    /// RocketMQ's `groupRetryPolicy` as JSON text; `None` uses the default delays.
    pub retry_policy: Option<String>,
    /// RocketMQ's attributes.
    pub attributes: BTreeMap<String, String>,
    /// Request modes by topic, if not the default. Only [`crate::state::Command::SetRequestMode`] changes them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub request_modes: BTreeMap<String, RequestMode>,
    /// The topics that the group consumes or has left. Only [`crate::state::Command::RecordTopicUses`] adds to them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topics: BTreeMap<String, TopicUse>,
}

impl SubscriptionGroupConfig {
    /// Creates a group with this name and the default settings.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            consume_enable: true,
            consume_from_min_enable: true,
            consume_broadcast_enable: true,
            consume_message_orderly: false,
            retry_queues: 1,
            retry_times_max: 16,
            broker_id: 0,
            which_broker_when_consume_slowly: 1,
            notify_membership_changes: true,
            consume_timeout_minutes: 15,
            sys_flag: 0,
            retry_policy: None,
            attributes: BTreeMap::new(),
            request_modes: BTreeMap::new(),
            topics: BTreeMap::new(),
        }
    }

    /// Returns the request mode for a topic.
    pub fn request_mode(&self, topic: &str) -> RequestMode {
        self.request_modes.get(topic).copied().unwrap_or_default()
    }

    /// Returns the delivery limits.
    pub fn limits(&self) -> DeliveryLimits {
        let limit = |name: &str| self.attributes.get(name).and_then(|text| text.parse().ok());
        DeliveryLimits {
            messages: limit(LIMIT_MESSAGES).unwrap_or(0),
            bytes: limit(LIMIT_BYTES).unwrap_or(0),
        }
    }

    /// Replaces the delivery limits.
    pub fn set_limits(&mut self, limits: DeliveryLimits) {
        for (name, limit) in [(LIMIT_MESSAGES, limits.messages), (LIMIT_BYTES, limits.bytes)] {
            match limit {
                0 => self.attributes.remove(name),
                limit => self.attributes.insert(name.to_owned(), limit.to_string()),
            };
        }
    }

    /// Interprets the limit attributes that a tool sent: `+name` or `name` sets a limit, and `-name` removes it. A limit
    /// that the tool does not name keeps its `present` value, because tools send whole settings and know no limits.
    pub fn merge_limits(&mut self, present: DeliveryLimits) -> Result<(), String> {
        let mut limits = present;
        for (name, limit) in [(LIMIT_MESSAGES, &mut limits.messages), (LIMIT_BYTES, &mut limits.bytes)] {
            for key in [name.to_owned(), format!("+{name}")] {
                if let Some(text) = self.attributes.remove(&key) {
                    let parsed = text.parse::<i64>().ok().and_then(|number| u64::try_from(number).ok());
                    *limit = parsed.ok_or_else(|| format!("attribute {name} must be a whole number, 0 or more"))?;
                }
            }
            if self.attributes.remove(&format!("-{name}")).is_some() {
                *limit = 0;
            }
        }
        self.set_limits(limits);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_limits_changes_only_specified_limits() {
        let merged = |attributes: &[(&str, &str)]| {
            let mut config = SubscriptionGroupConfig::new("G");
            let attributes = attributes
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            config.attributes.extend(attributes);
            config.merge_limits(DeliveryLimits { messages: 5, bytes: 7 }).ok()?;
            assert!(config.attributes.keys().all(|name| name.starts_with("limit.")));
            Some((config.limits().messages, config.limits().bytes))
        };
        assert_eq!(merged(&[]), Some((5, 7)));
        assert_eq!(merged(&[("+limit.messages", "9")]), Some((9, 7)));
        assert_eq!(
            merged(&[("limit.messages", "5"), ("+limit.messages", "0")]),
            Some((0, 7))
        );
        assert_eq!(merged(&[("-limit.bytes", "")]), Some((5, 0)));
        assert_eq!(merged(&[("+limit.bytes", "-1")]), None);
        assert_eq!(merged(&[("+limit.bytes", "1MB")]), None);
    }
}
