//! Trims the start of the log once the durable state no longer needs it.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::Instant;
use openraft::async_runtime::watch::WatchReceiver;

use super::{EngineTypes, Group, STEP_POLL};
use crate::apply::Applier;
use crate::commit_log::LogFileInfo;
use crate::disk::Disk;
use crate::state_machine::StateMachine;
use crate::transport::Transport;

/// The timeout of a snapshot or a purge.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

impl<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> Group<Rt, D, T, S> {
    /// Trims the log up to and including `index`, which the state no longer needs: takes a snapshot, moves the Raft
    /// start and removes the log files entirely below it. Returns the bytes freed. Fails while a snapshot for another
    /// replica is being built from these files.
    pub async fn trim(&self, index: u64) -> io::Result<u64> {
        let raft = &self.shared.raft;
        let stopped = |fatal: openraft::errors::Fatal<EngineTypes<Rt, S>>| io::Error::other(fatal.to_string());
        let is_making_snapshot = raft.with_state_machine(|applier: &mut Applier<Rt, D, S>| {
            let making = applier.is_building_snapshot();
            Box::pin(async move { making })
        });
        if is_making_snapshot.await.map_err(stopped)? {
            let text = "a snapshot of the log files is being built";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
        }
        let applied = self.status().applied.map_or(0, |id| id.index);
        let index = index.min(applied);
        if self.shared.log.purged().is_none_or(|purged| purged.index < index) {
            // A copy in progress would keep the snapshot from making a new rollback point.
            self.wait_for_rollback_point().await?;
            raft.trigger().snapshot().await.map_err(stopped)?;
            self.wait_for_pointers(|status| status.0.is_some_and(|snapshot| snapshot >= index))
                .await?;
            self.wait_for_rollback_point().await?;
            raft.trigger().purge_log(index).await.map_err(stopped)?;
            self.wait_for_pointers(|status| status.1.is_some_and(|purged| purged >= index))
                .await?;
        }
        self.shared.log.remove_before(index + 1).await
    }

    /// Lowers the index of a [trim](Self::trim), so that the log keeps the entries that a replica needs after its
    /// snapshot. Otherwise a slow refill would be followed by another.
    pub fn held_for_refills(&self, index: u64) -> u64 {
        let members = self.status().members;
        let matched = |replica| members.iter().find(|member| member.replica == replica)?.matched_index;
        self.shared
            .followers
            .refills
            .purge_limit(index, matched, Rt::Instant::now())
    }

    /// With async flush, waits until the newest rollback point is complete: a purge makes the older ones useless.
    async fn wait_for_rollback_point(&self) -> io::Result<()> {
        while self.shared.log.is_async() {
            let is_copying = self.shared.raft.with_state_machine(|applier: &mut Applier<Rt, D, S>| {
                let is_copying = applier.state().is_copying_rollback_point();
                Box::pin(async move { is_copying })
            });
            if !is_copying.await.map_err(|fatal| io::Error::other(fatal.to_string()))? {
                break;
            }
            Rt::sleep(STEP_POLL).await;
        }
        Ok(())
    }

    /// Returns the log files, oldest first.
    pub fn log_files(&self) -> Vec<LogFileInfo> {
        self.shared.log.files()
    }

    /// See [`crate::commit_log::CommitLog::active_file`].
    pub fn active_log_file(&self) -> Option<PathBuf> {
        self.shared.log.active_file()
    }

    /// Rolls the log at `bytes` from now on, or at the configured size if that is less. The last file is never removed,
    /// so its size bounds the space that [`Self::trim`] cannot free.
    pub fn limit_log_file_bytes(&self, bytes: u64) {
        self.shared.log.limit_file_bytes(bytes);
    }

    /// Waits until (snapshot index, purged index) satisfy `done`.
    async fn wait_for_pointers(
        &self,
        done: impl Fn((Option<u64>, Option<u64>)) -> bool + Send + Sync,
    ) -> io::Result<()> {
        let waiting = async {
            loop {
                let pointers = {
                    let metrics = self.shared.raft.metrics();
                    let metrics = metrics.borrow_watched();
                    (
                        metrics.snapshot.as_ref().map(|id| id.index),
                        metrics.purged.as_ref().map(|id| id.index),
                    )
                };
                if done(pointers) {
                    return;
                }
                Rt::sleep(STEP_POLL).await;
            }
        };
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "timed out trimming the log");
        Rt::timeout(STEP_TIMEOUT, waiting).await.map_err(late)
    }

    /// Makes the applied state durable, so that a restart replays few entries.
    pub async fn flush_state(&self) -> io::Result<()> {
        let flushed = self
            .shared
            .raft
            .with_state_machine(|applier: &mut Applier<Rt, D, S>| Box::pin(applier.flush_state()));
        flushed
            .await
            .map_err(|fatal| io::Error::other(fatal.to_string()))?
            .map(|_| ())
    }
}
