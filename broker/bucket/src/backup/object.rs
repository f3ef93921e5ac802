//! Encodes the objects of a backup. Big-endian:
//!
//! ```text
//! object:    | "FLbk" | version: 1 | content | CRC32C of the object's name and of all before: 4 |
//! version 1: | body |
//! version 2: | the start of the body: 16 | the whole body as a zstd frame |
//! entry:     | term: 8 | index: 8 | kind: 1 | payload crc: 4 | payload length: 4 | payload |
//! ```
//!
//! A body is a sequence of entries, a part of a file, or JSON. The checksum covers the name, so an object that was
//! stored under another object's name counts as damaged. Both versions have the index of the first entry at the same
//! place, where a restore reads it without the rest. A body that does not shrink is stored in version 1.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_raft_store::commit_log::{Record, RecordKind};
use flotilla_raft_store::format::{Format, Unreadable};
use flotilla_raft_store::log_id::LogId;
use serde::Serialize;
use xxhash_rust::xxh3::Xxh3;

use crate::compression;

const PLAIN: u8 = 1;
const COMPRESSED: u8 = 2;
/// The format of all objects, including the JSON in them.
pub const FORMAT: Format = Format::new("backup object", COMPRESSED as u32);
/// The body size at which an object is closed. One more entry may follow, which has at most 16 MiB.
pub const OBJECT_TARGET_BYTES: usize = 16 << 20;

const MAGIC: &[u8; 4] = b"FLbk";
const HEADER_BYTES: usize = 5;
/// Where an object of entries has the index of its first entry.
pub(super) const FIRST_INDEX: Range<u64> = HEADER_BYTES as u64 + 8..HEADER_BYTES as u64 + 16;
/// The bytes of a compressed body that are also stored as they are.
const PLAIN_START_BYTES: usize = FIRST_INDEX.end as usize - HEADER_BYTES;
/// A larger body is not compressed, and so not decompressed either.
const COMPRESSED_BODY_BYTES_MAX: usize = 4 * OBJECT_TARGET_BYTES;
const CHECKSUM_BYTES: usize = 4;
const ENTRY_HEADER_BYTES: usize = 25;
/// The average payload size from which entries are not copied. Each part of an object costs a system call.
const SHARED_BYTES_MIN: usize = 16 << 10;

/// An object that is being filled. It shares large buffers: copying them into fresh pages would cost about as much as
/// writing them.
#[derive(Debug, Default)]
pub struct ObjectWriter {
    body: Vec<Bytes>,
    body_bytes: usize,
}

impl ObjectWriter {
    /// Creates an object whose body is `value` as JSON.
    pub fn json(value: &impl Serialize) -> Self {
        let json = serde_json::to_vec(value).expect("map keys are strings or numbers");
        Self::of(Bytes::from(json))
    }

    pub fn of(body: Bytes) -> Self {
        let mut object = Self::default();
        object.put_bytes(body);
        object
    }

    pub fn body_bytes(&self) -> usize {
        self.body_bytes
    }

    /// Returns the 128-bit XXH3 of the body, in hexadecimal.
    pub fn body_hash(&self) -> String {
        let mut hasher = Xxh3::new();
        for part in &self.body {
            hasher.update(part);
        }
        format!("{:032x}", hasher.digest128())
    }

    pub fn put_bytes(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.body_bytes += bytes.len();
            self.body.push(bytes);
        }
    }

    /// Appends the records of one read. They are all shared or all copied, because one shared payload keeps the whole
    /// buffer of the read in memory.
    pub fn put_entries(&mut self, records: Vec<Record>) {
        let payload_bytes: usize = records.iter().map(|record| record.payload.len()).sum();
        let is_shared = payload_bytes >= records.len() * SHARED_BYTES_MIN;
        let copied_bytes = if is_shared { 0 } else { payload_bytes };
        let mut buffer = BytesMut::with_capacity(records.len() * ENTRY_HEADER_BYTES + copied_bytes);
        for record in records {
            buffer.put_u64(record.log_id.term);
            buffer.put_u64(record.log_id.index);
            buffer.put_u8(record.kind.to_byte());
            buffer.put_u32(record.payload_crc);
            buffer.put_u32(u32::try_from(record.payload.len()).expect("the log refuses larger payloads"));
            if is_shared {
                self.put_bytes(buffer.split().freeze());
                self.put_bytes(record.payload);
            } else {
                buffer.put_slice(&record.payload);
            }
        }
        self.put_bytes(buffer.freeze());
    }

    /// Returns the parts of the object to store under `name`.
    pub fn seal(self, name: &str) -> Vec<Bytes> {
        seal(name, PLAIN, self.body)
    }

    /// Like [`Self::seal`], but compresses the body if it shrinks. Needs `Feature::Compression` and a blocking thread.
    pub fn seal_compressed(self, name: &str) -> Vec<Bytes> {
        let body: Vec<&[u8]> = self.body.iter().map(Bytes::as_ref).collect();
        let fits = self.body_bytes <= COMPRESSED_BODY_BYTES_MAX;
        let Some(frame) = fits.then(|| compression::compress(&body)).flatten() else {
            return self.seal(name);
        };
        let mut start: Vec<u8> = body.into_iter().flatten().copied().take(PLAIN_START_BYTES).collect();
        start.resize(PLAIN_START_BYTES, 0);
        seal(name, COMPRESSED, vec![start.into(), frame.into()])
    }
}

/// Puts the header and the checksum around the content of an object.
fn seal(name: &str, version: u8, mut parts: Vec<Bytes>) -> Vec<Bytes> {
    let header = [&MAGIC[..], &[version]].concat();
    let mut crc = checksum(name, &header);
    for part in &parts {
        crc = crc32c::crc32c_append(crc, part);
    }
    parts.insert(0, Bytes::from(header));
    parts.push(Bytes::copy_from_slice(&crc.to_be_bytes()));
    parts
}

fn checksum(name: &str, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), bytes)
}

/// Verifies the object that was stored under `name`, and returns its body.
pub(super) fn open(name: &str, object: &Bytes) -> Result<Bytes, Unreadable> {
    let (covered, stored) = object.split_last_chunk::<CHECKSUM_BYTES>().ok_or(Unreadable::Damaged)?;
    let has_header = covered.len() >= HEADER_BYTES && covered.starts_with(MAGIC);
    if !has_header || checksum(name, covered) != u32::from_be_bytes(*stored) {
        return Err(Unreadable::Damaged);
    }
    let (version, content) = (covered[MAGIC.len()], object.slice(HEADER_BYTES..covered.len()));
    FORMAT.check(u32::from(version))?;
    if version != COMPRESSED {
        return Ok(content);
    }
    let frame = content.get(PLAIN_START_BYTES..).ok_or(Unreadable::Damaged)?;
    let body = compression::decompress(frame, COMPRESSED_BODY_BYTES_MAX);
    body.map(Bytes::from).map_err(|_| Unreadable::Damaged)
}

/// Splits a body into its entries, which share its buffer. Returns `None` if it is malformed.
pub(super) fn entries(mut body: Bytes) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while !body.is_empty() {
        let log_id = LogId::new(body.try_get_u64().ok()?, body.try_get_u64().ok()?);
        let kind = RecordKind::from_byte(body.try_get_u8().ok()?)?;
        let payload_crc = body.try_get_u32().ok()?;
        let length = body.try_get_u32().ok()? as usize;
        if length > body.len() {
            return None;
        }
        records.push(Record {
            log_id,
            kind,
            payload: body.split_to(length),
            payload_crc,
        });
    }
    Some(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(payload_bytes: usize) -> Vec<Record> {
        vec![
            Record::new(LogId::new(1, 7), RecordKind::Blank, Bytes::new()),
            Record::new(
                LogId::new(2, 8),
                RecordKind::Normal,
                Bytes::from(vec![7_u8; payload_bytes]),
            ),
        ]
    }

    /// Returns the object in both versions.
    fn sealed(payload_bytes: usize) -> [Bytes; 2] {
        [ObjectWriter::seal, ObjectWriter::seal_compressed].map(|seal| {
            let mut object = ObjectWriter::default();
            object.put_entries(records(payload_bytes));
            Bytes::from(seal(object, "a").concat())
        })
    }

    #[test]
    fn copied_and_shared_entries_round_trip() {
        for payload_bytes in [600, 2 * SHARED_BYTES_MIN] {
            let objects = sealed(payload_bytes);
            assert!(objects[1].len() < objects[0].len() / 4);
            for (object, version) in objects.iter().zip([1, 2]) {
                assert_eq!(object[MAGIC.len()], version);
                assert_eq!(object.slice(FIRST_INDEX.start as usize..).get_u64(), 7);
                let body = open("a", object).unwrap();
                assert_eq!(body.len(), 2 * ENTRY_HEADER_BYTES + payload_bytes);
                assert_eq!(entries(body.clone()), Some(records(payload_bytes)));
                assert_eq!(entries(body.slice(..body.len() - 1)), None);
            }
        }
    }

    #[test]
    fn incompressible_or_oversized_body_is_stored_uncompressed() {
        let random: Bytes = (0..1_000).map(|_| rand::random::<u8>()).collect();
        for body in [Bytes::new(), random, vec![0; COMPRESSED_BODY_BYTES_MAX + 1].into()] {
            let object = || ObjectWriter::of(body.clone());
            assert!(object().seal_compressed("a") == object().seal("a"));
        }
    }

    #[test]
    fn wrong_name_truncation_or_bit_flip_is_reported_as_damaged() {
        for object in sealed(600) {
            assert_eq!(open("b", &object), Err(Unreadable::Damaged));
            for at in 0..object.len() {
                assert_eq!(open("a", &object.slice(..at)), Err(Unreadable::Damaged), "cut at {at}");
                let mut flipped = object.to_vec();
                flipped[at] ^= 2;
                assert_eq!(open("a", &Bytes::from(flipped)), Err(Unreadable::Damaged), "byte {at}");
            }
        }
    }

    #[test]
    fn malformed_or_oversized_frame_is_rejected_despite_valid_checksum() {
        let oversized = compression::compress(&[&vec![0; COMPRESSED_BODY_BYTES_MAX + 1]]).unwrap();
        let start = [0; PLAIN_START_BYTES];
        for content in [vec![0; 3], vec![0; 100], [&start[..], &oversized].concat()] {
            let object = Bytes::from(seal("a", COMPRESSED, vec![content.into()]).concat());
            assert!(open("a", &object) == Err(Unreadable::Damaged));
        }
    }

    #[test]
    fn newer_format_version_is_reported_as_newer_not_damaged() {
        let mut later = b"FLbk\x03body".to_vec();
        let crc = checksum("a", &later);
        later.extend(crc.to_be_bytes());
        assert_eq!(open("a", &Bytes::from(later)), Err(Unreadable::Newer(FORMAT.newer(3))));
    }
}
