//! Resets consumer offsets in the Raft group that owns the queue. `broker/handlers/src/reset_adoption.rs` describes when
//! a reset ends.

use std::time::Instant;

use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::ResetOffsetHeader;
use flotilla_base::error::Failure;
use flotilla_cluster::context::{Broker, Origin};
use flotilla_replica::{Replica, propose};
use flotilla_state::{Command, OffsetUpdate};

use super::offset;

/// A Flotilla extension. In an offset commit, it ends the reset to this offset and does nothing if there is none. In a
/// pull, it marks an internal read that ignores resets.
pub const IS_NOTICED: &str = "resetIsNoticed";

/// A Flotilla extension that turns a reset into a request to the consumer group's coordinator. Its value identifies the
/// tool's request. The response has this field if another node has just executed that request.
pub const REPEATED: &str = "repeatedReset";
/// With [`REPEATED`]: the number of the tool's request, and whether this node has executed it.
pub const REQUEST_NUMBER: &str = "requestNumber";
pub const IS_EXECUTED: &str = "isExecuted";

/// A Flotilla extension that turns a reset into a request for a turn to tell the client with this id. The response has this
/// field if the turn is granted. See [`flotilla_cluster::clients::reset_turns`].
pub const TURN_OF: &str = "resetTurnOf";

/// Serves a request with [`TURN_OF`].
pub fn grant_turn(broker: &Broker, request: &RemotingCommand) -> RemotingCommand {
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    let client_id = request.fields.get(TURN_OF);
    let granted = client_id.filter(|client_id| broker.clients.reset_turns.take(client_id, Instant::now()));
    response.fields.push_some(TURN_OF, granted);
    response
}

/// Serves a request with [`REPEATED`].
pub fn track_repeats(broker: &Broker, request: &RemotingCommand, origin: &Origin) -> Result<RemotingCommand, Failure> {
    let id = request.fields.i64(REPEATED).zip(request.fields.i64(REQUEST_NUMBER));
    let (id, number) = id.ok_or_else(|| Failure::malformed("a repeated reset needs its id and number"))?;
    let (recent, node) = (&broker.clients.recent_resets, origin.node(broker));
    let response = RemotingCommand::response(request, response::SUCCESS);
    if request.fields.contains(IS_EXECUTED) {
        recent.record(id, number, node, Instant::now());
    } else if recent.is_repeat(id, number, node, Instant::now()) {
        return Ok(response.with_field(REPEATED, id));
    }
    Ok(response)
}

/// Serves INVOKE_BROKER_TO_RESET_OFFSET for one queue and an exact offset.
pub async fn reset(replica: &Replica, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = ResetOffsetHeader::decode(&request.fields)?;
    let exact = header.queue.and_then(|queue| u32::try_from(queue).ok());
    let exact = exact.zip(header.offset.filter(|offset| *offset >= 0));
    let (queue, offset) =
        exact.ok_or_else(|| Failure::malformed("a forwarded reset must name a queue and an offset"))?;
    offset::open_generation(replica, header.topic, queue)?;
    let command = Command::ResetConsumerOffsets {
        resets: vec![OffsetUpdate {
            group: header.consumer_group.to_owned(),
            topic: header.topic.to_owned(),
            queue,
            offset,
        }],
        now_ms: replica.clock.now_ms(),
    };
    propose::one(replica, &command).await?;
    Ok(RemotingCommand::response(request, response::SUCCESS))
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
