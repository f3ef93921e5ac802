//! The operations that the writer performs, and the failure that ends them.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::Completion;
use super::file::LogFile;
use super::marker::Marker;
use super::record::Record;
use crate::disk::Disk;
use crate::invariant::{self, InvariantViolation};
use crate::log_id::LogId;
use crate::vote::StoredVote;

/// An operation in the writer's queue.
pub(super) struct WriterOp<D: Disk> {
    pub action: WriterAction<D>,
    /// Called once the action is on disk or has failed.
    pub done: Option<Completion>,
    /// The entry that is flushed once the action completes.
    pub flushes: Option<LogId>,
    /// True if the action has an entry in the state's list of cuts.
    pub is_cut: bool,
}

impl<D: Disk> WriterOp<D> {
    /// Creates an operation without a completion.
    pub fn of(action: WriterAction<D>) -> Self {
        Self {
            action,
            done: None,
            flushes: None,
            is_cut: false,
        }
    }
}

/// The work that the writer performs for one operation.
pub(super) enum WriterAction<D: Disk> {
    /// Write consecutive records to one file, starting at this log offset.
    Write {
        file: Arc<LogFile<D>>,
        log_offset: u64,
        records: Vec<Record>,
    },
    /// Do nothing; only complete in order.
    Noop,
    /// Fsync the written records. Used with async flush.
    Sync,
    /// Write the index of a sealed file again.
    Index(Arc<LogFile<D>>),
    /// Save the vote.
    Vote(StoredVote),
    /// Save the marker.
    Marker(Marker),
    /// Record the last durable entry in the marker.
    MarkSynced,
    /// Overwrite a corrupt record with another replica's copy.
    Repair {
        file: Arc<LogFile<D>>,
        position: u64,
        bytes: [Bytes; 3],
    },
    /// Remove these files, last one first, then truncate one to its header plus this many bytes. `keep` is the new last
    /// entry.
    Truncate {
        keep: Option<LogId>,
        removed: Vec<Arc<LogFile<D>>>,
        cut: Option<(Arc<LogFile<D>>, u32)>,
    },
    /// The final operation: save this marker, with the last synced entry filled in, and stop.
    Close(Marker),
}

/// The failure that closed the log.
#[derive(Clone, Debug)]
pub(super) struct LogFailure {
    kind: io::ErrorKind,
    message: String,
    /// Set if the log's pointers violate an invariant, which reopening may not fix.
    violation: Option<InvariantViolation>,
}

impl LogFailure {
    pub fn of(error: &io::Error) -> Self {
        Self {
            kind: error.kind(),
            message: error.to_string(),
            violation: invariant::found_in(error).cloned(),
        }
    }

    pub fn to_error(&self) -> io::Error {
        if let Some(found) = self.violation() {
            return found.into();
        }
        io::Error::new(
            self.kind,
            format!("the log is closed after a failure: {}", self.message),
        )
    }

    pub fn message(&self) -> String {
        self.message.clone()
    }

    pub fn violation(&self) -> Option<InvariantViolation> {
        self.violation.clone()
    }
}

/// Resources that only the writer uses, held here until the first operation starts it.
pub(super) struct IdleWriter<D: Disk> {
    pub vote: super::slots::Slots<D::File>,
    pub marker: super::slots::Slots<D::File>,
    pub marker_value: Marker,
    /// The last entry in the files.
    pub last_record: Option<LogId>,
    /// The end of the last file at the checkpoint that startup wrote, or zero.
    pub checkpointed: u64,
}

pub(super) fn complete_all(completions: impl Iterator<Item = Completion>, failure: &LogFailure) {
    for done in completions {
        done(Err(failure.to_error()));
    }
}

pub(super) fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")
}

/// The queue of the writer.
pub(super) type WriterQueue<D> = VecDeque<WriterOp<D>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_failure_preserves_invariant_violation_and_error_kind() {
        let found = InvariantViolation {
            table: "log pointers",
            key: "flushed".to_owned(),
            text: "7 is on disk, the last entry is 6".to_owned(),
        };
        let first = LogFailure::of(&found.clone().into());
        // The writer ends with what it was told.
        let last = LogFailure::of(&first.to_error());
        assert_eq!(last.violation(), Some(found));
        assert_eq!(last.message(), first.message());
        let full = LogFailure::of(&io::ErrorKind::StorageFull.into());
        assert_eq!(full.violation(), None);
        assert_eq!(full.to_error().kind(), io::ErrorKind::StorageFull);
    }
}
