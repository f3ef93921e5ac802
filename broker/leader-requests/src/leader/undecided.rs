//! Lets an operator resume the checks of an undecided transaction, or end it in place of its producer.

use std::time::Instant;

use flotilla_api::positions::Position;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::{message, message_id};
use flotilla_cluster_view::Broker;
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_replica::entry_reader::{self, EntryReader};
use flotilla_replica::{Replica, propose};
use flotilla_state::waiting::{CheckCount, WaitingChange};
use flotilla_state::{Command, Refusal, Reply};
use serde::{Deserialize, Serialize};

use super::send_kind::due_when_committed;
use super::waiting_message::state_at;

/// What an operator does with an undecided transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    /// Asks its producers again, from the first check on.
    Resume,
    Commit,
    Rollback,
}

/// Applies a decision to the half message at `position`, which must belong to `topic` if one is given. Returns false if no
/// such transaction is undecided.
pub async fn decide(
    broker: &Broker,
    replica: &Replica,
    topic: Option<&str>,
    position: Position,
    decision: Decision,
) -> Result<bool, Failure> {
    replica.group.read_index().await?;
    let is_applied = replica
        .state
        .applied()
        .is_some_and(|applied| applied.index >= position.log_index());
    if !is_applied || position.group() != replica.number {
        return Ok(false);
    }
    let half = state_at(replica, position).await?;
    let half = half.filter(|half| half.message.what.is_undecided() && topic.is_none_or(|topic| *half.topic == *topic));
    let Some(half) = half else { return Ok(false) };
    let (id, place, now_ms) = (half.id, half.message.place, replica.clock.now_ms());
    let command = match decision {
        Decision::Resume => Command::SetChecks(vec![CheckCount {
            id,
            checks: 0,
            next_ms: now_ms,
            is_parked: false,
        }]),
        Decision::Rollback => Command::Waiting(WaitingChange::RollBack { id }),
        Decision::Commit => {
            let frame = EntryReader::new(replica).frame(place.log_index(), place.slot()).await;
            let frame = frame.map_err(|error| Failure::storage(&error))?;
            let sent = frame.as_deref().and_then(entry_reader::message);
            let properties = sent.and_then(|sent| message::peek_properties(sent).ok());
            let moved = || Failure::Unavailable("the half message has moved in the log; try again".to_owned());
            let due_ms = due_when_committed(
                properties.ok_or_else(moved)?,
                now_ms,
                &broker.settings.policy.delay_levels,
            );
            Command::Waiting(WaitingChange::Commit { id, due_ms })
        }
    };
    match propose::reply(replica, &command).await? {
        Reply::Refused(Refusal::NotWaiting) => return Ok(false),
        reply => propose::outcome(Some(reply))?,
    };
    if decision != Decision::Resume {
        let seconds = u64::try_from(now_ms - half.message.since_ms).unwrap_or(0) / 1_000;
        let committed_after = (decision == Decision::Commit).then_some(seconds);
        broker
            .clients
            .traffic
            .record_transaction(&half.topic, committed_after, Instant::now());
    }
    Ok(true)
}

/// Returns the position that RESUME_CHECK_HALF_MESSAGE names.
pub fn position_to_resume(request: &RemotingCommand) -> Result<Position, Failure> {
    let id = request.fields.get("msgId").unwrap_or_default();
    let position = message_id::decode(id).and_then(|(_, position)| Position::from_i64(position));
    position.ok_or_else(|| Failure::invalid("msgId: expected the offset message id of a half message"))
}

/// Serves RESUME_CHECK_HALF_MESSAGE.
pub async fn resume(broker: &Broker, replica: &Replica, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let allowed = broker
        .directory
        .require(Feature::FailingConsumers, "resumed transaction checks");
    allowed.map_err(Failure::invalid)?;
    // The permission was checked for this topic. Older tools name none, which only a rule for all topics allows.
    let topic = request.fields.get("topic").filter(|topic| !topic.is_empty());
    match decide(broker, replica, topic, position_to_resume(request)?, Decision::Resume).await? {
        true => Ok(RemotingCommand::response(request, response::SUCCESS)),
        false => Err(not_undecided()),
    }
}

pub fn not_undecided() -> Failure {
    Failure::refused("no undecided transaction of this topic has that message id")
}
