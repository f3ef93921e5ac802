//! Defines and validates pops, peeks and notifications, and defines the response to a pop.

use std::time::Duration;

use bytes::Bytes;
use flotilla_api::filter::Filter;
use flotilla_api::limits::{INVISIBLE_MILLIS_MAX, POP_MESSAGES_MAX, POP_SUSPEND_MILLIS_MAX};
use flotilla_api::remoting::pop_handle::PopOffsetInfo;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_connected_clients::filters::CompiledFilters;
use flotilla_controller::topic::PERM_READ;
use flotilla_errors::{ErrorKind, Failure, check_group};
use flotilla_state::limits::NAME_BYTES_MAX;
use tokio::time::Instant;

use super::pull::requested_filter;

/// How long after its deadline a request is still served, to allow for client clock skew.
const LATE_MS_MAX: i64 = 500;

/// Delivers messages of a topic, or only checks for them.
#[derive(Clone, Debug, PartialEq)]
pub struct PopRequest {
    pub group: String,
    pub topic: String,
    /// `None` for any queue.
    pub queue: Option<u32>,
    pub messages_max: usize,
    pub invisible_ms: i64,
    /// A consumer group without an offset starts at the first message.
    pub from_first: bool,
    pub filter: Filter,
    /// The type of the filter expression.
    pub expression_type: Option<String>,
    /// The filter expression.
    pub expression: String,
    /// The attempt id of an ordered pop, empty if it has none. `None` for an unordered pop.
    pub attempt: Option<String>,
    /// When the consumer subscribed. A consumer group without an offset gets the messages stored since then.
    pub subscribed_ms: Option<i64>,
    /// Stores missing consumer offsets and delivers nothing.
    pub start_only: bool,
    /// In a pop of a retry topic: the topic whose retries to deliver.
    pub retries_of: Option<String>,
    /// Sorted numbers of the queues that other members pull.
    pub skipped_queues: Vec<u32>,
    /// How long to wait for a message; `None` if the request has already expired.
    pub waits: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PopResponse {
    Popped(Popped),
    /// The Raft group has no message now.
    Empty,
    /// No Raft group had a message in time.
    TimedOut,
    /// The node has too many waiting pops.
    PollingFull,
}

/// Messages that a pop has put in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Popped {
    pub pop_time: i64,
    pub invisible_ms: i64,
    pub is_ordered: bool,
    /// The number of messages that are left.
    pub rest: i64,
    /// What a remoting client builds its receipt handles from.
    pub offsets: PopOffsetInfo,
    /// The messages in their stored form.
    pub body: Bytes,
}

/// Checks whether a Raft group has messages for a pop, and waits up to `timeout` for one.
#[derive(Clone, Copy, Debug)]
pub struct Notification<'a> {
    pub pop: &'a PopRequest,
    pub timeout: Duration,
}

impl PopRequest {
    /// Creates a request for any one message, without waiting. Queue -1 stands for all queues.
    pub fn any(group: &str, topic: &str, queue: i32) -> Result<Self, Failure> {
        check_group(group)?;
        let queue = match queue {
            -1 => None,
            queue => Some(u32::try_from(queue).map_err(|_| Failure::invalid(format!("queueId[{queue}] is illegal")))?),
        };
        Ok(Self {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue,
            messages_max: 1,
            invisible_ms: 1,
            from_first: true,
            filter: Filter::ALL,
            expression_type: None,
            expression: String::new(),
            attempt: None,
            subscribed_ms: None,
            start_only: false,
            retries_of: None,
            skipped_queues: Vec::new(),
            waits: Some(Duration::ZERO),
        })
    }

    pub fn with_limits(self, messages_max: i32, invisible_ms: i64) -> Result<Self, Failure> {
        let messages_max = check_max_messages(messages_max)?;
        if !(1..=INVISIBLE_MILLIS_MAX).contains(&invisible_ms) {
            return Err(Failure::invalid(format!(
                "invisibleTime[{invisible_ms}] is not within 1 to {INVISIBLE_MILLIS_MAX} ms"
            )));
        }
        Ok(Self {
            messages_max,
            invisible_ms,
            ..self
        })
    }

    pub fn with_filter(self, filters: &CompiledFilters, kind: Option<&str>, expression: &str) -> Result<Self, Failure> {
        Ok(Self {
            filter: requested_filter(filters, kind, expression)?,
            expression_type: kind.map(str::to_owned),
            expression: expression.to_owned(),
            ..self
        })
    }

    /// Returns the deadline for the response, or `None` if the request has already expired.
    pub fn deadline(&self) -> Option<Instant> {
        Some(Instant::now() + self.waits?)
    }

    /// Applies the same checks as RocketMQ's broker.
    pub async fn check(&self, broker: &std::sync::Arc<Broker>) -> Result<(), Failure> {
        let no_permission = |remark: String| Failure::new(ErrorKind::NoPermission, remark);
        let topic = topic_changes::confirmed_topic(broker, &self.topic).await;
        let topic = topic.ok_or_else(|| Failure::no_topic(&self.topic))?;
        if topic.config.perm & PERM_READ == 0 {
            return Err(no_permission(format!(
                "the topic[{}] peeking message is forbidden",
                self.topic
            )));
        }
        if let Some(queue) = self.queue
            && queue >= topic.config.queues
        {
            return Err(Failure::invalid(format!(
                "queueId[{queue}] is illegal, topic:[{}] queues:[{}]",
                self.topic, topic.config.queues
            )));
        }
        let config = broker.directory.subscription_group(&self.group);
        if config.is_some_and(|config| !config.consume_enable) {
            return Err(no_permission(format!(
                "subscription group no permission, {}",
                self.group
            )));
        }
        Ok(())
    }
}

pub(crate) fn check_max_messages(requested: i32) -> Result<usize, Failure> {
    let requested = usize::try_from(requested).ok();
    let requested = requested.filter(|requested| (1..=POP_MESSAGES_MAX).contains(requested));
    requested.ok_or_else(|| Failure::invalid(format!("maxMsgNums is not within 1 to {POP_MESSAGES_MAX}")))
}

/// Returns the value of [`PopRequest::attempt`].
pub fn attempt(is_ordered: bool, attempt: Option<&str>) -> Result<Option<String>, Failure> {
    let attempt = attempt.unwrap_or_default();
    if attempt.len() > NAME_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "attemptId is longer than {NAME_BYTES_MAX} bytes"
        )));
    }
    Ok(is_ordered.then(|| attempt.to_owned()))
}

/// Returns the remaining wait time: `poll` counted from `born`, or from now if the request has no such time.
pub fn remaining_wait(poll: Option<i64>, born: Option<i64>, now: i64) -> Option<Duration> {
    let poll = poll.unwrap_or(0).max(0);
    let born = born.filter(|born| *born > 0).unwrap_or(now);
    let left = born.saturating_add(poll).saturating_sub(now);
    if left < -LATE_MS_MAX {
        return None;
    }
    let left = left.clamp(0, poll.min(POP_SUSPEND_MILLIS_MAX));
    Some(Duration::from_millis(u64::try_from(left).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_wait_is_measured_from_request_creation() {
        let ms = Duration::from_millis;
        assert_eq!(remaining_wait(Some(15_000), Some(1_000), 1_200), Some(ms(14_800)));
        assert_eq!(remaining_wait(Some(15_000), None, 9), Some(ms(15_000)));
        assert_eq!(remaining_wait(Some(15_000), Some(0), 9), Some(ms(15_000)));
        assert_eq!(remaining_wait(None, Some(1_000), 1_400), Some(ms(0)));
        assert_eq!(remaining_wait(Some(100), Some(1_000), 1_700), None, "too late");
        assert_eq!(
            remaining_wait(Some(100), Some(i64::MAX), 0),
            Some(ms(100)),
            "a clock ahead"
        );
        assert_eq!(remaining_wait(Some(i64::MAX), Some(5), 5), Some(ms(30_000)));
    }
}
