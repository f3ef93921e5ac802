//! Downloads the restored Raft groups that the controllers assign to this node, one at a time.
//!
//! The replica manager leaves a group's directory alone until the download is recorded, and then continues with the
//! steps of a recovery. After an error or a crash, a download resumes with the next file of the checkpoint or the next
//! entry. No error is skipped: the node reports it in its status and retries.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use flotilla_bucket::backup::{BackupError, BackupReader, CheckpointFile, CheckpointRef, FilePart, GroupBackup};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::metadata::{Metadata, RaftGroup};
use flotilla_controller::recovery::RecoveryStep;
use flotilla_controller::state::Command;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_process::volume::GROUPS;
use flotilla_process::{fail_point, memory};
use flotilla_raft_store::blocking;
use flotilla_raft_store::disk::files::FileDisk;
use flotilla_raft_store::group::LogImport;
use flotilla_raft_store::log_id::LogId;
use flotilla_raft_store::state_machine::StateMachine;
use flotilla_store::machine::{Events, Machine, MachineSettings};
use flotilla_transport::peer::DownloadInfo;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use super::replica_opening::{STATE, config_of};

/// Backoff after a failure that may pass by itself.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Backoff after any other failure, such as a damaged object.
const STOPPED_BACKOFF: Duration = Duration::from_secs(10);
/// One object is fetched ahead for each this many bytes of the memory limit, within the bounds below. An object has
/// about 16 MiB at most.
const MEMORY_PER_OBJECT: u64 = 256 << 20;
const OBJECTS_AHEAD_MIN: u64 = 2;
const OBJECTS_AHEAD_MAX: u64 = 8;
/// Directory of a Raft group that holds the checkpoint until it is installed as the state.
const CHECKPOINT: &str = "checkpoint";
/// The file of the checkpoint that is being written, in the Raft group's directory.
const PARTIAL: &str = "checkpoint.part";

/// Ends once the restore needs no more downloads.
pub struct Downloads;

impl Task<Broker> for Downloads {
    const SCHEDULE: Schedule = Schedule::on_metadata_change("restore-downloads").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        if !broker.metadata.read(Metadata::is_restoring) {
            broker.replicas.downloads.lock().clear();
            return Ok(Next::Never);
        }
        let Some(download) = Download::next(broker) else {
            return Ok(Next::WHEN_WOKEN);
        };
        download.attempt().await;
        Ok(Next::NOW)
    }
}

/// The download of one Raft group.
struct Download {
    broker: Arc<Broker>,
    number: u16,
    group: RaftGroup,
    replica: u64,
    cluster_id: String,
    point: String,
}

impl Download {
    fn next(broker: &Arc<Broker>) -> Option<Self> {
        broker.metadata.read(|metadata| {
            let restore = metadata.restore.as_ref()?;
            metadata.groups.iter().find_map(|(number, group)| {
                let restoring = metadata.restoring_replica(*number);
                let (_, replica) =
                    restoring.filter(|(node, _)| *node == broker.node && metadata.awaits_download(*number))?;
                Some(Self {
                    broker: broker.clone(),
                    number: *number,
                    group: group.clone(),
                    replica,
                    cluster_id: restore.cluster_id.clone(),
                    point: restore.point.clone(),
                })
            })
        })
    }

    /// Downloads the group and reports that to the controllers. After a failure, returns once it is time to retry.
    async fn attempt(&self) {
        // A copy of the metadata that was loaded from disk may not show that the replica is running by now.
        let is_current = topic_changes::catch_up(&self.broker).await;
        if !is_current || Self::next(&self.broker).is_none_or(|next| next.replica != self.replica) {
            return sleep(RETRY_BACKOFF).await;
        }
        let (group, started) = (&self.group.name, Instant::now());
        info!(
            group,
            cluster_id = self.cluster_id,
            point = self.point,
            "restoring Raft group"
        );
        let Err(error) = self.download().await else {
            info!(group, took = ?started.elapsed(), "downloaded Raft group");
            self.update(|info| (info.error, info.is_stopped) = (None, false));
            return self.record().await;
        };
        let is_transient = error
            .downcast_ref::<BackupError>()
            .is_some_and(BackupError::is_unreachable);
        let mut text = format!("node {} failed to restore {group}: {error:#}", self.broker.node);
        if let Some(BackupError::Missing { .. } | BackupError::Damaged { .. }) = error.downcast_ref::<BackupError>() {
            text.push_str(
                "; put an intact copy in its place, or start again with empty volumes and another `restore.point`",
            );
        }
        error!(group, error = text, "restore cannot continue; retrying");
        self.update(|info| (info.error, info.is_stopped) = (Some(text), !is_transient));
        sleep(if is_transient { RETRY_BACKOFF } else { STOPPED_BACKOFF }).await;
    }

    fn update(&self, change: impl FnOnce(&mut DownloadInfo)) {
        change(self.broker.replicas.downloads.lock().entry(self.number).or_default());
    }

    /// Publishes the progress. An error stays until a retry gets further than the attempt that failed.
    fn report(&self, bytes_done: u64) {
        self.update(|info| {
            if bytes_done > info.bytes_done {
                *info = DownloadInfo {
                    bytes_done,
                    ..DownloadInfo::default()
                };
            }
        });
    }

    async fn download(&self) -> anyhow::Result<()> {
        let bucket = self.broker.bucket.clone();
        let bucket =
            bucket.context("`storage.url` is not set; give the nodes the same `storage` table as the controllers")?;
        let reader = BackupReader::new(bucket, &self.cluster_id);
        let backup = reader.manifest(&self.point).await?.groups.remove(&self.number);
        let backup = backup.with_context(|| format!("restore point {} lacks this Raft group", self.point))?;
        let groups = self.broker.settings.data.join(GROUPS);
        let directory = groups.join(&self.group.name);
        let machine = self.open_state(&reader, &backup.checkpoint, &directory).await?;
        let config = config_of(&self.broker, self.number, &self.group, self.replica, &directory);
        let import = LogImport::open(config, FileDisk::default(), machine).await;
        let mut import = import.context("failed to open log")?;
        let imported = self.import_entries(&reader, backup, &mut import).await;
        let machine = import.close().await;
        blocking::in_place(|| drop(machine));
        imported?;
        for directory in [&directory, &groups, &self.broker.settings.data] {
            blocking::in_place(|| File::open(directory)?.sync_all())?;
        }
        fail_point::reached(fail_point::RESTORE_DOWNLOADED);
        Ok(())
    }

    /// Reports the download to the controllers, until one confirms it.
    async fn record(&self) {
        let command = Command::AdvanceRecovery {
            group: self.number,
            replica: self.replica,
            step: RecoveryStep::Reconcile,
        };
        loop {
            match self.broker.controllers.propose(command.clone()).await {
                Ok(reply) => {
                    topic_changes::wait_for_epoch(&self.broker, reply.epoch()).await;
                    return;
                }
                Err(error) => warn!(group = self.group.name, %error, "failed to record the download; retrying"),
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Opens the group's state, and replaces it by the checkpoint unless an earlier attempt did.
    async fn open_state(
        &self,
        reader: &BackupReader,
        checkpoint: &CheckpointRef,
        directory: &Path,
    ) -> anyhow::Result<Machine> {
        flotilla_store::kv::limit_memory(memory::budgets().block_cache, memory::budgets().memtables);
        let events = Arc::new(ImportEvents(self.broker.clone()));
        let opened = blocking::in_place(|| Machine::open(&directory.join(STATE), MachineSettings::default(), events));
        let (mut machine, _) = opened.context("failed to open state store")?;
        let (staged, applied) = (directory.join(CHECKPOINT), Some(LogId::from(checkpoint.applied)));
        if machine.applied() < applied {
            let files = reader.checkpoint_files(checkpoint).await?;
            self.download_files(reader, files, directory).await?;
            let installed = blocking::in_place(|| machine.restore(&staged));
            installed.with_context(|| format!("failed to install checkpoint {}", checkpoint.name))?;
            let found = machine.applied();
            ensure!(
                found == applied,
                "checkpoint {} ends at {found:?}, not at {applied:?}",
                checkpoint.name
            );
        }
        if staged.exists() {
            blocking::in_place(|| fs::remove_dir_all(&staged))?;
        }
        Ok(machine)
    }

    /// Downloads the files that are not in the checkpoint's directory yet. Each gets its name once it is durable.
    async fn download_files(
        &self,
        reader: &BackupReader,
        files: Vec<CheckpointFile>,
        directory: &Path,
    ) -> anyhow::Result<()> {
        let (staged, partial) = (directory.join(CHECKPOINT), directory.join(PARTIAL));
        fs::create_dir_all(&staged)?;
        let (present, absent): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| staged.join(&file.name).exists());
        let mut bytes_done: u64 = present.iter().flat_map(|file| &file.parts).map(|part| part.bytes).sum();
        let parts: Vec<FilePart> = absent.iter().flat_map(|file| file.parts.clone()).collect();
        let reader = reader.clone();
        let fetches = stream::iter(parts).map(move |part: FilePart| {
            let reader = reader.clone();
            tokio::spawn(async move { reader.part(&part).await })
        });
        let mut parts = fetches.buffered(objects_ahead()).boxed();
        for file in absent {
            let mut out = File::create(&partial)?;
            for _ in 0..file.parts.len() {
                let bytes = parts
                    .next()
                    .await
                    .context("a part of the checkpoint was not fetched")???;
                blocking::in_place(|| out.write_all(&bytes)).context("failed to write checkpoint")?;
                bytes_done += bytes.len() as u64;
                self.report(bytes_done);
            }
            blocking::in_place(|| out.sync_all()).context("failed to write checkpoint")?;
            fs::rename(&partial, staged.join(&file.name))?;
            fail_point::reached(fail_point::RESTORE_FILE_WRITTEN);
        }
        Ok(())
    }

    /// Appends the entries that the log lacks, and makes the replica the only member.
    async fn import_entries(
        &self,
        reader: &BackupReader,
        backup: GroupBackup,
        import: &mut LogImport<FileDisk, Machine>,
    ) -> anyhow::Result<()> {
        let next = import.last().map_or(0, |last| last.index + 1);
        self.report(backup.checkpoint.bytes + import.bytes());
        let mut objects = reader.entries(&backup.runs, next, objects_ahead()).await?;
        while let Some(records) = objects.next().await {
            let mut records = records?;
            records.retain(|record| record.log_id.index >= next);
            import.append(records).await.context("failed to append to log")?;
            self.report(backup.checkpoint.bytes + import.bytes());
            fail_point::reached(fail_point::RESTORE_APPENDED);
        }
        import.finish().await.context("failed to complete log")
    }
}

fn objects_ahead() -> usize {
    (memory::limit() / MEMORY_PER_OBJECT).clamp(OBJECTS_AHEAD_MIN, OBJECTS_AHEAD_MAX) as usize
}

/// The events of a state that has no readers yet.
struct ImportEvents(Arc<Broker>);

impl Events for ImportEvents {
    fn allows(&self, feature: Feature) -> bool {
        self.0.directory.allows(feature)
    }

    fn appended(&self, _topic: &str, _queue: u32, _max_offset: i64) {}

    fn membership_changed(&self, _consumer_group: &str) {}

    fn digest(&self, _nonce: u64, _log_id: LogId, _value: u64) {}

    fn leadership(&self, _term: u64, _leader: bool) {}
}
