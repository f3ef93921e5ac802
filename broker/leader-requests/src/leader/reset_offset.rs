//! Resets consumer offsets in the Raft group that owns the queue. `broker/request-handlers/src/reset_adoption.rs` describes when
//! a reset ends.

use std::time::Instant;

use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::Failure;
use flotilla_replica::{Replica, propose};
use flotilla_state::{Command, OffsetUpdate};

use super::offset;
use crate::requests::admin::ResetCall;

/// Serves a step of a reset.
pub async fn serve(broker: &Broker, replica: &Replica, call: &ResetCall<'_>, origin: &Origin) -> Result<bool, Failure> {
    let (recent, node) = (&broker.clients.recent_resets, origin.node(broker));
    match *call {
        ResetCall::Store {
            consumer_group,
            topic,
            queue,
            offset,
        } => {
            offset::open_generation(replica, topic, queue)?;
            let (group, topic) = (consumer_group.to_owned(), topic.to_owned());
            let command = Command::ResetConsumerOffsets {
                resets: vec![OffsetUpdate {
                    group,
                    topic,
                    queue,
                    offset,
                }],
                now_ms: replica.clock.now_ms(),
            };
            propose::one(replica, &command).await.map(|_| true)
        }
        ResetCall::Track {
            id,
            number,
            is_executed: true,
        } => {
            recent.record(id, number, node, Instant::now());
            Ok(false)
        }
        ResetCall::Track { id, number, .. } => Ok(recent.is_repeat(id, number, node, Instant::now())),
        ResetCall::TakeTurn(client_id) => Ok(broker.clients.reset_turns.take(client_id, Instant::now())),
    }
}

/// Returns the target of a pending reset according to this replica, or `None` if there is none.
pub fn pending(replica: &Replica, consumer_group: &str, topic: &str, queue: u32) -> Option<i64> {
    let reset = replica.state.reset(consumer_group, topic, queue)?;
    (!reset.is_overdue(replica.clock.now_ms())).then_some(reset.offset)
}

/// Returns whether a stored reset has expired before a consumer reached its target.
pub fn is_overdue(replica: &Replica, consumer_group: &str, topic: &str, queue: u32) -> bool {
    let reset = replica.state.reset(consumer_group, topic, queue);
    reset.is_some_and(|reset| reset.is_overdue(replica.clock.now_ms()))
}
