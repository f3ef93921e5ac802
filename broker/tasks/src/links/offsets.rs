//! Reads the consumer offsets and members at a link's source, and copies the offsets here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_api::names;
use flotilla_api::remoting::bodies::{ConsumerConnection, ConsumerOffsets};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::leader_call;
use flotilla_cluster_view::links::source::{REQUEST_TIMEOUT, Source, is_flotilla, json, request, success};
use flotilla_cluster_view::{Broker, RoutingKey};
use flotilla_controller::link::{LinkPhase, LinkedTopic, SourceQueue};
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::cutover::{AllPops, PopsByQueue, QueueOffset, calls};
use flotilla_request_handlers::topic_admin::EXACT_FIELD;
use flotilla_state::light;
use futures_util::future::join_all;

/// Offsets in one request to a Raft group.
const OFFSETS_PER_CALL: usize = 1_024;

/// The topics of a link, by name.
pub(crate) type LinkedTopics = BTreeMap<String, Arc<LinkedTopic>>;

pub(crate) fn linked_topics(broker: &Broker, link: &str) -> LinkedTopics {
    broker.metadata.read(|metadata| {
        let topics = metadata.topics_of_link(link);
        topics.map(|(name, linked)| (name.clone(), linked.clone())).collect()
    })
}

/// Returns whether a topic is one of these and is not promoted.
pub(crate) fn is_mirroring(linked: &LinkedTopics, topic: &str) -> bool {
    linked
        .get(topic)
        .is_some_and(|topic| topic.phase == LinkPhase::Mirroring)
}

/// The consumer offsets of all masters of a source.
#[derive(Debug, Default)]
pub(crate) struct SourceOffsets {
    pub masters: Vec<String>,
    /// Why a master's offsets are missing.
    pub failure: Option<Failure>,
    /// By consumer group, topic and source queue.
    groups: BTreeMap<String, BTreeMap<String, BTreeMap<SourceQueue, i64>>>,
    /// By consumer group. Only Flotilla reports them, and its queues keep their numbers here.
    pops: BTreeMap<String, PopsByQueue>,
}

impl SourceOffsets {
    pub async fn fetch(source: &Source) -> Result<Self, Failure> {
        let masters = source.masters().await?;
        let calls: Vec<_> = masters.iter().map(|master| offsets_at(source, master)).collect();
        let tables = join_all(calls).await;
        let mut all = Self::default();
        for (master, table) in masters.iter().zip(tables) {
            match table {
                Ok((table, pops)) => {
                    all.add(master, table);
                    all.add_pops(pops);
                }
                Err(failure) => all.failure = Some(failure),
            }
        }
        Ok(Self { masters, ..all })
    }

    /// Records a failure if the name server has dropped a master of a mirroring topic. Its downtime would otherwise count as
    /// idle time, and consumer groups would switch before their members at the source have reconnected.
    pub fn require_masters_of(&mut self, linked: &LinkedTopics) {
        let mirroring = linked.values().filter(|topic| topic.phase == LinkPhase::Mirroring);
        mirroring.for_each(|topic| self.require_masters(topic));
    }

    /// Records a failure if the name server has dropped a master of this topic.
    pub fn require_masters(&mut self, topic: &LinkedTopic) {
        for queue in &topic.queues {
            let is_listed = match is_flotilla(queue) {
                true => !self.masters.is_empty(),
                false => self.masters.contains(&queue.broker_name),
            };
            if !is_listed {
                let reason = format!("the source's name server does not list {}", queue.broker_name);
                self.failure = Some(Failure::Unavailable(reason));
                return;
            }
        }
    }

    fn add(&mut self, master: &str, table: ConsumerOffsets) {
        for (key, offsets) in table.offsets {
            let Some((topic, group)) = key.split_once('@') else {
                continue;
            };
            // The offsets of light queues are not copied.
            if light::split(group).1.is_some() {
                continue;
            }
            let topics = self.groups.entry(group.to_owned()).or_default();
            let queues = topics.entry(topic.to_owned()).or_default();
            for (queue_id, offset) in offsets.into_iter().filter(|(_, offset)| *offset >= 0) {
                let broker_name = master.to_owned();
                queues.insert(SourceQueue { broker_name, queue_id }, offset);
            }
        }
    }

    fn add_pops(&mut self, pops: AllPops) {
        for (group, topics) in pops.groups {
            let known = self.pops.entry(group).or_default();
            for (topic, queues) in topics {
                known.entry(topic).or_default().extend(queues);
            }
        }
    }

    /// Returns what a consumer group has acknowledged beyond these offsets.
    fn pops_beyond(&self, group: &str, offsets: &[QueueOffset]) -> PopsByQueue {
        let mut pops = PopsByQueue::new();
        for (topic, queue, _) in offsets {
            if let Some(progress) = self.pops.get(group).and_then(|topics| topics.get(topic)?.get(queue)) {
                pops.entry(topic.clone()).or_default().insert(*queue, progress.clone());
            }
        }
        pops
    }

    pub fn groups(&self) -> impl Iterator<Item = &String> {
        self.groups.keys().filter(|group| !names::is_system_group(group))
    }

    /// Returns the topics in which a consumer group has offsets, except those that belong to the server.
    pub fn topics(&self, group: &str) -> BTreeSet<String> {
        let topics = self.groups.get(group).into_iter().flat_map(BTreeMap::keys);
        let is_internal = |topic: &str| {
            topic.starts_with(names::RETRY_PREFIX)
                || topic.starts_with(names::DLQ_PREFIX)
                || names::is_system_topic(topic)
        };
        topics.filter(|topic| !is_internal(topic)).cloned().collect()
    }

    /// Returns a consumer group's offsets in one topic, by the master that reported them.
    pub fn queues(&self, group: &str, topic: &str) -> Option<&BTreeMap<SourceQueue, i64>> {
        self.groups.get(group)?.get(topic)
    }

    /// Returns a consumer group's offsets in the mirroring topics, under this cluster's queue numbers.
    pub fn mapped(&self, group: &str, linked: &LinkedTopics) -> Vec<QueueOffset> {
        let mut offsets = Vec::new();
        for (topic, known) in self.groups.get(group).into_iter().flatten() {
            let Some(linked) = linked.get(topic).filter(|topic| topic.phase == LinkPhase::Mirroring) else {
                continue;
            };
            // Flotilla lists its queues under `<cluster>-all`, but each node reports the offsets of those that it leads.
            let by_id: BTreeMap<u32, i64> = known.iter().map(|(queue, offset)| (queue.queue_id, *offset)).collect();
            for (queue, number) in linked.queues.iter().zip(0..) {
                let of_any_node = by_id.get(&queue.queue_id).filter(|_| is_flotilla(queue));
                let offset = known.get(queue).or(of_any_node);
                offsets.extend(offset.map(|offset| (topic.clone(), number, *offset)));
            }
        }
        offsets
    }
}

async fn offsets_at(source: &Source, master: &str) -> Result<(ConsumerOffsets, AllPops), Failure> {
    let request = request(codes::GET_ALL_CONSUMER_OFFSET, &[(EXACT_FIELD, "true")]);
    let response = source.call_ok(master, request, REQUEST_TIMEOUT).await?;
    Ok((json(&response)?, json(&response)?))
}

/// Counts the members of a consumer group at the source. Fails unless every master responds.
pub(crate) async fn count_members(source: &Source, masters: &[String], group: &str) -> Result<u64, Failure> {
    let mut members = BTreeSet::new();
    for master in masters {
        let query = request(codes::GET_CONSUMER_CONNECTION_LIST, &[("consumerGroup", group)]);
        let response = source.call(master, query, REQUEST_TIMEOUT).await?;
        match response.code {
            response::CONSUMER_NOT_ONLINE => {}
            _ => {
                let connections = ConsumerConnection::from_bytes(&success(response)?.body)?.connections;
                members.extend(connections.into_iter().map(|connection| connection.client_id));
            }
        }
    }
    Ok(members.len() as u64)
}

pub(crate) async fn final_offset(
    source: &Source,
    group: &str,
    topic: &str,
    queue: &SourceQueue,
    number: u32,
) -> Result<Option<QueueOffset>, Failure> {
    let Some(offset) = source.consumer_offset(group, topic, queue).await? else {
        return Ok(None);
    };
    // The mirror would never reach an offset past the source's end.
    let end = source.max_offset(topic, queue).await?;
    Ok(Some((topic.to_owned(), number, offset.min(end))))
}

/// Stores offsets at the owners of their queues. Returns whether the mirror has reached them all.
pub(crate) async fn store(
    broker: &Arc<Broker>,
    known: &SourceOffsets,
    group: &str,
    offsets: Vec<QueueOffset>,
    as_reset: bool,
) -> Result<bool, Failure> {
    let (mut by_owner, mut is_reached) = (BTreeMap::<u16, Vec<QueueOffset>>::new(), true);
    for offset in offsets {
        match broker.directory.owner(RoutingKey::Queue(&offset.0, offset.1)) {
            Some(owner) => by_owner.entry(owner).or_default().push(offset),
            None => is_reached = false,
        }
    }
    for (owner, offsets) in by_owner {
        for offsets in offsets.chunks(OFFSETS_PER_CALL) {
            let call = calls::StoreOffsets {
                group: group.to_owned(),
                offsets: offsets.to_vec(),
                as_reset,
                pops: known.pops_beyond(group, offsets),
            };
            is_reached &= leader_call::call(broker, RoutingKey::Group(owner), call).await?;
        }
    }
    Ok(is_reached)
}

fn commit_request(group: &str, topic: &str, queue: u32, offset: i64) -> RemotingCommand {
    let fields = [("consumerGroup", group), ("topic", topic)];
    request(codes::UPDATE_CONSUMER_OFFSET, &fields)
        .with_field("queueId", queue)
        .with_field("commitOffset", offset)
}

/// Sets a consumer group's offset at the source.
pub(crate) async fn commit(
    source: &Source,
    group: &str,
    topic: &str,
    queue: &SourceQueue,
    offset: i64,
) -> Result<(), Failure> {
    let update = commit_request(group, topic, queue.queue_id, offset);
    source.call_ok(&queue.broker_name, update, REQUEST_TIMEOUT).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use flotilla_api::remoting::bodies;
    use flotilla_controller::testing::mirrored_topic;

    use super::*;

    fn linked(queues: &[(&str, u32)]) -> LinkedTopics {
        BTreeMap::from([("T".to_owned(), Arc::new(mirrored_topic(queues)))])
    }

    fn offsets(tables: [(&str, &str); 2]) -> SourceOffsets {
        let mut all = SourceOffsets::default();
        for (master, table) in tables {
            let body = bodies::with_quoted_keys(format!("{{\"offsetTable\":{table}}}").as_bytes());
            all.add(master, ConsumerOffsets::from_bytes(&body).unwrap());
        }
        all
    }

    #[test]
    fn offsets_get_the_queue_numbers_of_the_mirror() {
        let all = offsets([
            ("a", r#"{"T@G":{0:5,1:6},"%RETRY%G@G":{0:1},"U@G":{0:2}}"#),
            ("b", r#"{"T@G":{1:8}}"#),
        ]);
        let mapped = all.mapped("G", &linked(&[("a", 0), ("a", 1), ("b", 0), ("b", 1)]));
        let expected = [(0, 5), (1, 6), (3, 8)].map(|(queue, offset)| ("T".to_owned(), queue, offset));
        assert_eq!(mapped, expected);
        assert_eq!(Vec::from_iter(all.topics("G")), ["T", "U"]);
    }

    #[test]
    fn a_master_that_has_left_the_name_server_counts_as_not_responding() {
        let fails = |masters: &[&str], queues: &[(&str, u32)]| {
            let mut all = SourceOffsets {
                masters: masters.iter().map(|name| (*name).to_owned()).collect(),
                ..SourceOffsets::default()
            };
            all.require_masters_of(&linked(queues));
            all.failure.is_some()
        };
        assert!(!fails(&["a", "b"], &[("a", 0), ("b", 0)]));
        assert!(fails(&["a"], &[("a", 0), ("b", 0)]));
        assert!(!fails(&["c-n1"], &[("c-all", 0)]));
        assert!(fails(&[], &[("c-all", 0)]));
    }

    #[test]
    fn any_node_of_a_flotilla_source_may_report_an_offset() {
        let all = offsets([("c-n1", r#"{"T@G":{"1":6}}"#), ("c-n2", r#"{"T@G":{"0":5}}"#)]);
        let mapped = all.mapped("G", &linked(&[("c-all", 0), ("c-all", 1)]));
        assert_eq!(mapped, [("T".to_owned(), 0, 5), ("T".to_owned(), 1, 6)]);
    }
}
