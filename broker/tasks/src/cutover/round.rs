//! Holds what the work on a link's consumer groups needs to know about its source.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_api::remoting::bodies::TopicConfigTable;
use flotilla_api::remoting::codes::request as codes;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::links::source::{self, REQUEST_TIMEOUT, Source, SourceError};
use flotilla_controller::link::{Link, LinkPhase, SourceQueue};
use flotilla_controller::topic::attributes::LINK_PHASE;
use flotilla_errors::Failure;
use tokio::sync::OnceCell;

use super::try_all;
use crate::links::offsets::{self, LinkedTopics, SourceOffsets};

/// What one round knows about a link and its source.
pub(super) struct LinkRound<'a> {
    pub broker: &'a Arc<Broker>,
    pub link: &'a Link,
    pub source: Arc<Source>,
    pub linked: LinkedTopics,
    pub offsets: SourceOffsets,
    is_circular: OnceCell<bool>,
}

impl<'a> LinkRound<'a> {
    pub async fn fetch(broker: &'a Arc<Broker>, link: &'a Link) -> Result<Self, Failure> {
        let source = broker.links.source(link)?;
        let mut offsets = SourceOffsets::fetch(&source).await?;
        let linked = offsets::linked_topics(broker, &link.name);
        offsets.require_masters_of(&linked);
        Ok(Self {
            broker,
            link,
            source,
            linked,
            offsets,
            is_circular: OnceCell::new(),
        })
    }

    /// Returns the queues of a topic at the source; none if it has no such topic.
    pub async fn source_queues(&self, topic: &str) -> Result<Vec<SourceQueue>, SourceError> {
        let route = self.source.route(topic).await?;
        Ok(route.map(|route| route.queues).unwrap_or_default())
    }

    /// Returns one of these topics that exists at the source but is not in the link. RocketMQ 4 keeps the consumer offsets
    /// of a deleted topic.
    pub async fn outside_topic(&self, topics: &BTreeSet<String>) -> Result<Option<String>, Failure> {
        for topic in topics.iter().filter(|topic| !self.linked.contains_key(*topic)) {
            if self.source.route(topic).await?.is_some() {
                return Ok(Some(topic.clone()));
            }
        }
        Ok(None)
    }

    /// Returns whether consumer groups without offsets move too, with their retries and dead letters: the whole source has
    /// been promoted.
    pub fn takes_idle_groups(&self) -> bool {
        let is_promoted = self.linked.values().all(|topic| topic.phase == LinkPhase::Draining);
        self.selects_all_topics() && !self.linked.is_empty() && is_promoted
    }

    pub fn selects_all_topics(&self) -> bool {
        let patterns = &self.link.settings.topics;
        patterns.is_empty() || patterns.iter().any(|pattern| pattern == "*")
    }

    /// Fails if the source may be copying from here, as after a failback that left this link in place. Retries and dead
    /// letters get new offsets, so the two links would pass each around forever.
    pub async fn check_not_circular(&self) -> Result<(), Failure> {
        let mut promoted = self.linked.values().filter(|topic| topic.phase == LinkPhase::Draining);
        if !promoted.any(|topic| topic.queues.iter().any(source::is_flotilla)) {
            return Ok(());
        }
        let fetch = || async {
            let master = self.offsets.masters.first().map_or("", String::as_str);
            let request = source::request(codes::GET_ALL_TOPIC_CONFIG, &[]);
            let all: TopicConfigTable = source::json(&self.source.call_ok(master, request, REQUEST_TIMEOUT).await?)?;
            let mut theirs = self.linked.keys().filter_map(|name| all.topics.get(name));
            Ok::<_, Failure>(theirs.any(|topic| topic.attributes.contains_key(LINK_PHASE)))
        };
        match self.is_circular.get_or_try_init(fetch).await? {
            true => Err(Failure::refused(
                "the source has a link of its own for these topics; delete one of the two links",
            )),
            false => Ok(()),
        }
    }

    /// Counts a consumer group's members at the source. Fails unless every master has responded.
    pub async fn count_members(&self, group: &str) -> Result<u64, Failure> {
        match &self.offsets.failure {
            Some(failure) => Err(failure.clone()),
            None => offsets::count_members(&self.source, &self.offsets.masters, group).await,
        }
    }

    /// Copies a consumer group's final offsets in those of `topics` that are mirroring. Queries every source queue, so that a
    /// master that has left the name server cannot go unnoticed. Returns whether the mirror has reached them all.
    pub async fn copy_final_offsets(
        &self,
        group: &str,
        topics: &BTreeSet<String>,
        as_reset: bool,
    ) -> Result<bool, Failure> {
        let mut queries = Vec::new();
        for topic in topics.iter().filter(|topic| offsets::is_mirroring(&self.linked, topic)) {
            for (queue, number) in self.linked[topic].queues.iter().zip(0..) {
                queries.push(offsets::final_offset(&self.source, group, topic, queue, number));
            }
        }
        let found = try_all(queries).await?.into_iter().flatten().collect();
        offsets::store(self.broker, &self.offsets, group, found, as_reset).await
    }
}

pub(super) fn is_active_here(link: &Link, group: &str) -> bool {
    link.consumer_groups.get(group).is_some_and(|group| group.active_here)
}
