//! Forwards a producer's END_TRANSACTION decision, and an operator's RESUME_CHECK_HALF_MESSAGE, to the Raft group that
//! stores the half message.

use std::sync::Arc;

use flotilla_api::positions::Position;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::end_transaction::not_found;
use flotilla_leader_requests::leader::undecided;
use flotilla_leader_requests::requests::stored_message::EndTransaction;

use crate::leaders;

/// Ends a transaction.
pub async fn end(broker: &Arc<Broker>, request: &EndTransaction<'_>, origin: &Origin) -> Result<(), Failure> {
    if request.decision.is_none() {
        // Still undecided: a later transaction check queries the producer.
        return Ok(());
    }
    let group = Position::from_i64(request.position).map(Position::group);
    let known = |group: &u16| broker.metadata.read(|metadata| metadata.groups.contains_key(group));
    let group = group.filter(known).ok_or_else(not_found)?;
    leaders::to_group(broker, group, request, origin).await
}

/// Handles RESUME_CHECK_HALF_MESSAGE at the ingress node.
pub async fn resume(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let group = undecided::position_to_resume(request)?.group();
    match broker.metadata.read(|metadata| metadata.groups.contains_key(&group)) {
        true => leaders::to_group(broker, group, request, origin).await,
        false => Err(undecided::not_undecided()),
    }
}
