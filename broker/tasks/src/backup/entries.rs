//! Uploads committed log entries. They are read from the log's tail or its files, and never through the entry cache.

use flotilla_bucket::backup::{EntryId, EntryRun, OBJECT_TARGET_BYTES, ObjectWriter, numbered_name};
use flotilla_process::fail_point;
use flotilla_raft_store::commit_log::LogFileInfo;
use flotilla_raft_store::log_id::LogId;
use flotilla_replica::Replica;
use flotilla_replica::upload_limits::UPLOADS_IN_FLIGHT_MAX;

use super::protocol::{EntriesRequest, EntriesResponse};
use super::uploader::{READ_BYTES, Uploader};

/// The maximum number of objects per call, which is the progress that a failure loses.
const OBJECTS_PER_CALL_MAX: u32 = UPLOADS_IN_FLIGHT_MAX as u32;

pub async fn upload(
    replica: &Replica,
    mut uploader: Uploader,
    request: EntriesRequest,
) -> anyhow::Result<EntriesResponse> {
    // Only the current leader is sure to hold every committed entry.
    replica.group.read_index().await?;
    for expected in &request.expected {
        if replica.group.log_id_at(expected.index) != Some(LogId::from(*expected)) {
            return Ok(EntriesResponse::Lacks { index: expected.index });
        }
    }
    let first = request.from.unwrap_or_else(|| replica.state.freed() + 1);
    let applied = replica.state.applied().map_or(0, |id| id.index);
    let end = request.upto.unwrap_or(applied) + 1;
    let (mut next, mut objects, mut bytes) = (first, 0, 0);
    let mut last: Option<EntryId> = None;
    while next < end && objects < OBJECTS_PER_CALL_MAX {
        if request.upto.is_none() && pending_bytes(replica, next) < (OBJECT_TARGET_BYTES as u64) {
            break;
        }
        let permit = uploader.reserve().await?;
        let mut object = ObjectWriter::default();
        while next < end && object.body_bytes() < OBJECT_TARGET_BYTES {
            let records = replica.group.read_records(next, end, READ_BYTES).await?;
            if records.is_empty() {
                return Ok(EntriesResponse::Lacks { index: next });
            }
            for record in &records {
                bytes += record.stored_bytes();
                last = Some(record.log_id.into());
                next += 1;
            }
            object.put_entries(records);
            // Reads from the tail never wait, and this thread also serves sends.
            tokio::task::yield_now().await;
        }
        uploader.start(
            numbered_name(&request.run, request.first_object + objects),
            object,
            permit,
        );
        objects += 1;
    }
    uploader.finish().await?;
    if objects > 0 {
        fail_point::reached(fail_point::ENTRIES_UPLOADED);
    }
    let written = last.map(|last| EntryRun {
        name: request.run,
        objects,
        first,
        last,
        bytes,
    });
    Ok(EntriesResponse::Uploaded { written, applied })
}

/// Estimates the size of the replica's log from the index `from` on.
pub fn pending_bytes(replica: &Replica, from: u64) -> u64 {
    let files = replica.group.log_files();
    bytes_from(&files, replica.group.status().log_offsets.1, from)
}

/// Assumes that the entries within a file are of equal size.
fn bytes_from(files: &[LogFileInfo], end_offset: u64, from: u64) -> u64 {
    let Some(at) = files.iter().position(|file| from <= file.last_index) else {
        return 0;
    };
    let file = &files[at];
    let file_end = files.get(at + 1).map_or(end_offset, |next| next.first_offset);
    let entries = (file.last_index + 1 - file.first_index).max(1);
    let skipped = file_end.saturating_sub(file.first_offset) * from.saturating_sub(file.first_index) / entries;
    end_offset.saturating_sub(file.first_offset + skipped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_bytes_shrink_to_zero_as_entries_are_uploaded() {
        let file = |first_index, last_index, first_offset| LogFileInfo {
            name: String::new(),
            first_index,
            last_index,
            first_offset,
            bytes: 1 << 20,
        };
        let files = [file(10, 19, 500), file(20, 23, 1_500)];
        let pending = [1, 10, 15, 20, 23, 24].map(|from| bytes_from(&files, 3_500, from));
        assert_eq!(pending, [3_000, 3_000, 2_500, 2_000, 500, 0]);
    }
}
