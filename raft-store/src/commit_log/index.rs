//! Stores the index of a sealed log file: the position of each record and the start of each term.
//!
//! The index is derived data, rebuilt by scanning the log file if it is missing or corrupt. The checkpoint of the last
//! file has the same layout. The file is named like the log file, with the extension `.index`. Layout, big-endian:
//!
//! ```text
//! | magic: 7 | version: 1 | identity: 28 | first offset: 8 | first index: 8 | end: 4 | records: 4 | term starts: 4
//! | record offset: 4 each | term: 8, index: 8 each | crc of all before: 4 |
//! ```
//!
//! Record offsets and `end` are relative to the first record. The index is written when the writer moves on to the next
//! file, and is removed durably before the file is truncated.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::{BufMut, Bytes, BytesMut};

use super::file::FileHeader;
use super::record::{RECORD_HEADER_BYTES, u32_at, u64_at};
use crate::blocking;
use crate::disk::{Disk, DiskFile};
use crate::format::{LOG_INDEX, Unreadable};
use crate::identity::GroupIdentity;
use crate::log_id::LogId;

const MAGIC: [u8; 7] = *b"FLLOGI\x00";
const FIXED: usize = 8 + GroupIdentity::BYTES + 8 + 8 + 4 + 4 + 4;
/// An index of this many records is encoded without blocking heartbeats. A smaller one is not worth a thread switch.
const MANY_RECORDS: usize = 200_000;

/// The record positions and term starts of a log file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FileIndex {
    /// The start of each record, relative to the first record.
    pub offsets: Vec<u32>,
    /// Where the last record ends.
    pub end: u32,
    /// The file's first entry, and the first entry of each later term.
    pub terms: Vec<LogId>,
}

impl FileIndex {
    pub fn encode(&self, header: &FileHeader) -> Bytes {
        match self.offsets.len() >= MANY_RECORDS {
            true => blocking::in_place(|| self.encode_here(header)),
            false => self.encode_here(header),
        }
    }

    fn encode_here(&self, header: &FileHeader) -> Bytes {
        let count = |length: usize| u32::try_from(length).expect("records of one file are counted in 32 bits");
        let mut out = BytesMut::with_capacity(FIXED + 4 * self.offsets.len() + 16 * self.terms.len() + 4);
        put_fixed(
            &mut out,
            header,
            [self.end, count(self.offsets.len()), count(self.terms.len())],
        );
        for offset in &self.offsets {
            out.put_u32(*offset);
        }
        for start in &self.terms {
            out.put_u64(start.term);
            out.put_u64(start.index);
        }
        let crc = crc32c::crc32c(&out);
        out.put_u32(crc);
        out.freeze()
    }

    /// Decodes an index. Fails as corrupt unless `bytes` is the complete index of the file with this header.
    pub fn decode(header: &FileHeader, bytes: &[u8]) -> Result<Self, Unreadable> {
        let (body, crc) = bytes.split_last_chunk::<4>().ok_or(Unreadable::Damaged)?;
        if body.len() < FIXED || body[..7] != MAGIC || u32_at(crc, 0) != crc32c::crc32c(body) {
            return Err(Unreadable::Damaged);
        }
        LOG_INDEX.check(body[7].into())?;
        Self::decode_fields(header, body).ok_or(Unreadable::Damaged)
    }

    fn decode_fields(header: &FileHeader, body: &[u8]) -> Option<Self> {
        let place = (u64_at(body, 36), u64_at(body, 44));
        if body[8..36] != header.identity.to_bytes() || place != (header.first_offset, header.first_index) {
            return None;
        }
        let end = u32_at(body, 52);
        let (records, terms) = (u32_at(body, 56) as usize, u32_at(body, 60) as usize);
        if body.len() != FIXED + 4 * records + 16 * terms {
            return None;
        }
        let offsets: Vec<u32> = (0..records).map(|record| u32_at(body, FIXED + 4 * record)).collect();
        let terms_at = FIXED + 4 * records;
        let terms: Vec<LogId> = (0..terms)
            .map(|start| {
                LogId::new(
                    u64_at(body, terms_at + 16 * start),
                    u64_at(body, terms_at + 16 * start + 8),
                )
            })
            .collect();
        let ends = offsets.iter().skip(1).chain(std::iter::once(&end));
        let spaced = offsets
            .iter()
            .zip(ends)
            .all(|(start, end)| *end >= start.saturating_add(RECORD_HEADER_BYTES as u32));
        let whole = offsets.first() == Some(&0) && terms.first().map(|start| start.index) == Some(header.first_index);
        (spaced && whole).then_some(Self { offsets, end, terms })
    }

    /// Returns the term of the last record.
    pub fn last_term(&self) -> Option<u64> {
        self.terms.last().map(|start| start.term)
    }

    /// Removes the entry `index` and all later entries.
    pub fn truncate(&mut self, header: &FileHeader, index: u64) {
        let count = usize::try_from(index.saturating_sub(header.first_index)).unwrap_or(usize::MAX);
        self.end = self.offsets.get(count).copied().unwrap_or(self.end);
        self.offsets.truncate(count);
        self.terms.retain(|start| start.index < index);
    }
}

/// What the log keeps in memory of a sealed file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IndexSummary {
    pub records: usize,
    pub end: u32,
    pub terms: Vec<LogId>,
}

impl From<FileIndex> for IndexSummary {
    fn from(FileIndex { offsets, end, terms }: FileIndex) -> Self {
        let records = offsets.len();
        Self { records, end, terms }
    }
}

/// Returns the summary of the file between two headers without reading its positions. That is possible if no term starts
/// in the file: the headers then say everything, and the start of the index only has to agree with them.
pub(super) async fn read_summary<D: Disk>(
    disk: &D,
    path: &Path,
    header: &FileHeader,
    next: &FileHeader,
) -> Option<IndexSummary> {
    let last = next
        .previous
        .filter(|last| header.previous.is_some_and(|before| before.term == last.term))?;
    let summary = IndexSummary {
        records: usize::try_from((last.index + 1).checked_sub(header.first_index)?).ok()?,
        end: u32::try_from(next.first_offset.checked_sub(header.first_offset)?).ok()?,
        terms: vec![LogId::new(last.term, header.first_index)],
    };
    let mut expected = BytesMut::with_capacity(FIXED);
    put_fixed(
        &mut expected,
        header,
        [summary.end, u32::try_from(summary.records).ok()?, 1],
    );
    let handle = disk.open(path).await.ok()?;
    let is_whole = handle.len().await.ok()? == (FIXED + 4 * summary.records + 16 + 4) as u64;
    (is_whole && handle.read_at(0, FIXED).await.ok()? == expected).then_some(summary)
}

/// Writes the part before the positions. `counts` are the end, the number of records and that of term starts.
fn put_fixed(out: &mut BytesMut, header: &FileHeader, counts: [u32; 3]) {
    out.put_slice(&MAGIC);
    out.put_u8(LOG_INDEX.known as u8);
    out.put_slice(&header.identity.to_bytes());
    out.put_u64(header.first_offset);
    out.put_u64(header.first_index);
    counts.into_iter().for_each(|count| out.put_u32(count));
}

/// Reads the positions of these records from an index file, without verifying them.
pub(super) async fn read_positions<F: DiskFile>(index: &F, records: Range<usize>) -> io::Result<Vec<u32>> {
    let bytes = index
        .read_at((FIXED + 4 * records.start) as u64, 4 * records.len())
        .await?;
    Ok(bytes.as_chunks().0.iter().copied().map(u32::from_be_bytes).collect())
}

/// Reads the index at `path`, if it exists, is intact and belongs to the log file with this header. An index from a
/// newer release is an error, even though it could be rebuilt.
pub(super) async fn read<D: Disk>(disk: &D, path: &Path, header: &FileHeader) -> io::Result<Option<FileIndex>> {
    let handle = match disk.open(path).await {
        Ok(handle) => handle,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let bytes = usize::try_from(handle.len().await?).map_err(io::Error::other)?;
    match FileIndex::decode(header, &handle.read_at(0, bytes).await?) {
        Ok(index) => Ok(Some(index)),
        Err(Unreadable::Damaged) => Ok(None),
        Err(Unreadable::Newer(newer)) => Err(newer.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_round_trips_and_detects_bit_flips() {
        let identity = GroupIdentity {
            cluster: [9; 16],
            group: 2,
            creation: 5,
        };
        let header = FileHeader {
            identity,
            first_offset: 800,
            first_index: 12,
            previous: None,
        };
        let index = FileIndex {
            offsets: vec![0, 64, 160],
            end: 224,
            terms: vec![LogId::new(1, 12), LogId::new(4, 14)],
        };
        let bytes = index.encode(&header);
        assert_eq!(FileIndex::decode(&header, &bytes), Ok(index));
        let mut later = bytes[..bytes.len() - 4].to_vec();
        later[7] += 1;
        later.extend(crc32c::crc32c(&later).to_be_bytes());
        assert_eq!(FileIndex::decode(&header, &later), Err(LOG_INDEX.newer(2).into()));
        let elsewhere = FileHeader {
            first_offset: 808,
            ..header
        };
        assert_eq!(FileIndex::decode(&elsewhere, &bytes), Err(Unreadable::Damaged));
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let outcome = FileIndex::decode(&header, &flipped);
            assert_eq!(outcome, Err(Unreadable::Damaged), "bit {bit}");
        }
    }
}
