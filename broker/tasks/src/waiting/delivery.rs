//! Delivers due messages to queues that are open in this Raft group: one command for each, many in an entry.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use flotilla_cluster_view::Broker;
use flotilla_leader_requests::leader::relay::frame;
use flotilla_process::runner::{Next, Outcome};
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::EntryReader;
use flotilla_state::{FrameHead, Refusal, Reply};
use flotilla_store::machine::DueMessage;
use tracing::warn;

use super::prefetch::PrefetchCache;
use super::{BACKOFF, next_at, rendering};

/// Maximum messages in one entry.
const MESSAGES_MAX: usize = 2_000;
/// Maximum bytes in one entry; the last message may exceed it.
const BYTES_MAX: usize = 1024 * 1024;

/// Delivers one log entry's worth of due messages.
pub(super) async fn round(broker: &Broker, replica: &Replica, prefetched: &PrefetchCache) -> Outcome {
    // A message that is delivered too early cannot be taken back.
    if !broker.clock.is_settled() {
        return Ok(BACKOFF);
    }
    let now = broker.clock.now_ms();
    let due = replica.state.due_here(now, MESSAGES_MAX);
    prefetched.evict_before(due.now.first().map_or(now, |first| first.waiting.message.due_ms));
    if due.now.is_empty() {
        return Ok(next_at(due.next_ms, replica.clock.now_ms()));
    }
    let room = replica.waiting_space.lock().delivery_room();
    if room == 0 {
        return Ok(Next::WHEN_WOKEN);
    }
    let (delivered, frames): (Vec<&DueMessage>, Vec<Bytes>) =
        frames(replica, prefetched, &due.now, room.min(BYTES_MAX))
            .await
            .into_iter()
            .unzip();
    if frames.is_empty() {
        return Err("failed to read any of the due messages".into());
    }
    replica.waiting_space.lock().spend(frames.iter().map(Bytes::len).sum());
    // A queue's messages in one entry get the store time of the first, and that of an earlier send may precede their
    // due time.
    let proposed = replica.group.propose_first(frames).await;
    let proposed = proposed.context("failed to log due messages")?;
    let mut outcome = Ok(Next::NOW);
    for (due, reply) in delivered.iter().zip(proposed.replies) {
        match reply {
            Reply::Appended { store_time, .. } => observe_lateness(broker, due.waiting.message.due_ms, store_time),
            // The message was recalled, or its queue is moving.
            Reply::Refused(Refusal::NotWaiting | Refusal::Moved(_) | Refusal::StaleGeneration) => {}
            reply => {
                let reason = match reply {
                    Reply::Refused(refusal) => refusal.to_string(),
                    other => format!("unexpected reply {other:?}"),
                };
                warn!(group = replica.name, topic = %due.waiting.topic, reason, "failed to deliver waiting message; retrying");
                outcome = Err(reason.into());
            }
        }
    }
    outcome
}

pub(super) fn observe_lateness(broker: &Broker, due_ms: i64, store_time: i64) {
    let late = Duration::from_millis(u64::try_from(store_time - due_ms).unwrap_or(0));
    broker.metrics.waiting_late_seconds.observe(late.as_secs_f64());
}

/// Builds frames for as many of `due` as fit into `bytes_max`, in order. Skips unreadable messages, so that they block no
/// others.
async fn frames<'a>(
    replica: &Replica,
    prefetched: &PrefetchCache,
    due: &'a [DueMessage],
    bytes_max: usize,
) -> Vec<(&'a DueMessage, Bytes)> {
    let mut reader = EntryReader::new(replica);
    let (mut frames, mut bytes) = (Vec::with_capacity(due.len()), 0);
    let store_time = replica.clock.now_ms();
    for due in due {
        if bytes >= bytes_max {
            break;
        }
        let message = match prefetched.take(&due.waiting, store_time) {
            Some(message) => Ok(message),
            None => rendering::for_delivery(replica, &mut reader, &due.waiting).await,
        };
        let head = FrameHead::Deliver { id: due.waiting.id };
        match message.and_then(|message| frame(&head, &message, due.generation, store_time)) {
            Ok(frame) => {
                bytes += frame.len();
                frames.push((due, frame));
            }
            Err(error) => warn!(group = replica.name, topic = %due.waiting.topic, %error, "failed to read due message"),
        }
    }
    frames
}
