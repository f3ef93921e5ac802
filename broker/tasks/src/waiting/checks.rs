//! Sends transaction checks to producers for half messages that are still undecided.
//!
//! Any live producer of the message's group can respond, at whichever node it is connected (RocketMQ:
//! `TransactionalMessageCheckService`). The replicated state counts the checks, so a new leader does not start over. If
//! no producer is reachable, the check is postponed and not counted.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Context;
use flotilla_api::message;
use flotilla_api::positions::Position;
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::transaction::CheckTransactionHeader;
use flotilla_api::{message_id, properties};
use flotilla_cluster_view::Broker;
use flotilla_controller::features::Feature;
use flotilla_leader_requests::members::client_calls;
use flotilla_process::runner::{Next, Outcome};
use flotilla_replica::entry_reader::{self, EntryReader};
use flotilla_replica::{Replica, propose};
use flotilla_state::Command;
use flotilla_state::waiting::{CheckCount, WaitingChange};
use flotilla_store::machine::WaitingMessage;
use tracing::warn;

use super::{next_at, rendering};

/// Maximum half messages checked in one round.
const CHECKS_MAX: usize = 64;

/// Checks the half messages that are due.
pub(super) async fn round(broker: &Arc<Broker>, replica: &Replica) -> Outcome {
    let (due, next_ms) = replica.state.checks_due(broker.clock.now_ms(), CHECKS_MAX);
    if due.is_empty() {
        return Ok(next_at(next_ms, replica.clock.now_ms()));
    }
    let mut reader = EntryReader::new(replica);
    let (mut checked, mut postponed): (Vec<&WaitingMessage>, Vec<&WaitingMessage>) = (Vec::new(), Vec::new());
    let mut absent = BTreeSet::new();
    for half in &due {
        let reached = match build_check_request(broker, replica, &mut reader, half).await {
            Some((producers, _)) if absent.contains(&producers) => false,
            Some((producers, request)) => {
                let reached = client_calls::push_to_producer(broker, &producers, request).await;
                if !reached {
                    absent.insert(producers);
                }
                reached
            }
            None => {
                warn!(group = replica.name, topic = %half.topic, "failed to read half message; postponing its transaction check");
                false
            }
        };
        if reached { &mut checked } else { &mut postponed }.push(half);
    }
    for (mut halves, counted) in [(checked, true), (postponed, false)] {
        // An operator may have resumed a transaction meanwhile, which restarts its count.
        let checks = |half: &WaitingMessage| replica.state.waiting(half.id).map(|now| now.message.checks);
        halves.retain(|half| checks(half) == Some(half.message.checks));
        if halves.is_empty() {
            continue;
        }
        let logged = propose::reply(replica, &record_checks(broker, &halves, counted)).await;
        logged.context("failed to log transaction checks")?;
    }
    Ok(Next::NOW)
}

/// Returns the command that schedules the next check of these messages, or parks those that have had their last.
fn record_checks(broker: &Broker, halves: &[&WaitingMessage], counted: bool) -> Command {
    let policy = &broker.settings.policy;
    let next_ms = broker.clock.now_ms() + policy.transaction_check_ms();
    if !broker.directory.allows(Feature::FailingConsumers) {
        let ids = halves.iter().map(|half| half.id).collect();
        return Command::Waiting(WaitingChange::Checked { ids, next_ms, counted });
    }
    let count = |half: &&WaitingMessage| {
        let checks = half.message.checks.saturating_add(counted.into());
        CheckCount {
            id: half.id,
            checks,
            next_ms,
            is_parked: checks >= policy.transaction_checks_max,
        }
    };
    Command::SetChecks(halves.iter().map(count).collect())
}

/// Returns the producer group of a half message and the check request to send to it.
async fn build_check_request(
    broker: &Broker,
    replica: &Replica,
    reader: &mut EntryReader<'_>,
    half: &WaitingMessage,
) -> Option<(String, RemotingCommand)> {
    let location = half.message.place;
    let frame = reader.frame(location.log_index(), location.slot()).await.ok()??;
    let view = message::view(entry_reader::message(&frame)?).ok()?;
    let position = Position::new(replica.number, location.log_index(), location.slot())?.as_i64();
    let id = i64::try_from(half.id.0).ok()?;
    let times = u32::from(half.message.checks) + 1;
    let body = rendering::for_check(&view, times, id, position).ok()?.freeze();
    let producers = properties::get(view.properties, properties::PRODUCER_GROUP)?.to_owned();
    let key = properties::get(view.properties, properties::UNIQUE_KEY);
    let offset_id = message_id::encode(view.store_host, position);
    let broker_name = broker.queue_name();
    let mut request = RemotingCommand::request(codes::CHECK_TRANSACTION_STATE);
    let header = CheckTransactionHeader {
        topic: Some(view.topic),
        transaction_state_offset: id,
        position,
        message_id: key,
        transaction_id: key,
        offset_message_id: Some(&offset_id),
        broker_name: Some(&broker_name),
    };
    header.encode(&mut request.fields);
    Some((producers, request.with_body(body)))
}
