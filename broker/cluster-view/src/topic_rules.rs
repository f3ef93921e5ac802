//! Checks the new settings of a topic against its present ones and against the cluster, whichever interface set them.

use flotilla_controller::features::Feature;
use flotilla_controller::topic::TopicConfig;
use flotilla_conversions::api_settings::topic::NEEDS_BUCKET;
use flotilla_errors::Failure;

use super::Broker;

/// The reason why a topic cannot have the requested settings.
#[derive(Debug)]
pub struct SettingsRefused(pub String);

impl From<SettingsRefused> for Failure {
    fn from(SettingsRefused(reason): SettingsRefused) -> Self {
        Self::invalid(reason)
    }
}

/// Fails with the reason if the topic may not change from `present` to `changed`.
pub fn check(broker: &Broker, present: Option<&TopicConfig>, changed: &TopicConfig) -> Result<(), String> {
    for (feature, topics) in changed.required_features(present) {
        broker.directory.require(feature, topics)?;
        if feature == Feature::Tiering {
            broker.bucket.as_ref().ok_or(NEEDS_BUCKET)?;
        }
    }
    changed.check_settings(present)?;
    check_unique_keys(broker, present, changed)
}

/// Rejects larger deduplication windows than the nodes have memory for. Windows that a topic already has stay allowed.
fn check_unique_keys(broker: &Broker, present: Option<&TopicConfig>, changed: &TopicConfig) -> Result<(), String> {
    let keys = |config: &TopicConfig| u64::from(config.queues) * u64::from(config.attributes.unique_keys());
    if keys(changed) <= present.map_or(0, keys) {
        return Ok(());
    }
    let (others, groups): (u64, Vec<u16>) = broker.metadata.read(|metadata| {
        let others = metadata.user_topics().filter(|topic| topic.config.name != changed.name);
        let open = metadata.groups.iter().filter(|(_, group)| !group.draining);
        (
            others.map(|topic| keys(&topic.config)).sum(),
            open.map(|(number, _)| *number).collect(),
        )
    });
    let limit: u64 = groups.iter().map(|group| broker.unique_key_limit(*group) as u64).sum();
    match others + keys(changed) {
        all if all > limit && !groups.is_empty() => Err(format!(
            "the deduplication windows of all queues would hold {all} keys, but the nodes have memory for {limit}; lower unique_keys here or in other topics, or give the nodes more memory"
        )),
        _ => Ok(()),
    }
}
