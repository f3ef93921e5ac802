//! Deprecated names of earlier releases, kept so that programs written against them still compile.

use std::io;

use flotilla_raft_store::format::NewerFormat;
use flotilla_state::records::QueueId;
use flotilla_state::waiting::WaitingId;

use crate::machine::{
    ArchiveUsage, LocatedMessage, SealedRetention, SizeLimitedTopic, StateReader, UnarchivedMessages,
};

impl StateReader {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `has_violation`")]
    pub fn contradicts(&self) -> bool {
        self.has_violation()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `newer_format`")]
    pub fn newer(&self) -> Option<NewerFormat> {
        self.newer_format()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `abandon`")]
    pub fn give_up(&self) -> io::Result<()> {
        self.abandon()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `locate_async`")]
    pub async fn look_up(&self, topic: &str, queue: u32, from: i64, max: usize) -> io::Result<Vec<LocatedMessage>> {
        self.locate_async(topic, queue, from, max).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `is_retained`")]
    pub fn is_kept(&self, queue: QueueId, queue_offset: i64) -> bool {
        self.is_retained(queue, queue_offset)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `unarchived_fingerprint`")]
    pub fn left_in_log_from(&self, log_index: u64) -> (usize, i64) {
        self.unarchived_fingerprint(log_index)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `unarchived`")]
    pub fn left_in_log(&self, log_index: u64) -> io::Result<Vec<UnarchivedMessages>> {
        self.unarchived(log_index)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `archive_usage`")]
    pub fn archive_room(&self) -> io::Result<ArchiveUsage> {
        self.archive_usage()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `checkpoints_pin_files`")]
    pub fn checkpoints_hold_room(&self) -> bool {
        self.checkpoints_pin_files()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `sealed_retention`")]
    pub fn kept(&self, default_retention_ms: u64) -> SealedRetention {
        self.sealed_retention(default_retention_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `size_limited_topics`")]
    pub fn limited(&self) -> Vec<SizeLimitedTopic> {
        self.size_limited_topics()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `waiting_position_since`")]
    pub fn waiting_place_since(&self, since_ms: i64) -> Option<WaitingId> {
        self.waiting_position_since(since_ms)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.5.0", note = "use `paged_garbage` and `compact_paged_range`")]
    pub fn compact_paged(&self, bytes_min: u64) -> io::Result<()> {
        let garbage = self.paged_garbage()?;
        garbage
            .iter()
            .try_for_each(|range| self.compact_paged_range(range, bytes_min.saturating_add(1)))
    }
}

impl ArchiveUsage {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `uses_disk`")]
    pub fn is_taken(self) -> bool {
        self.uses_disk()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `should_compact`")]
    pub fn is_worth_it(self, last: &Self) -> bool {
        self.should_compact(last)
    }
}
