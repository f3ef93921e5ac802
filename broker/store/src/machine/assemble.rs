//! Assembles an intact store from several stores of one Raft group, each of which may be partly corrupt.
//!
//! The result is exactly the state after one log entry. Which source may supply a record depends on its kind:
//!
//! | records | source | reason |
//! |---|---|---|
//! | in-memory state | any source at that entry | the records are updated in place |
//! | queue index, archive | any source | the records are immutable, and the in-memory state determines which must exist |
//! | the same of tiered and compacted topics, with their objects and tombstones | any source at that entry | the records are replaced |
//! | keys of archived messages, index of light queues | any source at that entry or later | the records are immutable, and a surplus key resolves to no message |
//! | other message keys | the first source | each replica divides them into runs differently |

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use flotilla_config::Flush;
use flotilla_raft_store::log_id::LogId;
use flotilla_state::Topic;
use flotilla_state::records::{
    ARCHIVE, ARCHIVE_KEY, DIGEST_FROM, KeyBuilder, LIGHT_INDEX, PAGED_MESSAGE, QUEUE_INDEX, QueueId, SMALL_TO,
    TIERED_OBJECT, after_prefix,
};
use flotilla_state::topics::SegmentId;
use flotilla_state::topics::tiers::BLOCK_MARK;
use rocksdb::WriteBatch;

use super::pages::{PageSource, RecordPage};
use super::shared::LoadedState;
use crate::kv::{Kv, OpenError};
use crate::queue_index;

/// Why a store could not be repaired.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// A later attempt may succeed: another replica returns, or retention removes the message.
    #[error(
        "no reachable replica can read the record with key {0:02x?}; start all nodes of the Raft group, or let retention remove the message if every copy is damaged"
    )]
    Missing(Vec<u8>),
    #[error("the whole state must be replaced: {0}")]
    NeedsWholeState(String),
    #[error("not enough disk space for a repaired copy; free at least the size of the state store")]
    InsufficientSpace,
    #[error("the store accepts no writes until it is reopened: {0}")]
    WritesStopped(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<OpenError> for RepairError {
    fn from(error: OpenError) -> Self {
        Self::Io(error.into())
    }
}

/// Converts a missing record that no later attempt can find, because only one entry has it.
fn needs_whole_state(error: RepairError) -> RepairError {
    match error {
        RepairError::Missing(key) => {
            RepairError::NeedsWholeState(format!("the records from key {key:02x?} on are unreadable"))
        }
        other => other,
    }
}

/// One attempt to fill an empty store.
pub struct Assembly<'a> {
    pub into: &'a Kv,
    /// The last entry applied to the first source, and to the result.
    pub applied: LogId,
    /// Tried in order for every page. Must not be empty.
    pub sources: &'a [&'a dyn PageSource],
    /// With async flush, a source of another term may hold lost entries, whose queue offsets were reused.
    pub flush: Flush,
    pub is_cancelled: &'a dyn Fn() -> bool,
}

impl Assembly<'_> {
    /// Copies all records and flushes them.
    pub fn run(&self) -> Result<(), RepairError> {
        let applied = Some(self.applied);
        self.copy_kinds(DIGEST_FROM..SMALL_TO, self.sources, |at| at == applied)
            .and_then(|()| self.copy_kinds(LIGHT_INDEX + 1..u8::MAX, &self.sources[..1], |at| at == applied))
            .and_then(|()| self.copy_kinds(TIERED_OBJECT..PAGED_MESSAGE + 1, self.sources, |at| at == applied))
            .map_err(needs_whole_state)?;
        let state = LoadedState::from(self.into)?.state;
        let topics = &state.topics;
        let is_replaced = |topic: &Topic| topic.config.is_compacted() || topics.has_tiered(topic.id);
        let replaced: BTreeSet<u32> = topics
            .iter()
            .filter(|topic| is_replaced(topic))
            .map(|topic| topic.id)
            .collect();
        for topic in &replaced {
            for kind in [QUEUE_INDEX, ARCHIVE] {
                let from = KeyBuilder::new(kind).u32(*topic).finish();
                let copied = self.copy_keys(from.clone(), &after_prefix(from), self.sources, |at| at == applied);
                copied.map_err(needs_whole_state)?;
            }
        }
        let immutable = |id: SegmentId| topics.segment(id).filter(|_| !replaced.contains(&id.queue.topic()));
        for id in topics.segments_up_to(u64::MAX) {
            if let Some(segment) = immutable(id) {
                for run in segment.gaps.runs(segment.min_offset..segment.max_offset) {
                    self.copy_offsets(QUEUE_INDEX, id.queue, run)?;
                }
            }
        }
        for (id, end) in topics.archived() {
            if let Some(segment) = immutable(id) {
                for run in segment.gaps.runs(segment.min_offset..end) {
                    self.copy_offsets(ARCHIVE, id.queue, run)?;
                }
            }
        }
        if topics.archived().next().is_some() || !replaced.is_empty() {
            self.copy_kinds(ARCHIVE_KEY..ARCHIVE_KEY + 1, self.sources, |at| at >= applied)?;
        }
        if topics.iter().any(|topic| topic.config.is_lite()) {
            self.copy_kinds(LIGHT_INDEX..LIGHT_INDEX + 1, self.sources, |at| at >= applied)?;
        }
        Ok(self.into.flush()?)
    }

    /// Copies all records with a prefix in `kinds`, from sources whose last applied entry satisfies `fits`.
    fn copy_kinds(
        &self,
        kinds: Range<u8>,
        sources: &[&dyn PageSource],
        fits: impl Fn(Option<LogId>) -> bool,
    ) -> Result<(), RepairError> {
        self.copy_keys(vec![kinds.start], &[kinds.end], sources, fits)
    }

    fn copy_keys(
        &self,
        mut from: Vec<u8>,
        to: &[u8],
        sources: &[&dyn PageSource],
        fits: impl Fn(Option<LogId>) -> bool,
    ) -> Result<(), RepairError> {
        loop {
            let advances = |page: &RecordPage| fits(page.applied) && (page.is_last || !page.records.is_empty());
            let page = self.first_page(sources, &from, to, advances)?;
            let mut batch = WriteBatch::default();
            for (key, value) in page.records {
                batch.put(&key, value);
                from = key;
            }
            self.into.write(batch)?;
            if page.is_last {
                return Ok(());
            }
            // The smallest key after the last one.
            from.push(0);
        }
    }

    /// Copies the records of one kind that cover these queue offsets without a gap.
    fn copy_offsets(&self, kind: u8, queue: QueueId, mut offsets: Range<i64>) -> Result<(), RepairError> {
        let key_of = |offset: i64| KeyBuilder::new(kind).u64(queue.0).u64(offset as u64).finish();
        while !offsets.is_empty() {
            let from = key_of(offsets.start);
            // A source that is ahead may have moved the messages to the bucket.
            let advances = |page: &RecordPage| {
                let first = page.records.first();
                first.is_some_and(|(key, value)| *key == from && value.first() != Some(&BLOCK_MARK))
            };
            let page = self.first_page(self.sources, &from, &key_of(offsets.end), advances)?;
            let mut batch = WriteBatch::default();
            for (key, value) in page.records {
                if key != key_of(offsets.start) {
                    break;
                }
                offsets.start = match kind {
                    QUEUE_INDEX => queue_index::end_offset(&key, &value)?,
                    _ => offsets.start + 1,
                };
                batch.put(key, value);
            }
            self.into.write(batch)?;
        }
        Ok(())
    }

    fn first_page(
        &self,
        sources: &[&dyn PageSource],
        from: &[u8],
        to: &[u8],
        is_usable: impl Fn(&RecordPage) -> bool,
    ) -> Result<RecordPage, RepairError> {
        let has_same_history = |page: &RecordPage| {
            self.flush == Flush::Sync || page.applied.is_some_and(|at| at.term == self.applied.term)
        };
        let mut failure = RepairError::Missing(from.to_vec());
        for source in sources {
            if (self.is_cancelled)() {
                return Err(io::Error::new(
                    io::ErrorKind::Interrupted,
                    "the repair was cancelled, or the disk is full",
                )
                .into());
            }
            match source.page(from, to) {
                Ok(page) if has_same_history(&page) && is_usable(&page) => return Ok(page),
                Ok(_) => {}
                // This source may have the record, so it does not count as missing.
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }
}
