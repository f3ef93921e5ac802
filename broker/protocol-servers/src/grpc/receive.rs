//! Handles ReceiveMessage as a pop that long-polls for as long as the client waits.

use std::time::Duration;

use flotilla_api::grpc::{self, Code, ReceiveMessageRequest};
use flotilla_api::limits::{INVISIBLE_MILLIS_MAX, POP_MESSAGES_MAX};
use flotilla_controller::features::Feature;
use flotilla_request_handlers::pop::{self, ReceiveOptions};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::delivery::Delivery;
use super::error::GrpcError;
use super::known_clients::DEFAULT_REQUEST_TIMEOUT;
use super::names::{self, millis};
use super::renewal::{self, RENEWAL_MS};
use super::settings::POLLING_MS_MAX;
use super::unacked::Holder;
use super::{CallContext, filter, lite, namespaces, presence};

/// Minimum invisible time that a consumer may request.
const INVISIBLE_MS_MIN: i64 = 10_000;
/// The invisible time while the feature level does not allow renewal.
const UNRENEWED_MS: i64 = 15 * 60_000;
/// A deadline below this is too short for long polling.
const DEADLINE_MIN: Duration = Duration::from_secs(5);
/// How often a client with too many unacknowledged messages checks whether it may receive more.
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time reserved for the response to reach the client.
const RESPONSE_MARGIN: Duration = Duration::from_millis(200);

/// Handles ReceiveMessage. A pop that has begun runs to its end even if the call is cancelled, so that its [`Delivery`]
/// returns the messages without charging them an attempt.
pub(super) async fn receive(call: CallContext, request: ReceiveMessageRequest) -> Result<Delivery, GrpcError> {
    let cancelled = CancellationToken::new();
    let _cancels = cancelled.clone().drop_guard();
    let received = tokio::spawn(receive_unless(call, request, cancelled)).await;
    received.unwrap_or_else(|error| {
        Err(GrpcError::new(
            Code::InternalServerError,
            format!("the receive failed: {error}"),
        ))
    })
}

async fn receive_unless(
    call: CallContext,
    request: ReceiveMessageRequest,
    cancelled: CancellationToken,
) -> Result<Delivery, GrpcError> {
    let broker = &call.server.broker;
    let client = call.server.known_clients.get(&call.caller.client_id);
    let request_timeout = client
        .as_ref()
        .map_or(DEFAULT_REQUEST_TIMEOUT, |client| client.request_timeout);
    let requested = request.long_polling_timeout.and_then(millis);
    let requested = requested.map(|ms| Duration::from_millis(ms.unsigned_abs()));
    let wait = poll_duration(requested, call.caller.time_left(), request_timeout)?;
    let namespace = namespaces::added_to_queue(request.message_queue.as_ref());
    let topic = names::topic(request.message_queue.and_then(|queue| queue.topic))?;
    let group = names::group(request.group)?;
    let renews = request.auto_renew && broker.directory.allows(Feature::KeptHandles);
    let invisible_ms = match request.auto_renew {
        true if renews => RENEWAL_MS,
        true => UNRENEWED_MS,
        false => requested_invisible_ms(request.invisible_duration)?,
    };
    let (expression_type, expression) = filter::expression(request.filter_expression.as_ref());
    let config = broker.directory.subscription_group(&group);
    let ordered = config.is_some_and(|config| config.consume_message_orderly);
    let light_source = lite::source(&call, &group, &topic).await?;
    let wanted = ReceiveOptions {
        group: &group,
        topic: &topic,
        max: request.batch_size.clamp(1, POP_MESSAGES_MAX as i32),
        invisible_ms,
        until: Instant::now() + wait,
        from_first: false,
        subscribed_ms: client.and_then(|client| presence::subscribed_ms(&client, &group, &topic)),
        expression_type,
        expression,
        attempt: ordered.then(|| request.attempt_id.as_deref().unwrap_or_default()),
        // Only push consumers ask for renewal.
        is_pipelined: request.auto_renew,
    };
    // A repeated attempt id means that the earlier response was lost, so release its messages.
    if let Some(attempt) = request
        .attempt_id
        .as_deref()
        .filter(|attempt| !attempt.is_empty() && (!ordered || light_source.is_some()))
    {
        renewal::release_attempt(&call.server, &call.caller.client_id, attempt).await;
    }
    while renews && call.server.unacked.is_full_for(&call.caller.client_id) {
        if wanted.until < Instant::now() + CAPACITY_POLL_INTERVAL || cancelled.is_cancelled() {
            let text = "push consumers on this node have too many unacknowledged messages";
            return Err(GrpcError::new(Code::MessageNotFound, text));
        }
        tokio::time::sleep(CAPACITY_POLL_INTERVAL).await;
    }
    let origin = call.origin();
    let received = match light_source {
        Some(source) => {
            // Unless its group is ordered, a push consumer processes the messages of a response concurrently.
            let is_concurrent = request.auto_renew && !ordered;
            let per_name_max = if is_concurrent { 1 } else { POP_MESSAGES_MAX };
            let received = pop::receive_light(broker, wanted, source, per_name_max, &origin, cancelled.cancelled());
            Box::pin(received).await?
        }
        None => pop::receive(broker, wanted, &origin, cancelled.cancelled()).await?,
    };
    if received.is_empty() {
        return Err(GrpcError::new(Code::MessageNotFound, "no new message"));
    }
    let holder = renews.then(|| Holder {
        client_id: call.caller.client_id.as_str().into(),
        attempt: request.attempt_id.as_deref().unwrap_or_default().into(),
    });
    Ok(Delivery::new(call.server, &call.active, received, holder, namespace))
}

/// Validates the requested invisible time and returns it in milliseconds. Errors start with the official proxy's text,
/// which applications match on.
fn requested_invisible_ms(requested: Option<grpc::Duration>) -> Result<i64, GrpcError> {
    let requested = requested.filter(|requested| requested.seconds > 0);
    let text = match requested.map_or(Some(0), millis) {
        Some(ms) if ms < INVISIBLE_MS_MIN => format!("the invisibleTime is too small. min is {INVISIBLE_MS_MIN} ms"),
        Some(ms) if ms <= INVISIBLE_MILLIS_MAX => return Ok(ms),
        _ => format!("the invisibleTime is too large. max is {INVISIBLE_MILLIS_MAX} ms"),
    };
    Err(GrpcError::new(Code::IllegalInvisibleTime, text))
}

/// Returns how long to wait for a message: as long as requested, but ending shortly before the client's deadline.
fn poll_duration(
    requested: Option<Duration>,
    time_left: Option<Duration>,
    request_timeout: Duration,
) -> Result<Duration, GrpcError> {
    let longest = Duration::from_millis(POLLING_MS_MAX);
    let requested = requested.or_else(|| Some(time_left?.saturating_sub(request_timeout / 2)));
    let requested = requested.unwrap_or(longest).min(longest);
    let Some(time_left) = time_left else {
        return Ok(requested);
    };
    if time_left < requested && time_left < DEADLINE_MIN {
        let text = "the deadline of the call is too short to wait for messages";
        return Err(GrpcError::new(Code::IllegalPollingTime, text));
    }
    Ok(requested.min(time_left.saturating_sub(RESPONSE_MARGIN)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_invisible_duration_gets_the_official_proxy_error() {
        let refused = |text: &str| Err::<i64, _>(GrpcError::new(Code::IllegalInvisibleTime, text));
        let small = refused("the invisibleTime is too small. min is 10000 ms");
        let large = refused("the invisibleTime is too large. max is 43200000 ms");
        let ms = |ms: u64| requested_invisible_ms(Some(names::duration(ms)));
        let seconds = |seconds: i64| requested_invisible_ms(Some(grpc::Duration { seconds, nanos: 0 }));
        assert_eq!(ms(10_000), Ok(10_000));
        assert_eq!(ms(43_200_000), Ok(43_200_000));
        assert_eq!(ms(9_999), small);
        assert_eq!(seconds(-1), small);
        assert_eq!(requested_invisible_ms(None), small);
        assert_eq!(ms(43_200_001), large);
        assert_eq!(seconds(i64::MAX), large);
    }

    #[test]
    fn poll_duration_ends_before_the_client_deadline() {
        let ms = Duration::from_millis;
        let wait = |requested: Option<u64>, time_left: Option<u64>| {
            poll_duration(requested.map(ms), time_left.map(ms), ms(3_000)).map_err(|error| error.code)
        };
        assert_eq!(wait(Some(20_000), Some(23_000)), Ok(ms(20_000)), "push consumers");
        assert_eq!(
            wait(Some(40_000), Some(40_000)),
            Ok(ms(20_000)),
            "the first release for Rust"
        );
        assert_eq!(wait(None, Some(13_000)), Ok(ms(11_500)), "simple consumers in Go");
        assert_eq!(wait(Some(1_000), Some(4_000)), Ok(ms(1_000)));
        assert_eq!(wait(Some(10_000), Some(6_000)), Ok(ms(5_800)));
        assert_eq!(wait(Some(10_000), Some(4_000)), Err(Code::IllegalPollingTime));
        assert_eq!(wait(None, None), Ok(ms(20_000)));
    }
}
