//! Keeps the positions of records in memory only for the last log files. Those of a sealed file stay in its index.
//!
//! A reader fetches the few positions that it needs from the index file, without the index's checksum. That is safe,
//! because every record carries its own log offset, index and checksums: a wrong position only makes the read fail. The
//! reader then [`load`]s the whole index, which tells a corrupt index from a corrupt record.

use std::io;
use std::sync::Arc;

use super::file::{FILE_HEADER_BYTES, LogFile};
use super::index;
use super::ops::{WriterAction, WriterOp};
use super::scan::scan;
use super::shared::LogShared;
use super::state::Positions;
use crate::disk::{Disk, DiskFile};

/// Returns all positions of a file, verified. Rebuilds a corrupt index.
pub(super) async fn load<D: Disk>(shared: &Arc<LogShared<D>>, file: &Arc<LogFile<D>>) -> io::Result<Vec<u32>> {
    // Many readers may meet the same corrupt index, and one scan is enough.
    let _loading = shared.loading_positions.lock().await;
    let (end, cut_count) = {
        let mut state = shared.state.lock();
        // Another file may have the name of a removed one by now.
        let entry = state.entry_mut(file).ok_or(io::ErrorKind::NotFound)?;
        if let Some(offsets) = entry.positions.in_memory() {
            return Ok(offsets.clone());
        }
        (entry.end, state.cut_count)
    };
    // The scan decides about an index that the disk cannot read.
    let stored = index::read(&shared.disk, &file.index_path(), &file.header).await;
    if let Some(index) = stored.ok().flatten().filter(|index| index.end == end) {
        return Ok(index.offsets);
    }
    let handle = shared.open_files.records(&shared.disk, file).await?;
    let (length, check) = (FILE_HEADER_BYTES + u64::from(end), shared.options.check);
    let length = length.min(handle.len().await?);
    let found = scan(
        handle.as_ref(),
        &file.header,
        shared.seed,
        check,
        length,
        Some(end.into()),
    )
    .await?;
    if shared.state.lock().cut_count != cut_count {
        return Err(io::Error::other("the log was truncated while its index was rebuilt"));
    }
    if found.index.end != end {
        // Records can be repaired only if their lengths are known. Without an index, reopening rebuilds the file.
        shared.disk.unlink_if_there(&file.index_path()).await?;
        let text = format!("both {} and its index are corrupt: {}", file.name, found.stop);
        let error = io::Error::new(io::ErrorKind::InvalidData, text);
        shared.fail(&error);
        return Err(error);
    }
    tracing::warn!(identity = %shared.identity, file = file.name, "rebuilding corrupt log index");
    let offsets = found.index.offsets;
    // This fails only if the log is closed, which does not stop reads.
    let _ = shared.submit(|state| {
        let is_current = state.cut_count == cut_count;
        let Some(entry) = state.entry_mut(file).filter(|_| is_current) else {
            return Ok(((), Vec::new()));
        };
        entry.positions = Positions::InMemory(offsets.clone());
        Ok(((), vec![WriterOp::of(WriterAction::Index(file.clone()))]))
    });
    Ok(offsets)
}
