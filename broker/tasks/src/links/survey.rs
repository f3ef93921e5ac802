//! Compares the source of a link with this cluster: finds the topics, queues, settings and consumer groups that are still
//! to be copied, and those that cannot be. It changes nothing on either side.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_api::http::{LinkFinding, Severity};
use flotilla_api::light::LMQ_TOPIC;
use flotilla_api::names::{self, DLQ_PREFIX, RETRY_PREFIX};
use flotilla_api::remoting::bodies::{self, ClusterInfo, SubscriptionGroupTable, TopicList};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::route::{PERM_READ, PERM_WRITE};
use flotilla_cluster_view::links::source::{self, REQUEST_TIMEOUT, Source, SourceError, SourceRoute};
use flotilla_cluster_view::{Broker, topic_rules};
use flotilla_controller::features::Feature;
use flotilla_controller::light::LITE;
use flotilla_controller::link::{LinkPhase, LinkSettings, LinkedTopic, SourceQueue};
use flotilla_controller::metadata::Metadata;
use flotilla_controller::state::limits::QUEUES_PER_TOPIC_MAX;
use flotilla_controller::subscription_group::SubscriptionGroupConfig;
use flotilla_controller::topic::attributes::{EARLIER_COUNTS, LOCAL_RETENTION};
use flotilla_controller::topic::{MESSAGE_TYPE, TopicConfig, TopicKind};
use flotilla_request_handlers::topic_admin::{EXACT_FIELD, RETENTION_MS};
use flotilla_request_handlers::{group_admin, topic_admin};
use flotilla_state::key_queues;
use futures_util::future::join_all;

use super::divergence;

pub(super) const CONCURRENT_REQUESTS_MAX: usize = 16;
/// Topics of RocketMQ's servers that are not reserved here, and its light queues.
const INTERNAL_PREFIXES: [&str; 6] = [
    RETRY_PREFIX,
    DLQ_PREFIX,
    "%LMQ%",
    "DefaultHeartBeatSyncer",
    "RMQ_SYS_",
    "CHECKPOINT_TOPIC",
];

/// What a link has yet to copy.
#[derive(Debug, Default)]
pub struct Survey {
    /// The broker names of the source.
    pub masters: Vec<String>,
    /// New topics, and linked topics that have new queues.
    pub topics: Vec<(TopicConfig, Vec<SourceQueue>)>,
    /// The settings of a read-only link's topics that have changed at the source.
    pub settings: Vec<TopicConfig>,
    /// Selected topics that exist here, but not as a part of this link.
    pub conflicts: Vec<String>,
    /// Consumer groups that the link has not recorded yet.
    pub groups: Vec<SubscriptionGroupConfig>,
    /// Consumer groups that have a retry topic at the source.
    pub(crate) groups_with_retry_topic: BTreeSet<String>,
    pub findings: Vec<LinkFinding>,
    has_bucket: bool,
}

pub(super) fn finding(severity: Severity, subject: String, reason: impl Into<String>) -> LinkFinding {
    LinkFinding {
        severity,
        subject,
        reason: reason.into(),
    }
}

/// Surveys the source for the link `name`, which need not exist yet. Fails if any master does not respond: the queues of
/// a new topic would then be numbered without its own.
pub async fn survey(
    broker: &Arc<Broker>,
    source: &Source,
    name: &str,
    settings: &LinkSettings,
) -> Result<Survey, SourceError> {
    let metadata = &broker.metadata.snapshot();
    let follows_settings = settings.read_only && metadata.cluster.allows(Feature::Completeness);
    let cluster = source.cluster_info().await?;
    let mut survey = Survey {
        masters: cluster.brokers.keys().cloned().collect(),
        has_bucket: broker.bucket.is_some(),
        ..Survey::default()
    };
    survey.find_groups(source, metadata, name).await?;
    let listed = source.call_name_server(source::request(codes::GET_ALL_TOPIC_LIST_FROM_NAMESERVER, &[]));
    let TopicList { mut topics, .. } = source::json(&source::success(listed.await?)?)?;
    if topics.iter().any(|topic| topic == LMQ_TOPIC) && !settings.matches(LMQ_TOPIC) {
        let reason = "it holds the source's LMQs, which are not copied unless you add it to the link's topics";
        survey.note(Severity::Warning, LMQ_TOPIC, reason);
    }
    let retried = topics.iter().filter_map(|topic| names::group_of_retry_topic(topic));
    survey.groups_with_retry_topic = retried.map(str::to_owned).collect();
    topics.retain(|topic| settings.matches(topic) && !is_internal(topic, &cluster));
    topics.sort();
    for pattern in settings.topics.iter().filter(|pattern| !pattern.contains('*')) {
        if topics.binary_search(pattern).is_err() {
            let reason = "the source has no such topic, or only as one of its own; it is copied if it is created";
            survey.note(Severity::Warning, pattern, reason);
        }
    }
    let mut mirrored = Vec::new();
    for topic in topics {
        match metadata.linked_topics.get(&topic).filter(|linked| linked.link == name) {
            None if topic == LMQ_TOPIC && metadata.topics.contains_key(&topic) => {
                let reason = "both clusters have LMQs of their own; consume those of the source there";
                survey.note(Severity::Error, &topic, reason);
            }
            None if metadata.topics.contains_key(&topic) => {
                let reason = "it already exists here; delete it here, or leave it out of the link's topics";
                survey.note(Severity::Error, &topic, reason);
                survey.conflicts.push(topic);
            }
            linked => mirrored.push((topic, linked.cloned())),
        }
    }
    for some in mirrored.chunks(CONCURRENT_REQUESTS_MAX) {
        let mut requests = Vec::new();
        for (topic, linked) in some {
            let known = linked.as_ref().filter(|_| !follows_settings);
            let known_queues = known.map_or(0, |linked| linked.queues.len());
            requests.push(fetch_topic(source, topic, known_queues));
        }
        for ((topic, linked), fetched) in some.iter().zip(join_all(requests).await) {
            match fetched {
                Ok(Some((route, wire))) => {
                    if let (true, Some(linked), Some(wire)) = (follows_settings, linked, &wire) {
                        survey
                            .compare_settings(broker, source, topic, linked, &route, wire)
                            .await;
                    }
                    let known = linked.as_ref().map_or(&[][..], |linked| &linked.queues);
                    match hidden_messages(source, topic, &route, known).await {
                        Ok(None) => survey.add_topic(topic, linked.as_deref(), route, wire.as_ref()),
                        Ok(Some(advice)) => survey.note(Severity::Error, topic, format!("its messages {advice}")),
                        Err(error) => survey.note_refusal(topic, error)?,
                    }
                }
                Ok(None) => {}
                Err(error) => survey.note_refusal(topic, error)?,
            }
        }
    }
    Ok(survey)
}

/// Returns whether a topic belongs to the source's servers rather than to an application.
fn is_internal(topic: &str, cluster: &ClusterInfo) -> bool {
    let is_of_cluster = |name: &String| topic == name || topic == names::reply_topic(name);
    (names::is_system_topic(topic) && topic != LMQ_TOPIC)
        || INTERNAL_PREFIXES.iter().any(|prefix| topic.starts_with(prefix))
        || cluster.brokers.contains_key(topic)
        || cluster.clusters.keys().any(is_of_cluster)
}

/// Returns a topic's route, and its settings if it has more than `known_queues`. RocketMQ 4 reports no settings.
async fn fetch_topic(
    source: &Source,
    topic: &str,
    known_queues: usize,
) -> Result<Option<(SourceRoute, Option<bodies::TopicConfig>)>, SourceError> {
    let Some(route) = source.route(topic).await? else {
        return Ok(None);
    };
    let Some(first) = route.queues.first().filter(|_| route.queues.len() > known_queues) else {
        return Ok(Some((route, None)));
    };
    let request = source::request(codes::GET_TOPIC_CONFIG, &[("topic", topic), (EXACT_FIELD, "true")]);
    let response = source.call(&first.broker_name, request, REQUEST_TIMEOUT).await?;
    let config = match response.code {
        response::REQUEST_CODE_NOT_SUPPORTED => None,
        _ => Some(source::json(&source::success(response)?)?),
    };
    Ok(Some((route, config)))
}

impl Survey {
    fn note(&mut self, severity: Severity, topic: &str, reason: impl Into<String>) {
        self.findings.push(finding(severity, format!("topic {topic}"), reason));
    }

    /// Fails unless the source has responded, so that the error concerns only this topic.
    fn note_refusal(&mut self, topic: &str, error: SourceError) -> Result<(), SourceError> {
        if !matches!(error, SourceError::Invalid(_) | SourceError::Refused { .. }) {
            return Err(error);
        }
        self.note(Severity::Error, topic, error.to_string());
        Ok(())
    }

    fn add_topic(
        &mut self,
        topic: &str,
        linked: Option<&LinkedTopic>,
        route: SourceRoute,
        wire: Option<&bodies::TopicConfig>,
    ) {
        if let Some(reason) = route_objection(&route) {
            return self.note(Severity::Error, topic, reason);
        }
        self.note_differences(topic, &route, wire);
        let Some(linked) = linked else {
            return match self.copied_config(topic, &route, wire) {
                Ok(config) => self.topics.push((config, route.queues)),
                Err(reason) => self.note(Severity::Error, topic, reason),
            };
        };
        if !linked.queues.is_sorted() {
            let reason = "the source has added queues, which come last here; a producer that picks the queue by key \
                          picks another one after it moves";
            self.note(Severity::Warning, topic, reason);
        }
        let mut known: Vec<&SourceQueue> = linked.queues.iter().collect();
        known.sort();
        if route.queues.iter().any(|queue| known.binary_search(&queue).is_err()) {
            let mut grown = TopicConfig::new(topic, 1);
            if let Some(counts) = wire.and_then(|wire| wire.attributes.get(EARLIER_COUNTS)) {
                grown.attributes.insert(EARLIER_COUNTS, counts.as_str());
            }
            self.topics.push((grown, route.queues));
        }
    }

    /// Returns the settings for a topic's copy, or why it cannot be copied.
    fn copied_config(
        &self,
        topic: &str,
        route: &SourceRoute,
        wire: Option<&bodies::TopicConfig>,
    ) -> Result<TopicConfig, String> {
        let mut config = topic_admin::copied_config(topic, wire).map_err(|failure| failure.to_string())?;
        let is_flotilla = route.queues.iter().any(source::is_flotilla);
        if !is_flotilla {
            config.check_copy_from_rocketmq()?;
        }
        if config
            .attributes
            .get("queue.type")
            .is_some_and(|kind| kind == "BatchCQ")
        {
            return Err("it has batch queues (`BatchCQ`), in which one stored message has several offsets".to_owned());
        }
        // One master may be read-only because it is being retired, and RocketMQ 4 reports only routes.
        let own = wire.map_or(0, |wire| wire.perm);
        let perm = route.brokers.iter().fold(own, |perm, broker| perm | broker.perm);
        config.perm = perm as u8 & (PERM_READ | PERM_WRITE);
        // A message group must keep its queue when its producer leaves the proxy. RocketMQ 4 has none.
        if wire.is_some() && !is_flotilla && matches!(config.kind, TopicKind::Fifo | TopicKind::Unspecified) {
            key_queues::use_proxy_mapping(&mut config);
        }
        if !self.has_bucket {
            config.attributes.remove(LOCAL_RETENTION);
        }
        Ok(config)
    }

    /// Warns of what the copy of a topic lacks, or does differently.
    fn note_differences(&mut self, topic: &str, route: &SourceRoute, wire: Option<&bodies::TopicConfig>) {
        let has = |attribute: &str| wire.is_some_and(|wire| wire.attributes.contains_key(attribute));
        let is_flotilla = route.queues.iter().any(source::is_flotilla);
        let is_lite = wire
            .and_then(|wire| wire.attributes.get(MESSAGE_TYPE))
            .is_some_and(|name| name == LITE);
        let writable = route
            .brokers
            .iter()
            .filter(|broker| broker.perm & i32::from(PERM_WRITE) != 0);
        let write_queues: usize = writable.map(|broker| broker.read_queues as usize).sum();
        for (applies, reason) in [
            (
                is_lite && is_flotilla,
                "the consumer offsets of its light queues are not copied, so its consumers start here at the first retained message",
            ),
            (
                has(LOCAL_RETENTION) && !self.has_bucket,
                "it is tiered at the source, but this cluster has no storage.url and keeps all its messages on the nodes",
            ),
            (
                is_flotilla && wire.is_some() && !has(RETENTION_MS),
                "a source before release 0.4.0 reports no size limit, and a retention time only in whole hours; set them here",
            ),
            (
                (1..route.queues.len()).contains(&write_queues),
                "some of its queues accept no sends at the source but do here, so a key changes its queue when its producer \
                 moves; make all masters writable, or let consumers catch up before the producers move",
            ),
        ] {
            if applies {
                self.note(Severity::Warning, topic, reason);
            }
        }
    }

    async fn compare_settings(
        &mut self,
        broker: &Arc<Broker>,
        source: &Source,
        topic: &str,
        linked: &LinkedTopic,
        route: &SourceRoute,
        wire: &bodies::TopicConfig,
    ) {
        let Some(here) = broker.directory.topic(topic) else {
            return;
        };
        // A node with release 0.3.0 would seem to report that the limits were removed.
        if route.queues.iter().any(source::is_flotilla) && !wire.attributes.contains_key(RETENTION_MS) {
            return;
        }
        let (here, last) = (&here.config, linked.source_config.as_ref());
        let checked = self.copied_config(topic, route, Some(wire)).and_then(|theirs| {
            let followed = linked.followed(here, &theirs);
            topic_rules::check(broker, Some(here), &followed).map(|()| (theirs, followed))
        });
        let (mut theirs, followed) = match checked {
            Ok(checked) => checked,
            Err(reason) => {
                return self.note(
                    Severity::Error,
                    topic,
                    format!("its settings cannot be copied: {reason}"),
                );
            }
        };
        let (known, default_ms) = (last.unwrap_or(here), broker.retention().ms);
        let lowers_time = followed.kept_for_ms(default_ms) < here.kept_for_ms(default_ms);
        let lowers_bytes = followed.retention_bytes.unwrap_or(u64::MAX) < here.retention_bytes.unwrap_or(u64::MAX);
        // The limits of another topic with this name, or of a site that has failed, must not delete the only copy of messages.
        let may_lower = (lowers_time || lowers_bytes)
            && linked.phase == LinkPhase::Mirroring
            && divergence::continues(broker, source, topic, &linked.queues)
                .await
                .unwrap_or(false);
        if lowers_time && !may_lower {
            theirs.retention_ms = known.retention_ms;
        }
        if lowers_bytes && !may_lower {
            theirs.retention_bytes = known.retention_bytes;
        }
        if last != Some(&theirs) {
            self.settings.push(theirs);
        }
    }

    async fn find_groups(&mut self, source: &Source, metadata: &Metadata, link: &str) -> Result<(), SourceError> {
        let mut groups = BTreeMap::new();
        for master in &self.masters {
            let request = source::request(codes::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, &[]);
            let table: SubscriptionGroupTable = source::json(&source.call_ok(master, request, REQUEST_TIMEOUT).await?)?;
            for (name, wire) in table.groups {
                groups.entry(name).or_insert(wire);
            }
        }
        let recorded = metadata.links.get(link).map(|link| &link.consumer_groups);
        for (name, wire) in groups {
            if names::is_system_group(&name) || recorded.is_some_and(|recorded| recorded.contains_key(&name)) {
                continue;
            }
            match group_admin::copied_config(&name, wire) {
                Ok(config) => self.groups.push(config),
                Err(failure) => {
                    let subject = format!("consumer group {name}");
                    self.findings
                        .push(finding(Severity::Error, subject, failure.to_string()));
                }
            }
        }
        Ok(())
    }
}

/// Returns what to do if a master lets nobody read a queue that has messages, and that is not among the `known` ones.
pub(super) async fn hidden_messages(
    source: &Source,
    topic: &str,
    route: &SourceRoute,
    known: &[SourceQueue],
) -> Result<Option<String>, SourceError> {
    for broker in route
        .brokers
        .iter()
        .filter(|broker| broker.perm & i32::from(PERM_READ) == 0)
    {
        for queue_id in 0..broker.read_queues.min(QUEUES_PER_TOPIC_MAX) {
            let broker_name = broker.broker_name.clone();
            let queue = SourceQueue { broker_name, queue_id };
            if !known.contains(&queue) && source.has_messages(topic, &queue).await? {
                return Ok(Some(format!(
                    "cannot be read on {}; add the read permission there with `mqadmin updateTopicPerm -t {topic}`",
                    broker.broker_name
                )));
            }
        }
    }
    Ok(None)
}

/// Returns why a topic with this route cannot be mirrored.
fn route_objection(route: &SourceRoute) -> Option<String> {
    if route.is_static {
        return Some("it is a static topic, whose offsets are not those of its queues".to_owned());
    }
    if route.queues.is_empty() {
        return Some("it has no readable queue at the source; allow reading there".to_owned());
    }
    // Flotilla's additional broker names have no read queues.
    let mut writable = route
        .brokers
        .iter()
        .filter(|broker| broker.perm & i32::from(PERM_WRITE) != 0);
    let unequal = writable.find(|broker| broker.read_queues > 0 && broker.read_queues != broker.write_queues)?;
    Some(format!(
        "it has {} read queues and {} write queues on {}; make the numbers equal at the source",
        unequal.read_queues, unequal.write_queues, unequal.broker_name
    ))
}

#[cfg(test)]
mod tests {
    use flotilla_api::remoting::bodies::{BrokerData, QueueData};
    use flotilla_controller::testing::mirrored_topic;

    use super::*;

    fn route(brokers: &[(u32, u32)]) -> SourceRoute {
        let broker = |(read_queues, write_queues): &(u32, u32)| QueueData {
            broker_name: "a".to_owned(),
            perm: 6,
            read_queues: *read_queues,
            topic_sys_flag: 0,
            write_queues: *write_queues,
        };
        let queue = |queue_id| SourceQueue {
            broker_name: "a".to_owned(),
            queue_id,
        };
        SourceRoute {
            queues: (0..brokers[0].0).map(queue).collect(),
            brokers: brokers.iter().map(broker).collect(),
            is_static: false,
        }
    }

    #[test]
    fn topic_with_mismatched_read_and_write_queues_cannot_move() {
        assert_eq!(route_objection(&route(&[(4, 4), (0, 4)])), None);
        assert!(route_objection(&route(&[(4, 8)])).unwrap().contains("8 write queues"));
        assert!(route_objection(&route(&[(0, 4)])).is_some());
    }

    #[test]
    fn a_mirrored_topic_is_listed_only_if_it_has_grown() {
        let linked = mirrored_topic(&[("a", 0), ("a", 1)]);
        let mut survey = Survey::default();
        survey.add_topic("T", Some(&linked), route(&[(2, 2)]), None);
        assert!(survey.topics.is_empty());
        survey.add_topic("T", Some(&linked), route(&[(3, 3)]), None);
        assert_eq!(survey.topics[0].1.len(), 3);
    }

    #[test]
    fn a_topic_is_writable_if_any_master_accepts_sends() {
        let wire = bodies::TopicConfig {
            perm: 4,
            ..bodies::TopicConfig::default()
        };
        let (mut survey, mut retiring) = (Survey::default(), route(&[(2, 2), (2, 2)]));
        retiring.brokers[0].perm = 4;
        retiring.queues = route(&[(4, 4)]).queues;
        survey.add_topic("T", None, retiring.clone(), Some(&wire));
        assert!(survey.findings[0].reason.contains("changes its queue"));
        retiring.brokers[1].perm = 4;
        survey.add_topic("T", None, retiring, None);
        assert_eq!((survey.topics[0].0.perm, survey.topics[1].0.perm), (6, 4));
    }

    #[test]
    fn batch_queues_cannot_move() {
        let mut wire = bodies::TopicConfig::default();
        wire.attributes.insert("queue.type".to_owned(), "BatchCQ".to_owned());
        let mut survey = Survey::default();
        survey.add_topic("T", None, route(&[(2, 2)]), Some(&wire));
        assert!(survey.topics.is_empty() && survey.findings[0].reason.contains("BatchCQ"));
    }

    #[test]
    fn internal_topics_are_recognized() {
        let cluster = ClusterInfo {
            brokers: BTreeMap::from([("broker-a".to_owned(), BrokerData::default())]),
            clusters: BTreeMap::from([("C".to_owned(), Vec::new())]),
        };
        for topic in [
            "broker-a",
            "C",
            "C_REPLY_TOPIC",
            "%DLQ%g",
            "TBW102",
            "RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC",
            "rmq_sys_wheel_timer",
        ] {
            assert!(is_internal(topic, &cluster), "{topic}");
        }
        assert!(!is_internal("orders", &cluster));
    }
}
