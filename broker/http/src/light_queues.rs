//! Lists and describes the light queues of a lite topic.

use std::sync::Arc;

use flotilla_api::http::{
    Items, LightQueue, LightQueueConsumer, LightQueueDetails, LightQueuePath, LightQueueQuery, TopicPath,
};
use flotilla_api::light::validate;
use flotilla_api::limits::LMQ_NAME_BYTES_MAX;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::metadata::Topic;
use flotilla_request_handlers::light;
use flotilla_store::machine::LightExtent;

use super::input::{PathParams, QueryParams};
use super::problem::Problem;
use super::response::ReadResult;
use super::route_table::{RouteTable, about};

/// The default and the maximum length of a list.
const LISTED_DEFAULT: usize = 100;
const LISTED_MAX: usize = 1_000;

/// Registers the operations on light queues.
pub fn routes(table: RouteTable) -> RouteTable {
    table
        .read(
            "/v1/topics/{topic}/light-queues",
            about(
                "lightQueues",
                "List the light queues of a lite topic that have messages",
                &[(200, "a list, sorted by name")],
            ),
            |broker, (PathParams(TopicPath { topic }), QueryParams(query))| async move {
                list(&broker, &topic, query).await
            },
        )
        .read(
            "/v1/topics/{topic}/light-queues/{name}",
            about(
                "lightQueue",
                "Get a light queue with its message count and consumer groups. 404 if it has no messages",
                &[(200, "the light queue")],
            ),
            |broker, PathParams(LightQueuePath { topic, name })| async move { one(&broker, &topic, &name).await },
        )
}

async fn lite_topic(broker: &Arc<Broker>, name: &str) -> Result<Arc<Topic>, Problem> {
    let topic = topic_changes::confirmed_topic(broker, name).await;
    let topic = topic.ok_or_else(|| Problem::missing("topic", name))?;
    match topic.config.is_lite() {
        true => Ok(topic),
        false => Err(Problem::malformed(format!(
            "topic {name} has no light queues; create a topic of type lite"
        ))),
    }
}

/// Rejects a send or receive unless it names a valid light queue of a lite topic.
pub async fn check_name(broker: &Arc<Broker>, topic: &str, name: &str) -> Result<(), Problem> {
    validate(topic, name).map_err(|reason| Problem::malformed(format!("light_queue: {reason}")).refused())?;
    lite_topic(broker, topic).await.map(drop).map_err(Problem::refused)
}

fn to_api(topic: &Topic, extent: LightExtent) -> LightQueue {
    LightQueue {
        queue: light::queue_of(topic, &extent.name),
        name: extent.name,
        first_offset: extent.first,
        last_offset: extent.last,
    }
}

/// `GET /v1/topics/{topic}/light-queues`
pub async fn list(
    broker: &Arc<Broker>,
    topic: &str,
    query: LightQueueQuery,
) -> Result<ReadResult<Items<LightQueue>>, Problem> {
    let topic = lite_topic(broker, topic).await?;
    let (prefix, after) = (query.prefix.unwrap_or_default(), query.after.unwrap_or_default());
    let is_invalid = |text: &str| text.len() > LMQ_NAME_BYTES_MAX || text.contains(char::is_control);
    if is_invalid(&prefix) || is_invalid(&after) {
        return Err(Problem::malformed(format!(
            "prefix and after must have at most {LMQ_NAME_BYTES_MAX} bytes and no control characters"
        )));
    }
    let max = query.max.unwrap_or(LISTED_DEFAULT).clamp(1, LISTED_MAX);
    let found = light::list(broker, &topic, (&prefix, &after), max + 1).await?;
    let found = found.into_iter().map(|extent| to_api(&topic, extent));
    Ok(ReadResult::fresh(Items::at_most(max, found.collect())))
}

/// `GET /v1/topics/{topic}/light-queues/{name}`
pub async fn one(broker: &Arc<Broker>, topic: &str, name: &str) -> Result<ReadResult<LightQueueDetails>, Problem> {
    let known = lite_topic(broker, topic).await?;
    validate(topic, name).map_err(Problem::malformed)?;
    let found = light::describe(broker, &known, name).await?;
    let missing = || Problem::not_found(format!("light queue {name} of topic {topic} has no messages"));
    let consumers = found.consumers.into_iter();
    let consumers = consumers.map(|(group, offset, lag)| LightQueueConsumer { group, offset, lag });
    Ok(ReadResult::fresh(LightQueueDetails {
        light_queue: to_api(&known, found.extent.ok_or_else(missing)?),
        messages: found.messages,
        consumer_groups: consumers.collect(),
        stale: false,
    }))
}
