//! Commits or rolls back a half message for its producer.
//!
//! The half message is identified by the id that it got when it was stored (`tranStateTableOffset`), in the Raft group
//! of its position. Once committed it is treated as a delayed message, due immediately unless it has a delay, and is
//! delivered exactly once. A second decision finds no half message and changes nothing.

use std::time::Instant;

use flotilla_access::{Action, Resource};
use flotilla_api::positions::Position;
use flotilla_api::properties;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_controller::features::Feature;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_replica::entry_reader::EntryReader;
use flotilla_replica::{Replica, entry_reader, propose};
use flotilla_state::waiting::{WaitingChange, WaitingId};
use flotilla_state::{Command, Refusal, Reply};

use super::send_kind::{FIRST_CHECK_MS, due_when_committed, immunity_ms};
use super::stale_position::names_another_message;
use crate::requests::stored_message::{Decision, EndTransaction};

/// Ends a transaction at the leader of the Raft group that stores the half message.
pub async fn end(
    broker: &Broker,
    replica: &Replica,
    request: &EndTransaction<'_>,
    origin: &Origin,
) -> Result<(), Failure> {
    let Some(decision) = request.decision else {
        return Ok(());
    };
    let id = WaitingId(u64::try_from(request.waiting_id).map_err(|_| not_found())?);
    let mut waiting = replica.state.waiting(id);
    if waiting.is_none() {
        // A new leader may not have applied it yet.
        replica.group.read_index().await?;
        waiting = replica.state.waiting(id);
    }
    let half = waiting.map(|waiting| waiting.message);
    let half = half.filter(|message| message.what.is_undecided());
    let half = half.ok_or_else(not_found)?;
    let frame = EntryReader::new(replica)
        .frame(half.place.log_index(), half.place.slot())
        .await;
    let frame = frame.map_err(|error| Failure::storage(&error))?.ok_or_else(not_found)?;
    let message = entry_reader::message(&frame).and_then(|message| flotilla_api::message::view(message).ok());
    let message = message.ok_or_else(not_found)?;
    authorize(broker, request, origin, message.topic)?;
    if properties::get(message.properties, properties::PRODUCER_GROUP) != Some(request.producer_group) {
        return Err(Failure::refused("The producer group wrong"));
    }
    // Accept any position that it has had: a long-waiting half message is carried forward in the log.
    let named =
        Position::from_i64(request.position).map(|position| WaitingId::new(position.log_index(), position.slot()));
    if named.is_none_or(|named| named < id || named > half.place) {
        return Err(Failure::refused("The commit log offset wrong"));
    }
    if names_another_message(request.message_id, request.position, message.properties) {
        return Err(Failure::refused(
            "The message id wrong: another half message is stored at this position",
        ));
    }
    let change = if decision == Decision::RollBack {
        WaitingChange::RollBack { id }
    } else {
        let immunity = properties::get(message.properties, properties::CHECK_IMMUNITY_SECONDS);
        let immunity = immunity_ms(immunity).ok().flatten();
        let now_ms = replica.clock.now_ms();
        if let Some(immunity) = immunity.filter(|_| !request.is_from_check)
            && now_ms - half.since_ms > immunity.max(FIRST_CHECK_MS)
        {
            // RocketMQ's rule: a transaction check may have been sent by now, and the response to it decides.
            return Err(Failure::new(
                ErrorKind::IllegalOperation,
                "ignore transaction message, it is being checked",
            ));
        }
        WaitingChange::Commit {
            id,
            due_ms: due_when_committed(message.properties, now_ms, &broker.settings.policy.delay_levels),
        }
    };
    match propose::reply(replica, &Command::Waiting(change)).await? {
        Reply::Refused(Refusal::NotWaiting) => Err(not_found()),
        Reply::Refused(refusal) => Err(refusal.into()),
        _ => {
            let seconds = u64::try_from(replica.clock.now_ms() - half.since_ms).unwrap_or(0) / 1_000;
            let committed_after = (decision == Decision::Commit).then_some(seconds);
            let traffic = &broker.clients.traffic;
            traffic.record_transaction(message.topic, committed_after, Instant::now());
            Ok(())
        }
    }
}

/// Authorizes the request. Only the leader knows the topic: clients may omit it, drop its namespace or name another.
/// The ingress node has already authenticated the user.
fn authorize(broker: &Broker, request: &EndTransaction<'_>, origin: &Origin, topic: &str) -> Result<(), Failure> {
    // A node without access control forwards unsigned requests.
    match request.user.filter(|_| broker.access.is_enabled()) {
        Some(user) => {
            // A node of release 0.2.0 would forward a value that the client chose.
            let is_trusted = origin.ingress.is_none() || broker.directory.allows(Feature::ClientAddress);
            let address = request.client_address.filter(|_| is_trusted);
            let address = address.unwrap_or((*origin.hosts.client.ip()).into());
            let (allowed, _) = broker
                .access
                .explain(user, address, Action::Pub, Resource::Topic(topic));
            Ok(allowed.map_err(|denied| broker.access.refuse(user, address, denied))?)
        }
        None => Ok(()),
    }
}

pub fn not_found() -> Failure {
    Failure::refused("Find prepared transaction message failed")
}
