//! Keeps the backup's gauges current on every node and controller.
//!
//! Each process polls the leading controller and counts on from its last answer, so the age also grows while there is no
//! leader. Before the first restore point, it counts from when the process learned that backup is enabled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_cluster_view::Broker;
use flotilla_controller::features::Feature;
use flotilla_controller::protocol::{BackupStatus, Request, Response};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_transport::peer::controllers::{ControllerError, EPOCH_TIMEOUT};

use super::entries::pending_bytes;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Fetches the state of the backup from the leading controller. Requires `Feature::Backup`.
pub async fn fetch_status(broker: &Broker) -> Result<BackupStatus, ControllerError> {
    let deadline = Instant::now() + EPOCH_TIMEOUT;
    match broker
        .controllers
        .send_to_leader(&Request::BackupStatus, deadline)
        .await?
    {
        Response::Backup(status) => Ok(status),
        other => Err(ControllerError::Unreachable(format!("unexpected response {other:?}"))),
    }
}

pub struct Gauges {
    /// The age in milliseconds at some moment; `None` while backup is disabled.
    age: Option<(u64, Instant)>,
    uploaded: BTreeMap<u16, u64>,
}

impl Gauges {
    pub fn new(broker: &Broker) -> Self {
        Self {
            age: broker.settings.backup.enabled.then(|| (0, Instant::now())),
            uploaded: BTreeMap::new(),
        }
    }
}

impl Task<Broker> for Gauges {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "backup-gauges").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let Self { age, uploaded } = self;
        if broker.directory.allows(Feature::Backup)
            && let Ok(status) = fetch_status(broker).await
        {
            let reported = status.age_ms.map(|ms| (ms, Instant::now()));
            let known = reported.or(*age).unwrap_or((0, Instant::now()));
            *age = status.enabled.then_some(known);
            // A new leader knows nothing until it has read the bucket.
            uploaded.extend(status.uploaded);
        }
        let seconds = age.map_or(0.0, |(ms, at)| (Duration::from_millis(ms) + at.elapsed()).as_secs_f64());
        broker.metrics.backup_age_seconds.set(seconds);
        let pending = pending_tiered(broker) + if age.is_some() { pending(broker, uploaded) } else { 0 };
        let pending = i64::try_from(pending).unwrap_or(i64::MAX);
        broker.metrics.storage_pending_bytes.set(pending);
        Ok(Next::Interval)
    }
}

fn pending_tiered(broker: &Broker) -> u64 {
    let replicas = broker.replicas.all().into_iter();
    replicas.map(|replica| replica.tiering_backlog.lock().bytes).sum()
}

/// Returns the log bytes that are not uploaded yet, of the Raft groups that this node leads.
fn pending(broker: &Broker, uploaded: &BTreeMap<u16, u64>) -> u64 {
    let of_groups = broker.replicas.leading().into_iter().map(|replica| {
        let last = uploaded.get(&replica.number).copied();
        pending_bytes(&replica, last.unwrap_or_else(|| replica.state.freed()) + 1)
    });
    of_groups.sum()
}
