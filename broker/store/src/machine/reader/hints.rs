//! Makes the index lookups of a command before it is proposed. See `index_hints.rs` in the state.

use std::io;

use flotilla_state::index_hints::{IndexHints, IndexSearch};
use flotilla_state::records::QueueId;
use flotilla_state::topics::tiers::Offload;
use flotilla_state::topics::{BatchStart, SegmentId};
use flotilla_state::{Command, State};

use super::StateReader;
use crate::queue_index::QueueIndex;

impl StateReader {
    /// Adds the lookups that applying `command` needs to `hints`. Reads the disk.
    ///
    /// Lowers a trim to the entry that apply would stop at, because its lookups depend on that entry.
    pub fn add_hints(&self, command: &mut Command, hints: &mut IndexHints) -> io::Result<()> {
        match command {
            Command::Expire { topic, log_index, .. } => {
                let topic = self.with(|state| state.topics.id(topic));
                self.add_removals(*log_index, |_, id| Some(id.queue.topic()) == topic, hints)
            }
            Command::Trim { log_index } => {
                let is_spared = |state: &State, id| state.topics.is_spared(id);
                let needed = self.add_unarchived(*log_index, is_spared, hints)?;
                *log_index = needed.saturating_sub(1).min(*log_index);
                self.add_removals(*log_index, |state, id| !is_spared(state, id), hints)
            }
            Command::FreeLog { log_index } => self.add_unarchived(*log_index, |_, _| true, hints).map(drop),
            Command::Offload(offload) => self.add_boundaries(offload, hints),
            _ => Ok(()),
        }
    }

    fn add_removals(
        &self,
        upto: u64,
        is_wanted: impl Fn(&State, SegmentId) -> bool,
        hints: &mut IndexHints,
    ) -> io::Result<()> {
        for search in self.plan(upto, is_wanted, |state, id| state.search_for_removal(id, upto)) {
            self.add_search(search, hints)?;
        }
        Ok(())
    }

    /// Returns the first entry that the wanted segments or the waiting messages need.
    fn add_unarchived(
        &self,
        upto: u64,
        is_wanted: impl Fn(&State, SegmentId) -> bool,
        hints: &mut IndexHints,
    ) -> io::Result<u64> {
        let oldest_waiting = self.with(|state| state.waiting.oldest_position());
        let mut needed = oldest_waiting.map_or(u64::MAX, |position| position.log_index());
        let steps = self.plan(upto, is_wanted, |state, id| match state.topics.has_archived(id) {
            true => state.search_for_unarchived(id).map(Err),
            false => Some(Ok(state.topics.segment(id)?.first_log_index)),
        });
        for step in steps {
            needed = needed.min(match step {
                Ok(known) => known,
                Err(search) => self.add_search(search, hints)?.map_or(0, |batch| batch.log_index),
            });
        }
        Ok(needed)
    }

    /// Maps the wanted segments with messages up to the entry `upto`, at a moment when the index is complete.
    fn plan<T>(
        &self,
        upto: u64,
        is_wanted: impl Fn(&State, SegmentId) -> bool,
        step: impl Fn(&State, SegmentId) -> Option<T>,
    ) -> Vec<T> {
        self.between_entries(|| {
            self.with(|state| {
                let segments = state.topics.segments_up_to(upto).into_iter();
                let wanted = segments.filter(|id| is_wanted(state, *id));
                wanted.filter_map(|id| step(state, id)).collect()
            })
        })
    }

    fn add_search(&self, search: IndexSearch, hints: &mut IndexHints) -> io::Result<Option<BatchStart>> {
        let kv = self.shared.kv()?;
        let mut index = QueueIndex::new(&kv, search.segment.queue);
        let found = index.first_after_entry(search.offsets.clone(), search.after)?;
        hints.add_search(search, found);
        Ok(found)
    }

    fn add_boundaries(&self, offload: &Offload, hints: &mut IndexHints) -> io::Result<()> {
        let Some(topic) = self.between_entries(|| self.with(|state| state.topics.id(&offload.topic))) else {
            return Ok(());
        };
        let kv = self.shared.kv()?;
        let segments = offload
            .blocks
            .chunk_by(|one, next| (one.queue, one.generation) == (next.queue, next.generation));
        for last in segments.filter_map(<[_]>::last) {
            let (queue, end) = (QueueId::new(topic, last.queue), last.offsets().end);
            if QueueIndex::new(&kv, queue).is_boundary(end)? {
                hints.add_boundary(queue, end);
            }
        }
        Ok(())
    }
}
