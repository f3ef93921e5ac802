//! Checks and rewrites the `owner` object while this controller leads, to detect a clone of the cluster.
//! [`flotilla_controller::storage`] has the rules.
//!
//! Invariant: a token is committed before it is written, so every later leader knows it, even if the response to the
//! write is lost.

use std::sync::Arc;
use std::time::Duration;

use flotilla_bucket::storage::{Bucket, OWNER_OBJECT, Ownership, StorageError, StorageErrorKind, conflict_message};
use flotilla_config::{StorageLocation, StorageSettings};
use flotilla_controller::features::Feature;
use flotilla_controller::feed::Feed;
use flotilla_controller::state::{Command, Reply};
use flotilla_controller::storage::StorageStatus;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_process::volume::new_id;
use tokio::time::{Instant, sleep};
use tracing::{debug, error, info, warn};

use super::change_gate::ChangeGate;
use crate::controller::task_scope::OnController;

/// A conflict must be noticed well before either cluster deletes an object that the other still needs.
const REWRITES_PER_DELETE_DELAY: u32 = 6;
/// Maximum time between two reads of the object, so that an outage of the bucket is reported soon.
const READ_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Time until a round that failed is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long ownership holds after the next round is due, so that a slow request does not interrupt backups.
const OWNERSHIP_GRACE: Duration = Duration::from_secs(10);
/// Time for a new token to reach the nodes before it is written. Controllers that are rebuilt from a node's copy of the
/// metadata must know it too.
const TOKEN_SPREAD_TIME: Duration = Duration::from_millis(200);
const ERROR_CHARS_MAX: usize = 1_000;

#[derive(Debug)]
pub struct StorageOwner {
    pub(super) feed: Arc<Feed>,
    pub(super) gate: Arc<ChangeGate>,
    /// The root of `storage.url`.
    pub(super) bucket: Bucket,
    pub(super) settings: StorageSettings,
    pub(super) ownership: Ownership,
    /// `None` until the first round of a leadership.
    pub(super) progress: Option<Progress>,
}

/// State kept between rounds while this controller leads.
#[derive(Debug, Default)]
pub struct Progress {
    /// A token that is logged, but not known to be written.
    unwritten: Option<String>,
    last_written: Option<Instant>,
}

impl Task<OnController> for StorageOwner {
    const SCHEDULE: Schedule = Schedule::on_metadata_change("bucket-owner")
        .on_leader()
        .requires(Feature::Storage)
        .during_restore();

    /// Failures are recorded in the metadata, where `flotilla storage status` and the alerts find them.
    async fn round(&mut self, _: &Arc<OnController>) -> Outcome {
        if self.progress.is_none() {
            self.create_directory().await;
        }
        let cluster_id = self.feed.read(|metadata| metadata.cluster.id.clone());
        let rewrite_interval = self.settings.delete_delay() / REWRITES_PER_DELETE_DELAY;
        let read_interval = rewrite_interval.min(READ_INTERVAL_MAX);
        let (started, mut progress) = (Instant::now(), self.progress.take().unwrap_or_default());
        let confirmed = self
            .confirm(&self.bucket.within(&cluster_id), rewrite_interval, &mut progress)
            .await;
        self.progress = Some(progress);
        if confirmed.is_some() {
            self.ownership
                .set_valid_until(Some(started + read_interval + OWNERSHIP_GRACE));
        }
        let has_result = confirmed.is_some() || self.status().conflict;
        Ok(Next::After(if has_result { read_interval } else { RETRY_INTERVAL }))
    }

    fn suspend(&mut self, _: &OnController) {
        self.progress = None;
        self.ownership.set_valid_until(None);
    }
}

impl StorageOwner {
    /// Creates the last component of a `file://` URL, but only before its first use. Later, a missing directory means
    /// that its volume is not mounted.
    async fn create_directory(&self) {
        if let Ok(StorageLocation::Directory(directory)) = self.settings.location()
            && self.status().tokens.is_empty()
        {
            // If it is still missing afterwards, the first round reports that.
            let _ = tokio::fs::create_dir(directory).await;
        }
    }

    /// Fails if a `file://` URL has lost the cluster's directory, as a mount point without its volume has. A token there
    /// would make the nodes on this machine take their own disk for the bucket.
    async fn check_mount(&self) -> Result<(), StorageError> {
        let Ok(StorageLocation::Directory(root)) = self.settings.location() else {
            return Ok(());
        };
        let directory = root.join(self.feed.read(|metadata| metadata.cluster.id.clone()));
        let is_new = self.status().tokens.is_empty();
        let checked = match tokio::fs::metadata(&directory).await {
            Err(_) if is_new => tokio::fs::create_dir(&directory).await,
            found => found.map(drop),
        };
        checked.map_err(|error| {
            let (action, advice) = match is_new {
                true => ("create", "check storage.url and its permissions"),
                false => (
                    "find",
                    "mount its volume, or create it if storage.url has changed on purpose",
                ),
            };
            let text = format!(
                "failed to {action} the directory {}: {error}; {advice}",
                directory.display()
            );
            StorageError::new(StorageErrorKind::Unreachable, text)
        })
    }

    /// Reads the object, and rewrites it if that is due. Returns `None` unless it is confirmed to be this cluster's.
    async fn confirm(&self, bucket: &Bucket, rewrite_interval: Duration, progress: &mut Progress) -> Option<()> {
        let read = bucket.get(OWNER_OBJECT).await;
        // After the read: a deposed leader must not take its successor's token for that of another cluster.
        if !self.gate.pass_as_leader().await {
            return None;
        }
        let found = match read {
            Ok(token) => Some(String::from_utf8_lossy(&token).trim().to_owned()),
            Err(error) if error.is_missing() => None,
            Err(error) => return self.record_error(&error).await,
        };
        if self.status().is_foreign(found.as_deref()) {
            self.ownership.set_valid_until(None);
            *progress = Progress::default();
            if !self.status().conflict {
                error!("{}", conflict_message(bucket));
            }
            self.record_result(true).await;
            return None;
        }
        if found.is_none()
            && let Err(error) = self.check_mount().await
        {
            return self.record_error(&error).await;
        }
        if found.is_none() || progress.last_written.is_none_or(|at| at.elapsed() >= rewrite_interval) {
            let token = match progress.unwritten.take() {
                Some(token) => token,
                None => self.log_token(found.as_deref()).await?,
            };
            if let Err(error) = bucket.put(OWNER_OBJECT, format!("{token}\n").into()).await {
                progress.unwritten = Some(token);
                return self.record_error(&error).await;
            }
            progress.last_written = Some(Instant::now());
        }
        let previous = self.status();
        if previous.conflict || !previous.error.is_empty() {
            info!(url = bucket.url(), "the bucket is usable again");
        }
        self.record_result(false).await
    }

    async fn log_token(&self, found: Option<&str>) -> Option<String> {
        let token = new_id();
        self.record(|status| status.add_token(token.clone(), found)).await?;
        sleep(TOKEN_SPREAD_TIME).await;
        Some(token)
    }

    /// Records that the requests of a round succeeded, and whether they found a conflict.
    async fn record_result(&self, conflict: bool) -> Option<()> {
        self.record(|status| {
            status.conflict = conflict;
            status.error.clear();
        })
        .await
    }

    /// Records a failed request. Always returns `None`, the result of its round.
    async fn record_error(&self, error: &StorageError) -> Option<()> {
        let text: String = error.message.chars().take(ERROR_CHARS_MAX).collect();
        if self.status().error != text {
            warn!(%error, "the bucket is unusable; backups and tiering are suspended");
        }
        self.record(|status| status.error = text).await;
        None
    }

    /// Commits a change of the status, unless it changes nothing. Returns `None` on failure.
    async fn record(&self, change: impl FnOnce(&mut StorageStatus)) -> Option<()> {
        let expected = self.status();
        let mut status = expected.clone();
        change(&mut status);
        if status == expected {
            return Some(());
        }
        let command = Command::SetStorageStatus { expected, status };
        match self.gate.propose(&command).await {
            Ok(reply) => matches!(reply, Some(Reply::Done { .. })).then_some(()),
            Err(error) => {
                debug!(%error, "failed to record the status of the bucket");
                None
            }
        }
    }

    fn status(&self) -> StorageStatus {
        self.feed.read(|metadata| metadata.storage.clone())
    }
}
