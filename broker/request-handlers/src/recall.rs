//! Routes a recall to the Raft groups that may store the message named by the handle.

use std::sync::Arc;

use flotilla_api::positions::Position;
use flotilla_api::properties;
use flotilla_cluster_view::new_message::{NewMessage, Produced};
use flotilla_cluster_view::sends::Stored;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::recall::{RecallHandle, decode_handle, illegal};
use flotilla_leader_requests::requests::stored_message::Recall;
use futures_util::future::join_all;

use crate::leaders;
use crate::topic_admin::existing_topic;

/// Cancels a delayed message, and returns its unique key.
pub async fn recall(broker: &Arc<Broker>, request: &Recall<'_>, origin: &Origin) -> Result<String, Failure> {
    let handle = decode_handle(request)?;
    existing_topic(broker, &handle.topic).await?;
    handle.check_time(broker.clock.now_ms())?;
    let known = broker.directory.group_numbers();
    // A delayed message stays in the Raft group that accepted it, even if its queue moves.
    let groups = match handle.position.map(Position::group) {
        Some(group) if known.contains(&group) => vec![group],
        Some(_) => return Err(illegal("recall failed, handle is invalid")),
        None => known,
    };
    let groups = groups.into_iter();
    let requests = groups.map(|group| leaders::to_group(broker, group, request, origin));
    join_all(requests)
        .await
        .into_iter()
        .try_for_each(|outcome| outcome.map(drop))?;
    Ok(handle.key)
}

/// Handles a send that names the unique key of a delayed message and repeats its delivery time. Applications recalled messages this
/// way before clients had a call for it. The send itself is not stored.
pub async fn by_send(
    broker: &Arc<Broker>,
    message: NewMessage<'_>,
    key: &str,
    origin: &Origin,
) -> Result<Produced, Failure> {
    let topic = message.topic;
    // A relative delay would name another time than that of the message.
    let due_ms = properties::get(message.properties, properties::TIMER_DELIVER_MS);
    let Some(due_ms) = due_ms.and_then(|text| text.trim().parse::<i64>().ok()) else {
        return Err(illegal(
            "recall failed, a send with TIMER_DEL_UNIQKEY needs the delivery time of the message in TIMER_DELIVER_MS",
        ));
    };
    let without_topic = key.strip_prefix(topic).and_then(|key| key.strip_prefix('+'));
    let handle = RecallHandle {
        topic: topic.to_owned(),
        until_ms: due_ms.saturating_add(1),
        key: without_topic.unwrap_or(key).to_owned(),
        position: None,
    };
    let handle = &handle.encode(&broker.queue_name());
    recall(broker, &Recall { topic, handle }, origin).await?;
    Ok(Produced {
        queue: message.queue.unwrap_or_default(),
        stored: Stored::default(),
    })
}
