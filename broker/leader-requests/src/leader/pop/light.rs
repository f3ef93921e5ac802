//! Pops from several light queues at once: an ordered pop for each scoped group, in one log entry.

use std::sync::Arc;

use flotilla_api::limits::PULL_BYTES_MAX;
use flotilla_cluster_view::Broker;
use flotilla_connected_clients::light::Candidates;
use flotilla_errors::Failure;
use flotilla_replica::Replica;
use flotilla_state::light;

use super::choose::{SelectionLimits, choose};
use super::deliver::{PopAttempt, propose_selections};
use crate::requests::pop::{PopRequest, Popped};

/// Maximum number of light queues with messages in flight in a Raft group, counted per consumer group. Each takes about
/// 2 KiB of memory.
pub const LIGHT_BATCHES_IN_FLIGHT_MAX: usize = 50_000;
/// The delay before a name is tried again after another pop held its lock, and after it could not be read.
const BUSY_DELAY_MS: i64 = 10;
const FAILED_DELAY_MS: i64 = 500;

/// Delivers messages of the candidates, at most `per_name_max` of each, and resolves those that it tried. `wanted` is an
/// ordered pop of the consumer group in a topic with this many queues. Returns `None` if nothing was delivered.
pub async fn deliver(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    wanted: &PopRequest,
    (queues, per_name_max): (u32, usize),
    candidates: &mut Candidates,
) -> Result<Option<Popped>, Failure> {
    let (turns, topic) = (&broker.clients.pop_turns, wanted.topic.as_str());
    let reading = broker.clients.response_budget.begin_read(None, || false).await?;
    // All messages of a response share one pop time.
    let now = broker.clock.now_ms();
    let (mut selections, mut selected, mut failed) = (Vec::new(), Vec::new(), None);
    let (mut messages, mut bytes) = (0, 0);
    for name in candidates.names() {
        if messages >= wanted.messages_max || bytes >= PULL_BYTES_MAX {
            break;
        }
        let queue = light::queue_of(&name, queues);
        let mut of_name = wanted.clone();
        of_name.group = light::scoped(&wanted.group, &name);
        let has_room = replica.state.with(|state| {
            state.pops.holders() < LIGHT_BATCHES_IN_FLIGHT_MAX || state.pops.get(&of_name.group, topic, queue).is_some()
        });
        if !has_room {
            candidates.resolve(&name, Some(now + FAILED_DELAY_MS));
            let reason = "too many light queues have unacknowledged messages; acknowledge them sooner";
            failed = Some(Failure::Busy(reason.to_owned()));
            continue;
        }
        let turn = match turns.try_lock(&of_name.group, topic, queue) {
            Some(turn) => turn,
            // Waiting is free of deadlocks only while this pop holds no other lock.
            None if selections.is_empty() => turns.lock(&of_name.group, topic, queue).await,
            None => {
                candidates.resolve(&name, Some(now + BUSY_DELAY_MS));
                continue;
            }
        };
        let limits = SelectionLimits {
            messages: per_name_max.min(wanted.messages_max - messages),
            bytes: PULL_BYTES_MAX - bytes,
        };
        match choose(broker, replica, &of_name, queue, Some(turn), now, limits).await {
            Ok(Some(selection)) if selection.has_commands() => {
                messages += selection.delivered.len();
                bytes += selection.body.len();
                selections.push(selection);
                selected.push(name);
            }
            Ok(_) => candidates.resolve(&name, Some(now + FAILED_DELAY_MS)),
            // Each read of an unavailable segment takes its whole timeout, and the request would expire with the
            // messages selected so far.
            Err(failure) => {
                candidates.resolve(&name, Some(broker.clock.now_ms() + FAILED_DELAY_MS));
                failed = Some(failure);
                break;
            }
        }
    }
    drop(reading);
    if selections.is_empty() {
        return failed.map_or(Ok(None), Err);
    }
    let attempt = propose_selections(broker, replica, wanted, selections, false).await?;
    for name in selected {
        // The next check finds out whether the name is now blocked, and until when.
        candidates.resolve(&name, Some(0));
    }
    Ok(match attempt {
        PopAttempt::Popped(response) => Some(response),
        PopAttempt::Empty | PopAttempt::Retry(_) => None,
    })
}
