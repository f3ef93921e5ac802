//! ACK_MESSAGE, BATCH_ACK_MESSAGE and CHANGE_MESSAGE_INVISIBLETIME.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::remoting::bodies::{BatchAck, BatchAckRequest};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::pop::{AckMessageHeader, ChangeInvisibleTimeHeader, ChangeInvisibleTimeResponse};
use flotilla_errors::{ErrorKind, Failure, check_group, successful};
use flotilla_state::PopAck;

use super::pop::revive_queue;
use super::{RemotingForm, malformed_response, split_group};
use crate::requests::ack::{AckBatch, ChangedHandle, InvisibleChange, OFFSETS_MAX, parse_handle};
use crate::requests::group_of;

/// Maximum entries per batch. A client puts only a few queues into one.
const BATCH_ENTRIES_MAX: usize = 1_024;
/// Maximum length of an entry's encoded bit set: more bits than a consumer group may have messages in flight.
const BIT_SET_TEXT_MAX: usize = 64 * 1024;
/// Maximum messages per batch: more than a consumer group may have in flight in a queue.
const BATCH_MESSAGES_MAX: usize = 16_384;
/// A Flotilla extension of ACK_MESSAGE: comma-separated queue offsets of further messages of the same pop.
const MORE_OFFSETS: &str = "moreOffsets";
/// Fields of CHANGE_MESSAGE_INVISIBLETIME, the first a Flotilla extension. [`InvisibleChange`] describes them.
const KEEPS_HANDLE: &str = "keepsHandle";
const SUSPEND: &str = "suspend";

pub fn decode_ack(request: &RemotingCommand) -> Result<PopAck, Failure> {
    let header = AckMessageHeader::decode(&request.fields)?;
    let group = group_of(header.consumer_group, header.topic, request.fields.get(LIGHT_QUEUE))?;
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

impl RemotingForm for PopAck {
    type Response = ();

    fn encode(&self) -> RemotingCommand {
        let (&offset, more) = self.offsets.split_first().expect("an acknowledgement has an offset");
        let header = AckMessageHeader {
            consumer_group: &self.group,
            topic: &self.topic,
            queue: i32::try_from(self.queue).unwrap_or(i32::MAX),
            extra_info: &format!("{offset} {} 0 0 0 - {}", self.pop_time, self.queue),
            offset,
        };
        let mut request = RemotingCommand::request(codes::ACK_MESSAGE);
        header.encode(&mut request.fields);
        split_group(&mut request, &self.group);
        if !more.is_empty() {
            let more: Vec<String> = more.iter().map(i64::to_string).collect();
            request.fields.push(MORE_OFFSETS, more.join(",").as_str());
        }
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<(), Failure> {
        successful(response).map(drop)
    }
}

/// Decodes a batch into one acknowledgement per entry.
pub fn decode_batch(body: &[u8]) -> Result<AckBatch, Failure> {
    let batch_request = BatchAckRequest::from_bytes(body)?;
    if batch_request.acks.is_empty() {
        return Err(Failure::new(
            ErrorKind::InvalidHandle,
            "the batch contains no acknowledgements",
        ));
    }
    if batch_request.acks.len() > BATCH_ENTRIES_MAX {
        return Err(Failure::invalid(format!("more than {BATCH_ENTRIES_MAX} acks")));
    }
    let mut left = BATCH_MESSAGES_MAX;
    let acks = batch_request.acks.iter().map(|ack| entry(ack, &mut left));
    Ok(AckBatch {
        acks: acks.collect::<Result<_, _>>()?,
        sent: batch_request,
    })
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

impl RemotingForm for AckBatch {
    type Response = ();

    fn encode(&self) -> RemotingCommand {
        RemotingCommand::request(codes::BATCH_ACK_MESSAGE).with_body(self.sent.to_bytes())
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<(), Failure> {
        successful(response).map(drop)
    }
}

pub fn decode_change(request: &RemotingCommand) -> Result<InvisibleChange, Failure> {
    let header = ChangeInvisibleTimeHeader::decode(&request.fields)?;
    let group = group_of(header.consumer_group, header.topic, request.fields.get(LIGHT_QUEUE))?;
    let (handle, queue) = parse_handle(header.extra_info, header.queue, header.offset)?;
    Ok(InvisibleChange {
        group,
        topic: header.topic.to_owned(),
        queue,
        offset: header.offset,
        pop_time: handle.pop_time,
        is_ordered: handle.ordered,
        invisible_ms: header.invisible_time,
        keeps_handle: request.fields.contains(KEEPS_HANDLE),
        suspends: request.fields.bool(SUSPEND) == Some(true),
    })
}

impl RemotingForm for InvisibleChange {
    type Response = ChangedHandle;

    fn encode(&self) -> RemotingCommand {
        let (
            Self {
                queue,
                offset,
                pop_time,
                ..
            },
            revive,
        ) = (self, revive_queue(self.is_ordered));
        let header = ChangeInvisibleTimeHeader {
            consumer_group: &self.group,
            topic: &self.topic,
            queue: i32::try_from(*queue).unwrap_or(i32::MAX),
            extra_info: &format!("{offset} {pop_time} 0 {revive} 0 - {queue} {offset}"),
            offset: *offset,
            invisible_time: self.invisible_ms,
        };
        let mut request = RemotingCommand::request(codes::CHANGE_MESSAGE_INVISIBLETIME);
        header.encode(&mut request.fields);
        split_group(&mut request, &self.group);
        request
            .fields
            .push_some(KEEPS_HANDLE, self.keeps_handle.then_some(true));
        request.fields.push_some(SUSPEND, self.suspends.then_some(true));
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<ChangedHandle, Failure> {
        let header = ChangeInvisibleTimeResponse::decode(&successful(response)?.fields).map_err(malformed_response)?;
        Ok(ChangedHandle {
            pop_time: header.pop_time,
            invisible_ms: header.invisible_time,
        })
    }
}

pub fn encode_changed(envelope: Envelope, change: &InvisibleChange, changed: ChangedHandle) -> RemotingCommand {
    let header = ChangeInvisibleTimeResponse {
        pop_time: changed.pop_time,
        invisible_time: changed.invisible_ms,
        revive_queue: revive_queue(change.is_ordered),
    };
    let mut response = envelope.response(response::SUCCESS);
    header.encode(&mut response.fields);
    response
}

#[cfg(test)]
mod tests {
    use flotilla_api::remoting::codes::response;
    use flotilla_state::PopAck;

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
        assert_eq!(decode_ack(&ack.encode()).unwrap(), ack);
        ack.offsets.push(5);
        assert!(decode_ack(&ack.encode()).is_err());
    }

    #[test]
    fn change_round_trips() {
        for is_set in [false, true] {
            let change = InvisibleChange {
                group: if is_set { "G/a" } else { "G" }.to_owned(),
                topic: "T".to_owned(),
                queue: 1,
                offset: 2,
                pop_time: 3,
                is_ordered: is_set,
                invisible_ms: 4,
                keeps_handle: is_set,
                suspends: !is_set,
            };
            assert_eq!(decode_change(&change.encode()).as_ref(), Ok(&change));
            let changed = ChangedHandle {
                pop_time: 5,
                invisible_ms: 6,
            };
            assert_eq!(
                change.decode_response(encode_changed(Envelope::of(0), &change, changed)),
                Ok(changed)
            );
        }
    }

    #[test]
    fn batch_ack_bit_set_decodes_relative_to_start_offset() {
        let body = br#"{"acks":[{"b":"BQI=","c":"CG","it":60000,"pt":7,"q":1,"r":"0","rq":3,"so":100,"t":"T"}]}"#;
        let acks = decode_batch(body).unwrap().acks;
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
        let acks = decode_batch(body(&[entry(half), entry(half)]).as_bytes()).unwrap().acks;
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
