//! Looks up a key in one segment of a compacted topic.

use flotilla_api::http::Message;
use flotilla_conversions::message_body::PLAIN_BODY_BYTES_MAX;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::latest_value;
use flotilla_replica::Replica;
use serde::{Deserialize, Serialize};

use super::messages::read_located;
use crate::problem::Problem;

/// What a segment holds for a key.
#[derive(Debug, Serialize, Deserialize)]
pub struct SegmentValue {
    /// The newest message with the key, which may be a tombstone.
    pub message: Option<Message>,
    /// Whether the segment starts at offset 0, so that earlier segments are obsolete.
    pub is_first: bool,
    /// The generation, Raft group and start of the next segment, if this one is sealed.
    pub successor: Option<(u32, u16, i64)>,
}

/// Returns `None` if the segment is not open yet, or if it or the message was removed meanwhile.
pub async fn in_segment(
    replica: &Replica,
    topic: &str,
    queue: u32,
    generation: u32,
    key: &str,
) -> Result<Option<SegmentValue>, Problem> {
    let Some(segment) = replica.state.compacted_segment(topic, queue, generation) else {
        return Ok(None);
    };
    let located = latest_value::find(replica, &segment, key).await;
    let located = located.map_err(|error| Failure::Unavailable(format!("failed to look up the key: {error}")))?;
    let message = read_located(replica, Vec::from_iter(located), PLAIN_BODY_BYTES_MAX).await?;
    let message = message.into_iter().next();
    let is_intact = replica.state.segment(topic, queue, generation).is_some() && located.is_some() == message.is_some();
    let bounds = segment.bounds;
    Ok(is_intact.then(|| SegmentValue {
        message,
        is_first: bounds.start == 0,
        successor: bounds.successor.map(|next| (next.generation, next.group, next.start)),
    }))
}
