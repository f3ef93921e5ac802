//! Reports the progress of a link's queues in one Raft group.

use std::collections::BTreeMap;

use flotilla_cluster_view::links::SurveyResult;
use flotilla_cluster_view::{Broker, RoutingKey};
use flotilla_replica::Replica;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct LinkReport {
    /// Present if the link is placed in this Raft group, and its source has been surveyed.
    pub survey: Option<SurveyResult>,
    pub topics: BTreeMap<String, TopicProgress>,
}

/// The progress of some queues of a topic.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TopicProgress {
    /// The queues whose lag is known. A promoted queue has none.
    pub measured: usize,
    pub promoted: usize,
    pub lag_messages: u64,
    pub lag_ms: u64,
    pub skipped: u64,
    pub diverged: bool,
    pub error: Option<String>,
}

impl TopicProgress {
    pub fn add(&mut self, more: Self) {
        self.measured += more.measured;
        self.promoted += more.promoted;
        self.lag_messages += more.lag_messages;
        self.lag_ms = self.lag_ms.max(more.lag_ms);
        self.skipped += more.skipped;
        if self.error.is_none() || more.diverged && !self.diverged {
            self.error = more.error;
        }
        self.diverged |= more.diverged;
    }
}

pub fn report(broker: &Broker, replica: &Replica, link: &str) -> LinkReport {
    let mut report = LinkReport::default();
    if broker.directory.owner(RoutingKey::Members(link)) == Some(replica.number) {
        report.survey = broker.links.surveys.lock().get(link).cloned();
    }
    let metadata = broker.metadata.snapshot();
    for (topic, _) in metadata.topics_of_link(link) {
        for queue in replica.state.queues_of(topic) {
            if let Some(progress) = of_queue(broker, replica, topic, queue) {
                report.topics.entry(topic.clone()).or_default().add(progress);
            }
        }
    }
    report
}

fn of_queue(broker: &Broker, replica: &Replica, topic: &str, queue: u32) -> Option<TopicProgress> {
    let here = replica.state.linked_queue(topic, queue)?;
    let mut progress = TopicProgress {
        skipped: here.skipped as u64,
        ..TopicProgress::default()
    };
    if here.next_to_drain.is_some() {
        (progress.measured, progress.promoted) = (1, 1);
    } else if let Some(mirror) = broker.links.progress(topic, queue) {
        // While the source is unreachable, its last known end proves nothing.
        progress.measured = usize::from(mirror.source_end >= 0 && mirror.error.is_none());
        progress.lag_messages = (mirror.source_end - here.max_offset).max(0) as u64;
        (progress.lag_ms, progress.diverged, progress.error) = (mirror.lag_ms, mirror.diverged, mirror.error);
    }
    Some(progress)
}
