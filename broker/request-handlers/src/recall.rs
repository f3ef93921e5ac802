//! Routes a recall to the Raft groups that may store the message named by the handle.

use std::sync::Arc;

use flotilla_api::positions::Position;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::recall::{decode_handle, illegal};
use flotilla_leader_requests::requests::stored_message::Recall;
use futures_util::future::join_all;

use crate::leaders;
use crate::topic_admin::existing_topic;

/// Cancels a delayed message, and returns its unique key.
pub async fn recall(broker: &Arc<Broker>, request: &Recall<'_>, origin: &Origin) -> Result<String, Failure> {
    let handle = decode_handle(request)?;
    existing_topic(broker, &handle.topic).await?;
    handle.check_time(broker.clock.now_ms())?;
    let known: Vec<u16> = broker
        .metadata
        .read(|metadata| metadata.groups.keys().copied().collect());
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
