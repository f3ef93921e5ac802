//! Serves CHANGE_MESSAGE_INVISIBLETIME, which moves the redelivery time of a popped message.

use flotilla_api::limits::INVISIBLE_MILLIS_MAX;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pop::{
    ChangeInvisibleTimeHeader, ChangeInvisibleTimeResponse, REVIVE_QUEUE, REVIVE_QUEUE_ORDERED,
};
use flotilla_base::error::Failure;
use flotilla_cluster::context::Broker;
use flotilla_controller::features::Feature;
use flotilla_replica::{Replica, propose};
use flotilla_state::pop::PopScope;
use flotilla_state::{Command, PopChange, Refusal, Reply};

use super::ack::{check_offset, parse_handle};
use super::paging;
use crate::leader::light_scope;

/// A Flotilla extension: the message keeps its current handle.
pub const KEEPS_HANDLE: &str = "keepsHandle";
/// The last delivery of the message does not count as an attempt.
pub const SUSPEND: &str = "suspend";

pub fn decode_change(request: &RemotingCommand, now: i64) -> Result<(PopChange, bool), Failure> {
    let header = ChangeInvisibleTimeHeader::decode(&request.fields)?;
    let group = light_scope::group_of_request(request, header.consumer_group, header.topic)?;
    if !(0..=INVISIBLE_MILLIS_MAX).contains(&header.invisible_time) {
        return Err(Failure::invalid(format!(
            "invisibleTime[{}] is not within 0 to {INVISIBLE_MILLIS_MAX} ms",
            header.invisible_time
        )));
    }
    let (handle, queue) = parse_handle(header.extra_info, header.queue, header.offset)?;
    let change = PopChange {
        group,
        topic: header.topic.to_owned(),
        queue,
        offset: header.offset,
        pop_time: handle.pop_time,
        new_pop_time: match request.fields.contains(KEEPS_HANDLE) {
            true => handle.pop_time,
            false => now,
        },
        visible_at: now.saturating_add(header.invisible_time),
    };
    Ok((change, handle.ordered))
}

/// Changes a message's invisible time. Only the newest handle has an effect: the holder of an older one has lost the
/// message to another member.
pub async fn change(broker: &Broker, replica: &Replica, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let (change, ordered) = decode_change(request, replica.clock.now_ms())?;
    check_offset(replica, &change.topic, change.queue, change.offset)?;
    let header = ChangeInvisibleTimeResponse {
        pop_time: change.new_pop_time,
        invisible_time: change.visible_at - change.new_pop_time,
        revive_queue: if ordered { REVIVE_QUEUE_ORDERED } else { REVIVE_QUEUE },
    };
    // A node's metadata may lag, but light queues exist only at a feature level that has this command.
    let is_light = flotilla_state::light::split(&change.group).1.is_some()
        && (replica.state).with(|state| state.pops.get(&change.group, &change.topic, change.queue).is_some());
    let suspends =
        request.fields.bool(SUSPEND) == Some(true) && (is_light || broker.directory.allows(Feature::LightQueues));
    propose_change(broker, replica, change, suspends).await?;
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    header.encode(&mut response.fields);
    Ok(response)
}

/// Proposes a change. If its message waits on disk, brings that back first.
async fn propose_change(broker: &Broker, replica: &Replica, change: PopChange, suspends: bool) -> Result<(), Failure> {
    let command = match suspends {
        true => Command::PopSuspend(change.clone()),
        false => Command::PopChange(change.clone()),
    };
    let PopChange {
        group,
        topic,
        queue,
        offset,
        pop_time,
        ..
    } = change;
    let scope = PopScope { group, topic, queue };
    // Whether the message is in memory, and whether a page may have it.
    let find = || {
        replica.state.with(|state| {
            state
                .pops
                .get(&scope.group, &scope.topic, queue)
                .map_or((false, false), |known| {
                    let is_back = known.get(offset).is_some_and(|message| message.pop_time == pop_time);
                    (is_back, known.pages().covering(offset, pop_time).next().is_some())
                })
        })
    };
    let mut turn = None;
    for _ in 0..=paging::ATTEMPTS_MAX {
        let reply = propose::reply(replica, &command).await?;
        let was_paged = reply == Reply::Refused(Refusal::NotInFlight) && find() != (false, false) && {
            if turn.is_none() {
                turn = Some(paging::lock(broker, &scope).await);
            }
            find().0 || Box::pin(paging::fetch(broker, replica, &scope, &[offset], pop_time)).await?
        };
        if !was_paged {
            return propose::outcome(Some(reply)).map(drop);
        }
    }
    Err(paging::no_room())
}
