//! Finds settings that are accepted but have no effect. They are not refused, because earlier releases stored them.

use flotilla_api::names;
use flotilla_controller::subscription_group::SubscriptionGroupConfig;
use flotilla_controller::topic::{TopicConfig, attributes};

use flotilla_config::format_duration;

/// The lowest valid `policy.retention_hours`.
const DEFAULT_RETENTION_MS_MIN: u64 = 3_600_000;

/// Returns the warnings for a topic. Only nodes know `default_retention_ms`.
pub fn of_topic(config: &TopicConfig, default_retention_ms: Option<u64>) -> Vec<String> {
    let mut warnings = Vec::from_iter(of_tiering(config, default_retention_ms));
    let limits = config.attributes.send_limits();
    for (name, total, per_client) in [
        ("messages", limits.messages, limits.client_messages),
        ("bytes", limits.bytes, limits.client_bytes),
    ] {
        if (1..per_client).contains(&total) {
            warnings.push(format!(
                "limits.client_{name} ({per_client}) has no effect, because limits.{name} ({total}) is lower and applies to \
                 all clients together"
            ));
        }
    }
    let value = |name: &str| config.attributes.get(name).map(String::as_str);
    for (applies, warning) in [
        (
            value(attributes::CLEANUP_POLICY) == Some(attributes::COMPACTION) && !config.is_compacted(),
            "cleanup.policy=COMPACTION has no effect, so messages expire with the retention; create a new compacted topic",
        ),
        (
            value("lite.topic.expiration").is_some_and(|minutes| minutes != "-1"),
            "lite.topic.expiration has no effect; set the topic's retention, which applies to all its light queues",
        ),
        (
            value("queue.type") == Some("BatchCQ"),
            "queue.type=BatchCQ has no effect; each message of a batch is stored by itself",
        ),
    ] {
        warnings.extend(applies.then(|| warning.to_owned()));
    }
    warnings
}

fn of_tiering(config: &TopicConfig, default_retention_ms: Option<u64>) -> Option<String> {
    let local_ms = config.local_retention_ms()?;
    let local = format_duration(local_ms);
    match config.retention_ms.filter(|own| *own > 0).or(default_retention_ms) {
        Some(kept_ms) => (local_ms >= kept_ms).then(|| {
            format!(
                "the local retention ({local}) is not shorter than the retention ({}), so it tiers nothing: messages expire \
                 before they move to the bucket; raise retention.time or lower retention.local",
                format_duration(kept_ms)
            )
        }),
        None => (local_ms >= DEFAULT_RETENTION_MS_MIN).then(|| {
            format!(
                "the local retention ({local}) tiers nothing unless policy.retention_hours of the nodes is longer; set \
                 retention.time to be sure"
            )
        }),
    }
}

/// Returns the warnings for a consumer group whose retry topic, if it exists, has `retry_topic_queues`.
pub fn of_consumer_group(config: &SubscriptionGroupConfig, retry_topic_queues: Option<u32>) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(queues) = retry_topic_queues.filter(|queues| *queues < config.retry_queues) {
        warnings.push(format!(
            "retry_queues ({}) has no effect, because the topic {} already exists with {queues}; add queues to that topic",
            config.retry_queues,
            names::retry_topic(&config.name)
        ));
    }
    let light = config.light();
    if light.resets_on_takeover && !light.is_exclusive {
        warnings.push("lite.sub.reset.offset.exclusive has no effect without lite.sub.model=Exclusive".to_owned());
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn assert_warns(warnings: &[String], expected: Option<&str>) {
        let is_expected = |part| matches!(warnings, [only] if only.contains(part));
        assert!(expected.map_or(warnings.is_empty(), is_expected), "{warnings:?}");
    }

    #[test]
    fn a_local_retention_must_be_shorter_than_the_retention_that_applies() {
        for (local, own, default, expected) in [
            (168, None, Some(72), Some("so it tiers nothing")),
            (72, Some(0), Some(72), Some("so it tiers nothing")),
            (24, Some(24), Some(72), Some("so it tiers nothing")),
            (24, Some(24), None, Some("so it tiers nothing")),
            (24, None, None, Some("tiers nothing unless")),
            (71, None, Some(72), None),
            (168, Some(169), Some(72), None),
            (0, Some(1), Some(72), None),
        ] {
            let mut config = TopicConfig::new("T", 1);
            config.retention_ms = own.map(|hours| hours * HOUR_MS);
            config
                .attributes
                .set_number(attributes::LOCAL_RETENTION, local * HOUR_MS);
            assert_warns(&of_topic(&config, default.map(|hours| hours * HOUR_MS)), expected);
        }
    }

    #[test]
    fn other_settings_without_effect_are_named() {
        for (name, value, expected) in [
            (attributes::CLIENT_MESSAGES, "11", Some("limits.client_messages")),
            (attributes::CLIENT_MESSAGES, "10", None),
            (attributes::CLIENT_BYTES, "11", None),
            (attributes::CLEANUP_POLICY, "COMPACTION", Some("cleanup.policy")),
            ("lite.topic.expiration", "60", Some("lite.topic.expiration")),
            ("queue.type", "BatchCQ", Some("queue.type")),
            ("queue.type", "SimpleCQ", None),
        ] {
            let mut config = TopicConfig::new("T", 1);
            config.attributes.set_number(attributes::MESSAGES, 10);
            config.attributes.insert(name, value);
            assert_warns(&of_topic(&config, None), expected);
        }
        let mut group = SubscriptionGroupConfig::new("G");
        group.retry_queues = 4;
        assert_warns(&of_consumer_group(&group, Some(1)), Some("%RETRY%G"));
        assert_warns(&of_consumer_group(&group, Some(4)), None);
        let attribute = ("lite.sub.reset.offset.exclusive".to_owned(), "true".to_owned());
        group.attributes.extend([attribute]);
        assert_warns(&of_consumer_group(&group, None), Some("lite.sub.model"));
    }
}
