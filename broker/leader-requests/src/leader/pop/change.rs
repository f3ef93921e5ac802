//! Moves the redelivery time of a popped message.

use flotilla_cluster_view::Broker;
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_replica::{Replica, propose};
use flotilla_state::pop::PopScope;
use flotilla_state::{Command, PopChange, Refusal, Reply};

use super::ack::check_offset;
use super::paging;
use crate::requests::ack::{ChangedHandle, InvisibleChange};

/// Changes a message's invisible time. Only the newest handle has an effect: the holder of an older one has lost the
/// message to another member.
pub async fn change(broker: &Broker, replica: &Replica, request: &InvisibleChange) -> Result<ChangedHandle, Failure> {
    request.check()?;
    check_offset(replica, &request.topic, request.queue, request.offset)?;
    let now = replica.clock.now_ms();
    let change = PopChange {
        group: request.group.clone(),
        topic: request.topic.clone(),
        queue: request.queue,
        offset: request.offset,
        pop_time: request.pop_time,
        new_pop_time: if request.keeps_handle { request.pop_time } else { now },
        visible_at: now.saturating_add(request.invisible_ms),
    };
    let changed = ChangedHandle {
        pop_time: change.new_pop_time,
        invisible_ms: change.visible_at - change.new_pop_time,
    };
    // A node's metadata may lag, but light queues exist only at a feature level that has this command.
    let is_light = flotilla_state::light::split(&change.group).1.is_some()
        && (replica.state).with(|state| state.pops.get(&change.group, &change.topic, change.queue).is_some());
    let suspends = request.suspends && (is_light || broker.directory.allows(Feature::LightQueues));
    propose_change(broker, replica, change, suspends).await?;
    Ok(changed)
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
