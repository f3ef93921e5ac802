//! Builds the pulls from a link's source.

use std::time::Duration;

use flotilla_api::limits::PULL_MESSAGES_MAX;
use flotilla_cluster_view::links::message;
use flotilla_cluster_view::links::source::{Pull, Pulled, SourceError};
use flotilla_controller::link::SourceQueue;
use flotilla_leader_requests::requests::pull_result::PullResponse;

/// Returns a pull of as many messages as the source returns at a time. It does not wait for new ones.
pub(crate) fn pull_at<'a>(group: &'a str, topic: &'a str, queue: &'a SourceQueue, offset: i64) -> Pull<'a> {
    Pull {
        group,
        topic,
        queue,
        offset,
        max: PULL_MESSAGES_MAX as u32,
        wait: Duration::ZERO,
    }
}

/// Converts what a queue of this cluster has returned, so that it can be compared with its source or sent there.
pub(crate) fn own_pulled(PullResponse { result, body }: PullResponse) -> Result<Pulled, SourceError> {
    Ok(Pulled {
        messages: message::split(body)?,
        next: result.next_offset,
        min: result.min_offset,
        max: result.max_offset,
    })
}
