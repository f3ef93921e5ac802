//! Defines links, which copy topics from another cluster: Apache RocketMQ or Flotilla.
//!
//! At any time one cluster assigns the offsets of a linked topic: the source while the topic is mirrored, and this cluster
//! once its queues are promoted.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::access::SealedSecret;
use crate::topic::TopicConfig;
use crate::topic::attributes::{EARLIER_COUNTS, LINK_PHASE, LOCAL_RETENTION};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub name: String,
    pub settings: LinkSettings,
    /// Whether an operator has stopped all copying.
    pub paused: bool,
    /// The consumer groups of the source, by name.
    pub consumer_groups: BTreeMap<String, LinkedGroup>,
}

/// The part of a link that an operator sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkSettings {
    /// `host:port` of the source's name servers.
    pub source: Vec<String>,
    /// Names of topics, in which `*` stands for any text. Empty selects all topics.
    pub topics: Vec<String>,
    pub start: LinkStart,
    /// Whether the link never changes the source, as for a standby site.
    pub read_only: bool,
    /// Whether users and their rules are copied.
    pub users: bool,
    pub tls: bool,
    /// The source's certificates or their authorities, in PEM. `None` trusts the system's authorities.
    pub trust: Option<String>,
    pub credentials: Option<LinkCredentials>,
    /// Limit on the bytes that the whole cluster copies; 0 means unlimited.
    pub bytes_per_second: u64,
}

/// Where the copy of a queue begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkStart {
    /// At the first message that the source retains.
    #[default]
    First,
    /// At the lowest consumer offset of the source's consumer groups.
    Consumed,
}

/// A user of the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkCredentials {
    pub user: String,
    /// Encrypted for [`secret_owner`].
    pub secret: SealedSecret,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkedGroup {
    /// Whether the group's members here get messages. Otherwise those at the source do.
    pub active_here: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkedTopic {
    /// The link's name.
    pub link: String,
    pub phase: LinkPhase,
    /// Whether the topic was promoted without the source.
    pub forced: bool,
    /// Whether copying is stopped for this topic alone, as it is after a forced promotion.
    pub paused: bool,
    /// The source of each queue, by queue number.
    pub queues: Vec<SourceQueue>,
    /// The source's settings as they were last copied. Recorded from feature level 4 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_config: Option<TopicConfig>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkPhase {
    /// The source assigns the offsets.
    Mirroring,
    /// The queues are promoted, or about to be. Messages that still appear at the source are appended.
    Draining,
}

/// A queue of the source. The order is that of the Java producer: by broker name, then by queue id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SourceQueue {
    pub broker_name: String,
    pub queue_id: u32,
}

/// What [`crate::state::Command::ChangeLink`] does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkChange {
    /// Creates the link, or replaces its settings.
    Put { settings: LinkSettings },
    /// Removes the link. Its topics stay, as ordinary topics.
    Delete,
    /// Stops or resumes copying. Resuming also resumes the link's paused topics.
    SetPaused { paused: bool },
    /// Creates a mirrored topic with `config`, or gives a linked one those of `queues` that it lacks, with the earlier queue counts
    /// of `config`.
    PutTopic {
        config: TopicConfig,
        queues: Vec<SourceQueue>,
        /// Proposer's clock.
        now_ms: i64,
    },
    /// Applies the changes of the source's settings to a linked topic: see [`LinkedTopic::followed`].
    FollowSettings {
        /// The source's settings now.
        config: TopicConfig,
        /// Proposer's clock.
        now_ms: i64,
    },
    /// Records consumer groups of the source.
    AddGroups { groups: Vec<String> },
    /// Sets the side on which a consumer group is active, and records the group if it is new.
    SetGroupActive { group: String, here: bool },
    /// Starts to promote topics, or all of the link's if `topics` is empty.
    Promote { topics: Vec<String>, force: bool },
}

/// Returns the name to which the password of a link is bound when it is encrypted.
pub fn secret_owner(link: &str) -> String {
    format!("link:{link}")
}

impl LinkSettings {
    /// Returns whether the patterns select a topic.
    pub fn matches(&self, topic: &str) -> bool {
        self.topics.is_empty() || self.topics.iter().any(|pattern| pattern_matches(pattern, topic))
    }
}

/// Returns whether `name` matches `pattern`, in which `*` stands for any text.
pub fn pattern_matches(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = name.strip_prefix(parts.next().unwrap_or_default()) else {
        return false;
    };
    let Some(last) = parts.next_back() else {
        return rest.is_empty();
    };
    for part in parts {
        match rest.split_once(part) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    rest.ends_with(last)
}

impl LinkedTopic {
    /// Returns the settings `here`, with each setting that has changed at the source since it was last copied. Any other
    /// keeps what an operator has made of it here.
    pub fn followed(&self, here: &TopicConfig, source: &TopicConfig) -> TopicConfig {
        fn follow<T: PartialEq>(here: T, last: T, now: T) -> T {
            if last == now { here } else { now }
        }
        let mut config = here.clone();
        let Some(last) = &self.source_config else {
            // What has changed is unknown, so only a longer time and the limits that this topic lacks are taken.
            config.retention_ms = here.retention_ms.max(source.retention_ms);
            config.retention_bytes = here.retention_bytes.or(source.retention_bytes);
            let local_ms = here.local_retention_ms().or(source.local_retention_ms());
            config.attributes.set_number(LOCAL_RETENTION, local_ms.unwrap_or(0));
            return config;
        };
        config.kind = follow(here.kind, last.kind, source.kind);
        config.order = follow(here.order, last.order, source.order);
        config.retention_ms = follow(here.retention_ms, last.retention_ms, source.retention_ms);
        config.retention_bytes = follow(here.retention_bytes, last.retention_bytes, source.retention_bytes);
        // After a promotion, the source may be made read-only to keep applications away from it.
        if self.phase == LinkPhase::Mirroring {
            config.perm = follow(here.perm, last.perm, source.perm);
        }
        let names = last.attributes.keys().chain(source.attributes.keys());
        for name in names.filter(|name| ![LINK_PHASE, EARLIER_COUNTS].contains(&name.as_str())) {
            match follow(
                here.attributes.get(name),
                last.attributes.get(name),
                source.attributes.get(name),
            ) {
                Some(value) => config.attributes.insert(name, value),
                None => drop(config.attributes.remove(name)),
            }
        }
        config
    }
}

impl LinkPhase {
    /// Returns the value of the topic attribute [`LINK_PHASE`].
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mirroring => "mirroring",
            Self::Draining => "draining",
        }
    }
}

impl fmt::Display for SourceQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "queue {} of {}", self.queue_id, self.broker_name)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::metadata::Metadata;
    use crate::testing::{self, mirrored_topic};

    #[test]
    fn a_rebuilt_topic_keeps_its_link_only_if_all_its_sources_are_known() {
        let topic = |queues: usize, phase: LinkPhase| {
            let mut topic = testing::topic("T", &vec![1; queues]);
            topic.config.attributes.set_link_phase(Some(phase.name()));
            topic
        };
        let linked = mirrored_topic(&[("a", 0)]);
        let mut metadata = Metadata::default();
        metadata
            .topics
            .insert("T".to_owned(), Arc::new(topic(1, LinkPhase::Mirroring)));
        metadata.linked_topics.insert("T".to_owned(), Arc::new(linked));
        metadata.align_link(&mut topic(1, LinkPhase::Draining));
        assert_eq!(metadata.linked_topics["T"].phase, LinkPhase::Draining);
        let mut grown = topic(2, LinkPhase::Mirroring);
        metadata.align_link(&mut grown);
        assert!(metadata.linked_topics.is_empty() && !grown.config.attributes.is_linked());
    }

    #[test]
    fn only_the_settings_that_changed_at_the_source_are_followed() {
        let with = |time, bytes, perm| TopicConfig {
            retention_ms: time,
            retention_bytes: bytes,
            perm,
            ..TopicConfig::new("T", 1)
        };
        let mut linked = mirrored_topic(&[]);
        let (here, source) = (with(Some(9), None, 6), with(Some(1), Some(5), 4));
        assert_eq!(linked.followed(&here, &source), with(Some(9), Some(5), 6));
        linked.source_config = Some(with(Some(1), None, 6));
        assert_eq!(linked.followed(&here, &source), with(Some(9), Some(5), 4));
        linked.phase = LinkPhase::Draining;
        assert_eq!(linked.followed(&here, &with(None, None, 4)), with(None, None, 6));
    }

    #[test]
    fn wildcard_matches_any_substring() {
        for (pattern, name) in [("a", "a"), ("a*", "a"), ("*b", "ab"), ("*", "x"), ("a*b*c", "acbbc")] {
            assert!(pattern_matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("a", "ab"), ("b*", "ab"), ("a*a", "a"), ("a*b*c", "acb")] {
            assert!(!pattern_matches(pattern, name), "{pattern} {name}");
        }
    }
}
