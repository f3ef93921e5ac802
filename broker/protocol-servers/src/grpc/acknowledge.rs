//! Handles AckMessage, ChangeInvisibleDuration and ForwardMessageToDeadLetterQueue.
//!
//! A receipt handle identifies where its message is stored, so it is valid on every node while the message is in
//! flight.

use std::sync::Arc;

use flotilla_api::grpc::{
    AckMessageEntry, AckMessageRequest, AckMessageResponse, AckMessageResultEntry, ChangeInvisibleDurationRequest,
    ChangeInvisibleDurationResponse, Code, ForwardMessageToDeadLetterQueueRequest,
    ForwardMessageToDeadLetterQueueResponse,
};
use flotilla_api::limits::INVISIBLE_MILLIS_MAX;
use flotilla_api::remoting::pop_handle::PopHandle;
use flotilla_cluster_view::Origin;
use flotilla_conversions::retry_policy::delays;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::pop::dead_letter_now;
use flotilla_leader_requests::remoting::pop::revive_queue;
use flotilla_leader_requests::requests::ack::{ChangedHandle, InvisibleChange, parse_handle};
use flotilla_request_handlers::pop::{self, PoppedMessage};
use flotilla_state::PopAck;
use futures_util::future::join_all;
use tracing::debug;

use super::error::{GrpcError, combined_status, ok};
use super::names::millis;
use super::{CallContext, GrpcServer, backoff, names};

/// Maximum entries per call. No client has this many unacknowledged messages.
const ENTRIES_MAX: usize = 4_096;
/// How long a message stays invisible while it is moved to the dead-letter queue.
const DEAD_LETTER_INVISIBLE_MS: i64 = 60_000;

/// Handles AckMessage.
pub(super) async fn acknowledge(
    call: CallContext,
    request: AckMessageRequest,
) -> Result<AckMessageResponse, GrpcError> {
    let topic = names::topic(request.topic)?;
    let group = names::group(request.group)?;
    if request.entries.len() > ENTRIES_MAX {
        return Err(GrpcError::new(
            Code::BadRequest,
            format!("more than {ENTRIES_MAX} entries"),
        ));
    }
    let entries = request.entries.into_iter().map(|entry| async {
        let outcome = acknowledge_one(&call.server, &group, &topic, &entry).await;
        AckMessageResultEntry {
            status: Some(outcome.map_or_else(|error| error.status(&call.caller), |()| ok())),
            message_id: entry.message_id,
            receipt_handle: entry.receipt_handle,
        }
    });
    let entries = join_all(entries).await;
    let status = combined_status(entries.iter().map(|entry| &entry.status));
    Ok(AckMessageResponse {
        status: Some(status.ok_or_else(|| GrpcError::new(Code::BadRequest, "the request has no entries"))?),
        entries,
    })
}

async fn acknowledge_one(
    server: &GrpcServer,
    group: &str,
    topic: &str,
    entry: &AckMessageEntry,
) -> Result<(), GrpcError> {
    let (handle, offset) = parse_unexpired(&entry.receipt_handle, server.broker.clock.now_ms())?;
    let ack = ack_of(group, topic, &entry.receipt_handle, handle, offset);
    pop::acknowledge(&server.broker, ack.clone()).await?;
    server.unacked.forget(&ack);
    Ok(())
}

/// Parses a receipt handle and its message's queue offset, without checking for expiry.
fn parse(text: &str) -> Result<(PopHandle, i64), GrpcError> {
    let handle = PopHandle::parse(text).ok();
    let handle = handle.and_then(|handle| Some((handle, handle.offset?)));
    handle.ok_or_else(|| {
        GrpcError::new(
            Code::InvalidReceiptHandle,
            "the receipt handle was not issued by this cluster",
        )
    })
}

/// Identifies the message of a receipt handle, which a client presents as `text` under its own group and topic.
fn ack_of(group: &str, topic: &str, text: &str, handle: PopHandle, offset: i64) -> PopAck {
    PopAck {
        group: pop::group_of_handle(text, group),
        topic: pop::topic_of_handle(text, group, topic),
        queue: handle.queue,
        pop_time: handle.pop_time,
        offsets: vec![offset],
    }
}

/// Returns whether a handle has expired, after which its message may go to other consumers.
fn is_expired(handle: PopHandle, now_ms: i64) -> bool {
    handle.pop_time.saturating_add(handle.invisible_time) < now_ms
}

/// Like [`parse`], but rejects an expired handle.
fn parse_unexpired(text: &str, now_ms: i64) -> Result<(PopHandle, i64), GrpcError> {
    let (handle, offset) = parse(text)?;
    if is_expired(handle, now_ms) {
        return Err(GrpcError::new(
            Code::InvalidReceiptHandle,
            "the receipt handle has expired",
        ));
    }
    Ok((handle, offset))
}

/// Handles ForwardMessageToDeadLetterQueue, with which an ordered consumer gives up on a message.
///
/// A used or expired handle gets OK, because Python and Node.js clients retry until they receive that. Nothing is lost:
/// the message is already in the dead-letter queue, or is redelivered.
pub(super) async fn forward_to_dead_letter_queue(
    call: CallContext,
    request: ForwardMessageToDeadLetterQueueRequest,
) -> Result<ForwardMessageToDeadLetterQueueResponse, GrpcError> {
    let topic = names::topic(request.topic)?;
    let group = names::group(request.group)?;
    let (handle, offset) = parse(&request.receipt_handle)?;
    if is_expired(handle, call.server.broker.clock.now_ms()) {
        return Ok(ForwardMessageToDeadLetterQueueResponse { status: Some(ok()) });
    }
    let given_up = ack_of(&group, &topic, &request.receipt_handle, handle, offset);
    // Runs to completion even if the client cancels, because stopping halfway would leave a duplicate.
    let task = tokio::spawn(async move { claim_and_dead_letter(&call, given_up, &request.receipt_handle).await });
    task.await.unwrap_or_else(|_| {
        Err(Failure::Unknown("moving the message to the dead-letter queue did not complete".to_owned()).into())
    })?;
    Ok(ForwardMessageToDeadLetterQueueResponse { status: Some(ok()) })
}

/// Moves a message in flight to the dead-letter queue. Invalidates its handle first, so that a repeated call does
/// nothing.
async fn claim_and_dead_letter(call: &CallContext, given_up: PopAck, receipt_handle: &str) -> Result<(), GrpcError> {
    let server = &call.server;
    let (location, origin) = (MessageLocation::of(&given_up), call.origin());
    let claim = match set_invisible_time(server, location, receipt_handle, DEAD_LETTER_INVISIBLE_MS, &origin).await {
        Err(error) if error.code == Code::InvalidReceiptHandle => return Ok(()),
        claim => claim?,
    };
    server.unacked.forget(&given_up);
    let (claim, _) = parse_unexpired(&claim, server.broker.clock.now_ms())?;
    let claimed = PopAck {
        pop_time: claim.pop_time,
        ..given_up.clone()
    };
    Ok(dead_letter_now(&server.broker, &claimed).await?)
}

/// Handles ChangeInvisibleDuration, which clients also use to return a message.
pub(super) async fn change_invisible_duration(
    call: CallContext,
    request: ChangeInvisibleDurationRequest,
) -> Result<ChangeInvisibleDurationResponse, GrpcError> {
    let topic = names::topic(request.topic)?;
    let group = names::group(request.group)?;
    let invisible_ms = request.invisible_duration.map_or(Some(0), millis);
    let invisible_ms = invisible_ms.filter(|ms| (0..=INVISIBLE_MILLIS_MAX).contains(ms));
    let text = "the invisible duration must be between 0 and 12 hours";
    let invisible_ms = invisible_ms.ok_or_else(|| GrpcError::new(Code::IllegalInvisibleTime, text))?;
    let (handle, offset) = parse_unexpired(&request.receipt_handle, call.server.broker.clock.now_ms())?;
    let returned = ack_of(&group, &topic, &request.receipt_handle, handle, offset);
    let invisible_ms = nodejs_retry_delay_ms(&call, &returned).unwrap_or(invisible_ms);
    let location = MessageLocation {
        suspends: request.suspend == Some(true),
        ..MessageLocation::of(&returned)
    };
    let receipt_handle = set_invisible_time(
        &call.server,
        location,
        &request.receipt_handle,
        invisible_ms,
        &call.origin(),
    )
    .await?;
    // The client has set the redelivery time, so stop renewing the message.
    call.server.unacked.forget(&returned);
    Ok(ChangeInvisibleDurationResponse {
        status: Some(ok()),
        receipt_handle,
    })
}

/// Returns the consumer group's retry delay if a Node.js push consumer is returning this message. That client can only
/// approximate a list of delays.
fn nodejs_retry_delay_ms(call: &CallContext, returned: &PopAck) -> Option<i64> {
    if !call.caller.is_nodejs {
        return None;
    }
    let retries = call.server.unacked.retries_of(returned)?;
    let (consumer_group, _) = flotilla_state::light::split(&returned.group);
    let config = call.server.broker.directory.subscription_group(consumer_group);
    let policy = config.as_ref().and_then(|config| config.retry_policy.as_deref());
    backoff::delay_ms(&delays(policy), retries)
}

/// Identifies a message in flight.
#[derive(Clone, Copy, Debug)]
struct MessageLocation<'a> {
    group: &'a str,
    topic: &'a str,
    queue: u32,
    offset: i64,
    /// The message's last delivery does not count as an attempt.
    suspends: bool,
}

impl<'a> MessageLocation<'a> {
    fn of(ack: &'a PopAck) -> Self {
        Self {
            group: &ack.group,
            topic: &ack.topic,
            queue: ack.queue,
            offset: ack.offsets.first().copied().unwrap_or_default(),
            suspends: false,
        }
    }
}

/// Makes a message visible again after `invisible_ms`, and returns its new handle.
async fn set_invisible_time(
    server: &GrpcServer,
    location: MessageLocation<'_>,
    handle: &str,
    invisible_ms: i64,
    origin: &Origin,
) -> Result<String, GrpcError> {
    let (handle, queue) = parse_handle(handle, location.queue.cast_signed(), location.offset)?;
    let change = InvisibleChange {
        group: location.group.to_owned(),
        topic: location.topic.to_owned(),
        queue,
        offset: location.offset,
        pop_time: handle.pop_time,
        is_ordered: handle.ordered,
        invisible_ms,
        keeps_handle: false,
        suspends: location.suspends,
    };
    let ChangedHandle { pop_time, invisible_ms } = pop::change(&server.broker, &change, origin).await?;
    let (offset, revive) = (location.offset, revive_queue(handle.ordered));
    let broker_name = server.broker.queue_name();
    let broker_name = pop::handle_source(location.group, location.topic, &broker_name);
    Ok(format!(
        "{offset} {pop_time} {invisible_ms} {revive} 0 {broker_name} {queue} {offset}"
    ))
}

/// Whether a delivery that was not acknowledged counts towards the retry limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    /// The message may be the reason why the delivery failed.
    Charged,
    /// The client never got the message, or shut down gracefully.
    Free,
}

/// Schedules the redelivery of a message that no client is processing. Returns false if its Raft group does not
/// respond.
pub(super) async fn schedule_redelivery(
    server: Arc<GrpcServer>,
    received: PoppedMessage,
    after_ms: i64,
    attempt: Attempt,
) -> bool {
    let place = MessageLocation {
        suspends: attempt == Attempt::Free,
        ..MessageLocation::of(&received.ack)
    };
    let handle = received.handle("-", received.invisible_ms);
    let changed = set_invisible_time(&server, place, &handle, after_ms, &Origin::local(&server.broker)).await;
    if let Err(fault) = &changed {
        debug!(
            ?place,
            ?fault,
            "failed to schedule early redelivery; the message returns when its invisible time expires"
        );
    }
    changed.map_or_else(|error| error.code == Code::InvalidReceiptHandle, |_| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_or_malformed_receipt_handle_is_rejected() {
        let text = "5 1700 60000 0 0 c 2 5";
        let read = |text: &str, now_ms| {
            let read = parse_unexpired(text, now_ms).map(|(handle, offset)| (handle.queue, offset));
            read.map_err(|error| error.code)
        };
        assert_eq!(read(text, 61_700), Ok((2, 5)));
        for (text, now_ms) in [(text, 61_701), ("", 0), ("5 1700 60000 0 0 c 2", 0), ("forged", 0)] {
            assert_eq!(read(text, now_ms), Err(Code::InvalidReceiptHandle), "{text}");
        }
    }
}
