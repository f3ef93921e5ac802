//! Splits batches with more messages than one log entry holds, and stores them in parts.
//!
//! The parts are pipelined to the queue, so their messages stay in order; messages of other producers may be
//! interleaved. All messages are validated before any is stored.

use std::sync::Arc;

use flotilla_api::batch;
use flotilla_cluster_view::new_message::{NewMessage, Produced};
use flotilla_cluster_view::{Broker, Origin};
use flotilla_controller::topic::SendLimits;
use flotilla_errors::{Failure, all_or_unknown};
use flotilla_leader_requests::leader::send_check::{MessageLimits, illegal};
use flotilla_leader_requests::leader::send_frames;
use futures_util::{StreamExt, stream};

use super::send_queue;

/// Parts in flight at a time.
const PARTS_IN_FLIGHT_MAX: usize = 16;

/// Returns whether a send is a batch that may have to be split.
pub fn needs_parts(message: &NewMessage<'_>) -> bool {
    message.is_batch && batch::may_need_parts(message.body.len())
}

/// Stores a batch in parts at the owner of its queue, and returns a single response.
pub async fn store_in_parts(
    broker: &Arc<Broker>,
    mut message: NewMessage<'_>,
    origin: &Origin,
) -> Result<Produced, Failure> {
    MessageLimits::for_producer(broker, message.producer_group()).check_batch(message.topic, message.body)?;
    let parts = batch::parts(message.body).map_err(|error| illegal(error.to_string()))?;
    if parts.len() > 1 {
        for part in &parts {
            let records = batch::split(part).map_err(|error| illegal(error.to_string()))?;
            send_frames::check_batch(broker, &message, &records)?;
        }
    }
    let rules = broker.directory.send_rules(message.topic);
    let has_limits = rules.is_some_and(|(_, limits)| limits != SendLimits::default());
    let mut outcomes = Vec::with_capacity(parts.len());
    if let Some(body) = parts.first().filter(|_| message.queue.is_none() || has_limits) {
        // The first part determines the queue and whether the topic's limits admit the batch.
        let first = send_queue::store(broker, NewMessage { body, ..message }, origin).await?;
        (message.queue, message.is_continuation) = (Some(first.queue), true);
        outcomes.push(Ok(first));
    }
    let mut rest = Vec::new();
    for body in &parts[outcomes.len()..] {
        rest.push(send_queue::store(broker, NewMessage { body, ..message }, origin));
    }
    // The parts stay in order, because each takes its ticket when it starts.
    let mut rest = stream::iter(rest).buffered(PARTS_IN_FLIGHT_MAX);
    while let Some(outcome) = rest.next().await {
        outcomes.push(outcome);
    }
    merge(outcomes)
}

/// Merges the outcomes of all parts: the queue offset of the first, and the positions of all messages.
fn merge(outcomes: Vec<Result<Produced, Failure>>) -> Result<Produced, Failure> {
    let mut parts = all_or_unknown(outcomes, "parts of the batch were stored")?.into_iter();
    let mut first = parts.next().ok_or_else(|| illegal("the batch is empty"))?;
    for Produced { stored, .. } in parts {
        first.stored.later_positions.push(stored.position);
        first.stored.later_positions.extend(stored.later_positions);
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use flotilla_cluster_view::new_message::{MessageSource, NewMessage, Produced};
    use flotilla_cluster_view::sends::Stored;

    use super::*;

    fn part(positions: &[i64]) -> Result<Produced, Failure> {
        let stored = Stored {
            position: positions[0],
            later_positions: positions[1..].to_vec(),
            queue_offset: positions[0],
            ..Stored::default()
        };
        Ok(Produced { queue: 3, stored })
    }

    #[test]
    fn part_responses_merge_into_one_batch_response() {
        assert_eq!(merge(vec![part(&[1, 2]), part(&[5, 6])]), part(&[1, 2, 5, 6]));
        let refused = Failure::Busy("full".to_owned());
        assert_eq!(
            merge(vec![Err(refused.clone()), Err(refused.clone())]),
            Err(refused.clone())
        );
        // The second is that of a part that may have reached a link's source.
        for unknown in [Failure::Unknown(String::new()), Failure::final_unknown("")] {
            assert_eq!(merge(vec![Err(refused.clone()), Err(unknown.clone())]), Err(unknown));
        }
        for half in [vec![part(&[1]), Err(refused.clone())], vec![Err(refused), part(&[1])]] {
            assert!(merge(half).unwrap_err().is_unknown());
        }
    }

    #[test]
    fn only_large_batches_need_parts() {
        let send = |is_batch, bytes: usize| {
            let body = vec![0; bytes].into();
            needs_parts(&NewMessage {
                is_batch,
                ..NewMessage::new(MessageSource::Producer("P"), "T", "", &body, 0)
            })
        };
        assert!(send(true, 1 << 20) && !send(true, 1_000) && !send(false, 1 << 20));
    }
}
