//! Recovers Raft groups that have lost their quorum. `docs/internals/recovery.md` describes the steps.
//!
//! [`plan`] finds the groups and their survivors, and the controllers record the result. The replica manager forces each
//! survivor's membership and opens it hidden from clients. [`Reconciliation`] then brings its queues in line with the metadata
//! ([`segments`]), settles its moves with the other Raft groups ([`queries`]), and skips offsets.

pub mod plan;
pub mod queries;
mod reconcile;
mod segments;

use std::sync::Arc;

use flotilla_cluster_view::Broker;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
pub use reconcile::Reconciliation;

/// Clears the cache of unpublished moves whenever a recovery starts. A lost leader may have redirected this process to a
/// segment that the recovery will never open. Holds the id of the latest recovery.
#[derive(Default)]
pub struct LostMoves(Option<u64>);

impl Task<Broker> for LostMoves {
    const SCHEDULE: Schedule = Schedule::on_metadata_change("lost-moves").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let latest = broker.metadata.read(|metadata| Some(metadata.recovery.as_ref()?.id));
        if std::mem::replace(&mut self.0, latest) != latest {
            broker.directory.forget_moves();
        }
        Ok(Next::WHEN_WOKEN)
    }
}
