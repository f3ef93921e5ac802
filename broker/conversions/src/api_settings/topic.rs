//! Converts the settings of a topic from the HTTP API to the metadata.

use flotilla_api::http::{TopicSettings, TopicType};
use flotilla_config::parse_duration;
use flotilla_controller::topic::{TopicConfig, TopicKind, attribute_error, attributes};

use super::{compaction, parse_local_retention};

/// Why a cluster without `storage.url` refuses a tiered topic.
pub const NEEDS_BUCKET: &str =
    "a local retention needs a bucket for the older messages; set storage.url on all nodes and controllers";

/// Applies the requested settings to a topic's configuration. `retention` is replaced as a whole.
pub fn apply(mut config: TopicConfig, settings: &TopicSettings) -> Result<TopicConfig, String> {
    if let Some(queues) = settings.queues {
        config.queues = queues;
    }
    if let Some(kind) = settings.kind {
        config.set_kind(match kind {
            TopicType::Unspecified | TopicType::Lite => TopicKind::Unspecified,
            TopicType::Normal => TopicKind::Normal,
            TopicType::Fifo => TopicKind::Fifo,
            TopicType::Delay => TopicKind::Delay,
            TopicType::Transaction => TopicKind::Transaction,
        });
        if kind == TopicType::Lite {
            config.set_lite();
        } else if config.is_lite() {
            config.attributes.remove(attributes::MESSAGE_TYPE);
        }
    }
    if let Some(retention) = &settings.retention {
        config.retention_ms = match &retention.time {
            Some(text) => Some(
                parse_duration(text)
                    .ok_or_else(|| format!("retention.time: `{text}` is not a duration such as 72h"))?,
            ),
            None => None,
        };
        config.retention_bytes = retention.bytes;
        let local_ms = retention.local.as_deref().map(parse_local_retention).transpose()?;
        config
            .attributes
            .set_number(attributes::LOCAL_RETENTION, local_ms.unwrap_or(0));
    }
    if let Some(requested) = &settings.compaction {
        let parsed = compaction::parse(requested, config.compaction().unwrap_or_default());
        config.set_compaction(parsed?);
    }
    if let Some(keys) = settings.unique_keys {
        if let Some(fault) = attribute_error(attributes::UNIQUE_KEYS, &keys.to_string()) {
            return Err(fault);
        }
        config.attributes.set_number(attributes::UNIQUE_KEYS, keys.into());
    }
    if let Some(limits) = &settings.limits {
        for (name, limit) in [
            (attributes::MESSAGES, limits.messages),
            (attributes::BYTES, limits.bytes),
            (attributes::CLIENT_MESSAGES, limits.client_messages),
            (attributes::CLIENT_BYTES, limits.client_bytes),
        ] {
            config.attributes.set_number(name, limit.unwrap_or(0));
        }
    }
    Ok(config)
}
