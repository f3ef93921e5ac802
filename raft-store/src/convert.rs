//! Converts log ids, votes, records and memberships between the Raft engine's types and this crate's.
//!
//! Membership layout, big-endian: `configs: u8 | per config: voters: u16, id: u64 × voters | nodes: u16 | per node: id:
//! u64, name length: u16, name`. Two configs form a joint membership, so the first byte is small in the first version
//! (see [`crate::format`]).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use openraft::EntryPayload;
use openraft::impls::{Entry, Membership};

use crate::bytes_reader::{BytesReader, MalformedBytes};
use crate::commit_log::{Record, RecordKind};
use crate::format::{MEMBERSHIP, NewerFormat};
use crate::log_id::LogId;
use crate::type_config::{EngineLogId, EngineVote, Payload, RaftNode, u64Committed};
use crate::vote::StoredVote;

/// The engine's entry type.
pub type EngineEntry = Entry<u64Committed, EntryPayload<Payload, EngineMembership>>;

/// The engine's membership type.
pub type EngineMembership = Membership<u64, RaftNode>;

/// Converts a log id from the engine's type.
pub fn log_id(id: &EngineLogId) -> LogId {
    LogId::new(*id.leader_id, id.index)
}

/// Converts a log id to the engine's type.
pub fn engine_log_id(id: LogId) -> EngineLogId {
    EngineLogId {
        leader_id: id.term.into(),
        index: id.index,
    }
}

/// Converts the engine's vote to its stored form.
pub fn stored_vote(vote: &EngineVote) -> StoredVote {
    StoredVote {
        term: vote.leader_id.term,
        node: Some(vote.leader_id.voted_for),
        committed: vote.committed,
    }
}

/// Converts a stored vote to the engine's type. Returns `None` for a vote without a node, which this crate never
/// writes.
pub fn engine_vote(vote: StoredVote) -> Option<EngineVote> {
    let node = vote.node?;
    Some(if vote.committed {
        EngineVote::new_committed(vote.term, node)
    } else {
        EngineVote::new(vote.term, node)
    })
}

/// Converts an entry to a record without copying the payload.
pub fn record(entry: EngineEntry) -> Record {
    let id = log_id(&entry.log_id);
    match entry.payload {
        EntryPayload::Blank => Record::new(id, RecordKind::Blank, Bytes::new()),
        EntryPayload::Normal(payload) => Record {
            log_id: id,
            kind: RecordKind::Normal,
            payload: payload.bytes,
            payload_crc: payload.crc,
        },
        EntryPayload::Membership(membership) => Record::new(id, RecordKind::Membership, encode_membership(&membership)),
    }
}

/// Converts a record to an entry.
pub fn entry(record: Record) -> Result<EngineEntry, MalformedBytes> {
    let payload = match record.kind {
        RecordKind::Blank => EntryPayload::Blank,
        RecordKind::Normal => EntryPayload::Normal(Payload {
            bytes: record.payload,
            crc: record.payload_crc,
        }),
        RecordKind::Membership => EntryPayload::Membership(decode_membership(record.payload)?),
    };
    Ok(EngineEntry {
        log_id: engine_log_id(record.log_id),
        payload,
    })
}

/// Like [`entry`], for a record read from the local log.
pub fn own_entry(record: Record) -> io::Result<EngineEntry> {
    let index = record.log_id.index;
    if record.kind == RecordKind::Membership {
        check_membership(&record.payload)?;
    }
    entry(record).map_err(|_| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("malformed membership at index {index}"),
        )
    })
}

/// Rejects a membership written by a newer release.
pub fn check_membership(bytes: &[u8]) -> Result<(), NewerFormat> {
    MEMBERSHIP.check_first_byte(bytes.first().copied().unwrap_or_default())
}

/// Encodes a membership in the layout described in the module documentation.
pub fn encode_membership(membership: &EngineMembership) -> Bytes {
    let count = |length: usize| u16::try_from(length).expect("a group has a handful of members");
    let mut bytes = BytesMut::new();
    let configs = membership.get_joint_config();
    bytes.put_u8(u8::try_from(configs.len()).expect("at most two configs"));
    for config in configs {
        bytes.put_u16(count(config.len()));
        for id in config {
            bytes.put_u64(*id);
        }
    }
    let nodes: Vec<_> = membership.nodes().collect();
    bytes.put_u16(count(nodes.len()));
    for (id, member) in nodes {
        bytes.put_u64(*id);
        bytes.put_u16(count(member.node.len()));
        bytes.put_slice(member.node.as_bytes());
    }
    bytes.freeze()
}

/// The inverse of [`encode_membership`].
pub fn decode_membership(bytes: Bytes) -> Result<EngineMembership, MalformedBytes> {
    let mut reader = BytesReader::new(bytes);
    let mut configs = Vec::new();
    for _ in 0..reader.u8()? {
        let mut voters = BTreeSet::new();
        for _ in 0..reader.u16()? {
            voters.insert(reader.u64()?);
        }
        configs.push(voters);
    }
    let mut nodes = BTreeMap::new();
    for _ in 0..reader.u16()? {
        let id = reader.u64()?;
        nodes.insert(id, RaftNode { node: reader.string()? });
    }
    EngineMembership::new(configs, nodes).map_err(|_| MalformedBytes)
}

/// The engine's type for a membership with its log id.
pub type EngineStoredMembership = openraft::StoredMembership<u64Committed, EngineMembership>;

/// Decodes the membership stored by a state machine.
pub fn stored_membership(stored: Option<(LogId, Bytes)>) -> Result<EngineStoredMembership, MalformedBytes> {
    Ok(match stored {
        None => EngineStoredMembership::default(),
        Some((id, bytes)) => EngineStoredMembership::new(Some(engine_log_id(id)), decode_membership(bytes)?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership() -> EngineMembership {
        let nodes = [(1, "n1"), (2, "n2"), (7, "n3")].map(|(id, name)| (id, RaftNode { node: name.to_owned() }));
        EngineMembership::new(
            vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 7])],
            BTreeMap::from(nodes),
        )
        .unwrap()
    }

    #[test]
    fn membership_round_trips() {
        assert_eq!(
            decode_membership(encode_membership(&membership())).unwrap(),
            membership()
        );
    }

    #[test]
    fn truncated_membership_is_rejected() {
        let bytes = encode_membership(&membership());
        for end in 0..bytes.len() {
            assert!(decode_membership(bytes.slice(..end)).is_err(), "cut at {end}");
        }
    }
}
