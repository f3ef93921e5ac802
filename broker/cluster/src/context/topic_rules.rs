//! Checks the new settings of a topic against its present ones and against the cluster, whichever interface set them.

use flotilla_api::names::{DLQ_PREFIX, RETRY_PREFIX};
use flotilla_base::error::Failure;
use flotilla_controller::features::Feature;
use flotilla_controller::topic::TopicConfig;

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
    if changed.is_compacted() {
        require(broker, Feature::Compaction, "compacted topics")?;
        if [RETRY_PREFIX, DLQ_PREFIX]
            .iter()
            .any(|prefix| changed.name.starts_with(*prefix))
        {
            return Err(
                "retry and dead-letter topics cannot be compacted, because their messages may lack a key".to_owned(),
            );
        }
    }
    changed.compaction_error(present).map_or(Ok(()), Err)?;
    if changed.is_lite() {
        require(broker, Feature::LightQueues, "lite topics")?;
    }
    changed.lite_error(present).map_or(Ok(()), Err)?;
    if changed.local_retention_ms().is_some() && present.is_none_or(|present| present.local_retention_ms().is_none()) {
        require(broker, Feature::Tiering, "tiered topics")?;
        let reason =
            "a local retention needs a bucket for the older messages; set storage.url on all nodes and controllers";
        broker.bucket.as_ref().ok_or(reason)?;
    }
    Ok(())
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
