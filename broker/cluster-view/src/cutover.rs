//! Holds what a node remembers while applications move from a link's source. None of it needs to survive a restart.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use flotilla_controller::link::LinkPhase;
use flotilla_controller::metadata::Metadata;
use flotilla_errors::Failure;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::links::source::SourceError;

/// How long a consumer counts as waiting after its last request.
const DEMAND_TTL: Duration = Duration::from_secs(10);

/// Admits one request at a time to a source queue, in arrival order. Holds the end of the messages forwarded so far.
pub type ForwardLock = Arc<tokio::sync::Mutex<i64>>;

#[derive(Debug, Default)]
pub struct Cutover {
    /// By topic id and queue, on the queue's leader.
    locks: Mutex<HashMap<(u64, u32), ForwardLock>>,
    /// By consumer group, on its coordinator: when its consumers last waited for each topic.
    demand: Mutex<HashMap<String, BTreeMap<String, Instant>>>,
    /// By link, the consumer groups that this node coordinates.
    pub groups: Mutex<HashMap<String, BTreeMap<String, GroupStatus>>>,
    /// By topic and queue, on the queue's leader: why the last round failed to drain it.
    pub drain_errors: Mutex<BTreeMap<(String, u32), String>>,
}

/// The last observation of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// `None` if a master of the source did not respond.
    pub source_members: Option<u64>,
    /// Whether its offsets at the source have changed recently.
    pub is_consuming: bool,
    /// Why its consumers here get no messages yet.
    pub reason: Option<String>,
}

impl Cutover {
    pub fn forward_lock(&self, uid: u64, queue: u32) -> ForwardLock {
        self.locks.lock().entry((uid, queue)).or_default().clone()
    }

    /// Records that a consumer waits for its group to become active here.
    pub fn record_demand(&self, group: &str, topic: &str) {
        let mut demand = self.demand.lock();
        let topics = demand.entry(group.to_owned()).or_default();
        topics.insert(topic.to_owned(), Instant::now());
    }

    /// Returns the topics for which consumers of a group are waiting.
    pub fn demand(&self, group: &str) -> BTreeSet<String> {
        let demand = self.demand.lock();
        let topics = demand.get(group).into_iter().flatten();
        let recent = topics.filter(|(_, at)| at.elapsed() < DEMAND_TTL);
        recent.map(|(topic, _)| topic.clone()).collect()
    }

    /// Removes what belongs to deleted links and topics, and demand that has expired or is met.
    pub fn prune(&self, metadata: &Metadata) {
        let linked = metadata.linked_topics.keys();
        let ids: BTreeSet<u64> = linked.filter_map(|name| Some(metadata.topic(name)?.id)).collect();
        self.locks.lock().retain(|(uid, _), _| ids.contains(uid));
        self.groups.lock().retain(|link, _| metadata.links.contains_key(link));
        self.demand.lock().retain(|group, topics| {
            topics.retain(|topic, at| at.elapsed() < DEMAND_TTL && consumes_at_source(metadata, group, topic));
            !topics.is_empty()
        });
    }
}

/// Returns whether a consumer group's offsets in a topic belong to a link's source, so that it gets no messages here.
pub fn consumes_at_source(metadata: &Metadata, group: &str, topic: &str) -> bool {
    metadata.link_of(topic).is_some_and(|(link, linked)| {
        let group = link.consumer_groups.get(group);
        linked.phase == LinkPhase::Mirroring && group.is_some_and(|group| !group.active_here)
    })
}

/// For requests that can be repeated. A forwarded send tells the errors apart.
impl From<SourceError> for Failure {
    fn from(error: SourceError) -> Self {
        Self::Unavailable(error.to_string())
    }
}
