//! Connects the controller port to the backup task: reports its progress, and queues requests for a restore point.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_controller::protocol::{BackupStatus, Response};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Receives the outcome of the next restore point that is begun.
pub type PointWaiter = oneshot::Sender<Result<(), String>>;

#[derive(Debug, Default)]
pub struct BackupControl {
    enabled: bool,
    progress: Mutex<Progress>,
    /// Bounded by the calls that the controller port serves at a time.
    waiters: Mutex<Vec<PointWaiter>>,
    requested: Notify,
}

#[derive(Debug, Default)]
struct Progress {
    /// The newest restore point's id, and its age at some moment.
    newest: Option<(String, Duration, Instant)>,
    uploaded: BTreeMap<u16, u64>,
}

impl BackupControl {
    pub fn new(enabled: bool) -> Self {
        Self {
            enabled,
            ..Self::default()
        }
    }

    pub fn status(&self) -> Response {
        let progress = self.progress.lock();
        let newest = progress.newest.as_ref();
        Response::Backup(BackupStatus {
            enabled: self.enabled,
            newest: newest.map(|(id, _, _)| id.clone()),
            age_ms: newest.map(|(_, age, at)| (*age + at.elapsed()).as_millis() as u64),
            uploaded: progress.uploaded.clone(),
        })
    }

    /// Waits for a restore point whose cut is later than this call.
    pub async fn take_point(&self) -> Response {
        if !self.enabled {
            return self.status();
        }
        let (waiter, outcome) = oneshot::channel();
        self.add_waiter(waiter);
        match outcome.await {
            Ok(Ok(())) => self.status(),
            Ok(Err(reason)) => Response::Unavailable(reason),
            Err(_) => Response::Unknown("the leading controller changed; try again".to_owned()),
        }
    }

    fn add_waiter(&self, waiter: PointWaiter) {
        let mut waiters = self.waiters.lock();
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push(waiter);
        self.requested.notify_one();
    }

    /// Waits until [`Self::take_waiters`] may have something to return.
    pub(super) async fn requested(&self) {
        self.requested.notified().await;
    }

    pub(super) fn take_waiters(&self) -> Vec<PointWaiter> {
        std::mem::take(&mut *self.waiters.lock())
    }

    pub(super) fn set_newest(&self, id: String, age: Duration) {
        self.progress.lock().newest = Some((id, age, Instant::now()));
    }

    pub(super) fn set_uploaded(&self, raft_group: u16, index: Option<u64>) {
        self.progress
            .lock()
            .uploaded
            .extend(index.map(|index| (raft_group, index)));
    }

    /// Forgets what was true only while this controller led.
    pub(super) fn reset(&self) {
        *self.progress.lock() = Progress::default();
        self.waiters.lock().clear();
    }
}
