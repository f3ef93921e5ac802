//! Splits batches with more messages than one log entry holds, and stores them in parts.
//!
//! The parts are pipelined to the queue, so their messages stay in order; messages of other producers may be
//! interleaved. All messages are validated before any is stored.

use std::sync::Arc;

use flotilla_api::batch;
use flotilla_api::limits::BATCH_MESSAGES_MAX;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::{SendFields, SendMessageHeader, SendMessageResponse};
use flotilla_base::error::Failure;
use flotilla_cluster::context::{Broker, Origin};
use flotilla_controller::topic::SendLimits;
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::send::BATCH_CONTINUATION;
use flotilla_service::leader::send_check::{MessageLimits, illegal};
use flotilla_service::leader::send_frames;
use futures_util::{StreamExt, stream};

use super::send_queue;

/// Parts in flight at a time.
const PARTS_IN_FLIGHT_MAX: usize = 16;

/// Returns whether a send is a batch that may have to be split.
pub fn needs_parts(request: &RemotingCommand) -> bool {
    batch::may_need_parts(request.body.len()) && SendFields::is_batch(request)
}

/// Stores a batch in parts at the owner of its queue, and returns a single response.
pub async fn store_in_parts(
    broker: &Arc<Broker>,
    request: RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = SendMessageHeader::decode(&request.fields, request.code != codes::SEND_MESSAGE)?;
    MessageLimits::for_producer(broker, header.producer_group).check_batch(header.topic, &request.body)?;
    let parts = batch::parts(&request.body).map_err(|error| illegal(error.to_string()))?;
    if parts.len() > 1 {
        for part in &parts {
            let records = batch::split(part).map_err(|error| illegal(error.to_string()))?;
            send_frames::check_batch(broker, &header, &records)?;
        }
    }
    let mut parts = parts.into_iter().map(|part| request.clone().with_body(part));
    let mut responses = Vec::new();
    let mut queue = header.queue;
    let has_limits = broker
        .directory
        .send_rules(header.topic)
        .is_some_and(|(_, limits)| limits != SendLimits::default());
    let first_alone = queue < 0 || has_limits || parts.len() == 1;
    if first_alone {
        // The first part determines the queue and whether the topic's limits admit the batch.
        let Some(first) = parts.next() else {
            return Err(illegal("the batch is empty"));
        };
        let response = store(broker, first, origin).await?;
        if response.code != response::SUCCESS || parts.len() == 0 {
            return Ok(response);
        }
        queue = SendMessageResponse::decode(&response.fields)?.queue;
        responses.push(Ok(response));
    }
    let fields = SendFields::of(request.code);
    let rest = parts.map(|mut part| {
        part.fields.set(fields.queue, i64::from(queue));
        if first_alone {
            part.fields.push(BATCH_CONTINUATION, "true");
        }
        store(broker, part, origin)
    });
    // The parts stay in order, because each takes its ticket when it starts.
    let mut rest = stream::iter(rest).buffered(PARTS_IN_FLIGHT_MAX);
    while let Some(response) = rest.next().await {
        responses.push(response);
    }
    merge_responses(responses)
}

/// Stores a send that fits into one Raft entry, in the queue that it names or else in a selected one.
pub(super) async fn store(
    broker: &Arc<Broker>,
    part: RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    match forward::named_queue(&broker.directory, &part) {
        Some(owned) => forward::to_owner(broker, owned, &part, origin, Idempotency::Deduplicated).await,
        None => send_queue::to_any_queue(broker, part, origin).await,
    }
}

/// Merges the responses of all parts: the queue offset of the first, and the ids of all messages.
fn merge_responses(responses: Vec<Result<RemotingCommand, Failure>>) -> Result<RemotingCommand, Failure> {
    let is_stored = |response: &Result<RemotingCommand, Failure>| {
        response
            .as_ref()
            .is_ok_and(|response| response.code == response::SUCCESS)
    };
    let stored = responses.iter().filter(|response| is_stored(response)).count();
    if stored < responses.len() && stored > 0 {
        let parts = responses.len();
        return Err(Failure::Unknown(format!(
            "{stored} of {parts} parts of the batch were stored (up to {BATCH_MESSAGES_MAX} messages each)"
        )));
    }
    // If one part's outcome is unknown, so is the whole batch's, regardless of the earlier parts.
    if let Some(unknown) = responses
        .iter()
        .find(|response| matches!(response, Err(Failure::Unknown(_))))
    {
        return unknown.clone();
    }
    let mut responses = responses.into_iter();
    let mut first = responses.next().unwrap_or_else(|| Err(illegal("the batch is empty")))?;
    if stored == 0 {
        return Ok(first);
    }
    let mut ids = first.fields.get(MESSAGE_ID).unwrap_or_default().to_owned();
    for response in responses {
        ids.push(',');
        ids.push_str(response?.fields.get(MESSAGE_ID).unwrap_or_default());
    }
    first.fields.set(MESSAGE_ID, ids);
    Ok(first)
}

const MESSAGE_ID: &str = "msgId";

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(code: i32, id: &str) -> Result<RemotingCommand, Failure> {
        let mut response = RemotingCommand::response(&RemotingCommand::request(codes::SEND_BATCH_MESSAGE), code);
        response.fields.push(MESSAGE_ID, id);
        Ok(response)
    }

    #[test]
    fn part_responses_merge_into_one_batch_response() {
        let ids = |responses| {
            merge_responses(responses).map(|response| response.fields.get(MESSAGE_ID).unwrap_or_default().to_owned())
        };
        assert_eq!(ids(vec![answer(0, "a,b"), answer(0, "c")]), Ok("a,b,c".to_owned()));
        let refused = Failure::Busy("full".to_owned());
        assert_eq!(
            ids(vec![Err(refused.clone()), Err(refused.clone())]),
            Err(refused.clone())
        );
        let unknown = Failure::Unknown(String::new());
        assert_eq!(ids(vec![Err(refused.clone()), Err(unknown.clone())]), Err(unknown));
        for half in [
            vec![answer(0, "a"), Err(refused.clone())],
            vec![Err(refused), answer(0, "a")],
        ] {
            assert!(matches!(merge_responses(half), Err(Failure::Unknown(_))));
        }
        assert_eq!(merge_responses(vec![answer(16, ""), answer(16, "")]).unwrap().code, 16);
    }

    #[test]
    fn only_large_batches_need_parts() {
        let send = |code, field: &str, bytes: usize| {
            let mut send = RemotingCommand::request(code).with_body(vec![0; bytes]);
            send.fields.push(field, "true");
            needs_parts(&send)
        };
        assert!(send(codes::SEND_BATCH_MESSAGE, "m", 1 << 20) && send(codes::SEND_MESSAGE, "batch", 1 << 20));
        assert!(!send(codes::SEND_BATCH_MESSAGE, "m", 1_000) && !send(codes::SEND_MESSAGE_V2, "k", 1 << 20));
    }
}
