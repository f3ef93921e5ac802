//! Checks the new settings of a topic against its present ones and against the cluster, whichever interface set them.

use flotilla_base::api_settings::topic::NEEDS_BUCKET;
use flotilla_base::error::Failure;
use flotilla_controller::features::Feature;
use flotilla_controller::topic::{Cleanup, QueueRule, TopicConfig};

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
    match changed.cleanup() {
        Cleanup::Compact => require(broker, Feature::Compaction, "compacted topics")?,
        Cleanup::Tier if present.is_none_or(|present| present.cleanup() != Cleanup::Tier) => {
            require(broker, Feature::Tiering, "tiered topics")?;
            broker.bucket.as_ref().ok_or(NEEDS_BUCKET)?;
        }
        Cleanup::Tier | Cleanup::Expire => {}
    }
    match changed.queue_rule() {
        QueueRule::Name => require(broker, Feature::LightQueues, "lite topics")?,
        QueueRule::Any | QueueRule::Key | QueueRule::Priority => {}
    }
    changed.check_settings(present)
}

/// Fails unless the cluster's feature level allows `feature`, which users know as `topics`.
fn require(broker: &Broker, feature: Feature, topics: &str) -> Result<(), String> {
    match broker.directory.allows(feature) {
        true => Ok(()),
        false => Err(format!(
            "{topics} need feature level {}; finish the upgrade first",
            feature.level()
        )),
    }
}
