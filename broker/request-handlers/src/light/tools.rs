//! Answers the lite commands of `mqadmin`, which sends them to every broker in a topic's route. Each node answers for the
//! whole cluster, except about itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_api::remoting::bodies;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::Broker;
use flotilla_controller::metadata::Topic;
use flotilla_errors::Failure;
use flotilla_leader_requests::requests::light::calls;
use serde_json::{Value, json};

use super::{call_all, call_queue, describe, list, lite_topic, queue_of, subscriptions};
use crate::route;

/// Maximum number of names that a command counts or compares. Nothing counts names as they appear.
const NAMES_MAX: usize = 10_000;
/// RocketMQ's attribute for the minutes after which an idle light queue is removed. Only retention removes messages here.
const EXPIRATION: &str = "lite.topic.expiration";
/// Reported for what is not counted or not limited.
const UNKNOWN: i64 = -1;

/// Handles the request codes 200074 to 200079.
pub async fn serve(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let field = |name: &str| request.fields.get(name).unwrap_or_default();
    let count = |name: &str| field(name).parse().unwrap_or(NAMES_MAX).min(NAMES_MAX);
    let group = field("group");
    let body = match request.code {
        codes::GET_BROKER_LITE_INFO => node_info(broker),
        codes::GET_PARENT_TOPIC_INFO => {
            let topic = lite_topic(broker, field("topic")).await?;
            let name = &topic.config.name;
            let names = list(broker, &topic, ("", ""), NAMES_MAX).await?.len();
            json!({
                "groups": bound_groups(broker).remove(name).unwrap_or_default(),
                "liteTopicCount": names,
                "lmqNum": UNKNOWN,
                "topic": name,
                "ttl": expiration(&topic),
            })
        }
        codes::GET_LITE_TOPIC_INFO => {
            let topic = lite_topic(broker, field("parentTopic")).await?;
            light_queue_info(broker, &topic, field("liteTopic")).await?
        }
        codes::GET_LITE_CLIENT_INFO => {
            let topic = lite_topic(broker, field("parentTopic")).await?;
            client_info(broker, &topic, group, field("clientId"), count("maxCount")).await?
        }
        codes::GET_LITE_GROUP_INFO => {
            let topic = bound_topic(broker, group).await?;
            match field("liteTopic") {
                "" => group_lags(broker, &topic, group, count("topK")).await?,
                name => group_offset(broker, &topic, group, name).await?,
            }
        }
        _ => {
            let topic = bound_topic(broker, group).await?;
            let recheck = calls::Recheck {
                group: group.to_owned(),
                is_urgent: true,
            };
            call_all(broker, &topic, recheck).await?;
            // The tool fails on a response with any body.
            return Ok(RemotingCommand::response(request, response::SUCCESS));
        }
    };
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(bodies::to_bytes(&body)))
}

async fn bound_topic(broker: &Arc<Broker>, consumer_group: &str) -> Result<Arc<Topic>, Failure> {
    let name = subscriptions::settings(broker, consumer_group).bound_topic;
    let name = name.ok_or_else(|| {
        Failure::invalid(format!(
            "consumer group {consumer_group} is not bound to a lite topic; set its attribute lite.bind.topic"
        ))
    })?;
    lite_topic(broker, &name).await
}

/// Returns the consumer groups that are bound to each topic.
fn bound_groups(broker: &Broker) -> BTreeMap<String, Vec<String>> {
    let mut bound: BTreeMap<String, Vec<String>> = BTreeMap::new();
    broker.metadata.read(|metadata| {
        let groups = metadata.subscription_groups.values();
        for config in groups.filter(|config| !config.attributes.is_empty()) {
            if let Some(topic) = config.light().bound_topic {
                bound.entry(topic).or_default().push(config.name.clone());
            }
        }
    });
    bound
}

fn expiration(topic: &Topic) -> i64 {
    let minutes = topic.config.attributes.get(EXPIRATION);
    minutes.and_then(|minutes| minutes.parse().ok()).unwrap_or(UNKNOWN)
}

/// Describes the Raft groups that this node leads.
fn node_info(broker: &Broker) -> Value {
    let (mut offsets, mut batches) = (0, 0);
    for replica in broker.replicas.leading() {
        offsets += replica.state.with(|state| state.light_offsets());
        batches += replica.state.with(|state| state.pops.holders());
    }
    let topics: BTreeMap<String, i64> = broker.metadata.read(|metadata| {
        let topics = metadata.user_topics().filter(|topic| topic.config.is_lite());
        topics
            .map(|topic| (topic.config.name.clone(), expiration(topic)))
            .collect()
    });
    let sessions = &broker.clients.light_sessions;
    json!({
        "cqTableSize": UNKNOWN,
        "currentLmqNum": UNKNOWN,
        "eventMapSize": sessions.pending(),
        "groupMeta": bound_groups(broker),
        "liteSubscriptionCount": sessions.subscriptions(),
        "maxLmqNum": UNKNOWN,
        "offsetTableSize": offsets,
        "orderInfoCount": batches,
        "storeType": "RocksDB",
        "topicMeta": topics,
    })
}

async fn light_queue_info(broker: &Arc<Broker>, topic: &Topic, name: &str) -> Result<Value, Failure> {
    let found = describe(broker, topic, name).await?;
    let (first, end) = found.extent.map_or((0, 0), |extent| (extent.first, extent.last + 1));
    let subscribers = found.subscribers.iter();
    let subscribers: Vec<Value> = subscribers
        .map(|(group, client_id)| json!({ "clientId": client_id, "group": group }))
        .collect();
    Ok(json!({
        "liteTopic": name,
        "parentTopic": topic.config.name,
        "shardingToBroker": true,
        "subscriber": subscribers,
        "topicOffset": { "maxOffset": end, "minOffset": first },
    }))
}

async fn client_info(
    broker: &Arc<Broker>,
    topic: &Topic,
    group: &str,
    client_id: &str,
    max: usize,
) -> Result<Value, Failure> {
    let action = calls::ClientNames {
        group: group.to_owned(),
        client_id: client_id.to_owned(),
    };
    let parts = call_all(broker, topic, action).await?;
    let is_known = parts.iter().any(Option::is_some);
    let parent = &topic.config.name;
    let names = parts.into_iter().flatten().flatten();
    let mut names: Vec<String> = names.map(|name| format!("%LMQ%${parent}${name}")).collect();
    names.sort_unstable();
    names.dedup();
    let count = if is_known { names.len() as i64 } else { UNKNOWN };
    names.truncate(max);
    Ok(json!({
        "clientId": client_id,
        "group": group,
        "liteTopicCount": count,
        "liteTopicSet": names,
        "parentTopic": parent,
    }))
}

async fn group_offset(broker: &Arc<Broker>, topic: &Topic, group: &str, name: &str) -> Result<Value, Failure> {
    let found = describe(broker, topic, name).await?;
    let (first, end) = found.extent.map_or((0, 0), |extent| (extent.first, extent.last + 1));
    let consumer = found.consumers.iter().find(|(known, ..)| known == group);
    let (offset, lag) = consumer.map_or((first, found.messages), |(_, offset, lag)| (*offset, *lag));
    // The tool adds up the totals of all brokers.
    let total = if route::reports_totals(broker) { lag } else { 0 };
    Ok(json!({
        "group": group,
        "liteTopic": name,
        "liteTopicOffsetWrapper": { "brokerOffset": end, "consumerOffset": offset.min(end) },
        "parentTopic": topic.config.name,
        "totalLagCount": total,
    }))
}

async fn group_lags(broker: &Arc<Broker>, topic: &Topic, group: &str, max: usize) -> Result<Value, Failure> {
    let mut by_queue: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    if route::reports_totals(broker) {
        for extent in list(broker, topic, ("", ""), NAMES_MAX).await? {
            by_queue
                .entry(queue_of(topic, &extent.name))
                .or_default()
                .push(extent.name);
        }
    }
    let mut lags = Vec::new();
    for (queue, names) in by_queue {
        let group = group.to_owned();
        let action = calls::Lags { queue, group, names };
        lags.extend(call_queue(broker, topic, queue, action).await?);
    }
    lags.retain(|(_, lag)| *lag > 0);
    lags.sort_by_key(|(_, lag)| std::cmp::Reverse(*lag));
    let total: u64 = lags.iter().map(|(_, lag)| lag).sum();
    let highest = lags.iter().take(max);
    let highest: Vec<Value> = highest
        .map(|(name, lag)| json!({ "lagCount": lag, "liteTopic": name }))
        .collect();
    Ok(json!({
        "group": group,
        "lagCountTopK": highest,
        "parentTopic": topic.config.name,
        "totalLagCount": total,
    }))
}
