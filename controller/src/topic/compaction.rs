//! Defines the settings of a compacted topic, which keeps the latest message of each key.

use super::TopicConfig;
use super::attributes::{CLEANUP_POLICY, COMPACTION, COMPACTION_LAG, COMPACTION_TOMBSTONES};

/// The settings of a compacted topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// How old a message must be before it replaces the earlier one of its key.
    pub lag_ms: u64,
    /// How long a tombstone stays after it has replaced its key's value.
    pub tombstones_ms: u64,
}

impl Default for Compaction {
    fn default() -> Self {
        Self {
            lag_ms: 10 * 60_000,
            tombstones_ms: 24 * 3_600_000,
        }
    }
}

impl TopicConfig {
    /// Returns whether the topic keeps the latest message of each key, instead of expiring messages.
    pub fn is_compacted(&self) -> bool {
        self.attributes.is_compacted
    }

    /// Returns the compaction settings, if the topic is compacted.
    pub fn compaction(&self) -> Option<Compaction> {
        let default = Compaction::default();
        self.is_compacted().then(|| Compaction {
            lag_ms: self.attributes.positive(COMPACTION_LAG).unwrap_or(default.lag_ms),
            tombstones_ms: (self.attributes.positive(COMPACTION_TOMBSTONES)).unwrap_or(default.tombstones_ms),
        })
    }

    /// Makes the topic compacted, with these settings.
    pub fn set_compaction(&mut self, compaction: Compaction) {
        self.attributes.insert(CLEANUP_POLICY, COMPACTION);
        self.attributes.set_number(COMPACTION_LAG, compaction.lag_ms);
        self.attributes
            .set_number(COMPACTION_TOMBSTONES, compaction.tombstones_ms);
    }

    /// Makes the topic compacted, with the default lag unless it has one.
    pub fn enable_compaction(&mut self) {
        self.attributes.insert(CLEANUP_POLICY, COMPACTION);
        let lag_ms = self.attributes.positive(COMPACTION_LAG);
        self.attributes
            .set_number(COMPACTION_LAG, lag_ms.unwrap_or(Compaction::default().lag_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::attributes::LOCAL_RETENTION;

    fn compacted() -> TopicConfig {
        let mut config = TopicConfig::new("T", 2);
        config.enable_compaction();
        config
    }

    #[test]
    fn cleanup_policy_from_first_release_does_not_enable_compaction() {
        let mut config = TopicConfig::new("T", 2);
        config.attributes.insert(CLEANUP_POLICY, COMPACTION);
        assert_eq!(config.compaction(), None);
    }

    #[test]
    fn settings_have_defaults_and_are_stored_as_attributes() {
        let mut config = compacted();
        assert_eq!(config.compaction(), Some(Compaction::default()));
        let short = Compaction {
            lag_ms: 1_000,
            tombstones_ms: 2_000,
        };
        config.set_compaction(short);
        let read: TopicConfig = serde_json::from_str(&serde_json::to_string(&config).unwrap()).unwrap();
        assert_eq!(read.compaction(), Some(short));
    }

    #[test]
    fn compacted_topic_rejects_policy_queue_and_retention_changes() {
        let (plain, present) = (TopicConfig::new("T", 2), compacted());
        assert_eq!(present.check_settings(None), Ok(()));
        assert_eq!(present.check_settings(Some(&present)), Ok(()));
        assert!(present.check_settings(Some(&plain)).is_err());
        assert!(plain.check_settings(Some(&present)).is_err());
        let changes: [fn(&mut TopicConfig); 4] = [
            |config| config.queues = 3,
            |config| config.retention_ms = Some(1),
            |config| config.retention_bytes = Some(1),
            |config| config.attributes.set_number(LOCAL_RETENTION, 1),
        ];
        for change in changes {
            let mut changed = compacted();
            change(&mut changed);
            assert!(changed.check_settings(Some(&present)).is_err(), "{changed:?}");
        }
    }
}
