//! Reads the settings of lite topics, and those of their consumer groups from RocketMQ's attributes.

use crate::subscription_group::SubscriptionGroupConfig;
use crate::topic::{MESSAGE_TYPE, TopicConfig, TopicKind};

/// The message type of a lite topic.
pub const LITE: &str = "LITE";

/// How a consumer group subscribes to light queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LightGroupSettings {
    /// The only topic whose light queues it may subscribe to.
    pub bound_topic: Option<String>,
    /// Whether each name has one subscriber at a time.
    pub is_exclusive: bool,
    /// Whether it subscribes to all names.
    pub is_wildcard: bool,
    /// Maximum number of names per client, if it is not the default. `usize::MAX` stands for none.
    pub quota: Option<usize>,
    /// Whether a client that takes a name over starts at its first message.
    pub resets_on_takeover: bool,
    /// Whether unsubscribing moves the consumer offset back to the first message.
    pub resets_on_unsubscribe: bool,
}

impl SubscriptionGroupConfig {
    /// Returns the settings for light queues.
    pub fn light(&self) -> LightGroupSettings {
        // Tools send an attribute as `+name`, and it is stored as they sent it.
        let get = |name: &str| {
            let value = self.attributes.get(&format!("+{name}"));
            value.or_else(|| self.attributes.get(name))
        };
        let is = |name: &str, wanted: &str| get(name).is_some_and(|value| value.eq_ignore_ascii_case(wanted));
        let is_wildcard = get("lite.sub.wildcard").is_some() && !is("lite.sub.wildcard", "false");
        let quota = get("lite.sub.client.quota").and_then(|quota| quota.parse::<i64>().ok());
        LightGroupSettings {
            bound_topic: get("lite.bind.topic").filter(|topic| !topic.is_empty()).cloned(),
            is_exclusive: is("lite.sub.model", "Exclusive") && !is_wildcard,
            is_wildcard,
            quota: quota.map(|quota| usize::try_from(quota).unwrap_or(usize::MAX)),
            resets_on_takeover: is("lite.sub.reset.offset.exclusive", "true"),
            resets_on_unsubscribe: is("lite.sub.reset.offset.unsubscribe", "true"),
        }
    }
}

impl TopicConfig {
    /// Makes this a lite topic.
    pub fn set_lite(&mut self) {
        self.set_kind(TopicKind::Unspecified);
        self.attributes.insert(MESSAGE_TYPE, LITE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_group_attributes_parse_with_or_without_plus_prefix() {
        let mut config = SubscriptionGroupConfig::new("G");
        assert_eq!(config.light(), LightGroupSettings::default());
        for (name, value) in [
            ("+lite.bind.topic", "T"),
            ("lite.sub.model", "Exclusive"),
            ("+lite.sub.client.quota", "-1"),
            ("+lite.sub.wildcard", "false"),
        ] {
            config.attributes.insert(name.to_owned(), value.to_owned());
        }
        let expected = LightGroupSettings {
            bound_topic: Some("T".to_owned()),
            is_exclusive: true,
            quota: Some(usize::MAX),
            ..LightGroupSettings::default()
        };
        assert_eq!(config.light(), expected);
    }

    #[test]
    fn the_type_and_the_queues_of_a_lite_topic_are_fixed() {
        let plain = TopicConfig::new("T", 2);
        let mut lite = plain.clone();
        lite.set_lite();
        assert_eq!(
            (lite.check_settings(None), lite.check_settings(Some(&lite))),
            (Ok(()), Ok(()))
        );
        assert!(lite.check_settings(Some(&plain)).is_err() && plain.check_settings(Some(&lite)).is_err());
        let grown = TopicConfig {
            queues: 3,
            ..lite.clone()
        };
        assert!(grown.check_settings(Some(&lite)).is_err());
    }
}
