//! Handles admin requests that read, change and delete topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_api::light::LMQ_TOPIC;
use flotilla_api::names;
use flotilla_api::remoting::bodies::{
    self, StaticTopicMapping, TopicConfigList, TopicConfigTable, TopicList, TopicStatsTable,
};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::topic::{CreateTopicHeader, TopicHeader, TopicPageHeader, TopicPageResponse};
use flotilla_cluster_view::{Broker, Directory, Origin, topic_changes};
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::Topic;
use flotilla_controller::state::Refusal;
use flotilla_controller::topic::attributes::{CLEANUP_POLICY, COMPACTION, LINK_PHASE, RESERVE_TIME};
use flotilla_controller::topic::{MESSAGE_TYPE, PERM_READ, PERM_WRITE, TopicConfig, TopicKind, attribute_error};
use flotilla_errors::{Failure, check_topic};
use flotilla_leader_requests::leader::topic_stats::StatsPart;
use flotilla_leader_requests::queue_offsets;
use flotilla_leader_requests::requests::offsets::QueueBound;
use flotilla_transport::peer::controllers::ControllerError;

use super::aggregate;
use crate::route;

const HOUR_MS: u64 = 3_600_000;
/// The field with which a link asks for [`RETENTION_MS`] and [`RETENTION_BYTES`]. Tools do not get those, because they
/// write back the attributes that they read.
pub const EXACT_FIELD: &str = "flotillaExact";
/// The attributes for the settings that RocketMQ cannot express. 0 stands for none.
pub const RETENTION_MS: &str = "flotilla.retention.ms";
const RETENTION_BYTES: &str = "flotilla.retention.bytes";

/// Looks up a topic, at the controllers if it is unknown here. Fails if it does not exist.
pub async fn existing_topic(broker: &Arc<Broker>, name: &str) -> Result<Arc<Topic>, Failure> {
    let topic = topic_changes::confirmed_topic(broker, name).await;
    topic.ok_or_else(|| Failure::no_topic(name))
}

/// Converts a topic's configuration to its remoting form.
fn to_wire(topic: TopicConfig) -> bodies::TopicConfig {
    let mut attributes: BTreeMap<_, _> = topic.attributes.into();
    // The kind decides: releases before 0.3.0 left the stored attribute unchanged when the kind was set over HTTP.
    let stored = attributes
        .get(MESSAGE_TYPE)
        .filter(|_| topic.kind == TopicKind::Unspecified);
    let name = stored
        .and_then(|name| attribute_only_type(name))
        .unwrap_or(kind_name(topic.kind));
    attributes.insert(MESSAGE_TYPE.to_owned(), name.to_owned());
    // Likewise the retention decides. It is not rounded to hours, because tools write back the attributes they read.
    let was_set = attributes.remove(RESERVE_TIME).is_some();
    let hours = match topic.retention_ms.filter(|ms| *ms > 0) {
        Some(ms) => ms.is_multiple_of(HOUR_MS).then(|| (ms / HOUR_MS).to_string()),
        None => was_set.then(|| "-1".to_owned()),
    };
    attributes.extend(hours.map(|hours| (RESERVE_TIME.to_owned(), hours)));
    bodies::TopicConfig {
        attributes,
        order: topic.order,
        perm: i32::from(topic.perm),
        read_queues: topic.queues,
        topic_name: topic.name,
        write_queues: topic.queues,
        ..bodies::TopicConfig::default()
    }
}

fn kind_name(kind: TopicKind) -> &'static str {
    match kind {
        TopicKind::Unspecified => "UNSPECIFIED",
        TopicKind::Normal => "NORMAL",
        TopicKind::Fifo => "FIFO",
        TopicKind::Delay => "DELAY",
        TopicKind::Transaction => "TRANSACTION",
    }
}

/// Returns the message types that are stored only as an attribute: mixed, priority and lite.
fn attribute_only_type(name: &str) -> Option<&'static str> {
    ["MIXED", "PRIORITY", "LITE"]
        .into_iter()
        .find(|kind| kind.eq_ignore_ascii_case(name))
}

fn parse_kind(name: &str) -> Result<TopicKind, Failure> {
    if attribute_only_type(name).is_some() {
        return Ok(TopicKind::Unspecified);
    }
    TopicKind::ALL
        .into_iter()
        .find(|kind| kind_name(*kind).eq_ignore_ascii_case(name))
        .ok_or_else(|| Failure::refused(format!("unknown {MESSAGE_TYPE} {name:?}")))
}

/// Handles UPDATE_AND_CREATE_TOPIC. Tools send it to every broker; the repetitions change nothing.
pub async fn put(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = CreateTopicHeader::decode(&request.fields)?;
    check_topic_unless(header.topic, names::has_fixed_settings)?;
    topic_changes::change(broker, header.topic, None, |existing| updated_config(existing, &header)).await?;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Handles UPDATE_AND_CREATE_STATIC_TOPIC like [`put`], because every queue keeps its number and offsets when it moves.
/// The header counts only one broker's share of the queues, which may be 0; the body has the total.
///
/// The mapping of queues to brokers is neither stored nor reported. With it, Java clients would switch to code paths
/// that break orderly consumers and transactions, and tools would report statistics under another broker name.
pub async fn put_static(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let queues = StaticTopicMapping::from_bytes(&request.body)?.total_queues;
    let header = CreateTopicHeader {
        read_queues: queues,
        write_queues: queues,
        ..CreateTopicHeader::decode(&request.fields)?
    };
    check_topic_unless(header.topic, names::has_fixed_settings)?;
    topic_changes::change(broker, header.topic, None, |existing| updated_config(existing, &header)).await?;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Handles UPDATE_AND_CREATE_TOPIC_LIST. Applies the topics in order and stops at the first failure.
pub async fn put_list(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let list = TopicConfigList::from_bytes(&request.body)?;
    for topic in &list.topics {
        check_topic_unless(&topic.topic_name, names::has_fixed_settings)?;
    }
    for topic in &list.topics {
        let changes = attribute_changes(&topic.attributes);
        let number = |queues: u32| i32::try_from(queues).unwrap_or(i32::MAX);
        let header = CreateTopicHeader {
            topic: &topic.topic_name,
            default_topic: None,
            read_queues: number(topic.read_queues),
            write_queues: number(topic.write_queues),
            perm: topic.perm,
            topic_filter_type: None,
            topic_sys_flag: None,
            order: Some(topic.order),
            attributes: Some(&changes),
            force: None,
        };
        topic_changes::change(broker, header.topic, None, |existing| updated_config(existing, &header)).await?;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Formats attributes as a list of changes. A key may already have a `+` or `-` prefix.
fn attribute_changes(attributes: &BTreeMap<String, String>) -> String {
    let changes = attributes.iter().map(|(key, value)| match key.as_bytes().first() {
        Some(b'-') => key.clone(),
        Some(b'+') => format!("{key}={value}"),
        _ => format!("+{key}={value}"),
    });
    changes.collect::<Vec<_>>().join(",")
}

fn check_user_topic(topic: &str) -> Result<(), Failure> {
    check_topic_unless(topic, names::is_system_topic)
}

/// Accepts a valid topic name, unless it is reserved.
fn check_topic_unless(topic: &str, is_reserved: fn(&str) -> bool) -> Result<(), Failure> {
    check_topic(topic)?;
    if is_reserved(topic) {
        return Err(Failure::invalid(format!(
            "the topic[{topic}] is reserved for the server"
        )));
    }
    Ok(())
}

/// Returns the configuration that results from an update request.
fn updated_config(existing: Option<TopicConfig>, header: &CreateTopicHeader<'_>) -> Result<TopicConfig, Failure> {
    let queues = header.read_queues.max(header.write_queues);
    let queues = u32::try_from(queues).ok().filter(|queues| *queues > 0);
    let queues = queues.ok_or_else(|| Failure::invalid("a topic needs at least one queue"))?;
    let mut config = existing.unwrap_or_else(|| TopicConfig::new(header.topic, queues));
    config.queues = queues;
    config.perm = u8::try_from(header.perm).unwrap_or_default() & (PERM_READ | PERM_WRITE);
    config.order = header.order.unwrap_or_default();
    for change in header
        .attributes
        .unwrap_or_default()
        .split(',')
        .map(str::trim)
        .filter(|text| !text.is_empty())
    {
        change_attribute(&mut config, change)?;
    }
    Ok(config)
}

/// Returns the settings for the copy of another cluster's topic, except for its queues and permissions. `wire` is `None`
/// for RocketMQ 4, whose topics have no type.
pub fn copied_config(name: &str, wire: Option<&bodies::TopicConfig>) -> Result<TopicConfig, Failure> {
    if name != LMQ_TOPIC {
        check_user_topic(name)?;
    }
    let mut config = TopicConfig::new(name, 1);
    config.kind = TopicKind::Unspecified;
    let Some(wire) = wire else { return Ok(config) };
    config.order = wire.order;
    let is_copied = |key: &str| ![LINK_PHASE, RETENTION_MS, RETENTION_BYTES].contains(&key);
    for (key, value) in wire.attributes.iter().filter(|(key, _)| is_copied(key)) {
        change_attribute(&mut config, &format!("+{key}={value}"))?;
    }
    let exact = |key: &str| wire.attributes.get(key)?.parse::<u64>().ok().filter(|limit| *limit > 0);
    config.retention_ms = exact(RETENTION_MS).or(config.retention_ms);
    config.retention_bytes = exact(RETENTION_BYTES);
    if config.is_compacted() {
        config.retention_ms = None;
    }
    Ok(config)
}

/// `+key=value` sets, `-key` removes.
fn change_attribute(config: &mut TopicConfig, change: &str) -> Result<(), Failure> {
    let wrong = || {
        Failure::refused(format!(
            "invalid attribute change {change:?}; use +key=value, or -key for an attribute that is set"
        ))
    };
    if let Some(set) = change.strip_prefix('+') {
        let (key, value) = set.split_once('=').ok_or_else(wrong)?;
        if key == MESSAGE_TYPE {
            config.kind = parse_kind(value)?;
        }
        if let Some(fault) = attribute_error(key, value) {
            return Err(Failure::invalid(fault));
        }
        if key == RESERVE_TIME {
            let hours = value.parse::<u64>().ok().filter(|hours| *hours > 0);
            config.retention_ms = hours.map(|hours| hours.min(u64::MAX / HOUR_MS) * HOUR_MS);
        }
        config.attributes.insert(key, value);
        if (key, value) == (CLEANUP_POLICY, COMPACTION) {
            config.enable_compaction();
        }
        return Ok(());
    }
    let key = change.strip_prefix('-').ok_or_else(wrong)?;
    if key == MESSAGE_TYPE && config.kind != TopicKind::Normal {
        config.set_kind(TopicKind::Normal);
        return Ok(());
    }
    if key == RESERVE_TIME && config.retention_ms.take().is_some() {
        config.attributes.remove(key);
        return Ok(());
    }
    config.attributes.remove(key).map(drop).ok_or_else(wrong)
}

/// Handles DELETE_TOPIC_IN_BROKER. Deleting a missing topic succeeds, because tools send this to every broker.
pub async fn delete(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let topic = TopicHeader::decode(&request.fields)?.topic;
    check_user_topic(topic)?;
    delete_if_present(broker, topic).await?;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Handles DELETE_TOPIC_IN_BROKER_LIST. Checks all names first, then deletes in order and stops at the first failure.
pub async fn delete_list(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let topics = TopicList::from_bytes(&request.body)?.topics;
    if topics.is_empty() {
        return Err(Failure::invalid("topicList is empty; name at least one topic"));
    }
    for topic in &topics {
        check_user_topic(topic)?;
    }
    for topic in &topics {
        delete_if_present(broker, topic).await?;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

async fn delete_if_present(broker: &Arc<Broker>, topic: &str) -> Result<(), Failure> {
    match topic_changes::delete(broker, topic).await {
        Ok(_) | Err(ControllerError::Refused(Refusal::TopicNotExist)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Handles GET_TOPIC_CONFIG. An unknown topic is looked up at the controllers.
pub async fn topic_config(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let name = TopicHeader::decode(&request.fields)?.topic;
    let topic = existing_topic(broker, name).await?;
    let (config, mut wire) = (&topic.config, to_wire(topic.config.clone()));
    if request.fields.contains(EXACT_FIELD) {
        let limits = [
            (RETENTION_MS, config.retention_ms),
            (RETENTION_BYTES, config.retention_bytes),
        ];
        wire.attributes
            .extend(limits.map(|(key, limit)| (key.to_owned(), limit.unwrap_or(0).to_string())));
    }
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(wire.to_bytes()))
}

/// Handles GET_ALL_TOPIC_CONFIG, with optional pagination.
pub fn all_topic_configs(directory: &Directory, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = TopicPageHeader::decode(&request.fields)?;
    let topics = directory.topics();
    let total = i32::try_from(topics.len()).unwrap_or(i32::MAX);
    let (skip, take) = page(header.topic_sequence, header.max_topics);
    let entries = topics
        .into_iter()
        .skip(skip)
        .take(take)
        .map(|topic| (topic.name.clone(), to_wire(topic)));
    let body = TopicConfigTable {
        topics: entries.collect(),
        ..TopicConfigTable::default()
    };
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    TopicPageResponse {
        total_topics: Some(total),
    }
    .encode(&mut response.fields);
    Ok(response.with_body(body.to_bytes()))
}

/// Returns how many entries to skip and to take. Without a sequence number, all entries are taken.
pub fn page(sequence: Option<i32>, entries_max: Option<i32>) -> (usize, usize) {
    const PAGE_ENTRIES_MAX: usize = 2_000;
    let number = |value: Option<i32>| value.and_then(|value| usize::try_from(value).ok());
    match number(sequence) {
        None => (0, usize::MAX),
        Some(skip) => (
            skip,
            number(entries_max)
                .unwrap_or(PAGE_ENTRIES_MAX)
                .clamp(1, PAGE_ENTRIES_MAX),
        ),
    }
}

/// Handles GET_ALL_TOPIC_LIST_FROM_NAMESERVER.
pub fn all_topics(feed: &Feed, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let topics = feed.read(|metadata| metadata.user_topics().map(|topic| topic.config.name.clone()).collect());
    let body = TopicList {
        broker_address: None,
        topics,
    };
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// Handles GET_TOPICS_BY_CLUSTER: all topics if the request names this cluster, otherwise none.
pub fn topics_of_cluster(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    match request.fields.get("cluster") {
        Some(cluster) if cluster == broker.cluster => all_topics(&broker.metadata, request),
        _ => no_unit_topics(request),
    }
}

/// Handles GET_UNIT_TOPIC_LIST and related requests. No topic belongs to a unit.
pub fn no_unit_topics(request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(TopicList::default().to_bytes()))
}

/// Handles GET_SYSTEM_TOPIC_LIST_FROM_BROKER: the topics that tools list separately from user topics.
pub fn system_topics(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let topics = names::system_topics().map(str::to_owned);
    let topics = topics.chain([names::reply_topic(&broker.cluster)]).collect();
    let body = TopicList {
        broker_address: None,
        topics,
    };
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// Handles GET_TOPIC_STATS_INFO: the bounds of all queues, and the incoming message rate.
pub async fn stats(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let name = TopicHeader::decode(&request.fields)?.topic;
    let topic = existing_topic(broker, name).await?;
    let parts: Vec<StatsPart> = aggregate::from_groups_untyped(broker, topic.groups(), request, origin).await?;
    let mut table = TopicStatsTable::default();
    for part in parts {
        if route::reports_totals(broker) {
            table.topic_put_tps += part.put_tps;
        }
        table.offsets.extend(part.offsets);
    }
    for (queue, bounds) in &mut table.offsets {
        let number = u32::try_from(queue.queue).unwrap_or_default();
        if broker.directory.segments(name, number).len() > 1 {
            bounds.min_offset = queue_offsets::bound(broker, name, number, QueueBound::First).await?;
        }
    }
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(table.to_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(attributes: Option<&str>) -> CreateTopicHeader<'_> {
        CreateTopicHeader {
            topic: "T",
            default_topic: None,
            read_queues: 4,
            write_queues: 8,
            perm: 7,
            topic_filter_type: None,
            topic_sys_flag: None,
            order: None,
            attributes,
            force: None,
        }
    }

    #[test]
    fn new_topic_uses_larger_queue_count_and_clears_inherit_bit() {
        let config = updated_config(None, &header(Some("+message.type=FIFO,+reserve.time=-1"))).unwrap();
        assert_eq!((config.queues, config.perm, config.kind), (8, 6, TopicKind::Fifo));
        assert_eq!(to_wire(config).attributes["reserve.time"], "-1");
        assert_eq!(to_wire(TopicConfig::new("T", 1)).attributes[MESSAGE_TYPE], "NORMAL");
    }

    #[test]
    fn attribute_map_converts_to_change_list() {
        let attributes = [("+message.type", "FIFO"), ("reserve.time", "-1"), ("-queue.type", "")];
        let attributes = attributes.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(
            attribute_changes(&BTreeMap::from(attributes)),
            "+message.type=FIFO,-queue.type,+reserve.time=-1"
        );
    }

    #[test]
    fn attribute_changes_are_validated_and_applied_individually() {
        let fifo = updated_config(None, &header(Some("+message.type=FIFO"))).unwrap();
        let normal = updated_config(Some(fifo.clone()), &header(Some("-message.type"))).unwrap();
        assert_eq!(normal.kind, TopicKind::Normal);
        assert!(normal.attributes.is_empty());
        assert!(
            updated_config(Some(normal), &header(Some("-message.type"))).is_err(),
            "it is not there"
        );
        assert!(
            updated_config(Some(fifo), &header(Some("message.type=DELAY"))).is_err(),
            "neither + nor -"
        );
        let priorities = updated_config(None, &header(Some("+message.type=PRIORITY"))).unwrap();
        assert!(priorities.has_priorities());
        assert!(updated_config(None, &header(Some("+message.type=ODD"))).is_err());
    }

    #[test]
    fn message_type_attribute_reflects_kind_set_by_any_interface() {
        let name = |config: &TopicConfig| to_wire(config.clone()).attributes[MESSAGE_TYPE].clone();
        let mut config = updated_config(None, &header(Some("+message.type=priority"))).unwrap();
        config.set_kind(TopicKind::Unspecified);
        assert_eq!(name(&config), "PRIORITY");
        let stored_by_0_2 = TopicConfig {
            kind: TopicKind::Delay,
            ..config.clone()
        };
        assert_eq!(name(&stored_by_0_2), "DELAY");
        config.set_kind(TopicKind::Fifo);
        assert_eq!(name(&config), "FIFO");
        config.set_kind(TopicKind::Unspecified);
        assert_eq!(name(&config), "UNSPECIFIED");
        assert_eq!(
            name(&updated_config(Some(config), &header(Some("-message.type"))).unwrap()),
            "NORMAL"
        );
    }

    #[test]
    fn reserve_time_is_the_retention_in_hours_whichever_interface_set_it() {
        let change = |config: &TopicConfig, change: &str| updated_config(Some(config.clone()), &header(Some(change)));
        let shown = |config: &TopicConfig| to_wire(config.clone()).attributes.remove(RESERVE_TIME);
        let unset = TopicConfig::new("T", 1);
        assert_eq!(shown(&unset), None);
        assert!(change(&unset, "-reserve.time").is_err());
        let mut config = change(&unset, "+reserve.time=48").unwrap();
        assert_eq!(config.retention_ms, Some(48 * HOUR_MS));
        assert_eq!(shown(&config).as_deref(), Some("48"));
        assert_eq!(change(&config, "").unwrap().retention_ms, Some(48 * HOUR_MS));
        for default in ["+reserve.time=-1", "+reserve.time=0", "-reserve.time"] {
            assert_eq!(change(&config, default).unwrap().retention_ms, None, "{default}");
        }
        let forever = change(&config, "+reserve.time=9223372036854775807").unwrap();
        assert!(forever.retention_ms > Some(u64::MAX - HOUR_MS));
        for (set_over_http, hours) in [
            (Some(HOUR_MS), Some("1")),
            (Some(HOUR_MS / 2), None),
            (None, Some("-1")),
        ] {
            config.retention_ms = set_over_http;
            assert_eq!(shown(&config).as_deref(), hours);
        }
    }

    #[test]
    fn page_defaults_to_all_and_caps_requested_size() {
        assert_eq!(page(None, None), (0, usize::MAX));
        assert_eq!(page(Some(0), Some(9_999)), (0, 2_000));
        assert_eq!(page(Some(40), Some(20)), (40, 20));
    }
}
