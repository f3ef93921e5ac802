//! Looks up links in the metadata, and adapts them to rebuilt topics.

use std::sync::Arc;

use super::{Metadata, Topic};
use crate::link::{Link, LinkPhase, LinkedTopic};

impl Metadata {
    /// Returns the link that copies a topic, and the topic's state in it.
    pub fn link_of(&self, topic: &str) -> Option<(&Arc<Link>, &Arc<LinkedTopic>)> {
        let linked = self.linked_topics.get(topic)?;
        Some((self.links.get(&linked.link)?, linked))
    }

    /// Iterates over the topics of a link in name order.
    pub fn topics_of_link(&self, link: &str) -> impl Iterator<Item = (&String, &Arc<LinkedTopic>)> {
        self.linked_topics.iter().filter(move |(_, linked)| linked.link == link)
    }

    /// Adapts the link's record to a topic that a rebuild has taken from the Raft groups, and that is about to replace
    /// the known one. The topic is detached if the sources of its queues are lost.
    pub(crate) fn align_link(&mut self, topic: &mut Topic) {
        let name = topic.config.name.clone();
        let is_same = self.topics.get(&name).is_some_and(|known| known.id == topic.id);
        let attributes = &mut topic.config.attributes;
        let linked = self.linked_topics.remove(&name);
        match linked.filter(|linked| is_same && attributes.is_linked() && linked.queues.len() == topic.queues.len()) {
            Some(mut linked) => {
                if linked.phase == LinkPhase::Mirroring && attributes.link_phase() == Some(LinkPhase::Draining.name()) {
                    // The promotion may have been forced, so draining waits for an operator.
                    let promoted = Arc::make_mut(&mut linked);
                    (promoted.phase, promoted.forced, promoted.paused) = (LinkPhase::Draining, true, true);
                }
                attributes.set_link_phase(Some(linked.phase.name()));
                self.linked_topics.insert(name, linked);
            }
            None => attributes.set_link_phase(None),
        }
    }
}
