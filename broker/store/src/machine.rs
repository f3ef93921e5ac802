//! Implements the Raft state machine of a node, with the state in memory and its records and indexes in RocksDB.
//!
//! Each entry is written atomically: queue index, key index, changed records, and the applied log id with the running
//! hash of the log. After a crash, the store therefore holds the state as of some entry. Readers ([`StateReader`]) see
//! an entry as soon as it is applied, and [`Events`] is notified afterwards.
//!
//! Invariants: there is exactly one reply per frame. A malformed frame is rejected and changes nothing, and a frame
//! from a newer release is never applied. If an entry causes an invariant violation, apply fails and nothing of the
//! entry is written.

mod assemble;
mod background_scan;
mod digest;
mod directories;
mod key_runs;
mod paged_fronts;
mod pages;
mod reader;
mod shared;
mod snapshot_gate;
mod tail;
mod writes;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub use assemble::RepairError;
use background_scan::BackgroundScan;
use bytes::Bytes;
use directories::{CHECKPOINTS_MAX, StateDirectories};
use flotilla_controller::features::Feature;
use flotilla_raft_store::format::NewerFormat;
use flotilla_raft_store::frames::Frames;
use flotilla_raft_store::invariant::{self, CheckSchedule};
use flotilla_raft_store::log_id::LogId;
use flotilla_raft_store::state_machine::{Checkpoint, StateMachine};
use flotilla_state::codec::NumberEncoding;
use flotilla_state::effects::{IndexBatch, IndexedName, RecordChange};
use flotilla_state::forwarded;
use flotilla_state::records::QueueId;
use flotilla_state::topics::BatchStart;
use flotilla_state::{Command, Effects, Refusal, Reply};
use flotilla_state::{command, formats, message_frame};
use key_runs::KeyRunBuilder;
pub use pages::{PageSource, RecordPage};
use parking_lot::MutexGuard;
use queue_index::QueueIndex;
pub use reader::archive::{ArchiveUsage, UnarchivedMessages};
pub use reader::compaction::{ArchivedMessage, CompactedSegment};
pub use reader::expiry::{ExpiredMessages, SealedRetention, SizeLimitedTopic, TopicExtent};
pub use reader::light::{LightExtent, LightLookup, LightQuery};
pub use reader::links::LinkedQueue;
pub use reader::paged::{PagedFront, PagedGarbage};
pub use reader::repair::RepairedStore;
pub use reader::tiers::{ObjectQuery, TieredTopic};
pub use reader::waiting::{DueMessage, RemoteDueMessages, SCAN_MAX as WAITING_SCAN_MAX, WaitingMessage};
pub use reader::{FoundByKey, SegmentBounds, StateReader};
use rocksdb::WriteBatch;
use shared::{LoadedState, MemoryState, SharedState, membership_record};
use snapshot_gate::SnapshotGate;
use tail::{EntryBatches, IndexTail};
use tokio::sync::oneshot;
use tracing::warn;
use writes::{put_batches, put_names, put_progress, put_records};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::key_index::{KeyIndex, RUN_KEYS, StoreTimes};
use crate::kv::KvSettings;
use crate::queue_index;
pub use crate::queue_index::LocatedMessage;
use crate::read_scope;

/// Receives notifications about each entry after it is applied and visible to readers.
///
/// Callbacks run on the apply thread and must return quickly. Digests are reported from another thread.
pub trait Events: Send + Sync + 'static {
    /// Returns whether every node supports this feature. Replicas learn that at different entries, so the digest must
    /// not depend on it.
    fn allows(&self, _feature: Feature) -> bool {
        false
    }
    /// Called when messages were appended to a queue, which now ends at `max_offset`.
    fn appended(&self, topic: &str, queue: u32, max_offset: i64);
    /// Called with all messages that an entry stored, by queue.
    fn stored(&self, _log_id: LogId, _batches: &[IndexBatch], _frames: &Frames) {}
    /// Called when a queue's open segment left or arrived.
    fn moved(&self, _topic: &str, _queue: u32) {}
    /// Called when messages of a topic can be popped now, or earlier than before.
    fn pop_ready(&self, _topic: &str) {}
    /// Called with the messages that an entry stored in light queues, and with the topic and scoped group of each
    /// consumer state that it changed.
    fn light_queues_changed(&self, _stored: &[IndexedName], _consumers: &[(String, String)]) {}
    /// Called when the waiting messages changed.
    fn waiting_changed(&self) {}
    /// Called when a consumer offset of a queue was reset.
    fn offset_reset(&self, _topic: &str, _queue: u32) {}
    /// Called when the members or topics of a consumer group changed.
    fn membership_changed(&self, consumer_group: &str);
    /// Called on an invariant violation. The state must no longer be used to serve requests.
    fn contradiction(&self, _found: &io::Error) {}
    /// Called with the time that it took to apply an entry.
    fn applied(&self, _took: Duration) {}
    /// Called when the messages in entries up to and including `log_index` were removed.
    fn trimmed(&self, _log_index: u64) {}
    /// Called when apply searches the queue index, which may read the disk.
    fn index_searched(&self) {}
    /// Called with the number of unique keys that an entry evicted before their queue's window was full.
    fn keys_evicted_early(&self, _keys: u64) {}
    /// Called when the digest at a digest point has been computed.
    fn digest(&self, nonce: u64, log_id: LogId, value: u64);
    /// Called when this replica gains or loses leadership.
    fn leadership(&self, term: u64, leader: bool);
}

/// Settings of a Raft group's state machine.
#[derive(Clone, Copy, Debug)]
pub struct MachineSettings {
    /// Settings of the RocksDB store.
    pub kv: KvSettings,
    /// A fallback checkpoint is created at the first flush after this many entries.
    pub checkpoint_entries: u64,
    /// Number of message keys held in memory before a background thread sorts them into a run.
    pub run_keys: usize,
    /// Bytes of applied entries after which a flush starts, unless the store is busy. Bounds the replay after a crash.
    pub replay_bytes: usize,
}

impl Default for MachineSettings {
    fn default() -> Self {
        Self {
            kv: KvSettings::default(),
            checkpoint_entries: 100_000,
            run_keys: RUN_KEYS,
            replay_bytes: 128 << 20,
        }
    }
}

pub struct Machine {
    directories: StateDirectories,
    settings: MachineSettings,
    events: Arc<dyn Events>,
    shared: Arc<SharedState>,
    membership: Option<(LogId, Bytes)>,
    digest: Option<BackgroundScan>,
    /// Verifies a checkpoint for another replica, or copies it if hard links are not supported.
    copy: Option<BackgroundScan>,
    snapshot_gate: SnapshotGate,
    /// Copies a fallback checkpoint if hard links are not supported.
    checkpoint: Option<BackgroundScan>,
    key_runs: KeyRunBuilder,
    rounds: CheckSchedule,
    /// Bytes of the entries applied since [`Machine::bound_replay`] last started a flush.
    unflushed_bytes: usize,
}

impl Machine {
    /// Opens the state in `directory`, or creates an empty one.
    pub fn open(
        directory: &Path,
        settings: MachineSettings,
        events: Arc<dyn Events>,
    ) -> io::Result<(Self, StateReader)> {
        let directories = StateDirectories::open(directory)?;
        let (kv, loaded) = directories.open_state(&settings.kv, LoadedState::from)?;
        let LoadedState {
            state,
            progress,
            membership,
            keys,
        } = loaded;
        let shared = Arc::new(SharedState::new(kv, state, progress, keys));
        let reader = StateReader::new(shared.clone());
        Ok((
            Self {
                directories,
                settings,
                events,
                shared,
                membership,
                digest: None,
                copy: None,
                snapshot_gate: SnapshotGate::default(),
                checkpoint: None,
                key_runs: KeyRunBuilder::new(settings.run_keys),
                rounds: CheckSchedule::default(),
                unflushed_bytes: 0,
            },
            reader,
        ))
    }

    fn notify_entry(&self, entry: &EntryBatches, effects: &Effects) {
        for batch in &entry.batches {
            self.events
                .appended(&batch.topic, batch.queue.queue(), batch.end_offset());
        }
        for (topic, queue) in &effects.moved {
            self.events.moved(topic, *queue);
        }
        for topic in &effects.pop_ready {
            self.events.pop_ready(topic);
        }
        for (topic, queue) in &effects.resets {
            self.events.offset_reset(topic, *queue);
        }
        for group in &effects.memberships {
            self.events.membership_changed(group);
        }
        if effects.waiting || !effects.moved.is_empty() {
            self.events.waiting_changed();
        }
        if effects.keys_evicted_early > 0 {
            self.events.keys_evicted_early(effects.keys_evicted_early);
        }
        if let Some(log_index) = effects.trimmed {
            self.events.trimmed(log_index);
        }
    }

    /// Notifies all queues and groups after a snapshot replaced the state, because any long poll may now be
    /// satisfiable.
    fn notify_all(&self) {
        let (queues, groups) = {
            let memory = self.shared.memory.read();
            let topics = &memory.state.topics;
            let queues: Vec<_> = topics
                .segments_up_to(u64::MAX)
                .into_iter()
                .filter_map(|id| {
                    let name = topics.by_id(id.queue.topic())?.config.name.clone();
                    Some((name, id.queue.queue(), topics.segment(id)?.max_offset))
                })
                .collect();
            let groups = memory.state.coordinator.consumer_groups();
            (queues, groups.map(|(name, _)| name.to_owned()).collect::<Vec<_>>())
        };
        for (topic, queue, max_offset) in queues {
            self.events.appended(&topic, queue, max_offset);
            self.events.moved(&topic, queue);
        }
        for group in groups {
            self.events.membership_changed(&group);
        }
        self.events.waiting_changed();
    }

    /// Starts a digest. Cancels one that is still running, because apply would otherwise wait until it has read the
    /// whole state.
    fn start_digest(&mut self, log_id: LogId, nonces: Vec<u64>) -> io::Result<()> {
        if let Some(running) = self.digest.take() {
            running.cancel();
        }
        self.digest = Some(digest::start(self.shared.clone(), self.events.clone(), log_id, nonces)?);
        Ok(())
    }

    /// Creates a fallback checkpoint of the flushed state, unless one exists or is being copied. The state itself is
    /// durable, so a failure is only logged.
    fn keep_checkpoint(&mut self, applied: Option<LogId>) {
        let Some(applied) = applied else { return };
        let newest = self.directories.newest_checkpoint();
        if self.checkpoint.as_ref().is_some_and(|running| !running.is_finished())
            || matches!(newest, Ok(Some(newest)) if newest == applied.index)
        {
            return;
        }
        if let Err(error) = self.make_checkpoint(applied.index, CHECKPOINTS_MAX) {
            warn!(%error, log_index = applied.index, "failed to create state checkpoint");
        }
    }

    /// Creates a checkpoint and keeps only the newest `max`. If the store must be copied, the copy finishes in the
    /// background.
    fn make_checkpoint(&mut self, log_index: u64, max: usize) -> io::Result<()> {
        if let Some(running) = self.checkpoint.take() {
            running.cancel();
        }
        let new = self.directories.new_checkpoint()?;
        if self.shared.kv()?.link(&new)? {
            return self.directories.keep_checkpoint(log_index, max);
        }
        let directories = self.directories.clone();
        self.checkpoint = Some(BackgroundScan::start(
            "checkpoint",
            self.shared.clone(),
            move |snapshot, cancelled| {
                let copied = snapshot.copy(&new, || cancelled.load(Ordering::Relaxed));
                if let Err(error) = copied.and_then(|()| directories.keep_checkpoint(log_index, max)) {
                    warn!(%error, log_index, "failed to create state checkpoint");
                }
            },
        )?);
        Ok(())
    }

    /// Starts a flush once enough log bytes are unflushed. RocksDB flushes by the size of its own records, and one
    /// memtable can index many GiB of large messages.
    fn bound_replay(&mut self, applied_bytes: usize) -> io::Result<()> {
        self.unflushed_bytes += applied_bytes;
        if self.unflushed_bytes >= self.settings.replay_bytes && self.shared.kv()?.begin_flush()? {
            self.unflushed_bytes = 0;
        }
        Ok(())
    }

    /// Stops the background threads and waits until none uses the store.
    fn stop_threads(&mut self) {
        for running in [&mut self.digest, &mut self.copy, &mut self.checkpoint] {
            if let Some(running) = running.take() {
                running.cancel();
            }
        }
        // The keys of an unfinished run are still fresh keys when the state is reopened.
        let _ = self.key_runs.wait();
    }
}

impl StateMachine for Machine {
    type Reply = Reply;

    fn check(frames: &Frames) -> Result<(), NewerFormat> {
        frames.slices().try_for_each(formats::check_frame)
    }

    fn requires_fsync(frames: &Frames) -> bool {
        frames.slices().any(command::requires_fsync)
    }

    fn applied(&self) -> Option<LogId> {
        self.shared.memory.read().progress.applied
    }

    fn membership(&self) -> Option<(LogId, Bytes)> {
        self.membership.clone()
    }

    fn apply(&mut self, log_id: LogId, frames: &Frames) -> io::Result<Vec<Reply>> {
        let started = Instant::now();
        let mut effects = Effects::of_frames(frames.len());
        let shared = self.shared.clone();
        let mut names: Option<Arc<[IndexedName]>> = None;
        let applying = shared.applying.lock();
        let (entry, replies) = {
            let mut memory = shared.memory.write();
            let changed = invariant::caught("state", || {
                self.apply_in_memory(&mut memory, log_id, frames, &mut effects)
            });
            // Report a violation before readers can see the inconsistent state.
            let replies = changed.inspect_err(|error| self.report_violation(error))?;
            let entry = Arc::new(EntryBatches {
                log_index: log_id.index,
                batches: std::mem::take(&mut effects.batches),
            });
            memory.last_entry = entry.clone();
            if !effects.names.is_empty() {
                memory.last_names = std::mem::take(&mut effects.names).into();
                names = Some(memory.last_names.clone());
            }
            if !effects.index_cuts.is_empty() {
                memory.tail = IndexTail::default();
            }
            memory.tail.push(&entry);
            (entry, replies)
        };
        let names = names.as_deref().unwrap_or_default();
        let keys = self.shared.keys();
        let times = entry.batches.iter().map(|batch| batch.store_time);
        let times = times.fold(StoreTimes::NONE, |times, at| {
            times.union(StoreTimes { oldest: at, newest: at })
        });
        // Snapshots carry these records to other nodes, which must be able to read them.
        let numbers = match self.events.allows(Feature::Deltas) {
            true => NumberEncoding::Deltas,
            false => NumberEncoding::Whole,
        };
        let cuts = self.index_cuts(&effects)?;
        let fresh = self.shared.kv()?.write_buffered(|out, held| {
            let memory = shared.memory.read();
            put_progress(out, &memory);
            put_records(out, held, cuts, &[]);
            put_records(out, held, std::mem::take(&mut effects.records), &effects.short_lived);
            put_batches(out, &memory, &entry, frames);
            put_names(out, names);
            if !effects.forwarded.is_empty() {
                let (key, value) = forwarded::entry_record(log_id.index, &effects.forwarded, numbers);
                out.put(key, value);
            }
            if let Some(freed) = effects.trimmed.max(effects.freed) {
                keys.trim(out, freed);
            }
            KeyIndex::put(out, log_id.index, times, std::mem::take(&mut effects.keys), numbers)
        })?;
        // Otherwise the entries of a backlog would take the lock again before a waiting reader has woken up.
        MutexGuard::unlock_fair(applying);
        if let Some(fresh) = fresh {
            keys.publish(fresh);
            self.key_runs.maybe_start_run(&self.shared, &keys, &*self.events)?;
        }
        self.notify_entry(&entry, &effects);
        if !entry.batches.is_empty() {
            self.events.stored(log_id, &entry.batches, frames);
        }
        if !names.is_empty() || !effects.light_changes.is_empty() {
            self.events.light_queues_changed(names, &effects.light_changes);
        }
        self.bound_replay(frames.bytes_len())?;
        self.events.applied(started.elapsed());
        if !effects.digest_points.is_empty() {
            self.start_digest(log_id, effects.digest_points)?;
        }
        Ok(replies)
    }

    fn apply_membership(&mut self, log_id: LogId, membership: Option<Bytes>) -> io::Result<()> {
        let mut out = WriteBatch::default();
        {
            let mut memory = self.shared.memory.write();
            let chain = chain_log_id(memory.progress.chain, log_id);
            memory.progress.applied = Some(log_id);
            memory.progress.chain = xxh3_64_with_seed(membership.as_deref().unwrap_or_default(), chain);
            put_progress(&mut out, &memory);
        }
        if let Some(membership) = membership {
            let (key, value) = membership_record(log_id, &membership);
            out.put(key, value);
            self.membership = Some((log_id, membership));
        }
        self.shared.kv()?.write(out)
    }

    fn flush(&mut self) -> io::Result<Option<LogId>> {
        let applied = self.applied();
        self.shared.kv()?.flush()?;
        let pins_files = self.shared.checkpoints_pin_files.load(Ordering::Relaxed);
        if let Some(applied) = applied.filter(|_| pins_files) {
            // All older checkpoints pin files that the store has dropped.
            match self.make_checkpoint(applied.index, 1) {
                Ok(()) => self.shared.checkpoints_pin_files.store(false, Ordering::Relaxed),
                Err(error) => {
                    warn!(%error, log_index = applied.index, "failed to replace old state checkpoints; disk space is not reclaimed yet")
                }
            }
            return Ok(Some(applied));
        }
        let due = match (applied, self.directories.newest_checkpoint()?) {
            (Some(applied), Some(newest)) => applied.index >= newest.saturating_add(self.settings.checkpoint_entries),
            (Some(applied), None) => applied.index >= self.settings.checkpoint_entries,
            (None, _) => false,
        };
        if due {
            self.keep_checkpoint(applied);
        }
        Ok(applied)
    }

    fn checkpoint(&mut self, into: &Path) -> io::Result<Checkpoint> {
        // Any copy that is still running belongs to a snapshot that was abandoned.
        if let Some(running) = self.copy.take() {
            running.cancel();
        }
        let must_verify = self.snapshot_gate.admit(&self.shared)?;
        let applied = self.applied();
        self.shared.kv()?.flush()?;
        if into.exists() {
            std::fs::remove_dir_all(into)?;
        }
        let is_linked = self.shared.kv()?.link(into)?;
        if is_linked {
            self.keep_checkpoint(applied);
            if !must_verify {
                return Ok(Checkpoint::done(applied));
            }
        }
        let (sender, copied) = oneshot::channel();
        let into = into.to_owned();
        self.copy = Some(BackgroundScan::start(
            "copy",
            self.shared.clone(),
            move |snapshot, cancelled| {
                let is_cancelled = || cancelled.load(Ordering::Relaxed) || sender.is_closed();
                let done = match is_linked {
                    true => snapshot_gate::verify(snapshot.store(), &into, is_cancelled),
                    false => snapshot.copy(&into, is_cancelled),
                };
                // The receiver is gone if the snapshot was abandoned.
                let _ = sender.send(done);
            },
        )?);
        Ok(Checkpoint {
            applied,
            copied: Some(copied),
        })
    }

    fn verify(&mut self, from: &Path) -> io::Result<()> {
        self.directories
            .stage(from, &self.settings.kv, |kv| LoadedState::from(kv).map(drop))
    }

    fn restore(&mut self, from: &Path) -> io::Result<()> {
        let settings = self.settings.kv;
        self.verify(from)?;
        self.stop_threads();
        let loaded = self.shared.replace_kv(|| {
            self.directories.swap_in_staged()?;
            self.directories.open_state(&settings, LoadedState::from)
        })?;
        self.membership = loaded.membership;
        self.keep_checkpoint(loaded.progress.applied);
        self.notify_all();
        Ok(())
    }

    fn keep_rollback_point(&mut self) {
        self.keep_checkpoint(self.applied());
    }

    fn is_copying_rollback_point(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(|running| !running.is_finished())
    }

    fn roll_back(&mut self, purged: Option<u64>, end: u64) -> io::Result<bool> {
        self.stop_threads();
        for source in self.directories.rollback_sources(purged, end)? {
            match self.restore(&source) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    warn!(%error, source = %source.display(), "failed to roll back to a corrupt checkpoint; skipping it");
                }
                restored => return restored.map(|()| true),
            }
        }
        Ok(false)
    }

    fn on_contradiction(&mut self, error: &io::Error) {
        self.report_violation(error);
    }

    fn on_leadership(&mut self, term: u64, leader: bool) {
        self.events.leadership(term, leader);
    }
}

impl Machine {
    /// Applies an entry to the state in memory.
    fn apply_in_memory(
        &mut self,
        memory: &mut MemoryState,
        log_id: LogId,
        frames: &Frames,
        effects: &mut Effects,
    ) -> io::Result<Vec<Reply>> {
        let log_index = log_id.index;
        let mut replies = Vec::with_capacity(frames.len());
        let mut chain = chain_log_id(memory.progress.chain, log_id);
        let mut cached_topic = None;
        for (frame, slot) in frames.slices().zip(0..) {
            chain = xxh3_64_with_seed(frame, chain);
            replies.push(self.apply_frame(memory, frame, log_index, slot, &mut cached_topic, effects)?);
        }
        memory.state.end_entry(log_index, effects);
        memory.paged_fronts.update(&memory.state, &effects.paged);
        memory.state.check_entry(log_index, effects)?;
        if invariant::full_checks_enabled() && self.rounds.is_due(memory.state.weight()) {
            memory.state.check(log_index)?;
        }
        memory.progress.applied = Some(log_id);
        memory.progress.chain = chain;
        Ok(replies)
    }

    fn report_violation(&self, error: &io::Error) {
        if invariant::is_violation(error) {
            self.shared.has_violation.store(true, Ordering::Relaxed);
            self.events.contradiction(error);
        }
    }

    fn apply_frame(
        &self,
        memory: &mut MemoryState,
        frame: &[u8],
        log_index: u64,
        slot: u16,
        cached_topic: &mut Option<u32>,
        effects: &mut Effects,
    ) -> io::Result<Reply> {
        if message_frame::carries_message(frame) {
            return Ok(match message_frame::parse(frame) {
                Ok((head, append)) => memory
                    .state
                    .message(head, &append, (log_index, slot), cached_topic, effects),
                Err(_) => Reply::Refused(Refusal::Malformed),
            });
        }
        match Command::decode(frame) {
            Ok(command) => {
                let batch_after = |queue, offsets, upto| self.recorded_batch_after(queue, offsets, upto);
                memory.state.apply(command, log_index, batch_after, effects)
            }
            Err(_) => Ok(Reply::Refused(Refusal::Malformed)),
        }
    }

    /// Returns the changes that remove an entry's cuts from the queue index.
    fn index_cuts(&self, effects: &Effects) -> io::Result<Vec<RecordChange>> {
        if effects.index_cuts.is_empty() {
            return Ok(Vec::new());
        }
        let kv = self.shared.kv()?;
        let mut changes = Vec::new();
        for (queue, offsets) in &effects.index_cuts {
            if effects
                .hints
                .as_ref()
                .is_some_and(|hints| hints.is_boundary(*queue, offsets.end))
            {
                queue_index::cut_whole_records(*queue, offsets.clone(), &mut changes);
                continue;
            }
            self.events.index_searched();
            changes.extend(read_scope::read_in_place(|scope| {
                let mut changes = Vec::new();
                QueueIndex::with_scope(&kv, *queue, scope).cut(offsets.clone(), &mut changes)?;
                Ok(changes)
            })?);
        }
        Ok(changes)
    }

    fn recorded_batch_after(
        &self,
        queue: QueueId,
        offsets: Range<i64>,
        log_index: u64,
    ) -> io::Result<Option<BatchStart>> {
        self.events.index_searched();
        let kv = self.shared.kv()?;
        read_scope::read_in_place(|scope| {
            QueueIndex::with_scope(&kv, queue, scope).first_after_entry(offsets.clone(), log_index)
        })
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.stop_threads();
    }
}

fn chain_log_id(chain: u64, log_id: LogId) -> u64 {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&log_id.term.to_be_bytes());
    bytes[8..].copy_from_slice(&log_id.index.to_be_bytes());
    xxh3_64_with_seed(&bytes, chain)
}

#[cfg(test)]
mod tests;
