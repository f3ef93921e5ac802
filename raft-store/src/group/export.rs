//! Gives a backup what it needs from a running replica: log records, copies of the state, and a pause of the leader
//! that yields the group's part of a consistent cut. None of these holds back [`Group::trim`].

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::{AsyncRuntime, Instant};
use tokio::sync::oneshot;

use super::{Group, STEP_POLL};
use crate::accumulator::pause::Pause;
use crate::apply::Applier;
use crate::commit_log::Record;
use crate::disk::{Disk, DiskFile};
use crate::error::ReadError;
use crate::log_id::LogId;
use crate::snapshot;
use crate::state_machine::{Checkpoint, StateMachine};
use crate::transport::Transport;

/// A pause that has ended.
#[derive(Clone, Copy, Debug)]
pub struct EndedPause {
    /// How long proposals were held back.
    pub duration: Duration,
    term: u64,
    /// The last entry before the pause was lifted; `None` if the pause expired first.
    last: Option<LogId>,
}

/// A checkpoint of the state on the local disk. Dropping it removes the files.
#[derive(Debug)]
pub struct StateCopy<D> {
    /// The last entry in it.
    pub applied: LogId,
    /// The name and size of each file.
    pub files: Vec<(String, u64)>,
    directory: PathBuf,
    disk: D,
    _in_use: Arc<oneshot::Sender<()>>,
}

impl<D: Disk> StateCopy<D> {
    /// Reads `length` bytes of the file `name`, starting at `offset`.
    pub async fn read(&self, name: &str, offset: u64, length: usize) -> io::Result<Bytes> {
        let file = self.disk.open(&self.directory.join(name)).await?;
        file.read_at(offset, length).await
    }
}

impl<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> Group<Rt, D, T, S> {
    /// Holds back the proposals that are submitted from now on, until [`Group::resume`] or for at most `limit`.
    pub fn pause(&self, id: u64, limit: Duration) -> Result<(), ReadError> {
        let status = self.status();
        if !status.is_leader {
            return Err(ReadError::NotLeader { leader: status.leader });
        }
        let since = Rt::Instant::now();
        self.shared.accumulator.gate.close(Pause {
            id,
            term: status.term,
            since,
            until: since + limit,
        });
        Ok(())
    }

    /// Ends the pause `id`. Returns `None` if there is no such pause.
    pub fn resume(&self, id: u64) -> Option<EndedPause> {
        // The log is read before the clock: if the pause has not expired by then, no held proposal is in the log.
        let last = self.shared.log.last();
        let now = Rt::Instant::now();
        let pause = self.shared.accumulator.gate.lift(id)?;
        Some(EndedPause {
            duration: now.min(pause.until).saturating_duration_since(pause.since),
            term: pause.term,
            last: last.filter(|_| now < pause.until),
        })
    }

    /// Returns the cut of a pause: a committed entry at or after all that were committed when the pause ended, and
    /// before all that were proposed during it. The caller must apply a timeout.
    pub async fn confirm_cut(&self, pause: EndedPause) -> Result<LogId, ReadError> {
        let Some(cut) = pause.last else {
            let text = "the pause expired before it was lifted";
            return Err(ReadError::Unavailable(text.to_owned()));
        };
        while self.is_leader() && self.status().committed < Some(cut) {
            Rt::sleep(STEP_POLL).await;
        }
        // Another leader may have committed entries during the pause. Then this replica does not lead any more, or
        // has appended an entry of a later term.
        self.read_index().await?;
        let status = self.status();
        if status.last.map(|last| last.term) != Some(pause.term) || status.committed < Some(cut) {
            let text = "the leader changed during the pause";
            return Err(ReadError::Unavailable(text.to_owned()));
        }
        Ok(cut)
    }

    /// Returns the id of the entry at `index`, if the log files hold it.
    pub fn log_id_at(&self, index: u64) -> Option<LogId> {
        self.shared.log.log_id(index)
    }

    /// Like [`Group::read_frames_from`], but returns whole records of every kind.
    pub async fn read_records(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Record>> {
        self.shared.log.read_old(from, to, bytes_max).await
    }

    /// Takes a checkpoint of the applied state. `id` must differ from that of any other copy.
    pub async fn copy_state(&self, id: u64) -> io::Result<StateCopy<D>> {
        // Directories with this prefix are removed when the replica is opened.
        let root = self
            .shared
            .config
            .folder
            .join("snapshot")
            .join(format!("out-copy-{id}"));
        let (disk, directory) = (self.shared.disk.clone(), root.join("state"));
        let (in_use, dropped) = oneshot::channel::<()>();
        let in_use = Arc::new(in_use);
        drop(Rt::spawn({
            let (disk, root) = (disk.clone(), root.clone());
            async move {
                let _ = dropped.await;
                if let Err(error) = snapshot::remove(&disk, &root).await {
                    tracing::warn!(directory = %root.display(), %error, "failed to remove a copy of the state; it will be removed when the replica is reopened");
                }
            }
        }));
        // The engine creates the files even if this future is dropped, so their removal must wait for it.
        let creating = in_use.clone();
        let begun = self
            .shared
            .raft
            .with_state_machine(move |applier: &mut Applier<Rt, D, S>| {
                Box::pin(async move {
                    let begun = applier.begin_copy(&root).await;
                    drop(creating);
                    begun
                })
            });
        let Checkpoint { applied, copied } = begun.await.map_err(|fatal| io::Error::other(fatal.to_string()))??;
        let applied = applied.ok_or_else(|| io::Error::other("the state has applied no entry yet"))?;
        if let Some(copied) = copied {
            copied.await.map_err(io::Error::other)??;
        }
        let mut files = Vec::new();
        for name in disk.list(&directory).await? {
            let bytes = disk.open(&directory.join(&name)).await?.len().await?;
            files.push((name, bytes));
        }
        Ok(StateCopy {
            applied,
            files,
            directory,
            disk,
            _in_use: in_use,
        })
    }
}
