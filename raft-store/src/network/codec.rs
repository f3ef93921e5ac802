//! Encodes the Raft frames exchanged between replicas. All fields are big-endian, and the first byte is the kind.
//!
//! ```text
//! vote:      term u64 | node u64 | committed u8
//! log id?:   present u8 | term u64 | index u64
//! append:    1 | vote | prev log id? | leader commit log id? | entries u32
//!              | per entry: term u64, index u64, kind u8, payload crc u32, payload length u32 | payloads
//! appended:  2 | result u8 (0 matched, 1 conflict, 2 higher vote) | log id? or vote | only from a follower that may trail: 1 u8
//! vote:      3 (pre-vote: 4) | vote | last log id? | is leadership transfer u8
//! voted:     5 | vote | granted u8 | last log id?
//! transfer:  6 | vote | to u64 | last log id?
//! refused:   7 | length u16, reason                       transferring: 8
//! ```
//! Snapshot frames are in [`super::files`], record fetch frames in [`super::records`], and versioning in
//! [`super::version`]. Payload checksums are verified on decoding.

use bytes::{BufMut, Bytes, BytesMut};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::{AsyncRuntime, EntryPayload};

use crate::bytes_reader::{BytesReader, MalformedBytes};
use crate::commit_log::{Record, RecordKind};
use crate::convert::{self, EngineEntry};
use crate::format::Unreadable;
use crate::network::version;
use crate::type_config::{EngineLogId, EngineVote, Types};

/// The maximum number of records in one frame. The engine is configured to send at most 64.
pub(crate) const RECORDS_MAX: u32 = 4096;

const APPEND: u8 = 1;
const APPENDED: u8 = 2;
const VOTE: u8 = 3;
const PRE_VOTE: u8 = 4;
const VOTED: u8 = 5;
const TRANSFER: u8 = 6;
const REFUSED: u8 = 7;
const TRANSFERRING: u8 = 8;

/// A decoded Raft request.
pub enum RaftRequest<Rt: AsyncRuntime, R: Send + Sync + 'static> {
    /// Append entries, or a heartbeat without any.
    Append(AppendEntriesRequest<Types<Rt, R>>),
    /// A vote request, and whether it results from a leadership transfer by the previous term's leader.
    Vote(VoteRequest<Types<Rt, R>>, bool),
    /// A pre-vote request.
    PreVote(VoteRequest<Types<Rt, R>>),
    /// A leadership transfer.
    Transfer(TransferLeaderRequest<Types<Rt, R>>),
}

/// A decoded Raft response.
pub enum RaftResponse<Rt: AsyncRuntime, R: Send + Sync + 'static> {
    /// The result of an append request, and whether the follower may trail ([`super::trailing`]).
    Appended(Result<Option<EngineLogId>, StreamAppendError<Types<Rt, R>>>, bool),
    /// The result of a vote request.
    Voted(VoteResponse<Types<Rt, R>>),
    /// The leadership transfer was accepted.
    Transferring,
    /// The request could not be served.
    Refused(String),
}

/// Encodes an append request as frame parts: a small header, then the payloads without copying.
pub fn encode_append<Rt: AsyncRuntime, R: Send + Sync + 'static>(
    request: AppendEntriesRequest<Types<Rt, R>>,
) -> Vec<Bytes> {
    let mut head = BytesMut::with_capacity(64 + 25 * request.entries.len());
    head.put_u8(APPEND);
    put_vote(&mut head, &request.vote);
    put_log_id(&mut head, request.prev_log_id.as_ref());
    put_log_id(&mut head, request.leader_commit.as_ref());
    let records: Vec<Record> = request.entries.into_iter().map(convert::record).collect();
    put_records(head, records)
}

/// Finishes a frame with records: appends their count and headers to `head`, followed by the payloads without copying.
pub(crate) fn put_records(mut head: BytesMut, records: Vec<Record>) -> Vec<Bytes> {
    head.put_u32(u32::try_from(records.len()).expect("a frame has at most thousands of records"));
    let mut parts = Vec::with_capacity(records.len() + 1);
    parts.push(Bytes::new());
    for record in records {
        head.put_u64(record.log_id.term);
        head.put_u64(record.log_id.index);
        head.put_u8(record.kind.to_byte());
        head.put_u32(record.payload_crc);
        head.put_u32(u32::try_from(record.payload.len()).expect("a payload is far below 4 GiB"));
        if !record.payload.is_empty() {
            parts.push(record.payload);
        }
    }
    parts[0] = head.freeze();
    parts
}

/// Encodes a vote or pre-vote request.
pub fn encode_vote<Rt: AsyncRuntime, R: Send + Sync + 'static>(
    request: &VoteRequest<Types<Rt, R>>,
    pre: bool,
) -> Bytes {
    let mut frame = BytesMut::with_capacity(40);
    frame.put_u8(if pre { PRE_VOTE } else { VOTE });
    put_vote(&mut frame, &request.vote);
    put_log_id(&mut frame, request.last_log_id.as_ref());
    frame.put_u8(u8::from(request.leadership_transfer_from.is_some()));
    frame.freeze()
}

/// Encodes a leadership transfer request.
pub fn encode_transfer<Rt: AsyncRuntime, R: Send + Sync + 'static>(
    request: &TransferLeaderRequest<Types<Rt, R>>,
) -> Bytes {
    let mut frame = BytesMut::with_capacity(48);
    frame.put_u8(TRANSFER);
    put_vote(&mut frame, request.from_leader());
    frame.put_u64(*request.to_node_id());
    put_log_id(&mut frame, request.last_log_id());
    frame.freeze()
}

/// Encodes a response.
pub fn encode_response<Rt: AsyncRuntime, R: Send + Sync + 'static>(response: &RaftResponse<Rt, R>) -> Bytes {
    let mut frame = BytesMut::with_capacity(40);
    match response {
        RaftResponse::Appended(result, may_trail) => {
            frame.put_u8(APPENDED);
            match result {
                Ok(matched) => {
                    frame.put_u8(0);
                    put_log_id(&mut frame, matched.as_ref());
                }
                Err(StreamAppendError::Conflict(at)) => {
                    frame.put_u8(1);
                    put_log_id(&mut frame, Some(at));
                }
                Err(StreamAppendError::HigherVote(vote)) => {
                    frame.put_u8(2);
                    put_vote(&mut frame, vote);
                }
            }
            if *may_trail {
                frame.put_u8(1);
            }
        }
        RaftResponse::Voted(voted) => {
            frame.put_u8(VOTED);
            put_vote(&mut frame, &voted.vote);
            frame.put_u8(u8::from(voted.vote_granted));
            put_log_id(&mut frame, voted.last_log_id.as_ref());
        }
        RaftResponse::Transferring => frame.put_u8(TRANSFERRING),
        RaftResponse::Refused(reason) => {
            let mut end = reason.len().min(1024);
            while !reason.is_char_boundary(end) {
                end -= 1;
            }
            frame.put_u8(REFUSED);
            frame.put_u16(u16::try_from(end).expect("at most 1024"));
            frame.put_slice(&reason.as_bytes()[..end]);
        }
    }
    frame.freeze()
}

/// Decodes a request. Payloads are slices of the frame, with verified checksums.
pub fn decode_request<Rt: AsyncRuntime, R: Send + Sync + 'static>(
    frame: Bytes,
) -> Result<RaftRequest<Rt, R>, Unreadable> {
    let mut reader = BytesReader::new(frame);
    let kind = version::kind(&mut reader)?;
    Ok(match kind {
        APPEND => RaftRequest::Append(AppendEntriesRequest {
            vote: self::vote(&mut reader)?,
            prev_log_id: log_id(&mut reader)?,
            leader_commit: log_id(&mut reader)?,
            entries: entries(&mut reader)?,
        }),
        VOTE | PRE_VOTE => {
            let request = VoteRequest::new(vote(&mut reader)?, log_id(&mut reader)?);
            let is_transfer = reader.u8()? == 1;
            if kind == PRE_VOTE {
                RaftRequest::PreVote(request)
            } else {
                RaftRequest::Vote(request, is_transfer)
            }
        }
        TRANSFER => {
            let from = vote(&mut reader)?;
            let to = reader.u64()?;
            RaftRequest::Transfer(TransferLeaderRequest::new(from, to, log_id(&mut reader)?))
        }
        _ => return Err(MalformedBytes.into()),
    })
}

/// Decodes a response.
pub fn decode_response<Rt: AsyncRuntime, R: Send + Sync + 'static>(
    frame: Bytes,
) -> Result<RaftResponse<Rt, R>, Unreadable> {
    let mut reader = BytesReader::new(frame);
    Ok(match version::kind(&mut reader)? {
        APPENDED => {
            let result = match reader.u8()? {
                0 => Ok(log_id(&mut reader)?),
                1 => Err(StreamAppendError::Conflict(log_id(&mut reader)?.ok_or(MalformedBytes)?)),
                2 => Err(StreamAppendError::HigherVote(vote(&mut reader)?)),
                _ => return Err(MalformedBytes.into()),
            };
            RaftResponse::Appended(result, matches!(reader.u8(), Ok(1)))
        }
        VOTED => {
            let vote = vote(&mut reader)?;
            let granted = reader.u8()? == 1;
            RaftResponse::Voted(VoteResponse::new(vote, log_id(&mut reader)?, granted))
        }
        TRANSFERRING => RaftResponse::Transferring,
        REFUSED => RaftResponse::Refused(reader.string()?),
        _ => return Err(MalformedBytes.into()),
    })
}

fn entries(reader: &mut BytesReader) -> Result<Vec<EngineEntry>, MalformedBytes> {
    records(reader)?.into_iter().map(convert::entry).collect()
}

/// The inverse of [`put_records`]; payloads are slices of the frame and match their checksums.
pub(crate) fn records(reader: &mut BytesReader) -> Result<Vec<Record>, MalformedBytes> {
    let count = reader.u32()?;
    if count > RECORDS_MAX {
        return Err(MalformedBytes);
    }
    let mut heads = Vec::with_capacity(count as usize);
    for _ in 0..count {
        let id = crate::log_id::LogId::new(reader.u64()?, reader.u64()?);
        let kind = RecordKind::from_byte(reader.u8()?).ok_or(MalformedBytes)?;
        heads.push((id, kind, reader.u32()?, reader.u32()? as usize));
    }
    let mut records = Vec::with_capacity(heads.len());
    for (log_id, kind, payload_crc, length) in heads {
        let record = Record {
            log_id,
            kind,
            payload: reader.bytes(length)?,
            payload_crc,
        };
        if !record.is_intact() {
            return Err(MalformedBytes);
        }
        records.push(record);
    }
    Ok(records)
}

/// Returns the total payload size of `entries`, for the sender's window.
pub fn payload_bytes(entries: &[EngineEntry]) -> usize {
    entries
        .iter()
        .map(|entry| {
            if let EntryPayload::Normal(payload) = &entry.payload {
                payload.bytes.len()
            } else {
                0
            }
        })
        .sum()
}

pub(crate) fn put_vote(frame: &mut BytesMut, vote: &EngineVote) {
    frame.put_u64(vote.leader_id.term);
    frame.put_u64(vote.leader_id.voted_for);
    frame.put_u8(u8::from(vote.committed));
}

pub(crate) fn vote(reader: &mut BytesReader) -> Result<EngineVote, MalformedBytes> {
    let (term, node) = (reader.u64()?, reader.u64()?);
    Ok(if reader.u8()? == 1 {
        EngineVote::new_committed(term, node)
    } else {
        EngineVote::new(term, node)
    })
}

fn put_log_id(frame: &mut BytesMut, id: Option<&EngineLogId>) {
    let (present, id) = id.map_or((0, Default::default()), |id| (1, convert::log_id(id)));
    frame.put_u8(present);
    frame.put_u64(id.term);
    frame.put_u64(id.index);
}

fn log_id(reader: &mut BytesReader) -> Result<Option<EngineLogId>, MalformedBytes> {
    let present = reader.u8()? == 1;
    let id = crate::log_id::LogId::new(reader.u64()?, reader.u64()?);
    Ok(present.then(|| convert::engine_log_id(id)))
}

#[cfg(test)]
mod tests {
    use openraft_rt_tokio::TokioRuntime;

    use super::*;
    use crate::type_config::Payload;

    type Wire = RaftRequest<TokioRuntime, u8>;

    fn append() -> AppendEntriesRequest<Types<TokioRuntime, u8>> {
        let id = |index| convert::engine_log_id(crate::log_id::LogId::new(3, index));
        AppendEntriesRequest {
            vote: EngineVote::new_committed(3, 2),
            prev_log_id: Some(id(7)),
            leader_commit: None,
            entries: vec![
                EngineEntry {
                    log_id: id(8),
                    payload: EntryPayload::Blank,
                },
                EngineEntry {
                    log_id: id(9),
                    payload: EntryPayload::Normal(Payload::new(Bytes::from_static(b"payload"))),
                },
            ],
        }
    }

    fn frame() -> Vec<u8> {
        encode_append(append()).concat()
    }

    #[test]
    fn append_request_round_trips() {
        let Ok(Wire::Append(read)) = decode_request(frame().into()) else {
            panic!("not an append request")
        };
        assert_eq!(read.vote, append().vote);
        assert_eq!(read.prev_log_id, append().prev_log_id);
        assert_eq!(read.leader_commit, None);
        let EntryPayload::Normal(payload) = &read.entries[1].payload else {
            panic!("not a normal entry")
        };
        assert_eq!(&payload.bytes[..], b"payload");
    }

    /// As the first release reads and writes them: it takes part in a Raft group with this program.
    #[test]
    fn frame_wire_format_is_stable() {
        type Reply = RaftResponse<TokioRuntime, u8>;
        type Request = AppendEntriesRequest<Types<TokioRuntime, u8>>;
        let hex = |frame: &[u8]| frame.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let (term, node, index) = ("0000000000000003", "0000000000000002", "0000000000000007");
        let (asked, leads) = (format!("{term}{node}00"), format!("{term}{node}01"));
        let (id, none) = (format!("01{term}{index}"), "0".repeat(34));
        let conflict = convert::engine_log_id(crate::log_id::LogId::new(3, 7));
        let log_id = Some(conflict);

        let heartbeat = Request {
            entries: Vec::new(),
            ..append()
        };
        assert_eq!(
            hex(&encode_append(heartbeat).concat()),
            format!("01{leads}{id}{none}00000000")
        );
        let blank = format!("{term}00000000000000080000000000{}", "0".repeat(8));
        let crc = crc32c::crc32c(b"payload");
        let normal = format!("{term}000000000000000901{crc:08x}00000007");
        let entries = format!("00000002{blank}{normal}{}", hex(b"payload"));
        assert_eq!(hex(&frame()), format!("01{leads}{id}{none}{entries}"));

        let mut vote = VoteRequest::<Types<TokioRuntime, u8>>::new(EngineVote::new(3, 2), log_id);
        assert_eq!(hex(&encode_vote(&vote, false)), format!("03{asked}{id}00"));
        assert_eq!(hex(&encode_vote(&vote, true)), format!("04{asked}{id}00"));
        vote.leadership_transfer_from = Some(EngineVote::new_committed(2, 1));
        let asked_for = encode_vote(&vote, false);
        assert_eq!(hex(&asked_for), format!("03{asked}{id}01"));
        assert!(matches!(decode_request(asked_for), Ok(Wire::Vote(_, true))));
        let transfer = TransferLeaderRequest::<Types<TokioRuntime, u8>>::new(EngineVote::new_committed(3, 2), 2, None);
        assert_eq!(hex(&encode_transfer(&transfer)), format!("06{leads}{node}{none}"));

        let responses = [
            (Reply::Appended(Ok(log_id), false), format!("0200{id}")),
            (Reply::Appended(Ok(log_id), true), format!("0200{id}01")),
            (
                Reply::Appended(Err(StreamAppendError::Conflict(conflict)), false),
                format!("0201{id}"),
            ),
            (
                Reply::Appended(Err(StreamAppendError::HigherVote(EngineVote::new(3, 2))), false),
                format!("0202{asked}"),
            ),
            (
                Reply::Voted(VoteResponse::new(EngineVote::new(3, 2), log_id, true)),
                format!("05{asked}01{id}"),
            ),
            (Reply::Refused("no".to_owned()), "0700026e6f".to_owned()),
            (Reply::Transferring, "08".to_owned()),
        ];
        for (response, bytes) in responses {
            assert_eq!(hex(&encode_response(&response)), bytes);
            let read: Reply = decode_response(encode_response(&response)).unwrap();
            assert_eq!(hex(&encode_response(&read)), bytes);
        }
    }

    #[test]
    fn truncated_frame_is_rejected() {
        let frame = frame();
        for end in 0..frame.len() {
            assert!(
                decode_request::<TokioRuntime, u8>(frame[..end].to_vec().into()).is_err(),
                "cut at {end}"
            );
        }
    }

    #[test]
    fn single_byte_corruption_does_not_panic_decoders() {
        type Reply = RaftResponse<TokioRuntime, u8>;
        let id = || Some(convert::engine_log_id(crate::log_id::LogId::new(3, 8)));
        let transfer = TransferLeaderRequest::<Types<TokioRuntime, u8>>::new(EngineVote::new_committed(3, 2), 5, id());
        let vote = VoteRequest::<Types<TokioRuntime, u8>>::new(EngineVote::new(3, 2), id());
        let frames = [
            Bytes::from(frame()),
            encode_vote(&vote, false),
            encode_vote(&vote, true),
            encode_transfer(&transfer),
            encode_response(&Reply::Appended(Ok(id()), true)),
            encode_response(&Reply::Appended(
                Err(StreamAppendError::HigherVote(EngineVote::new(3, 2))),
                false,
            )),
            encode_response(&Reply::Voted(VoteResponse::new(EngineVote::new(3, 2), id(), true))),
            encode_response(&Reply::Refused("not now".to_owned())),
        ];
        for frame in frames {
            for place in 0..frame.len() {
                for byte in 0..=u8::MAX {
                    let mut damaged = frame.to_vec();
                    damaged[place] = byte;
                    let damaged = Bytes::from(damaged);
                    // Whichever side reads it.
                    let _ = decode_request::<TokioRuntime, u8>(damaged.clone());
                    let _ = decode_response::<TokioRuntime, u8>(damaged);
                }
            }
        }
    }

    #[test]
    fn a_flipped_payload_bit_is_refused() {
        let mut frame = frame();
        *frame.last_mut().unwrap() ^= 1;
        assert!(decode_request::<TokioRuntime, u8>(frame.into()).is_err());
    }
}
