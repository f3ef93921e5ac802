//! Decodes and validates pop, peek and notification requests.

use std::time::Duration;

use flotilla_api::filter::Filter;
use flotilla_api::limits::{INVISIBLE_MILLIS_MAX, POP_MESSAGES_MAX, POP_SUSPEND_MILLIS_MAX};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pop::{INIT_MODE_MIN, NotificationHeader, PeekMessageHeader, PopMessageHeader};
use flotilla_base::error::{Failure, check_group};
use flotilla_cluster::clients::filters::CompiledFilters;
use flotilla_cluster::context::{Broker, topic_changes};
use flotilla_controller::topic::PERM_READ;
use flotilla_state::limits::NAME_BYTES_MAX;
use tokio::time::Instant;

use crate::leader::pull_request::requested_filter;

/// How long after its deadline a request is still served, to allow for client clock skew.
const LATE_MS_MAX: i64 = 500;

/// Fields that nodes add to a pop, from `Feature::MixedConsumers` on. The fields of [`PopRequest`] describe them.
pub const SUBSCRIBED_AT: &str = "subscribedAt";
pub const RETRIES_OF: &str = "retriesOf";
const START_ONLY: &str = "startOnly";
const SKIPPED_QUEUES: &str = "skippedQueues";

/// A decoded pop, peek or notification request.
#[derive(Clone, Debug)]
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
    waits: Option<Duration>,
}

impl PopRequest {
    /// Decodes POP_MESSAGE, received at `now_ms`.
    pub fn from_pop(request: &RemotingCommand, filters: &CompiledFilters, now_ms: i64) -> Result<Self, Failure> {
        let header = PopMessageHeader::decode(&request.fields)?;
        let messages_max = check_max_messages(header.max_messages)?;
        if !(1..=INVISIBLE_MILLIS_MAX).contains(&header.invisible_time) {
            return Err(Failure::invalid(format!(
                "invisibleTime[{}] is not within 1 to {INVISIBLE_MILLIS_MAX} ms",
                header.invisible_time
            )));
        }
        let expression = header.expression.unwrap_or_default();
        Ok(Self {
            messages_max,
            invisible_ms: header.invisible_time,
            from_first: header.init_mode == Some(INIT_MODE_MIN),
            filter: requested_filter(filters, header.expression_type, expression)?,
            expression_type: header.expression_type.map(str::to_owned),
            expression: expression.to_owned(),
            subscribed_ms: request.fields.i64(SUBSCRIBED_AT),
            start_only: request.fields.contains(START_ONLY),
            retries_of: request.fields.get(RETRIES_OF).map(str::to_owned),
            skipped_queues: skipped_queues(request),
            attempt: attempt(header.order, header.attempt)?,
            waits: remaining_wait(header.poll_time, header.born_time, now_ms),
            ..Self::any(header.consumer_group, header.topic, header.queue)?
        })
    }

    /// Decodes NOTIFICATION, received at `now_ms`.
    pub fn from_notification(request: &RemotingCommand, now_ms: i64) -> Result<Self, Failure> {
        let header = NotificationHeader::decode(&request.fields)?;
        Ok(Self {
            skipped_queues: skipped_queues(request),
            attempt: attempt(header.order, header.attempt)?,
            waits: remaining_wait(header.poll_time, header.born_time, now_ms),
            ..Self::any(header.consumer_group, header.topic, header.queue)?
        })
    }

    pub fn from_peek(request: &RemotingCommand) -> Result<Self, Failure> {
        let header = PeekMessageHeader::decode(&request.fields)?;
        Ok(Self {
            messages_max: check_max_messages(header.max_messages.unwrap_or(1))?,
            ..Self::any(header.consumer_group, header.topic, header.queue)?
        })
    }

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

    /// Writes the skipped queues into a request for a leader.
    pub fn put_skipped_queues(&self, request: &mut RemotingCommand) {
        if !self.skipped_queues.is_empty() || request.fields.contains(SKIPPED_QUEUES) {
            let numbers: Vec<String> = self.skipped_queues.iter().map(u32::to_string).collect();
            request.fields.set(SKIPPED_QUEUES, numbers.join(","));
        }
    }

    /// Returns the deadline for the response, or `None` if the request has already expired.
    pub fn deadline(&self) -> Option<Instant> {
        Some(Instant::now() + self.waits?)
    }

    /// Applies the same checks as RocketMQ's broker.
    pub async fn check(&self, broker: &std::sync::Arc<Broker>) -> Result<(), Failure> {
        let no_permission = |remark: String| Failure::with_code(response::NO_PERMISSION, remark);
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

/// Builds the pop that only stores the start offsets of a new consumer group.
pub fn start_request(consumer_group: &str, topic: &str, subscribed_ms: i64) -> RemotingCommand {
    let mut request = RemotingCommand::request(codes::POP_MESSAGE);
    let header = PopMessageHeader {
        consumer_group,
        topic,
        queue: -1,
        max_messages: 1,
        invisible_time: 1,
        poll_time: None,
        born_time: None,
        init_mode: None,
        expression_type: None,
        expression: None,
        order: None,
        attempt: None,
    };
    header.encode(&mut request.fields);
    request.fields.push(SUBSCRIBED_AT, subscribed_ms);
    request.fields.push(START_ONLY, true);
    request
}

fn skipped_queues(request: &RemotingCommand) -> Vec<u32> {
    let numbers = request.fields.get(SKIPPED_QUEUES).unwrap_or_default().split(',');
    numbers.filter_map(|number| number.parse().ok()).collect()
}

fn check_max_messages(requested: i32) -> Result<usize, Failure> {
    let requested = usize::try_from(requested).ok();
    let requested = requested.filter(|requested| (1..=POP_MESSAGES_MAX).contains(requested));
    requested.ok_or_else(|| Failure::invalid(format!("maxMsgNums is not within 1 to {POP_MESSAGES_MAX}")))
}

fn attempt(order: Option<bool>, attempt: Option<&str>) -> Result<Option<String>, Failure> {
    let attempt = attempt.unwrap_or_default();
    if attempt.len() > NAME_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "attemptId is longer than {NAME_BYTES_MAX} bytes"
        )));
    }
    Ok((order == Some(true)).then(|| attempt.to_owned()))
}

/// Returns the remaining wait time: `poll` counted from `born`, or from now if the request has no such time.
fn remaining_wait(poll: Option<i64>, born: Option<i64>, now: i64) -> Option<Duration> {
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

    #[test]
    fn out_of_range_pop_fields_are_rejected() {
        let request = |name: &str, value: &str| {
            let mut request = RemotingCommand::request(200_050);
            let fields = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "-1")];
            for (name, value) in fields
                .into_iter()
                .chain([("maxMsgNums", "32"), ("invisibleTime", "60000")])
            {
                request.fields.push(name, value);
            }
            request.fields.set(name, value);
            PopRequest::from_pop(&request, &CompiledFilters::default(), 0)
                .map_err(|failure| failure.code_and_remark().0)
        };
        assert!(request("order", "true").is_ok_and(|ask| ask.attempt.is_some() && ask.queue.is_none()));
        for (name, value) in [
            ("maxMsgNums", "33"),
            ("maxMsgNums", "0"),
            ("invisibleTime", "0"),
            ("invisibleTime", "-5"),
            ("invisibleTime", "9223372036854775807"),
            ("queueId", "-2"),
            ("consumerGroup", "a b"),
        ] {
            assert_eq!(
                request(name, value).unwrap_err(),
                response::INVALID_PARAMETER,
                "{name} {value}"
            );
        }
        assert_eq!(request("exp", "||").unwrap_err(), response::SUBSCRIPTION_PARSE_FAILED);
    }
}
