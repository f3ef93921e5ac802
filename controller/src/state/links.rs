//! Applies the command that changes links.
//!
//! Invariant: a topic has the attribute [`LINK_PHASE`] exactly while it is linked, and as many queues as it has sources.
//! The attribute tells the Raft groups to reject ordinary sends.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;

use super::limits::{ATTRIBUTES_MAX, LINKS_MAX, SUBSCRIPTION_GROUPS_MAX};
use super::{ChangeSet, Refusal, State};
use crate::coordinator_slots;
use crate::features::Feature;
use crate::link::{Link, LinkChange, LinkPhase, LinkedGroup, LinkedTopic, SourceQueue};
use crate::metadata::{Change, Topic};
use crate::topic::TopicConfig;
use crate::topic::attributes::{EARLIER_COUNTS, LINK_PHASE};

impl State {
    pub(super) fn change_link(
        &mut self,
        name: String,
        change: LinkChange,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let present = self.metadata.links.get(&name).cloned();
        let mut link = match (present.as_deref(), &change) {
            (Some(present), _) => present.clone(),
            (None, LinkChange::Put { .. }) if self.metadata.links.len() >= LINKS_MAX => {
                return Err(Refusal::limit("links"));
            }
            (None, LinkChange::Put { settings }) => Link {
                name: name.clone(),
                settings: settings.clone(),
                paused: false,
                consumer_groups: Default::default(),
            },
            (None, _) => return Err(Refusal::LinkNotExist),
        };
        match change {
            LinkChange::Put { settings } => link.settings = settings,
            LinkChange::Delete => {
                for (topic, _) in self.selected(&name, &[])? {
                    self.set_linked(topic, None, changes);
                }
                self.change(Change::Link(name, None), changes);
                return Ok(());
            }
            LinkChange::SetPaused { paused } => {
                link.paused = paused;
                for (topic, mut linked) in self.selected(&name, &[])? {
                    linked.paused &= paused;
                    self.set_linked(topic, Some(linked), changes);
                }
            }
            LinkChange::PutTopic { config, queues, now_ms } => {
                self.put_linked_topic(&name, config, queues, now_ms, changes)?;
            }
            LinkChange::FollowSettings { config, now_ms } => {
                for (topic, mut linked) in self.selected(&name, std::slice::from_ref(&config.name))? {
                    let here = self.metadata.topics.get(&topic).ok_or(Refusal::TopicNotExist)?;
                    let mut followed = linked.followed(&here.config, &config);
                    self.keep_link(&mut followed)?;
                    self.put_topic(followed, false, None, now_ms, changes)?;
                    linked.source_config = Some(config.clone());
                    self.set_linked(topic, Some(linked), changes);
                }
            }
            LinkChange::AddGroups { groups } => {
                for group in groups {
                    link.consumer_groups.entry(group).or_default();
                }
            }
            LinkChange::SetGroupActive { group, here } => {
                link.consumer_groups.insert(group, LinkedGroup { active_here: here });
            }
            LinkChange::Promote { topics, force } => {
                for (topic, mut linked) in self.selected(&name, &topics)? {
                    linked.phase = LinkPhase::Draining;
                    linked.paused |= force;
                    linked.forced |= force;
                    self.set_linked(topic, Some(linked), changes);
                }
                // Without a failover, each group's coordinator does this once it has seen the group's topics at the source.
                let mut topics = self.metadata.topics_of_link(&name);
                if force && topics.all(|(_, linked)| linked.phase == LinkPhase::Draining) {
                    for group in link.consumer_groups.values_mut() {
                        group.active_here = true;
                    }
                }
            }
        }
        if link.consumer_groups.len() > SUBSCRIPTION_GROUPS_MAX {
            return Err(Refusal::limit("subscription groups"));
        }
        if present.as_deref() != Some(&link) {
            self.change(Change::Link(name, Some(Arc::new(link))), changes);
        }
        Ok(())
    }

    /// Returns the link's topics with these names, or all of them if there is no name.
    fn selected(&self, link: &str, names: &[String]) -> Result<Vec<(String, LinkedTopic)>, Refusal> {
        let is_foreign = |name: &&String| self.metadata.link_of(name).is_none_or(|(of, _)| of.name != link);
        if let Some(name) = names.iter().find(is_foreign) {
            return Err(Refusal::LinkConflict(format!(
                "topic {name} is not part of link {link}"
            )));
        }
        let names: BTreeSet<&String> = names.iter().collect();
        let topics = self.metadata.topics_of_link(link);
        let topics = topics.filter(|(name, _)| names.is_empty() || names.contains(name));
        Ok(topics
            .map(|(name, linked)| (name.clone(), LinkedTopic::clone(linked)))
            .collect())
    }

    fn put_linked_topic(
        &mut self,
        link: &str,
        mut config: TopicConfig,
        queues: Vec<SourceQueue>,
        now_ms: i64,
        changes: &mut ChangeSet,
    ) -> Result<(), Refusal> {
        let name = config.name.clone();
        if name == coordinator_slots::TOPIC {
            return Err(Refusal::NameReserved);
        }
        let earlier_counts = config.attributes.get(EARLIER_COUNTS).cloned();
        // Below this level, replicas that run release 0.3.0 must come to the same result.
        let is_complete = self.metadata.cluster.allows(Feature::Completeness);
        let mut linked = match (self.metadata.topics.get(&name), self.metadata.linked_topics.get(&name)) {
            (None, _) => LinkedTopic {
                link: link.to_owned(),
                phase: LinkPhase::Mirroring,
                forced: false,
                paused: false,
                queues: Vec::new(),
                source_config: is_complete.then(|| config.clone()),
            },
            (Some(topic), Some(linked))
                if linked.link == link && (is_complete || linked.phase == LinkPhase::Mirroring) =>
            {
                config = topic.config.clone();
                LinkedTopic::clone(linked)
            }
            (Some(_), _) => return Err(Refusal::LinkConflict(format!("topic {name} already exists here"))),
        };
        let mut known: BTreeSet<SourceQueue> = linked.queues.iter().cloned().collect();
        let added = queues.into_iter().filter(|queue| known.insert(queue.clone()));
        linked.queues.extend(added);
        // An ordering key must have the same queue on both sides.
        if let Some(counts) = earlier_counts.filter(|_| linked.queues.len() > config.queues as usize) {
            config.attributes.insert(EARLIER_COUNTS, counts);
        }
        config.queues = u32::try_from(linked.queues.len()).unwrap_or(u32::MAX);
        config.attributes.insert(LINK_PHASE, linked.phase.name());
        self.put_topic(config, false, None, now_ms, changes)?;
        self.set_linked(name, Some(linked), changes);
        Ok(())
    }

    /// Stores the state of a linked topic, or detaches the topic, and updates its attribute.
    pub(super) fn set_linked(&mut self, name: String, linked: Option<LinkedTopic>, changes: &mut ChangeSet) {
        let phase = linked.as_ref().map(|linked| linked.phase.name());
        if let Some(topic) = self.metadata.topics.get(&name)
            && topic.config.attributes.link_phase() != phase
        {
            let mut topic = Topic::clone(topic);
            topic.epoch = changes.log_index;
            topic.config.attributes.set_link_phase(phase);
            self.change(Change::Topic(name.clone(), Some(Arc::new(topic))), changes);
        }
        if self.metadata.linked_topics.get(&name).map(Arc::as_ref) != linked.as_ref() {
            self.change(Change::LinkedTopic(name, linked.map(Arc::new)), changes);
        }
    }

    /// Keeps a user's settings of a topic from changing what its link decides.
    pub(super) fn keep_link(&self, config: &mut TopicConfig) -> Result<(), Refusal> {
        let linked = self.metadata.linked_topics.get(&config.name);
        let phase = linked.map(|linked| linked.phase.name());
        config.attributes.set_link_phase(phase);
        match linked {
            Some(_) if config.attributes.len() > ATTRIBUTES_MAX => Err(Refusal::limit("attributes of a topic")),
            Some(linked) if linked.queues.len() != config.queues as usize => Err(Refusal::LinkConflict(format!(
                "topic {} has the {} queues of its source; delete link {} before you change their number",
                config.name,
                linked.queues.len(),
                linked.link
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn check_linked_topic(&self, name: &str) -> CheckResult {
        let Some(linked) = self.metadata.linked_topics.get(name) else {
            return Ok(());
        };
        let topic = self.metadata.topics.get(name);
        let found = topic.map(|topic| (topic.config.attributes.link_phase(), topic.queues.len()));
        let has_link = self.metadata.links.contains_key(&linked.link);
        must_hold!(
            has_link && found == Some((Some(linked.phase.name()), linked.queues.len())),
            "linked topics",
            name,
            "is {linked:?}, but the topic has phase and queues {found:?}; its link exists: {has_link}"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Check, delete_topic};
    use super::*;
    use crate::link::LinkSettings;
    use crate::state::{Command, Reply};
    use crate::testing::put_topic;

    fn change(change: LinkChange) -> Command {
        let name = "old".to_owned();
        Command::ChangeLink { name, change }
    }

    fn mirror(topic: &str, brokers: &[&str]) -> Command {
        let queue = |name: &&str| SourceQueue {
            broker_name: (*name).to_owned(),
            queue_id: 0,
        };
        change(LinkChange::PutTopic {
            config: TopicConfig::new(topic, 1),
            queues: brokers.iter().map(queue).collect(),
            now_ms: 0,
        })
    }

    fn linked() -> Check {
        let mut check = Check::with_groups();
        check.refused(mirror("T", &["b"]), Refusal::LinkNotExist);
        let settings = LinkSettings::default();
        check.done(change(LinkChange::Put { settings }));
        check.done(mirror("T", &["b"]));
        check
    }

    fn phase(check: &Check) -> Option<&str> {
        check.state.metadata.topics["T"].config.attributes.link_phase()
    }

    fn is_conflict(reply: Reply) -> bool {
        matches!(reply, Reply::Refused(Refusal::LinkConflict(_)))
    }

    #[test]
    fn new_source_queues_are_appended() {
        let mut check = linked();
        check.unchanged(mirror("T", &["b"]));
        check.done(mirror("T", &["a", "b"]));
        let queues = &check.state.metadata.linked_topics["T"].queues;
        let names: Vec<&str> = queues.iter().map(|queue| queue.broker_name.as_str()).collect();
        assert_eq!(names, ["b", "a"]);
        assert_eq!(check.queues("T").len(), 2);
    }

    #[test]
    fn local_and_mirrored_topics_cannot_overwrite_each_other() {
        let mut check = linked();
        check.apply(put_topic("Own", 1, &[]));
        assert!(is_conflict(check.apply(mirror("Own", &["b"]))));
        assert!(is_conflict(check.apply(put_topic("T", 2, &[]))));
        check.apply(put_topic("T", 1, &[]));
        assert_eq!(phase(&check), Some("mirroring"));
    }

    #[test]
    fn a_topic_is_promoted_resumed_and_detached() {
        let mut check = linked();
        let promote = |topic: &str| {
            let topics = vec![topic.to_owned()];
            change(LinkChange::Promote { topics, force: true })
        };
        assert!(is_conflict(check.apply(promote("Other"))));
        let groups = vec!["G".to_owned()];
        check.done(change(LinkChange::AddGroups { groups }));
        check.done(promote("T"));
        assert!(check.state.metadata.links["old"].consumer_groups["G"].active_here);
        assert_eq!(phase(&check), Some("draining"));
        assert!(check.state.metadata.linked_topics["T"].paused);
        check.done(change(LinkChange::SetPaused { paused: false }));
        assert!(!check.state.metadata.linked_topics["T"].paused);
        check.done(change(LinkChange::Delete));
        assert_eq!(phase(&check), None);
        assert!(check.state.metadata.linked_topics.is_empty());
    }

    #[test]
    fn deleted_topic_can_be_mirrored_again() {
        let mut check = linked();
        check.done(delete_topic("T"));
        assert!(check.state.metadata.linked_topics.is_empty());
        check.done(mirror("T", &["b"]));
    }
}
