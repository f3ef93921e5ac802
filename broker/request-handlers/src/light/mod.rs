//! Handles light queues at the ingress node: queries here, and subscriptions, LMQ and `mqadmin` in the submodules.
//! Receiving is in `pop/light.rs`.

pub(crate) mod lmq;
pub(crate) mod lmq_send;
pub mod subscriptions;
pub(crate) mod tools;
pub(crate) mod wait;

use std::sync::Arc;

use flotilla_cluster_view::leader_call::{self, LeaderCall};
use flotilla_cluster_view::{Broker, RoutingKey};
use flotilla_controller::metadata::Topic;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::light_scope::not_lite;
use flotilla_leader_requests::requests::light::{Description, InTopic, LightAction, calls};
use flotilla_state::light;
use flotilla_store::machine::{LightExtent, LightLookup, LightQuery};
use futures_util::future::try_join_all;

use crate::topic_admin::existing_topic;

/// Queues that a listing queries at a time.
const QUEUES_AT_ONCE: usize = 16;

/// Looks up a topic, and fails unless it is a lite topic.
pub async fn lite_topic(broker: &Arc<Broker>, name: &str) -> Result<Arc<Topic>, Failure> {
    let topic = existing_topic(broker, name).await?;
    match topic.config.is_lite() {
        true => Ok(topic),
        false => Err(not_lite(name)),
    }
}

/// Executes an idempotent action at the owner of a queue.
async fn call_queue<A: LeaderCall<Family = LightAction>>(
    broker: &Arc<Broker>,
    topic: &Topic,
    queue: u32,
    action: A,
) -> Result<A::Response, Failure> {
    let name = &topic.config.name;
    leader_call::call(broker, RoutingKey::Queue(name, queue), InTopic(name, action)).await
}

/// Like [`call_queue`], at the owners of all queues.
async fn call_all<A: LeaderCall<Family = LightAction> + Clone>(
    broker: &Arc<Broker>,
    topic: &Topic,
    action: A,
) -> Result<Vec<A::Response>, Failure> {
    let name = &topic.config.name;
    leader_call::call_each(broker, broker.directory.open_groups_of(name), InTopic(name, action)).await
}

/// Returns the queue that stores a light queue.
pub fn queue_of(topic: &Topic, name: &str) -> u32 {
    light::queue_of(name, topic.config.queues)
}

/// Returns the first `max` light queues that have messages, start with `prefix` and sort after `after`.
pub async fn list(
    broker: &Arc<Broker>,
    topic: &Topic,
    (prefix, after): (&str, &str),
    max: usize,
) -> Result<Vec<LightExtent>, Failure> {
    let queues: Vec<u32> = (0..topic.config.queues).collect();
    let mut found = Vec::new();
    for some in queues.chunks(QUEUES_AT_ONCE) {
        let mut pages = Vec::with_capacity(some.len());
        for &queue in some {
            let (prefix, after) = (prefix.to_owned(), after.to_owned());
            let query = LightQuery::Page { prefix, after, max };
            let action = calls::Index { queue, query };
            pages.push(call_queue(broker, topic, queue, action));
        }
        found.extend(try_join_all(pages).await?.into_iter().flatten());
        found.sort_by(|one: &LightExtent, other| one.name.cmp(&other.name));
        found.truncate(max);
    }
    Ok(found)
}

/// Returns the first and the last offset of a light queue, if it has messages.
async fn extent(broker: &Arc<Broker>, topic: &Topic, name: &str) -> Result<Option<LightExtent>, Failure> {
    let (queue, query) = (queue_of(topic, name), LightQuery::Names(vec![LightLookup::of(name)]));
    let mut found: Vec<LightExtent> = call_queue(broker, topic, queue, calls::Index { queue, query }).await?;
    Ok(found.pop())
}

/// Returns a light queue with its consumers.
pub async fn describe(broker: &Arc<Broker>, topic: &Topic, name: &str) -> Result<Description, Failure> {
    flotilla_api::light::validate(&topic.config.name, name).map_err(Failure::invalid)?;
    let (queue, name) = (queue_of(topic, name), name.to_owned());
    call_queue(broker, topic, queue, calls::Describe { queue, name }).await
}
