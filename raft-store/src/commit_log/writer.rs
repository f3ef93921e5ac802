//! The log writer: drains the queue, writes with one call, fsyncs once, and completes operations in order.
//!
//! Operations are strictly FIFO. Consecutive appends share a write and an fsync (group commit); any other operation
//! first commits the pending group. The first error closes the log and fails all later operations. Nothing is retried,
//! because the state of the page cache is unknown after a failed fsync.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::oneshot;

use super::file::{FILE_HEADER_BYTES, LogFile};
use super::marker::Marker;
use super::ops::{IdleWriter, LogFailure, WriterAction, WriterOp, WriterQueue, closed, complete_all};
use super::record::{RECORD_HEADER_BYTES, Record, RecordHeader};
use super::shared::LogShared;
use super::slots::Slots;
use super::state::CommitLogState;
use super::{Completion, checkpoint, prefiller};
use crate::disk::{BLOCK_BYTES, Disk, DiskFile};
use crate::log_id::LogId;
use crate::vote;

/// The maximum size of one group commit, unless a single append is larger.
const GROUP_BYTES_MAX: u64 = 16 << 20;

/// With async flush, the amount of data and the time after which an fsync is forced.
const UNSYNCED_BYTES_MAX: u64 = 16 << 20;
const UNSYNCED_TIME_MAX: Duration = Duration::from_millis(200);

/// The completion and pointer update of an operation, run once it is on disk.
struct PendingOp {
    done: Option<Completion>,
    flushes: Option<LogId>,
    is_cut: bool,
}

/// Appends batched into one write.
struct WriteGroup<D: Disk> {
    file: Arc<LogFile<D>>,
    log_offset: u64,
    records: Vec<Record>,
    bytes: u64,
}

impl<D: Disk> LogShared<D> {
    /// Atomically changes the state and queues the resulting operations. The first call starts the writer and its
    /// helpers.
    pub fn submit<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut CommitLogState<D>) -> io::Result<(T, Vec<WriterOp<D>>)>,
    ) -> io::Result<T> {
        let mut state = self.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.to_error());
        }
        if state.closing {
            return Err(closed());
        }
        let (result, ops) = change(&mut state)?;
        if let Err(found) = state.check() {
            drop(state);
            let error = found.into();
            self.fail(&error);
            return Err(error);
        }
        state.queue.extend(ops);
        let idle = state.idle.take();
        drop(state);
        if let Some(idle) = idle {
            self.start(idle);
        }
        self.wake.notify_one();
        Ok(result)
    }

    /// Submits one operation with [`LogShared::submit`] and waits until it is on disk.
    pub async fn submit_and_wait(
        self: &Arc<Self>,
        change: impl FnOnce(&mut CommitLogState<D>) -> io::Result<Option<WriterOp<D>>>,
    ) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let waits = self.submit(|state| {
            let Some(mut op) = change(state)? else {
                return Ok((false, Vec::new()));
            };
            op.done = Some(Box::new(move |outcome| {
                // The caller may have stopped waiting; the operation completed regardless.
                let _ = sender.send(outcome);
            }));
            Ok((true, vec![op]))
        })?;
        if waits {
            receiver.await.unwrap_or_else(|_| Err(closed()))
        } else {
            Ok(())
        }
    }

    fn start(self: &Arc<Self>, idle: IdleWriter<D>) {
        let writer = LogWriter::new(self.clone(), idle);
        self.spawn_writing(run(writer));
        if self.options.sync && self.disk.zero_ahead() > 0 {
            self.spawn_writing(prefiller::run(self.clone()));
        }
        if !self.options.sync {
            self.disk.spawn_writer(sync_periodically(self.clone()));
        }
    }
}

struct LogWriter<D: Disk> {
    shared: Arc<LogShared<D>>,
    vote: Slots<D::File>,
    marker: Slots<D::File>,
    /// The value in the marker file.
    marker_value: Marker,
    /// The file written last.
    current: Option<Arc<LogFile<D>>>,
    group: Option<WriteGroup<D>>,
    pending: Vec<PendingOp>,
    /// The last entry written, and the last one known to be on disk.
    written: Option<LogId>,
    synced: Option<LogId>,
    unsynced_bytes: u64,
    /// The end of the current file at its last checkpoint.
    checkpointed: u64,
}

impl<D: Disk> LogWriter<D> {
    pub fn new(shared: Arc<LogShared<D>>, idle: IdleWriter<D>) -> Self {
        let (current, written) = {
            let state = shared.state.lock();
            (state.active.clone(), idle.last_record)
        };
        Self {
            shared,
            vote: idle.vote,
            marker: idle.marker,
            marker_value: idle.marker_value,
            current,
            group: None,
            pending: Vec::new(),
            written,
            synced: written,
            unsynced_bytes: 0,
            checkpointed: idle.checkpointed,
        }
    }

    /// Waits for queued operations and takes them all. Returns `None` once the log is closing or has failed.
    async fn next(&mut self) -> Option<WriterQueue<D>> {
        loop {
            {
                let state = self.shared.state.lock();
                if !state.queue.is_empty() {
                    break;
                }
                if state.closing || state.failure.is_some() {
                    return None;
                }
            }
            self.shared.wake.notified().await;
        }
        Some(std::mem::take(&mut self.shared.state.lock().queue))
    }

    async fn step(&mut self, op: WriterOp<D>) -> io::Result<()> {
        let WriterOp {
            action,
            done,
            flushes,
            is_cut,
        } = op;
        let pending_op = PendingOp { done, flushes, is_cut };
        if let WriterAction::Write {
            file,
            log_offset,
            records,
        } = action
        {
            let bytes: u64 = records.iter().map(Record::stored_bytes).sum();
            let joins = self
                .group
                .as_ref()
                .is_some_and(|group| Arc::ptr_eq(&group.file, &file) && group.bytes + bytes <= GROUP_BYTES_MAX);
            let ended = if joins { Ok(()) } else { self.commit().await };
            self.pending.push(pending_op);
            ended?;
            match &mut self.group {
                Some(group) => {
                    group.records.extend(records);
                    group.bytes += bytes;
                }
                None => {
                    self.group = Some(WriteGroup {
                        file,
                        log_offset,
                        records,
                        bytes,
                    })
                }
            }
            return Ok(());
        }
        let ended = self.commit().await;
        self.pending.push(pending_op);
        ended?;
        match action {
            WriterAction::Write { .. } => unreachable!("handled above"),
            WriterAction::Noop => {}
            WriterAction::Index(file) if self.current.as_ref().is_some_and(|current| Arc::ptr_eq(current, &file)) => {}
            WriterAction::Index(file) => self.index(&file).await?,
            WriterAction::Sync => self.sync().await?,
            WriterAction::Vote(vote) => {
                self.vote.write(&vote::encode(Some(vote))).await?;
                self.shared.state.lock().vote = Some(vote);
            }
            WriterAction::Marker(marker) => {
                // Purged entries are never fetched again, so they must be on disk before the marker is.
                self.sync().await?;
                self.save_marker(marker).await?;
            }
            WriterAction::MarkSynced if self.marker_value.synced == self.synced => {}
            WriterAction::MarkSynced => {
                let synced = self.synced;
                self.save_marker(Marker {
                    synced,
                    ..self.marker_value
                })
                .await?;
            }
            WriterAction::Repair { file, position, bytes } => {
                let handle = self.shared.open_files.records(&self.shared.disk, &file).await?;
                handle.write_at(position, &bytes).await?;
                handle.sync().await?;
                handle.forget_appends();
            }
            WriterAction::Truncate { keep, removed, cut } => self.truncate(keep, removed, cut).await?,
            WriterAction::Close(marker) => {
                self.sync().await?;
                self.save_marker(Marker {
                    synced: self.synced,
                    ..marker
                })
                .await?;
            }
        }
        self.finish()
    }

    /// Writes, syncs and completes the pending group.
    async fn commit(&mut self) -> io::Result<()> {
        let Some(group) = self.group.take() else {
            return self.finish();
        };
        let end = group.file.position(group.log_offset) + group.bytes;
        self.write(group).await?;
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.sync().await?;
        }
        self.finish()?;
        if end >= self.checkpointed + self.shared.options.checkpoint_bytes {
            self.checkpointed = end;
            if let (Some(file), Some(synced)) = (&self.current, self.synced) {
                checkpoint::save(&self.shared, file, synced).await;
            }
        }
        Ok(())
    }

    async fn write(&mut self, group: WriteGroup<D>) -> io::Result<()> {
        let WriteGroup {
            file,
            log_offset,
            records,
            bytes,
        } = group;
        self.switch_to(&file).await?;
        let handle = file.handle().ok_or_else(closed)?;
        let buffers = self.buffers(log_offset, &records);
        let position = file.position(log_offset);
        // An append pads its last block with zeros, so claim the whole block.
        file.space.claim((position + bytes).next_multiple_of(BLOCK_BYTES)).await;
        self.written = records.last().map(|record| record.log_id);
        if self.shared.options.sync {
            handle.append_at(position, &buffers).await?;
            self.synced = self.written;
            self.shared.average_append.record(bytes);
        } else {
            handle.write_at(position, &buffers).await?;
            self.unsynced_bytes += bytes;
            self.shared.state.lock().unsynced = true;
        }
        prefiller::wake_if_due(&self.shared, &file.space);
        Ok(())
    }

    /// Headers are laid out in one buffer and sliced; payloads are not copied.
    fn buffers(&self, mut log_offset: u64, records: &[Record]) -> Vec<Bytes> {
        let synced = self.synced.map(|id| id.index);
        let mut headers = BytesMut::with_capacity(records.len() * RECORD_HEADER_BYTES);
        for record in records {
            RecordHeader::of(record, log_offset, synced).encode(self.shared.seed, &mut headers);
            log_offset += record.stored_bytes();
        }
        let mut headers = headers.freeze();
        let mut buffers = Vec::with_capacity(3 * records.len());
        for record in records {
            buffers.push(headers.split_to(RECORD_HEADER_BYTES));
            if !record.payload.is_empty() {
                buffers.push(record.payload.clone());
            }
            let padding = record.padding();
            if !padding.is_empty() {
                buffers.push(padding);
            }
        }
        buffers
    }

    async fn sync(&mut self) -> io::Result<()> {
        if self.unsynced_bytes > 0 {
            if let Some(handle) = self.current.as_ref().and_then(|file| file.handle()) {
                handle.sync().await?;
            }
            self.unsynced_bytes = 0;
            self.synced = self.written;
            self.shared.state.lock().unsynced = false;
        }
        Ok(())
    }

    /// Makes `file` the current file. The previous file is synced and indexed first.
    async fn switch_to(&mut self, file: &Arc<LogFile<D>>) -> io::Result<()> {
        if self.current.as_ref().is_some_and(|current| Arc::ptr_eq(current, file)) {
            return Ok(());
        }
        self.sync().await?;
        if let Some(previous) = self.current.take() {
            if let Some(handle) = previous.handle() {
                handle.forget_appends();
            }
            self.index(&previous).await?;
        }
        if file.handle().is_none() {
            self.create(file).await?;
        }
        self.current = Some(file.clone());
        self.checkpointed = 0;
        self.shared.state.lock().active = Some(file.clone());
        self.shared.fill.notify_one();
        Ok(())
    }

    /// Writes the index of a sealed file, which then needs neither its positions in memory nor a handle.
    async fn index(&mut self, file: &Arc<LogFile<D>>) -> io::Result<()> {
        let index = {
            let mut state = self.shared.state.lock();
            let is_sealed = state.entry_mut(file).is_some_and(|entry| entry.sealed);
            state.index_of(file).filter(|_| is_sealed)
        };
        if let Some(index) = index {
            write_index(&self.shared, file, &index.encode(&file.header)).await?;
            if self.shared.state.lock().release_positions(file, index.end) {
                file.close_sealed();
            }
        }
        Ok(())
    }

    /// Creates a log file: fsyncs the header under a temporary name, renames the file, and fsyncs the directory.
    async fn create(&mut self, file: &LogFile<D>) -> io::Result<()> {
        let disk = &self.shared.disk;
        let prepared = {
            let mut state = self.shared.state.lock();
            state.prepare_failed = false;
            state
                .prepared
                .take()
                .filter(|prepared| prepared.directory == file.directory)
        };
        let (handle, path, zeroed) = match prepared {
            Some(prepared) => (prepared.file, prepared.path, prepared.zeroed),
            None => {
                let path = file.directory.join(format!("new-{}.tmp", self.shared.next_temporary()));
                (disk.create(&path).await?, path, 0)
            }
        };
        handle.write_at(0, &[file.header.encode()]).await?;
        handle.sync().await?;
        disk.rename(&path, &file.path()).await?;
        disk.sync_folder(&file.directory).await?;
        file.space.set(FILE_HEADER_BYTES, zeroed);
        file.set_handle(handle);
        Ok(())
    }

    async fn save_marker(&mut self, marker: Marker) -> io::Result<()> {
        self.marker.write(&marker.encode()).await?;
        self.marker_value = marker;
        Ok(())
    }

    /// Truncates from the end backwards, so that a crash at any point leaves a log without a gap.
    async fn truncate(
        &mut self,
        keep: Option<LogId>,
        removed: Vec<Arc<LogFile<D>>>,
        cut: Option<(Arc<LogFile<D>>, u32)>,
    ) -> io::Result<()> {
        let disk = self.shared.disk.clone();
        tracing::info!(
            identity = %self.shared.identity,
            keep = keep.map(|keep| keep.index),
            "truncating log entries that conflict with the leader"
        );
        if self.marker_value.synced.map(|id| id.index) > keep.map(|id| id.index) {
            // Otherwise the next startup would report the removed entries as corruption.
            self.save_marker(Marker {
                synced: None,
                ..self.marker_value
            })
            .await?;
        }
        if self.unsynced_bytes > 0 {
            self.sync().await?;
        }
        if let Some(file) = removed.first().or(cut.as_ref().map(|(file, _)| file)) {
            checkpoint::remove(&disk, &file.directory).await?;
            self.checkpointed = 0;
        }
        for file in removed {
            if self.current.as_ref().is_some_and(|current| Arc::ptr_eq(current, &file)) {
                self.current = None;
                self.shared.state.lock().active = None;
            }
            file.space.hold().await;
            disk.unlink(&file.path()).await?;
            if file.indexed.swap(false, Ordering::Relaxed) {
                disk.unlink_if_there(&file.index_path()).await?;
            }
            disk.sync_folder(&file.directory).await?;
        }
        if let Some((file, end)) = cut {
            if file.indexed.swap(false, Ordering::Relaxed) {
                disk.unlink_if_there(&file.index_path()).await?;
                disk.sync_folder(&file.directory).await?;
            }
            // The next append continues this file, and must not take it for a new one.
            let handle = match file.handle() {
                Some(handle) => handle,
                None => file.set_handle(disk.open(&file.path()).await?),
            };
            let length = FILE_HEADER_BYTES + u64::from(end);
            file.space.hold().await;
            handle.set_len(length).await?;
            handle.sync().await?;
            file.space.set(length, length);
        }
        self.written = lower(self.written, keep);
        self.synced = lower(self.synced, keep);
        Ok(())
    }

    /// Completes the pending operations in order. They are durable, or written with async flush.
    fn finish(&mut self) -> io::Result<()> {
        for PendingOp { done, flushes, is_cut } in self.pending.drain(..) {
            let woken = {
                let mut state = self.shared.state.lock();
                let woken = match state.failure {
                    None => state.finish(flushes, is_cut),
                    Some(_) => Vec::new(),
                };
                // Callers rely on the pointers as soon as they are notified.
                if let (None, Err(found)) = (&state.failure, state.check()) {
                    let error = found.into();
                    tracing::error!(identity = %self.shared.identity, %error, "log failed; rejecting further writes");
                    state.failure = Some(LogFailure::of(&error));
                }
                match &state.failure {
                    None => Ok(woken),
                    Some(failure) => Err(failure.to_error()),
                }
            };
            let (outcome, woken) = match woken {
                Ok(woken) => (Ok(()), woken),
                Err(error) => (Err(error), Vec::new()),
            };
            if let Some(done) = done {
                done(outcome);
            }
            for waiter in woken {
                let _ = waiter.send(Ok(()));
            }
        }
        match &self.shared.state.lock().failure {
            Some(failure) => Err(failure.to_error()),
            None => Ok(()),
        }
    }

    /// Fails the pending operations first, then the rest of the queue.
    fn fail(&mut self, error: &io::Error, rest: WriterQueue<D>) {
        let failure = LogFailure::of(error);
        self.shared.state.lock().failure.get_or_insert_with(|| {
            tracing::error!(identity = %self.shared.identity, %error, "log failed; rejecting further writes");
            failure.clone()
        });
        let waiting = self.pending.drain(..).filter_map(|pending_op| pending_op.done);
        complete_all(waiting.chain(rest.into_iter().filter_map(|op| op.done)), &failure);
        self.shared.fail(error);
    }
}

/// Closes the log when the writer stops for any reason.
struct WriterGuard<D: Disk>(Arc<LogShared<D>>);

impl<D: Disk> Drop for WriterGuard<D> {
    fn drop(&mut self) {
        self.0.state.lock().writer_ended = true;
        self.0.fail_silently(&closed());
    }
}

impl<D: Disk> LogShared<D> {
    /// Like [`LogShared::fail`], for a clean shutdown: fails the remaining waiters without logging an error.
    fn fail_silently(&self, error: &io::Error) {
        self.state.lock().failure.get_or_insert_with(|| LogFailure::of(error));
        self.fail(error);
    }
}

/// Runs the writer until the log is closed or fails.
async fn run<D: Disk>(mut writer: LogWriter<D>) {
    let _end = WriterGuard(writer.shared.clone());
    while let Some(mut queue) = writer.next().await {
        let mut outcome = Ok(());
        while outcome.is_ok()
            && let Some(op) = queue.pop_front()
        {
            outcome = writer.step(op).await;
        }
        if outcome.is_ok() {
            outcome = writer.commit().await;
        }
        if let Err(error) = outcome {
            writer.fail(&error, queue);
            return;
        }
    }
}

/// Queues periodic fsyncs. Used with async flush.
async fn sync_periodically<D: Disk>(shared: Arc<LogShared<D>>) {
    loop {
        shared.disk.pause(UNSYNCED_TIME_MAX).await;
        let written = {
            let state = shared.state.lock();
            state
                .active
                .clone()
                .filter(|_| state.unsynced && state.failure.is_none())
        };
        if let Some(file) = written
            && let Err(error) = write_back(&shared.disk, &file).await
        {
            shared.fail(&error);
        }
        {
            let mut state = shared.state.lock();
            if state.writer_ended || state.failure.is_some() {
                return;
            }
            if !state.unsynced {
                continue;
            }
            state.queue.push_back(WriterOp::of(WriterAction::Sync));
        }
        shared.wake.notify_one();
    }
}

/// Fsyncs a file while appends continue. They wait for the writer's own fsync, which then has little left to write.
async fn write_back<D: Disk>(disk: &D, file: &LogFile<D>) -> io::Result<()> {
    // Linux reports a write error once per open file. Through the writer's handle, this call could hide one from it.
    match disk.open(&file.path()).await {
        Ok(handle) => handle.sync().await,
        // The file was removed meanwhile, or no descriptor is free. The writer's fsync suffices.
        Err(_) => Ok(()),
    }
}

/// Atomically writes the index next to its log file.
pub(super) async fn write_index<D: Disk>(shared: &LogShared<D>, file: &LogFile<D>, bytes: &Bytes) -> io::Result<()> {
    let temporary = file.directory.join(format!("index-{}.tmp", shared.next_temporary()));
    let handle = shared.disk.create(&temporary).await?;
    handle.write_at(0, std::slice::from_ref(bytes)).await?;
    handle.sync().await?;
    file.indexed.store(true, Ordering::Relaxed);
    shared.disk.rename(&temporary, &file.index_path()).await
}

fn lower(a: Option<LogId>, b: Option<LogId>) -> Option<LogId> {
    if a.map(|id| id.index) <= b.map(|id| id.index) {
        a
    } else {
        b
    }
}
