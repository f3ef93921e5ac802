//! Recovers Raft groups that have lost their quorum. `docs/internals/recovery.md` describes the steps.
//!
//! [`plan`] finds the groups and their survivors, and the controllers record the result. The replica manager forces each
//! survivor's membership and opens it hidden from clients. [`run`] then brings its queues in line with the metadata
//! ([`segments`]), settles its moves with the other Raft groups ([`queries`]), and skips offsets.

pub mod plan;
pub mod queries;
mod reconcile;
mod segments;

use std::sync::Arc;

use flotilla_base::process::tasks::stopped;
use flotilla_cluster::context::Broker;
pub use reconcile::run;
use tokio::sync::watch;

/// Clears the cache of unpublished moves whenever a recovery starts, until `stop`. A lost leader may have redirected
/// this process to a segment that the recovery will never open.
pub async fn forget_lost_moves(broker: Arc<Broker>, mut stop: watch::Receiver<bool>) {
    let mut epochs = broker.metadata.subscribe();
    let mut seen = None;
    loop {
        let latest = broker.metadata.read(|metadata| Some(metadata.recovery.as_ref()?.id));
        if std::mem::replace(&mut seen, latest) != latest {
            broker.directory.forget_moves();
        }
        tokio::select! {
            changed = epochs.changed() => if changed.is_err() { return },
            () = stopped(&mut stop) => return,
        }
    }
}
