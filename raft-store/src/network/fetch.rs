//! Fetches the files of an offered snapshot, without those parts that an earlier transfer has left.
//!
//! Committed data stays valid under any later leader, so the log is kept by log offset (`commit_log/staged.rs`). The
//! state's tables are local to each replica, and are kept only if the sender offers the same table again. The state is
//! therefore fetched last.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use openraft::{AsyncRuntime, Instant};

use super::files::{self, PIECE_BYTES};
use super::refills::Refills;
use super::room::Claim;
use crate::commit_log::staged::{PARTIAL, StagedLog, offsets_of};
use crate::commit_log::{FILE_HEADER_BYTES, LinkedFile};
use crate::disk::{Disk, DiskFile};
use crate::log_id::LogId;
use crate::snapshot::{Manifest, STAGING, SnapshotFiles, TABLE_EXTENSION};
use crate::transport::{FrameReceiver, FrameSender};

/// After each piece, the transfer pauses for the piece's duration divided by this. That leaves disk and network
/// capacity to clients, and more of it under load.
const PAUSE_DIVISOR: u32 = 4;
/// At a low rate, pieces shrink so that about this many are pulled per second.
const PIECES_PER_SECOND: u64 = 16;
/// This many bytes at the end of a table hold an id that is unique to it.
const TABLE_TAIL_BYTES: u64 = 16 << 10;
/// A sender that hangs must not keep its claim, nor keep the next leader from sending its snapshot.
const PULL_TIMEOUT: Duration = Duration::from_secs(60);

/// One transfer, at the receiver.
pub struct Fetch<'a, Rt: AsyncRuntime, D, S, R> {
    disk: &'a D,
    sender: &'a mut S,
    receiver: &'a mut R,
    refills: &'a Refills<Rt::Instant>,
    claim: &'a mut Claim,
    /// When the next piece may be pulled.
    due: Rt::Instant,
}

impl<'a, Rt: AsyncRuntime, D: Disk, S: FrameSender, R: FrameReceiver> Fetch<'a, Rt, D, S, R> {
    pub fn new(
        disk: &'a D,
        sender: &'a mut S,
        receiver: &'a mut R,
        refills: &'a Refills<Rt::Instant>,
        claim: &'a mut Claim,
    ) -> Self {
        let due = Rt::Instant::now();
        Self {
            disk,
            sender,
            receiver,
            refills,
            claim,
            due,
        }
    }

    /// Completes the snapshot in the staging directory below `snapshots`, and makes it durable.
    pub async fn run(mut self, offered: Manifest, snapshots: &Path) -> io::Result<SnapshotFiles> {
        let directory = snapshots.join(STAGING);
        let (log_directory, state_directory) = (directory.join("log"), directory.join("state"));
        for directory in [&directory, &log_directory, &state_directory] {
            self.disk.create_folder(directory).await?;
        }
        let total = offered.files().map(|(_, bytes)| bytes).sum();
        self.refills.set_incoming(total, total);
        let log = self.fetch_log(&offered, &log_directory).await?;
        self.fetch_state(&offered, &state_directory).await?;
        for directory in [&log_directory, &state_directory, &directory] {
            self.disk.sync_folder(directory).await?;
        }
        Ok(SnapshotFiles::from_complete(directory, Manifest { log, ..offered }))
    }

    async fn fetch_log(&mut self, offered: &Manifest, directory: &Path) -> io::Result<Vec<LinkedFile>> {
        let files: Option<Vec<Range<u64>>> = offered.log.iter().map(offsets_of).collect();
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "the snapshot lists an invalid log file");
        let files = files.ok_or_else(invalid)?;
        let all = files.first().map_or(0, |first| first.start)..files.last().map_or(0, |last| last.end);
        let mut staged = StagedLog::open(self.disk, directory, offered.identity).await?;
        staged
            .remove(|file| file.end <= all.start || file.end > all.end)
            .await?;
        let last_before = self.verify_runs(&mut staged, offered, &files).await?;
        let runs = staged.runs();
        self.count_done(runs.iter().map(|run| run.end - run.start.max(all.start)).sum());
        for (number, file) in (offered.state.len()..).zip(&files) {
            let position = |log_offset: u64| FILE_HEADER_BYTES + log_offset - file.start;
            for gap in gaps(file, &runs) {
                let after = last_before.get(&gap.start).filter(|_| gap.start > file.start);
                let partial = staged.begin(after.map(|last| (gap.start, *last))).await?;
                let (from, at) = after.map_or((0, 0), |_| (position(gap.start), FILE_HEADER_BYTES));
                self.copy(number, from..position(gap.end), (&partial, directory), at)
                    .await?;
                staged.complete(&partial).await?;
            }
        }
        Ok(staged.into_files())
    }

    /// Removes the staged records that are not part of the sender's log, as after a recovery. Returns the last entry of
    /// each remaining run, by the log offset after it.
    async fn verify_runs(
        &mut self,
        staged: &mut StagedLog<'_, D>,
        offered: &Manifest,
        files: &[Range<u64>],
    ) -> io::Result<BTreeMap<u64, LogId>> {
        let mut last_before = BTreeMap::new();
        for run in staged.runs() {
            if let Ok(Some(last)) = staged.last_record(&run).await
                && let header = last.header()
                && let Some(number) = files
                    .iter()
                    .position(|file| file.start <= header.start && header.end <= file.end)
            {
                let from = FILE_HEADER_BYTES + header.start - files[number].start;
                let theirs = self
                    .pull(offered.state.len() + number, from, header.end - header.start)
                    .await?;
                if last.matches(offered.identity, &theirs) {
                    last_before.insert(run.end, last.log_id());
                    continue;
                }
            }
            staged.remove(|file| run.contains(&file.start)).await?;
        }
        Ok(last_before)
    }

    async fn fetch_state(&mut self, offered: &Manifest, directory: &Path) -> io::Result<()> {
        let numbered = offered.state.iter().enumerate();
        let mut missing: BTreeMap<&str, _> = numbered
            .map(|(number, (name, bytes))| (&**name, (number, *bytes)))
            .collect();
        for name in self.disk.list(directory).await? {
            let path = directory.join(&name);
            match missing.get(name.as_str()).copied() {
                Some((number, bytes))
                    if name.ends_with(TABLE_EXTENSION) && self.is_same(&path, number, bytes).await? =>
                {
                    missing.remove(name.as_str());
                    self.count_done(bytes);
                }
                _ => self.disk.unlink(&path).await?,
            }
        }
        for (name, (number, bytes)) in missing {
            let partial = self.disk.create(&directory.join(PARTIAL)).await?;
            self.copy(number, 0..bytes, (&partial, directory), 0).await?;
            self.disk
                .rename(&directory.join(PARTIAL), &directory.join(name))
                .await?;
        }
        Ok(())
    }

    /// Returns whether the table at `path` is readable, and is the sender's file `number`.
    async fn is_same(&mut self, path: &Path, number: usize, bytes: u64) -> io::Result<bool> {
        let (file, tail) = (self.disk.open(path).await?, bytes.min(TABLE_TAIL_BYTES));
        match file.read_at(bytes - tail, tail as usize).await {
            Ok(own) if file.len().await? == bytes => Ok(own == self.pull(number, bytes - tail, tail).await?),
            _ => Ok(false),
        }
    }

    /// Copies these bytes of the sender's file `number` to the position `at` of the partial file in `directory`, durably.
    async fn copy(
        &mut self,
        number: usize,
        mut bytes: Range<u64>,
        (partial, directory): (&D::File, &Path),
        mut at: u64,
    ) -> io::Result<()> {
        while !bytes.is_empty() {
            let begun = Rt::Instant::now();
            let piece_bytes = (self.refills.rate() / PIECES_PER_SECOND).clamp(FILE_HEADER_BYTES, PIECE_BYTES.into());
            let length = (bytes.end - bytes.start).min(piece_bytes);
            let piece = self.pull(number, bytes.start, length).await?;
            self.claim.spend(self.disk, directory, length).await?;
            // With an fsync per piece, other fsyncs on this disk wait for at most one.
            let written = async {
                partial.write_at(at, &[piece]).await?;
                partial.sync().await
            };
            if let Err(error) = written.await {
                // The page cache may now hold bytes that will never reach the disk.
                self.disk.unlink(&directory.join(PARTIAL)).await?;
                return Err(error);
            }
            (bytes.start, at) = (bytes.start + length, at + length);
            self.count_done(length);
            // Do not speed up to compensate for a stall.
            self.due = begun.max(self.due + self.refills.time_for(length));
            let rest = begun.elapsed() / PAUSE_DIVISOR;
            Rt::sleep(rest.max(self.due.saturating_duration_since(Rt::Instant::now()))).await;
        }
        Ok(())
    }

    async fn pull(&mut self, number: usize, offset: u64, length: u64) -> io::Result<Bytes> {
        let pulled = Rt::timeout(
            PULL_TIMEOUT,
            files::pull(self.sender, self.receiver, number, offset, length),
        )
        .await;
        pulled.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "timed out fetching a part of the snapshot"))?
    }

    fn count_done(&self, bytes: u64) {
        let (remaining, total) = self.refills.incoming();
        self.refills.set_incoming(remaining.saturating_sub(bytes), total);
    }
}

/// Returns the parts of `wanted` that lie in none of the ascending `runs`.
fn gaps(wanted: &Range<u64>, runs: &[Range<u64>]) -> Vec<Range<u64>> {
    let (mut gaps, mut from) = (Vec::new(), wanted.start);
    for run in runs {
        gaps.push(from..run.start.min(wanted.end));
        from = from.max(run.end);
    }
    gaps.push(from..wanted.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

#[cfg(test)]
#[path = "fetch_test.rs"]
mod tests;
