//! Builds the pulls from a link's source.

use std::time::Duration;

use flotilla_api::limits::PULL_MESSAGES_MAX;
use flotilla_cluster::links::source::Pull;
use flotilla_controller::link::SourceQueue;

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
