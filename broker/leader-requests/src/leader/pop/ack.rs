//! Acknowledges popped messages.
//!
//! Acknowledgements are idempotent: a message that is no longer in flight counts as acknowledged. An old handle still
//! acknowledges a message that was redelivered to another member, because it has been processed. Only an ordered pop,
//! and a message that waits on disk, require the newest handle.

use flotilla_cluster_view::Broker;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_replica::{Replica, propose};
use flotilla_state::limits::POP_ACKS_PER_COMMAND_MAX;
use flotilla_state::pop::PopScope;
use flotilla_state::{Command, PopAck, State};

use super::paging;
use crate::leader::offset;
use crate::requests::check_scoped_group;

/// Rejects an offset that the queue has never assigned. Offsets of removed messages are accepted.
pub fn check_offset(replica: &Replica, topic: &str, queue: u32, offset: i64) -> Result<(), Failure> {
    offset::open_generation(replica, topic, queue)?;
    let end = offset::bounds(replica, topic, queue).1;
    if (0..end).contains(&offset) {
        return Ok(());
    }
    let remark = format!("offset is illegal, key:{topic}@{queue}, commit:{offset}, store:0~{end}");
    Err(Failure::new(ErrorKind::InvalidHandle, remark))
}

/// Acknowledges messages of one pop and queue.
pub async fn ack(broker: &Broker, replica: &Replica, mut ack: PopAck) -> Result<(), Failure> {
    check_scoped_group(&ack.group, &ack.topic)?;
    for offset in [ack.offsets.iter().min(), ack.offsets.iter().max()]
        .into_iter()
        .flatten()
    {
        check_offset(replica, &ack.topic, ack.queue, *offset)?;
    }
    replica.state.with(|state| drop_stale_offsets(state, &mut ack));
    if !ack.offsets.is_empty() {
        propose::one(replica, &Command::PopAck(ack.clone())).await?;
        acknowledge_paged(broker, replica, ack).await?;
    }
    Ok(())
}

/// Repeats an applied acknowledgement for the messages that were on disk at the time.
async fn acknowledge_paged(broker: &Broker, replica: &Replica, mut ack: PopAck) -> Result<(), Failure> {
    let mut turn = None;
    // The first round takes the lock, and each further one brings back a page with one of the messages.
    for _ in 0..=ack.offsets.len() + paging::ATTEMPTS_MAX {
        let remaining = |state: &State| {
            let known = state.pops.get(&ack.group, &ack.topic, ack.queue)?;
            let is_back = |offset: &i64| {
                known
                    .get(*offset)
                    .is_some_and(|message| message.pop_time == ack.pop_time)
            };
            let remains =
                |offset: &i64| is_back(offset) || known.pages().covering(*offset, ack.pop_time).next().is_some();
            let offsets: Vec<i64> = ack.offsets.iter().copied().filter(remains).collect();
            (!offsets.is_empty()).then(|| (offsets.iter().any(is_back), offsets))
        };
        let Some((is_back, offsets)) = replica.state.with(remaining) else {
            return Ok(());
        };
        let scope = PopScope {
            group: ack.group.clone(),
            topic: ack.topic.clone(),
            queue: ack.queue,
        };
        if turn.is_none() {
            turn = Some(paging::lock(broker, &scope).await);
            continue;
        }
        if !is_back && !Box::pin(paging::fetch(broker, replica, &scope, &offsets, ack.pop_time)).await? {
            return Ok(());
        }
        ack.offsets = offsets;
        propose::batch(replica, &commands(ack.clone())).await?;
    }
    Err(paging::no_room())
}

/// Drops offsets that were popped from a deleted topic of the same name, because they now refer to other messages. The
/// newest handle of a message is always accepted, regardless of clock skew when the topic was created.
fn drop_stale_offsets(state: &State, ack: &mut PopAck) {
    let created_ms = state.topics.get(&ack.topic).map_or(0, |topic| topic.created_ms);
    if ack.pop_time >= created_ms {
        return;
    }
    let known = state.pops.get(&ack.group, &ack.topic, ack.queue);
    ack.offsets.retain(|offset| {
        let message = known.and_then(|known| known.get(*offset));
        message.is_some_and(|message| message.pop_time == ack.pop_time)
    });
}

/// Acknowledges the entries of a batch with one proposal.
pub async fn batch_ack(broker: &Broker, replica: &Replica, mut acks: Vec<PopAck>) -> Result<(), Failure> {
    for ack in &mut acks {
        offset::open_generation(replica, &ack.topic, ack.queue)?;
        replica.state.with(|state| drop_stale_offsets(state, ack));
    }
    let commands: Vec<_> = acks.iter().cloned().flat_map(commands).collect();
    propose::batch(replica, &commands).await?;
    for ack in acks {
        acknowledge_paged(broker, replica, ack).await?;
    }
    Ok(())
}

/// Splits an acknowledgement into commands within the size limit.
fn commands(ack: PopAck) -> Vec<Command> {
    let some = ack.offsets.chunks(POP_ACKS_PER_COMMAND_MAX).map(|offsets| {
        Command::PopAck(PopAck {
            offsets: offsets.to_vec(),
            group: ack.group.clone(),
            topic: ack.topic.clone(),
            ..ack
        })
    });
    some.collect()
}
