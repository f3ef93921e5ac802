//! Serves ACK_MESSAGE and BATCH_ACK_MESSAGE, which acknowledge popped messages.
//!
//! Acknowledgements are idempotent: a message that is no longer in flight counts as acknowledged. An old handle still
//! acknowledges a message that was redelivered to another member, because it has been processed. Only an ordered pop,
//! and a message that waits on disk, require the newest handle.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_api::remoting::bodies::{BatchAck, BatchAckRequest};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pop::AckMessageHeader;
use flotilla_api::remoting::pop_handle::PopHandle;
use flotilla_base::error::{Failure, check_group};
use flotilla_cluster::context::Broker;
use flotilla_replica::{Replica, propose};
use flotilla_state::limits::POP_ACKS_PER_COMMAND_MAX;
use flotilla_state::pop::PopScope;
use flotilla_state::{Command, PopAck, State};

use super::paging;
use crate::leader::{light_scope, offset};

/// Maximum number of messages in one ACK_MESSAGE.
pub const OFFSETS_MAX: usize = 256;
const _: () = assert!(OFFSETS_MAX <= POP_ACKS_PER_COMMAND_MAX);
/// Maximum entries per batch. A client puts only a few queues into one.
pub const BATCH_ENTRIES_MAX: usize = 1_024;
/// Maximum length of an entry's encoded bit set: more bits than a consumer group may have messages in flight.
const BIT_SET_TEXT_MAX: usize = 64 * 1024;
/// Maximum messages per batch: more than a consumer group may have in flight in a queue.
const BATCH_MESSAGES_MAX: usize = 16_384;
/// A Flotilla extension of ACK_MESSAGE: comma-separated queue offsets of further messages of the same pop.
const MORE_OFFSETS: &str = "moreOffsets";

pub fn decode_ack(request: &RemotingCommand) -> Result<PopAck, Failure> {
    let header = AckMessageHeader::decode(&request.fields)?;
    let group = light_scope::group_of_request(request, header.consumer_group, header.topic)?;
    let mut ack = ack_of_group(&header, group)?;
    for more in request.fields.get(MORE_OFFSETS).iter().flat_map(|all| all.split(',')) {
        let offset = more.parse().ok().filter(|_| ack.offsets.len() < OFFSETS_MAX);
        let invalid = || {
            Failure::invalid(format!(
                "{MORE_OFFSETS}: expected a list of fewer than {OFFSETS_MAX} numbers"
            ))
        };
        ack.offsets.push(offset.ok_or_else(invalid)?);
    }
    Ok(ack)
}

/// Like [`decode_ack`], for a request without Flotilla's extensions.
pub fn decode_plain_ack(header: &AckMessageHeader<'_>) -> Result<PopAck, Failure> {
    check_group(header.consumer_group)?;
    ack_of_group(header, header.consumer_group.to_owned())
}

fn ack_of_group(header: &AckMessageHeader<'_>, group: String) -> Result<PopAck, Failure> {
    let (handle, queue) = parse_handle(header.extra_info, header.queue, header.offset)?;
    Ok(PopAck {
        group,
        topic: header.topic.to_owned(),
        queue,
        pop_time: handle.pop_time,
        offsets: vec![header.offset],
    })
}

/// Builds the request that acknowledges `offsets`, which must not be empty.
pub fn ack_request(ack: &PopAck, offsets: &[i64]) -> RemotingCommand {
    let (&offset, more) = offsets.split_first().expect("at least one");
    let handle = format!("{offset} {} 0 0 0 - {}", ack.pop_time, ack.queue);
    let mut request = RemotingCommand::request(codes::ACK_MESSAGE);
    let header = AckMessageHeader {
        consumer_group: &ack.group,
        topic: &ack.topic,
        queue: i32::try_from(ack.queue).unwrap_or(i32::MAX),
        extra_info: &handle,
        offset,
    };
    header.encode(&mut request.fields);
    light_scope::split_group(&mut request, &ack.group);
    if !more.is_empty() {
        let more: Vec<String> = more.iter().map(i64::to_string).collect();
        request.fields.push(MORE_OFFSETS, more.join(",").as_str());
    }
    request
}

/// Parses a receipt handle and checks that it belongs to this queue and offset.
pub fn parse_handle(text: &str, queue: i32, offset: i64) -> Result<(PopHandle, u32), Failure> {
    let handle = PopHandle::parse(text).map_err(|error| Failure::invalid(format!("extraInfo: {error}")))?;
    let is_match = u32::try_from(queue) == Ok(handle.queue) && handle.offset.is_none_or(|named| named == offset);
    match is_match {
        true => Ok((handle, handle.queue)),
        false => Err(Failure::invalid("extraInfo: the handle belongs to another message")),
    }
}

/// Rejects an offset that the queue has never assigned. Offsets of removed messages are accepted.
pub fn check_offset(replica: &Replica, topic: &str, queue: u32, offset: i64) -> Result<(), Failure> {
    offset::open_generation(replica, topic, queue)?;
    let end = offset::bounds(replica, topic, queue).1;
    if (0..end).contains(&offset) {
        return Ok(());
    }
    let remark = format!("offset is illegal, key:{topic}@{queue}, commit:{offset}, store:0~{end}");
    Err(Failure::with_code(response::NO_MESSAGE, remark))
}

/// Serves ACK_MESSAGE.
pub async fn ack(broker: &Broker, replica: &Replica, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let mut ack = decode_ack(request)?;
    for offset in [ack.offsets.iter().min(), ack.offsets.iter().max()]
        .into_iter()
        .flatten()
    {
        check_offset(replica, &ack.topic, ack.queue, *offset)?;
    }
    replica.state.with(|state| drop_stale_offsets(state, &mut ack));
    if !ack.offsets.is_empty() {
        // Each message had a request of its own.
        let (callers, frame) = (ack.offsets.len(), Command::PopAck(ack.clone()).encode());
        let proposed = replica.group.propose_for(callers, vec![frame]).await?;
        propose::outcome(proposed.replies.into_iter().next())?;
        acknowledge_paged(broker, replica, ack).await?;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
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

/// Serves BATCH_ACK_MESSAGE.
pub async fn batch_ack(
    broker: &Broker,
    replica: &Replica,
    request: &RemotingCommand,
) -> Result<RemotingCommand, Failure> {
    let mut acks = decode_batch(&request.body)?;
    for ack in &mut acks {
        offset::open_generation(replica, &ack.topic, ack.queue)?;
        replica.state.with(|state| drop_stale_offsets(state, ack));
    }
    let commands: Vec<_> = acks.iter().cloned().flat_map(commands).collect();
    propose::batch(replica, &commands).await?;
    for ack in acks {
        acknowledge_paged(broker, replica, ack).await?;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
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

/// Decodes a batch into one acknowledgement per entry.
pub fn decode_batch(body: &[u8]) -> Result<Vec<PopAck>, Failure> {
    let batch_request = BatchAckRequest::from_bytes(body)?;
    if batch_request.acks.is_empty() {
        return Err(Failure::with_code(
            response::NO_MESSAGE,
            "the batch contains no acknowledgements",
        ));
    }
    if batch_request.acks.len() > BATCH_ENTRIES_MAX {
        return Err(Failure::invalid(format!("more than {BATCH_ENTRIES_MAX} acks")));
    }
    let mut left = BATCH_MESSAGES_MAX;
    batch_request.acks.iter().map(|ack| entry(ack, &mut left)).collect()
}

/// Decodes one entry. `left` is the number of messages that the batch may still acknowledge.
fn entry(entry: &BatchAck, left: &mut usize) -> Result<PopAck, Failure> {
    let invalid = |what: &str| Failure::invalid(format!("acks: {what}"));
    check_group(&entry.consumer_group)?;
    if !matches!(entry.retry.as_str(), "" | "0") {
        return Err(invalid("acknowledgements for POP retry topics are not supported"));
    }
    if entry.bit_set.len() > BIT_SET_TEXT_MAX {
        return Err(invalid("the bit set is too long"));
    }
    let bits = BASE64
        .decode(&entry.bit_set)
        .map_err(|_| invalid("the bit set is not valid base64"))?;
    let set: usize = bits.iter().map(|byte| byte.count_ones() as usize).sum();
    *left = left
        .checked_sub(set)
        .ok_or_else(|| invalid(&format!("more than {BATCH_MESSAGES_MAX} messages")))?;
    let offsets = bits.iter().zip(0_i64..).flat_map(|(byte, index)| {
        let set = (0..8_i64).filter(move |bit| byte >> bit & 1 == 1);
        set.map(move |bit| index * 8 + bit)
    });
    let offsets = offsets.map(|bit| entry.start_offset.checked_add(bit).filter(|offset| *offset >= 0));
    let offsets: Option<Vec<i64>> = offsets.collect();
    Ok(PopAck {
        group: entry.consumer_group.clone(),
        topic: entry.topic.clone(),
        queue: u32::try_from(entry.queue).map_err(|_| invalid("the queue id is negative"))?,
        pop_time: entry.pop_time,
        offsets: offsets.ok_or_else(|| invalid("an offset is out of range"))?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_request_offset_count_is_bounded() {
        let mut ack = PopAck {
            group: "CG".to_owned(),
            topic: "T".to_owned(),
            queue: 1,
            pop_time: 7,
            offsets: (100..).take(OFFSETS_MAX).collect(),
        };
        assert_eq!(decode_ack(&ack_request(&ack, &ack.offsets)).unwrap(), ack);
        ack.offsets.push(5);
        assert!(decode_ack(&ack_request(&ack, &ack.offsets)).is_err());
    }

    #[test]
    fn batch_ack_bit_set_decodes_relative_to_start_offset() {
        let body = br#"{"acks":[{"b":"BQI=","c":"CG","it":60000,"pt":7,"q":1,"r":"0","rq":3,"so":100,"t":"T"}]}"#;
        let acks = decode_batch(body).unwrap();
        let expected = PopAck {
            group: "CG".to_owned(),
            topic: "T".to_owned(),
            queue: 1,
            pop_time: 7,
            offsets: vec![100, 102, 109],
        };
        assert_eq!(acks, [expected]);
    }

    #[test]
    fn batch_ack_message_count_is_bounded() {
        let entry = |messages: usize| {
            let bits = BASE64.encode(vec![0xff_u8; messages / 8]);
            format!(r#"{{"b":"{bits}","c":"CG","it":1,"pt":7,"q":1,"r":"0","rq":3,"so":0,"t":"T"}}"#)
        };
        let half = BATCH_MESSAGES_MAX / 2;
        let body = |entries: &[String]| format!(r#"{{"acks":[{}]}}"#, entries.join(","));
        let acks = decode_batch(body(&[entry(half), entry(half)]).as_bytes()).unwrap();
        assert_eq!(
            acks.iter().map(|ack| ack.offsets.len()).sum::<usize>(),
            BATCH_MESSAGES_MAX
        );
        let more = decode_batch(body(&[entry(half), entry(half), entry(8)]).as_bytes());
        assert_eq!(more.unwrap_err().code_and_remark().0, response::INVALID_PARAMETER);
    }

    #[test]
    fn empty_or_invalid_batch_ack_is_rejected() {
        let code = |entry: &str| {
            let body = format!(r#"{{"acks":[{entry}]}}"#);
            decode_batch(body.as_bytes()).unwrap_err().code_and_remark().0
        };
        assert_eq!(code(""), response::NO_MESSAGE);
        for entry in [
            r#"{"c":"","t":"T"}"#,
            r#"{"c":"CG","t":"T","q":-1}"#,
            r#"{"c":"CG","t":"T","r":"1"}"#,
            r#"{"c":"CG","t":"T","b":"?"}"#,
            r#"{"c":"CG","t":"T","b":"AQ==","so":-1}"#,
            r#"{"c":"CG","t":"T","b":"Ag==","so":9223372036854775807}"#,
        ] {
            assert_eq!(code(entry), response::INVALID_PARAMETER, "{entry}");
        }
    }

    #[test]
    fn handle_must_match_queue_and_offset() {
        let text = "100 5 60000 0 0 b 1 102";
        assert_eq!(
            parse_handle(text, 1, 102).map(|(handle, queue)| (handle.pop_time, queue)),
            Ok((5, 1))
        );
        for (text, queue, offset) in [(text, 2, 102), (text, 1, 103), (text, -1, 102), ("forged", 1, 102)] {
            let failure = parse_handle(text, queue, offset).unwrap_err();
            assert_eq!(failure.code_and_remark().0, response::INVALID_PARAMETER);
        }
    }
}
