//! Encodes log records: one Raft entry each, with checksums that bind it to its log offset.
//!
//! Records start at multiples of 8 bytes. Layout, big-endian:
//!
//! ```text
//! | magic: 4 | header crc: 4 | log offset: 8 | term: 8 | index: 8 | synced index: 8
//! | payload length: 4 | payload crc: 4 | kind: 1 | versions after the first: 1 | zero: 6
//! | payload | zeros up to a multiple of 8 |
//! ```
//!
//! Every version keeps the header checksum, the log offset and the version at these positions.
//!
//! The header's CRC32C covers the rest of the header and is seeded with the group's identity. Zeros, remains of another
//! file, misplaced records and records of another group therefore all fail validation. The payload's CRC32C is computed
//! once, by the proposer, and travels with the entry. The padding is verified too.
//!
//! `synced index` is the highest index known to be durable when the record was written (all ones if none). An
//! unreadable record at or below it is corrupt, not torn.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use crate::format::{LOG_RECORD, LOG_RECORD_KINDS, Unreadable};
use crate::frames::Frames;
use crate::identity::GroupIdentity;
use crate::log_id::LogId;

/// Bytes of a record before its payload.
pub const RECORD_HEADER_BYTES: usize = 56;

/// Largest payload of one record.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 20;

pub(super) const MAGIC: [u8; 4] = *b"FLr1";
const NO_INDEX: u64 = u64::MAX;

/// The kind of payload in an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// No payload: a new leader's first entry.
    Blank,
    /// Frames for the state machine.
    Normal,
    /// A membership of the Raft group.
    Membership,
}

impl RecordKind {
    /// Returns the byte that encodes this kind on disk and on the wire.
    pub const fn to_byte(self) -> u8 {
        match self {
            Self::Blank => 0,
            Self::Normal => 1,
            Self::Membership => 2,
        }
    }

    /// The inverse of [`RecordKind::to_byte`].
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Blank),
            1 => Some(Self::Normal),
            2 => Some(Self::Membership),
            _ => None,
        }
    }
}

/// One entry of the log. Cloning shares the payload.
#[derive(Clone, PartialEq, Eq)]
pub struct Record {
    /// Its term and index.
    pub log_id: LogId,
    /// The kind of payload.
    pub kind: RecordKind,
    /// The entry's bytes.
    pub payload: Bytes,
    /// CRC32C of `payload`.
    pub payload_crc: u32,
}

impl Record {
    /// Creates a record and computes its payload checksum.
    pub fn new(log_id: LogId, kind: RecordKind, payload: Bytes) -> Self {
        let payload_crc = crc32c::crc32c(&payload);
        Self {
            log_id,
            kind,
            payload,
            payload_crc,
        }
    }

    /// Returns the record's size in the log, including header and padding.
    pub fn stored_bytes(&self) -> u64 {
        stored_bytes(self.payload.len())
    }

    /// Returns the zeros that follow the payload, up to [`Record::stored_bytes`].
    pub fn padding(&self) -> Bytes {
        static ZEROS: [u8; 8] = [0; 8];
        let length = self.stored_bytes() as usize - RECORD_HEADER_BYTES - self.payload.len();
        Bytes::from_static(&ZEROS[..length])
    }

    /// Parses the payload. Returns `None` if the entry has no frames.
    pub fn into_frames(self) -> Option<Frames> {
        match self.kind {
            RecordKind::Normal => Frames::parse(self.payload).ok(),
            RecordKind::Blank | RecordKind::Membership => None,
        }
    }

    /// Returns whether the payload matches its checksum.
    pub fn is_intact(&self) -> bool {
        crc32c::crc32c(&self.payload) == self.payload_crc
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Record({} {:?}, {} bytes, crc {:08x})",
            self.log_id,
            self.kind,
            self.payload.len(),
            self.payload_crc
        )
    }
}

/// Returns the stored size of a record with this payload length.
pub(super) const fn stored_bytes(payload_length: usize) -> u64 {
    (RECORD_HEADER_BYTES + payload_length).next_multiple_of(8) as u64
}

/// Returns the seed of this group's record header checksums.
pub(super) fn checksum_seed(identity: GroupIdentity) -> u32 {
    crc32c::crc32c(&identity.to_bytes())
}

/// A record's header, parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub log_offset: u64,
    pub log_id: LogId,
    pub synced: Option<u64>,
    pub kind: RecordKind,
    pub payload_length: u32,
    pub payload_crc: u32,
}

impl RecordHeader {
    pub fn of(record: &Record, log_offset: u64, synced: Option<u64>) -> Self {
        Self {
            log_offset,
            log_id: record.log_id,
            synced,
            kind: record.kind,
            payload_length: u32::try_from(record.payload.len()).expect("append refuses larger payloads"),
            payload_crc: record.payload_crc,
        }
    }

    /// Appends exactly [`RECORD_HEADER_BYTES`].
    pub fn encode(&self, seed: u32, out: &mut BytesMut) {
        let start = out.len();
        out.put_slice(&MAGIC);
        out.put_u32(0);
        out.put_u64(self.log_offset);
        out.put_u64(self.log_id.term);
        out.put_u64(self.log_id.index);
        out.put_u64(self.synced.unwrap_or(NO_INDEX));
        out.put_u32(self.payload_length);
        out.put_u32(self.payload_crc);
        out.put_u8(self.kind.to_byte());
        out.put_bytes(0, 7);
        let crc = crc32c::crc32c_append(seed, &out[start + 8..]);
        out[start + 4..start + 8].copy_from_slice(&crc.to_be_bytes());
    }

    /// Decodes the header at the start of `bytes`. Fails as corrupt unless it was written for `log_offset`.
    pub fn decode(seed: u32, log_offset: u64, bytes: &[u8]) -> Result<Self, Unreadable> {
        let bytes = bytes.first_chunk::<RECORD_HEADER_BYTES>().ok_or(Unreadable::Damaged)?;
        if bytes[..4] != MAGIC || u64_at(bytes, 8) != log_offset {
            return Err(Unreadable::Damaged);
        }
        if u32_at(bytes, 4) != crc32c::crc32c_append(seed, &bytes[8..]) {
            return Err(Unreadable::Damaged);
        }
        LOG_RECORD.check(1 + u32::from(bytes[49]))?;
        let synced = u64_at(bytes, 32);
        let payload_length = u32_at(bytes, 40);
        if payload_length as usize > PAYLOAD_BYTES_MAX {
            return Err(Unreadable::Damaged);
        }
        Ok(Self {
            log_offset,
            log_id: LogId::new(u64_at(bytes, 16), u64_at(bytes, 24)),
            synced: (synced != NO_INDEX).then_some(synced),
            kind: RecordKind::from_byte(bytes[48]).ok_or_else(|| LOG_RECORD_KINDS.newer(bytes[48].into()))?,
            payload_length,
            payload_crc: u32_at(bytes, 44),
        })
    }

    pub fn stored_bytes(&self) -> u64 {
        stored_bytes(self.payload_length as usize)
    }

    /// Returns the record if `stored` holds exactly its bytes and they are intact.
    pub fn record_in(&self, stored: &Bytes) -> Option<Record> {
        let payload_end = RECORD_HEADER_BYTES + self.payload_length as usize;
        if stored.len() as u64 != self.stored_bytes() || stored[payload_end..].iter().any(|byte| *byte != 0) {
            return None;
        }
        let payload = stored.slice(RECORD_HEADER_BYTES..payload_end);
        let record = Record {
            log_id: self.log_id,
            kind: self.kind,
            payload,
            payload_crc: self.payload_crc,
        };
        record.is_intact().then_some(record)
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// Decodes and verifies the record that is stored at this log offset.
pub(super) fn parse(seed: u32, log_offset: u64, bytes: Bytes) -> Result<Record, Unreadable> {
    let header = RecordHeader::decode(seed, log_offset, &bytes)?;
    header.record_in(&bytes).ok_or(Unreadable::Damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> RecordHeader {
        let record = Record::new(LogId::new(3, 17), RecordKind::Normal, Bytes::from_static(b"payload"));
        RecordHeader::of(&record, 4096, Some(15))
    }

    #[test]
    fn header_round_trips() {
        let mut bytes = BytesMut::new();
        header().encode(7, &mut bytes);
        assert_eq!(bytes.len(), RECORD_HEADER_BYTES);
        assert_eq!(RecordHeader::decode(7, 4096, &bytes), Ok(header()));
    }

    #[test]
    fn newer_version_or_kind_is_not_reported_as_damage() {
        for (place, value, newer) in [(48, 3, LOG_RECORD_KINDS.newer(3)), (49, 1, LOG_RECORD.newer(2))] {
            let mut bytes = BytesMut::new();
            header().encode(7, &mut bytes);
            bytes[place] = value;
            assert_eq!(RecordHeader::decode(7, 4096, &bytes), Err(Unreadable::Damaged));
            let crc = crc32c::crc32c_append(7, &bytes[8..]);
            bytes[4..8].copy_from_slice(&crc.to_be_bytes());
            assert_eq!(RecordHeader::decode(7, 4096, &bytes), Err(newer.into()));
        }
    }

    #[test]
    fn wrong_group_wrong_offset_or_bit_flip_is_rejected() {
        let mut bytes = BytesMut::new();
        header().encode(7, &mut bytes);
        assert_eq!(RecordHeader::decode(8, 4096, &bytes), Err(Unreadable::Damaged));
        assert_eq!(RecordHeader::decode(7, 4104, &bytes), Err(Unreadable::Damaged));
        for bit in 0..8 * RECORD_HEADER_BYTES {
            bytes[bit / 8] ^= 1 << (bit % 8);
            let outcome = RecordHeader::decode(7, 4096, &bytes);
            assert_eq!(outcome, Err(Unreadable::Damaged), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn records_are_padded_to_eight_bytes() {
        assert_eq!(stored_bytes(0), 56);
        assert_eq!(stored_bytes(1), 64);
        assert_eq!(stored_bytes(8), 64);
    }
}
