//! Applies the changes to the topics that subscription groups consume.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::limits::TOPIC_USES_MAX;
use super::{ChangeSet, State};
use crate::metadata::Change;
use crate::subscription_group::{SubscriptionGroupConfig, TopicUse};

impl State {
    pub(super) fn record_topic_uses(
        &mut self,
        uses: BTreeMap<String, BTreeMap<String, Option<TopicUse>>>,
        changes: &mut ChangeSet,
    ) {
        for (group, topics) in uses {
            let Some(present) = self.metadata.subscription_groups.get(&group) else {
                continue;
            };
            let mut config = SubscriptionGroupConfig::clone(present);
            for (topic, used) in topics {
                let known = config.topics.get(&topic).copied();
                match used {
                    None => _ = config.topics.remove(&topic),
                    Some(TopicUse::Left) if self.metadata.topic(&topic).is_none() => _ = config.topics.remove(&topic),
                    // Offsets outlive a subscription, and the report of them may outlive the topic.
                    Some(TopicUse::Read)
                        if known == Some(TopicUse::Subscribed) || self.metadata.topic(&topic).is_none() => {}
                    Some(_) if known.is_none() && config.topics.len() >= TOPIC_USES_MAX => {}
                    Some(used) => _ = config.topics.insert(topic, used),
                }
            }
            if config != **present {
                self.change(Change::SubscriptionGroup(group, Some(Arc::new(config))), changes);
            }
        }
    }

    /// Removes what the groups' offsets in a deleted topic have left. A subscription also applies to a new topic of that name.
    pub(super) fn forget_topic_uses(&mut self, topic: &str, changes: &mut ChangeSet) {
        let groups = self.metadata.subscription_groups.values();
        let groups = groups.filter(|config| {
            config
                .topics
                .get(topic)
                .is_some_and(|used| *used != TopicUse::Subscribed)
        });
        let uses = groups.map(|config| (config.name.clone(), BTreeMap::from([(topic.to_owned(), None)])));
        self.record_topic_uses(uses.collect(), changes);
    }
}
