//! Runs the backup on the leading controller: restore points, the uploads between them, and expiry, one at a time.
//!
//! All state is in the bucket or in this task, so a new leader needs nothing from the old one.

mod barrier;
mod chain;
mod control;
mod expiry;
mod leaders;
mod points;
mod tiered;
mod uploads;

use std::sync::Arc;
use std::time::Duration;

pub use control::BackupControl;
use expiry::{Expiry, Usage};
use flotilla_bucket::backup::BackupReader;
use flotilla_bucket::storage::Bucket;
use flotilla_config::ControllerSettings;
use flotilla_controller::features::Feature;
use flotilla_controller::protocol::cluster_id_bytes;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_transport::peer::Peers;
use flotilla_transport::tls::peers::PeerTls;
use leaders::Leaders;
pub use points::Authority;
use points::PointTaker;
pub use tiered::TieredSweeper;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, info, warn};
use uploads::Uploads;

use crate::controller::task_scope::OnController;

/// The interval at which all Raft groups are asked for full objects between restore points, to spread the load.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(2);
/// The backoffs between the attempts at one restore point. Together they outlast an election.
const RETRY_BACKOFFS_MS: [u64; 5] = [250, 500, 1_000, 2_000, 4_000];
/// The maximum time after a restore point has failed until the next one is begun.
const FAILURE_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The maximum interval between sweeps, which also notice missing objects.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(30 * 60);

#[derive(Debug)]
pub struct BackupTask {
    pub settings: ControllerSettings,
    /// The id of this controller's volume. Nodes refuse it once it is banned.
    pub volume: String,
    pub authority: Authority,
    pub bucket: Bucket,
    pub tls: Arc<PeerTls>,
    pub control: Arc<BackupControl>,
}

impl Task<OnController> for BackupTask {
    const SCHEDULE: Schedule = Schedule::every(UPLOAD_INTERVAL, "backup").on_leader().during_restore();

    /// Lasts as long as the leadership, like its connections to the nodes. The backup's status reports failures.
    async fn round(&mut self, _: &Arc<OnController>) -> Outcome {
        self.lead().await;
        Ok(Next::Interval)
    }

    fn suspend(&mut self, _: &OnController) {
        self.control.reset();
    }
}

impl BackupTask {
    /// Never returns.
    async fn lead(&self) {
        let (cluster_id, id_bytes) = self.wait_for_feature_level().await;
        let leaders = Leaders(Peers::new(&self.settings.node, id_bytes, self.tls.clone()));
        leaders.0.set_volume(&self.volume);
        let (backup, reader) = (
            &self.settings.backup,
            BackupReader::new(self.bucket.clone(), &cluster_id),
        );
        let bucket = self.bucket.within(&cluster_id);
        info!(url = bucket.url(), "backing up the cluster");
        let uploads = Uploads {
            leaders: leaders.clone(),
            bucket: bucket.clone(),
            control: self.control.clone(),
            checkpoint_interval: backup.checkpoint_interval(),
        };
        let taker = PointTaker::new(self.authority.clone(), uploads, reader.clone(), backup.pause_max());
        let expiry = Expiry {
            bucket,
            reader,
            ownership: self.authority.ownership.clone(),
            retention: backup.retention(),
            delete_delay: self.settings.storage.delete_delay(),
            usage: Usage::default(),
        };
        tokio::select! {
            biased;
            () = leaders.probe(&self.authority.feed) => {}
            () = self.work(&leaders, taker, expiry) => {}
        }
    }

    /// Returns the cluster's id once every process understands the calls of a backup.
    async fn wait_for_feature_level(&self) -> (String, [u8; 16]) {
        let mut epochs = self.authority.feed.subscribe();
        let mut has_warned = false;
        loop {
            let cluster = self.authority.feed.read(|metadata| metadata.cluster.clone());
            match cluster_id_bytes(&cluster.id) {
                Some(bytes) if cluster.allows(Feature::Backup) => return (cluster.id, bytes),
                Some(_) if !has_warned => {
                    has_warned = true;
                    warn!("backup starts once the upgrade is finished; see `flotilla upgrade status`");
                }
                _ => {}
            }
            // The feed outlives this future.
            let _ = epochs.changed().await;
        }
    }

    async fn work(&self, leaders: &Leaders, mut taker: PointTaker, mut expiry: Expiry) {
        let interval = self.settings.backup.interval();
        let sweep_interval = (expiry.delete_delay.min(expiry.retention) / 2).min(SWEEP_INTERVAL_MAX);
        let (mut next_point, mut next_sweep) = (Instant::now(), Instant::now() + sweep_interval);
        let mut was_failing = false;
        loop {
            let (started, waiters) = (Instant::now(), self.control.take_waiters());
            if started >= next_point || !waiters.is_empty() {
                let outcome = self.take_with_retries(&mut taker).await;
                next_point = started + interval;
                match &outcome {
                    Ok(()) if was_failing => info!("took a restore point again"),
                    Ok(()) => {}
                    Err(error) => {
                        warn!(%error, "failed to take a restore point");
                        next_point = Instant::now() + interval.min(FAILURE_BACKOFF_MAX);
                    }
                }
                was_failing = outcome.is_err();
                for waiter in waiters {
                    // The caller may have timed out.
                    let _ = waiter.send(outcome.clone());
                }
            }
            if Instant::now() >= next_sweep && self.authority.confirm().await.is_ok() {
                match expiry.sweep(taker.names_in_use(), leaders.now_ms()).await {
                    Ok(present) => taker.forget_missing(&present),
                    Err(error) => warn!(
                        error = format!("{error:#}"),
                        "failed to check the objects of the backup"
                    ),
                }
                next_sweep = Instant::now() + sweep_interval;
            }
            let wake = next_point.min(Instant::now() + UPLOAD_INTERVAL);
            if let Err(error) = taker.follow(wake).await {
                debug!(error = format!("{error:#}"), "failed to upload log entries");
            }
            let _ = timeout_at(wake, self.control.requested()).await;
        }
    }

    async fn take_with_retries(&self, taker: &mut PointTaker) -> Result<(), String> {
        for backoff_ms in RETRY_BACKOFFS_MS {
            let Err(error) = taker.take().await else {
                return Ok(());
            };
            // A conflict lasts until an operator ends it, so retries would only delay the response.
            if self.authority.feed.read(|metadata| metadata.storage.conflict) {
                return Err(format!("{error:#}"));
            }
            debug!(error = format!("{error:#}"), "an attempt at a restore point failed");
            sleep(Duration::from_millis(backoff_ms)).await;
        }
        taker.take().await.map_err(|error| format!("{error:#}"))
    }
}
