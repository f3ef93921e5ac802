//! Reads parts of one record from its file, for callers that verify them with checksums of their own.
//!
//! Nothing here repairs corruption or reports why a read failed; see [`super::read`] for that.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::file::RecordRange;
use super::read::locate;
use super::record::{RECORD_HEADER_BYTES, RecordHeader, RecordKind, parse};
use super::shared::LogShared;
use crate::disk::{Disk, DiskFile};

/// The position of a record in an open log file. It may come from a corrupt index.
pub(crate) struct StoredRecord<D: Disk> {
    handle: Arc<D::File>,
    seed: u32,
    index: u64,
    log_offset: u64,
    position: u64,
    bytes: usize,
}

impl<D: Disk> StoredRecord<D> {
    pub(super) async fn find(shared: &LogShared<D>, index: u64) -> Option<Self> {
        let located = locate(&shared.state.lock(), index, index.checked_add(1)?, 0)?;
        let range: RecordRange<D> = located.unverified_range(shared).await?;
        Some(Self {
            handle: shared.open_files.records(&shared.disk, &range.file).await.ok()?,
            seed: shared.seed,
            index,
            log_offset: range.log_offset,
            position: range.file.position(range.log_offset),
            bytes: *range.lengths.first()?,
        })
    }

    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the log offsets of the record's start and end.
    pub fn log_offsets(&self) -> Range<u64> {
        self.log_offset..self.log_offset + self.bytes as u64
    }

    /// Returns the size with header and padding.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size of the payload with its padding.
    pub fn payload_bytes_max(&self) -> usize {
        self.bytes - RECORD_HEADER_BYTES
    }

    /// Reads and verifies the whole payload of a normal entry.
    pub async fn read_payload(&self) -> Option<Bytes> {
        let record = parse(self.seed, self.log_offset, self.read(0..self.bytes).await?).ok()?;
        (record.log_id.index == self.index && record.kind == RecordKind::Normal).then_some(record.payload)
    }

    /// Verifies the header of a normal entry. Returns the first `bytes` of the payload, unverified, and its length.
    pub async fn read_start(&self, bytes: usize) -> Option<(Bytes, usize)> {
        let start = self.read(0..RECORD_HEADER_BYTES + bytes).await?;
        let header = RecordHeader::decode(self.seed, self.log_offset, &start).ok()?;
        let is_wanted = header.log_id.index == self.index && header.kind == RecordKind::Normal;
        is_wanted.then(|| (start.slice(RECORD_HEADER_BYTES..), header.payload_length as usize))
    }

    /// Reads a range of the payload.
    pub async fn read_unverified(&self, range: Range<usize>) -> Option<Bytes> {
        let range = RECORD_HEADER_BYTES + range.start..RECORD_HEADER_BYTES + range.end;
        self.read(range).await
    }

    async fn read(&self, range: Range<usize>) -> Option<Bytes> {
        if range.is_empty() || range.end > self.bytes {
            return None;
        }
        let position = self.position + range.start as u64;
        self.handle.read_within_budget(position, range.len()).await.ok()
    }
}
