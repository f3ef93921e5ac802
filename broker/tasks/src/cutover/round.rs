//! Holds what the work on a link's consumer groups needs to know about its source.

use std::sync::Arc;

use flotilla_base::error::Failure;
use flotilla_cluster::context::Broker;
use flotilla_cluster::links::source::Source;
use flotilla_controller::link::Link;

use super::offsets::{self, LinkedTopics, SourceOffsets};

/// What one round knows about a link and its source.
pub(super) struct LinkRound<'a> {
    pub broker: &'a Arc<Broker>,
    pub link: &'a Link,
    pub source: Arc<Source>,
    pub linked: LinkedTopics,
    pub offsets: SourceOffsets,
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
        })
    }

    /// Counts a consumer group's members at the source. Fails unless every master has responded.
    pub async fn count_members(&self, group: &str) -> Result<u64, Failure> {
        match &self.offsets.failure {
            Some(failure) => Err(failure.clone()),
            None => offsets::count_members(&self.source, &self.offsets.masters, group).await,
        }
    }
}

pub(super) fn is_active_here(link: &Link, group: &str) -> bool {
    link.consumer_groups.get(group).is_some_and(|group| group.active_here)
}
