//! Reports the progress, connections and subscriptions of consumer and producer groups to admin tools.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_api::names::{self, RETRY_PREFIX};
use flotilla_api::remoting::bodies::{
    Connection, ConsumeStats, ConsumerConnection, GroupList, MessageQueue, OffsetWrapper, ProducerConnection,
    ProducerInfo, ProducerTable,
};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::{ConsumeStatsHeader, ConsumerGroupHeader, ProducerGroupHeader};
use flotilla_api::remoting::headers::topic::TopicHeader;
use flotilla_api::remoting::language;
use flotilla_cluster_view::{Broker, Origin, coordinators};
use flotilla_errors::{ErrorKind, Failure};
use flotilla_leader_requests::leader::members::connection_list;
use flotilla_leader_requests::requests::admin::GroupCall;

use super::{aggregate, broker_stats};
use crate::node_stats::local_producers;
use crate::{leaders, route};

/// Handles GET_CONSUME_STATS: a consumer group's lag in each queue, and its consumption rate. Autoscalers add up the lag
/// that all brokers report, so only one node of a route reports it. Queues without a leader are left out, as RocketMQ
/// leaves out those of a dead broker.
pub async fn consume_stats(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = ConsumeStatsHeader::decode(&request.fields)?;
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    if !route::reports_lag(broker) {
        return Ok(response.with_body(ConsumeStats::default().to_bytes()));
    }
    let group = header.consumer_group;
    let listed = header.topic_list.unwrap_or_default().split(';').map(str::to_owned);
    let mut topics: Vec<String> = listed.filter(|topic| !topic.is_empty()).collect();
    let is_listed = !topics.is_empty();
    if topics.is_empty() {
        topics.extend(header.topic.filter(|topic| !topic.is_empty()).map(str::to_owned));
    }
    let mut leaderless = BTreeMap::new();
    if topics.is_empty() {
        let all = broker.directory.group_numbers();
        let parts: Vec<Vec<String>> =
            aggregate::from_led_groups(broker, all, GroupCall::Topics(group), origin, &mut leaderless).await?;
        topics.extend(parts.into_iter().flatten().collect::<BTreeSet<_>>());
    }
    if !is_listed && let Ok(Some(members)) = members(broker, group, origin).await {
        // As in RocketMQ, a running group has no lag in a topic that it does not subscribe to.
        let subscribed = members.subscriptions;
        topics
            .retain(|topic| subscribed.is_empty() || subscribed.contains_key(topic) || topic.starts_with(RETRY_PREFIX));
    }
    let call = GroupCall::Progress {
        consumer_group: group,
        topics: &topics.join(";"),
    };
    let known = topics.iter().filter_map(|topic| broker.directory.topic(topic));
    let owners: BTreeSet<u16> = known.flat_map(|topic| topic.groups()).collect();
    let parts: Vec<Vec<(MessageQueue, OffsetWrapper)>> =
        aggregate::from_led_groups(broker, owners.into_iter().collect(), call, origin, &mut leaderless).await?;
    let mut stats = ConsumeStats {
        offsets: parts.into_iter().flatten().collect(),
        ..ConsumeStats::default()
    };
    if let Some(failure) = leaderless.into_values().next() {
        // An empty response would read as no lag.
        if stats.offsets.is_empty() {
            return Err(failure);
        }
        response = response.with_remark("queues without a leader are not listed");
    }
    if route::reports_totals(broker) {
        for topic in &topics {
            let got = broker_stats::cluster_stats(broker, "GROUP_GET_NUMS", &format!("{topic}@{group}")).await;
            stats.consume_tps += got.map_or(0.0, |got| got.minute.tps);
        }
    }
    Ok(response.with_body(stats.to_bytes()))
}

/// Returns the connected consumers, or `None` if there are none.
pub async fn members(
    broker: &Arc<Broker>,
    consumer_group: &str,
    origin: &Origin,
) -> Result<Option<ConsumerConnection>, Failure> {
    match connections(broker, consumer_group, origin).await {
        Err(failure) if failure.kind() == ErrorKind::ConsumerOffline => Ok(None),
        found => found.map(Some),
    }
}

/// If this node does not see the consumer group online, its coordinator is queried.
async fn connections(broker: &Arc<Broker>, group: &str, origin: &Origin) -> Result<ConsumerConnection, Failure> {
    let known = coordinators::read_local(broker, group, |replica| {
        replica.state.consumer_group(group, |known| known.cloned())
    });
    if let Some(known) = known.flatten() {
        return Ok(connection_list(&broker.clients, known));
    }
    let body = leaders::to_coordinator(broker, group, &GroupCall::Connections(group), origin).await?;
    Ok(ConsumerConnection::from_bytes(&body)?)
}

/// Handles GET_CONSUMER_CONNECTION_LIST.
pub async fn consumer_connections(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let group = ConsumerGroupHeader::decode(&request.fields)?.consumer_group;
    Ok(RemotingCommand::response(request, response::SUCCESS)
        .with_body(connections(broker, group, origin).await?.to_bytes()))
}

/// Handles GET_PRODUCER_CONNECTION_LIST: the producers connected to any node.
pub async fn producer_connections(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let group = ProducerGroupHeader::decode(&request.fields)?.producer_group;
    let parts = aggregate::from_nodes(broker, Some(local_producers(&broker.clients, group)), request).await;
    let mut connections: Vec<Connection> = parts.into_iter().flat_map(|part| part.connections).collect();
    // A producer is connected to several nodes.
    connections.sort_by(|one, other| one.client_id.cmp(&other.client_id));
    connections.dedup_by(|one, other| one.client_id == other.client_id);
    if connections.is_empty() {
        return Err(Failure::refused(format!("the producer group[{group}] not exist")));
    }
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(ProducerConnection { connections }.to_bytes()))
}

/// Handles GET_ALL_PRODUCER_INFO: the producers connected to this node, by group.
pub fn all_producers(broker: &Broker, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let now_ms = broker.clock.now_ms();
    let mut body = ProducerTable::default();
    broker
        .clients
        .connections
        .for_each_client(|seen, connection, silent_for| {
            let silent_ms = i64::try_from(silent_for.as_millis()).unwrap_or_default();
            for group in &seen.producer_groups {
                body.data.entry(group.clone()).or_default().push(ProducerInfo {
                    client_id: seen.client_id.clone(),
                    language: language::name(seen.language).to_owned(),
                    last_update_timestamp: now_ms - silent_ms,
                    remote_ip: connection.peer.ip().to_string(),
                    version: seen.version,
                });
            }
        });
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body.to_bytes()))
}

/// Handles QUERY_TOPIC_CONSUME_BY_WHO.
pub async fn groups_of_topic(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let groups = consumer_groups_of(broker, TopicHeader::decode(&request.fields)?.topic, origin).await?;
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(GroupList { groups }.to_bytes()))
}

/// Returns the sorted consumer groups that have offsets in a topic or currently subscribe to it.
pub async fn consumer_groups_of(broker: &Arc<Broker>, topic: &str, origin: &Origin) -> Result<Vec<String>, Failure> {
    // Offsets are stored with the queues, but members can be in any Raft group.
    let all = broker.directory.group_numbers();
    let parts: Vec<Vec<String>> = aggregate::from_groups(broker, all, GroupCall::GroupsOfTopic(topic), origin).await?;
    let groups: BTreeSet<String> = parts.into_iter().flatten().collect();
    Ok(groups
        .into_iter()
        .filter(|group| !names::is_system_group(group))
        .collect())
}

/// Returns the sorted topics in which a consumer group has offsets.
pub async fn consumed_topics(broker: &Arc<Broker>, group: &str, origin: &Origin) -> Result<Vec<String>, Failure> {
    let all = broker.directory.group_numbers();
    let parts: Vec<Vec<String>> = aggregate::from_groups(broker, all, GroupCall::Topics(group), origin).await?;
    let topics: BTreeSet<String> = parts.into_iter().flatten().collect();
    Ok(topics.into_iter().collect())
}
