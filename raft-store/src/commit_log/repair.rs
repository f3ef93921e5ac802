//! Repairs corrupt records, found by a reader, with copies from another replica.
//!
//! Committed records are identical on all replicas, including their length, so the copy overwrites the corrupt bytes in
//! place. A crash during the repair leaves a corrupt record that the next read repairs. The copy must have the log id
//! and length that this log expects; otherwise the record is left unchanged and the reader gets the error.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};

use super::file::RecordRange;
use super::ops::{WriterAction, WriterOp};
use super::record::{RECORD_HEADER_BYTES, Record, RecordHeader, parse};
use super::shared::LogShared;
use crate::disk::{Disk, DiskFile};
use crate::log_id::LogId;

/// The maximum number of unrepaired records that are tracked. Further ones are counted each time they are read.
const TRACKED_MAX: usize = 4_096;

/// `EIO`: the disk could not read a sector.
const EIO: i32 = 5;

/// Returns whether a read error indicates corrupt data on disk.
pub(super) fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(EIO)
}

/// Repairs the unreadable records in `range`. `error` is the reader's error, which is returned if the repair fails.
pub(super) async fn repair<D: Disk>(
    shared: &Arc<LogShared<D>>,
    range: &RecordRange<D>,
    error: io::Error,
) -> io::Result<()> {
    if !is_corruption(&error) {
        return Err(error);
    }
    let mut unrepaired = shared.corruption.unrepaired.lock().await;
    let handle = shared.open_files.records(&shared.disk, &range.file).await?;
    let end = range.first_index + range.lengths.len() as u64;
    let mut log_offset = range.log_offset;
    let mut fetched: VecDeque<Record> = VecDeque::new();
    for (index, length) in (range.first_index..).zip(&range.lengths) {
        let at = log_offset;
        log_offset += *length as u64;
        let read = handle.read_at(range.file.position(at), *length).await;
        let whole = read.ok().and_then(|bytes| parse(shared.seed, at, bytes).ok());
        if whole.is_some_and(|record| record.log_id.index == index) {
            continue;
        }
        if !unrepaired.contains(&index) {
            shared.corruption.found.fetch_add(1, Ordering::Relaxed);
            if unrepaired.len() < TRACKED_MAX {
                unrepaired.insert(index);
            }
        }
        let name = &range.file.name;
        let Some(source) = shared.source.get() else {
            tracing::error!(identity = %shared.identity, file = name, index, "failed to repair corrupt record: no other replica is available");
            return Err(error);
        };
        while fetched.front().is_some_and(|record| record.log_id.index < index) {
            fetched.pop_front();
        }
        if fetched.front().is_none_or(|record| record.log_id.index != index) {
            match source.borrow(index, end).await {
                Ok(found) => fetched = found.records.into(),
                Err(reason) => {
                    tracing::error!(identity = %shared.identity, file = name, index, %reason, "failed to repair corrupt record: no other replica returned a copy");
                    return Err(error);
                }
            }
        }
        let known = shared.state.lock().term_of(index).map(|term| LogId::new(term, index));
        let record = fetched.pop_front().filter(|record| {
            Some(record.log_id) == known && record.stored_bytes() == *length as u64 && record.is_intact()
        });
        let Some(record) = record else {
            tracing::error!(identity = %shared.identity, file = name, index, "failed to repair corrupt record: the copy from another replica does not match");
            return Err(error);
        };
        // Go through the writer, which may be writing the same block.
        let op = WriterOp::of(WriterAction::Repair {
            file: range.file.clone(),
            position: range.file.position(at),
            bytes: encode_record(shared.seed, at, &record, Some(index)),
        });
        shared.submit_and_wait(|_| Ok(Some(op))).await?;
        unrepaired.remove(&index);
        shared.corruption.repaired.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(identity = %shared.identity, file = name, index, bytes = length, "repaired corrupt record from another replica");
    }
    Ok(())
}

/// Encodes a record for this log offset as header, payload and padding.
pub(super) fn encode_record(seed: u32, log_offset: u64, record: &Record, synced: Option<u64>) -> [Bytes; 3] {
    let mut header = BytesMut::with_capacity(RECORD_HEADER_BYTES);
    RecordHeader::of(record, log_offset, synced).encode(seed, &mut header);
    [header.freeze(), record.payload.clone(), record.padding()]
}
