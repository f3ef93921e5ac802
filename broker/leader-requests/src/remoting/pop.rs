//! POP_MESSAGE, NOTIFICATION and PEEK_MESSAGE.

use bytes::Bytes;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::pop::{
    INIT_MODE_MIN, NotificationHeader, NotificationResponse, PeekMessageHeader, PopMessageHeader, PopMessageResponse,
    REVIVE_QUEUE, REVIVE_QUEUE_ORDERED,
};
use flotilla_api::remoting::pop_handle::PopOffsetInfo;
use flotilla_connected_clients::filters::CompiledFilters;
use flotilla_errors::{Failure, successful};

use super::{RemotingForm, malformed_response};
use crate::requests::pop::{
    Notification, PopRequest, PopResponse, Popped, attempt, check_max_messages, remaining_wait,
};

/// Fields that nodes add to a pop, from `Feature::MixedConsumers` on. The fields of [`PopRequest`] describe them.
const SUBSCRIBED_AT: &str = "subscribedAt";
const RETRIES_OF: &str = "retriesOf";
const START_ONLY: &str = "startOnly";
const SKIPPED_QUEUES: &str = "skippedQueues";

/// The header of a response that puts no messages in flight.
const EMPTY_HEADER: PopMessageResponse<'static> = PopMessageResponse {
    pop_time: 0,
    invisible_time: 0,
    revive_queue: 0,
    rest: 0,
    start_offsets: None,
    message_offsets: None,
    order_counts: None,
};

/// Decodes a pop that was received at `now_ms`.
pub fn decode(request: &RemotingCommand, filters: &CompiledFilters, now_ms: i64) -> Result<PopRequest, Failure> {
    let header = PopMessageHeader::decode(&request.fields)?;
    let any = PopRequest::any(header.consumer_group, header.topic, header.queue)?;
    let limited = any.with_limits(header.max_messages, header.invisible_time)?;
    Ok(PopRequest {
        from_first: header.init_mode == Some(INIT_MODE_MIN),
        subscribed_ms: request.fields.i64(SUBSCRIBED_AT),
        start_only: request.fields.contains(START_ONLY),
        retries_of: request.fields.get(RETRIES_OF).map(str::to_owned),
        skipped_queues: skipped_queues(request),
        attempt: attempt(header.order == Some(true), header.attempt)?,
        waits: remaining_wait(header.poll_time, header.born_time, now_ms),
        ..limited.with_filter(filters, header.expression_type, header.expression.unwrap_or_default())?
    })
}

impl RemotingForm for PopRequest {
    type Response = PopResponse;

    /// Leaves out the wait, because a leader responds at once.
    fn encode(&self) -> RemotingCommand {
        let header = PopMessageHeader {
            consumer_group: &self.group,
            topic: &self.topic,
            queue: queue_id(self),
            max_messages: i32::try_from(self.messages_max).unwrap_or(i32::MAX),
            invisible_time: self.invisible_ms,
            poll_time: None,
            born_time: None,
            init_mode: self.from_first.then_some(INIT_MODE_MIN),
            expression_type: self.expression_type.as_deref(),
            expression: Some(&self.expression),
            order: Some(self.attempt.is_some()),
            attempt: self.attempt.as_deref(),
        };
        let mut request = RemotingCommand::request(codes::POP_MESSAGE);
        header.encode(&mut request.fields);
        request.fields.push_some(SUBSCRIBED_AT, self.subscribed_ms);
        request.fields.push_some(START_ONLY, self.start_only.then_some(true));
        request.fields.push_some(RETRIES_OF, self.retries_of.as_deref());
        with_skipped_queues(request, self)
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<PopResponse, Failure> {
        decode_response(response)
    }
}

pub(super) fn decode_response(response: RemotingCommand) -> Result<PopResponse, Failure> {
    if response.code == response::PULL_NOT_FOUND {
        return Ok(PopResponse::Empty);
    }
    let response = successful(response)?;
    let header = PopMessageResponse::decode(&response.fields).map_err(malformed_response)?;
    let text = |text: Option<&str>| text.unwrap_or_default().to_owned();
    Ok(PopResponse::Popped(Popped {
        pop_time: header.pop_time,
        invisible_ms: header.invisible_time,
        is_ordered: header.revive_queue == REVIVE_QUEUE_ORDERED,
        rest: header.rest,
        offsets: PopOffsetInfo {
            start_offsets: text(header.start_offsets),
            message_offsets: text(header.message_offsets),
            order_counts: text(header.order_counts),
        },
        body: response.body,
    }))
}

pub fn encode_response(envelope: Envelope, response: PopResponse) -> RemotingCommand {
    let empty = |code, remark| with_header(envelope.response(code), &EMPTY_HEADER).with_remark(remark);
    let popped = match response {
        PopResponse::Popped(popped) => popped,
        PopResponse::Empty => return empty(response::PULL_NOT_FOUND, "no message to pop"),
        PopResponse::TimedOut => return empty(response::POLLING_TIMEOUT, "no message to pop"),
        PopResponse::PollingFull => return empty(response::POLLING_FULL, "polling full"),
    };
    let header = PopMessageResponse {
        pop_time: popped.pop_time,
        invisible_time: popped.invisible_ms,
        revive_queue: revive_queue(popped.is_ordered),
        rest: popped.rest,
        start_offsets: Some(&popped.offsets.start_offsets),
        message_offsets: Some(&popped.offsets.message_offsets),
        order_counts: popped.is_ordered.then_some(popped.offsets.order_counts.as_str()),
    };
    found(envelope, &header, popped.body)
}

/// Returns the part of a receipt handle that marks an ordered pop.
pub fn revive_queue(is_ordered: bool) -> i32 {
    if is_ordered { REVIVE_QUEUE_ORDERED } else { REVIVE_QUEUE }
}

/// Decodes PEEK_MESSAGE or POLLING_INFO.
pub fn decode_peek(request: &RemotingCommand) -> Result<PopRequest, Failure> {
    let header = PeekMessageHeader::decode(&request.fields)?;
    Ok(PopRequest {
        messages_max: check_max_messages(header.max_messages.unwrap_or(1))?,
        ..PopRequest::any(header.consumer_group, header.topic, header.queue)?
    })
}

/// Builds the response to a peek that found messages.
pub fn encode_peeked(envelope: Envelope, now_ms: i64, rest: i64, body: Bytes) -> RemotingCommand {
    let header = PopMessageResponse {
        pop_time: now_ms,
        rest,
        ..EMPTY_HEADER
    };
    found(envelope, &header, body)
}

/// Decodes a notification that was received at `now_ms`.
pub fn decode_notification(request: &RemotingCommand, now_ms: i64) -> Result<PopRequest, Failure> {
    let header = NotificationHeader::decode(&request.fields)?;
    Ok(PopRequest {
        skipped_queues: skipped_queues(request),
        attempt: attempt(header.order == Some(true), header.attempt)?,
        waits: remaining_wait(header.poll_time, header.born_time, now_ms),
        ..PopRequest::any(header.consumer_group, header.topic, header.queue)?
    })
}

impl RemotingForm for Notification<'_> {
    type Response = bool;

    fn encode(&self) -> RemotingCommand {
        let header = NotificationHeader {
            consumer_group: &self.pop.group,
            topic: &self.pop.topic,
            queue: queue_id(self.pop),
            poll_time: i64::try_from(self.timeout.as_millis()).ok(),
            born_time: None,
            order: Some(self.pop.attempt.is_some()),
            attempt: self.pop.attempt.as_deref(),
        };
        let mut request = RemotingCommand::request(codes::NOTIFICATION);
        header.encode(&mut request.fields);
        with_skipped_queues(request, self.pop)
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<bool, Failure> {
        let header = NotificationResponse::decode(&successful(response)?.fields);
        Ok(header.map_err(malformed_response)?.has_message)
    }
}

pub fn encode_notification(envelope: Envelope, header: NotificationResponse) -> RemotingCommand {
    let mut response = envelope.response(response::SUCCESS);
    header.encode(&mut response.fields);
    response
}

fn found(envelope: Envelope, header: &PopMessageResponse<'_>, body: Bytes) -> RemotingCommand {
    let response = with_header(envelope.response(response::SUCCESS), header);
    response.with_remark("FOUND").with_body(body)
}

fn with_header(mut response: RemotingCommand, header: &PopMessageResponse<'_>) -> RemotingCommand {
    header.encode(&mut response.fields);
    response
}

fn queue_id(pop: &PopRequest) -> i32 {
    pop.queue.and_then(|queue| i32::try_from(queue).ok()).unwrap_or(-1)
}

fn skipped_queues(request: &RemotingCommand) -> Vec<u32> {
    let numbers = request.fields.get(SKIPPED_QUEUES).unwrap_or_default().split(',');
    numbers.filter_map(|number| number.parse().ok()).collect()
}

fn with_skipped_queues(mut request: RemotingCommand, pop: &PopRequest) -> RemotingCommand {
    if !pop.skipped_queues.is_empty() {
        let numbers: Vec<String> = pop.skipped_queues.iter().map(u32::to_string).collect();
        request.fields.set(SKIPPED_QUEUES, numbers.join(","));
    }
    request
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use flotilla_api::remoting::codes::{request as codes, response};

    use super::*;

    #[test]
    fn pop_and_its_response_round_trip() {
        let filters = CompiledFilters::default();
        let plain = PopRequest::any("G", "T", -1).unwrap();
        let limited = PopRequest::any("G", "T", 3).unwrap().with_limits(7, 9).unwrap();
        let full = PopRequest {
            from_first: false,
            attempt: Some("A".to_owned()),
            subscribed_ms: Some(5),
            start_only: true,
            retries_of: Some("R".to_owned()),
            skipped_queues: vec![1, 2],
            ..limited.with_filter(&filters, Some("SQL92"), "a > 1").unwrap()
        };
        for pop in [plain, full] {
            assert_eq!(decode(&pop.encode(), &filters, 0), Ok(pop));
        }
        let popped = Popped {
            pop_time: 1,
            invisible_ms: 2,
            is_ordered: true,
            rest: 3,
            offsets: PopOffsetInfo {
                start_offsets: "s".to_owned(),
                message_offsets: "m".to_owned(),
                order_counts: "o".to_owned(),
            },
            body: Bytes::from_static(b"body"),
        };
        for response in [PopResponse::Empty, PopResponse::Popped(popped)] {
            let encoded = encode_response(Envelope::of(codes::POP_MESSAGE), response.clone());
            assert_eq!(decode_response(encoded), Ok(response));
        }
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
            decode(&request, &CompiledFilters::default(), 0).map_err(|failure| failure.code_and_remark().0)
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
