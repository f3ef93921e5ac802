//! Controls the rate and the disk space of a replica's refills, and removes the files that they leave.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::{AsyncRuntime, Instant};

use super::Group;
use crate::apply::Applier;
use crate::disk::Disk;
use crate::network::room::{RefillShortage, RefillSpace};
use crate::state_machine::StateMachine;
use crate::transport::Transport;

/// On a disk that is short of space, an interrupted transfer can be resumed for this long.
const RESUME_WITHIN: Duration = Duration::from_secs(30);

impl<Rt: AsyncRuntime, D: Disk, T: Transport, S: StateMachine> Group<Rt, D, T, S> {
    /// Limits the rate at which this replica fetches a snapshot, or as the leader sends its log to a new replica.
    pub fn limit_refill_rate(&self, bytes_per_second: u64) {
        self.shared.followers.refills.set_rate(bytes_per_second);
    }

    /// Makes this replica's refills take turns with those of the other replicas on its disk.
    pub fn share_refill_space(&self, space: Arc<RefillSpace>) {
        self.shared.room.share(space);
    }

    /// Returns the bytes that remain to be fetched of an incoming snapshot, and its size. Both are 0 without a transfer.
    pub fn refill_progress(&self) -> (u64, u64) {
        self.shared.followers.refills.incoming()
    }

    /// Returns the disk space that this replica lacks to catch up, if any.
    pub async fn refill_shortage(&self) -> Option<RefillShortage> {
        self.shared.room.shortage().await.filter(|_| !self.is_leader())
    }

    /// Removes the snapshots that are no longer being sent. If the disk `is_short` of space, also removes the files of a
    /// transfer that no leader resumes, and the trimmed log files that only a snapshot still holds. Call it regularly.
    pub async fn release_refill_files(&self, is_short: bool) -> io::Result<()> {
        // An installation would delay the rest.
        let Ok(idle) = self.shared.receiving.try_lock().map(|ended| ended.elapsed()) else {
            return Ok(());
        };
        if is_short && idle >= RESUME_WITHIN {
            self.discard_staged();
        }
        let has_outgoing = &self.shared.followers.refills.has_outgoing;
        if !has_outgoing.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let raft = &self.shared.raft;
        let released = raft
            .with_state_machine(move |applier: &mut Applier<Rt, D, S>| Box::pin(applier.release_outgoing(is_short)));
        // A replica that has stopped removes its snapshots when it is reopened.
        let remain = released.await.unwrap_or(Ok(false));
        has_outgoing.fetch_or(!matches!(remain, Ok(false)), Ordering::Relaxed);
        remain.map(drop)
    }

    /// Removes the files of an interrupted snapshot transfer in the background, unless another one has begun.
    pub(super) fn discard_staged(&self) {
        let has_staged = &self.shared.followers.refills.has_staged;
        if !has_staged.load(Ordering::Relaxed) || !has_staged.swap(false, Ordering::Relaxed) {
            return;
        }
        let shared = Arc::downgrade(&self.shared);
        drop(Rt::spawn(async move {
            let Some(shared) = shared.upgrade() else { return };
            let Ok(_alone) = shared.receiving.try_lock() else {
                return shared.followers.refills.has_staged.store(true, Ordering::Relaxed);
            };
            if let Err(error) = shared.room.discard_staged().await {
                tracing::warn!(%error, "failed to remove an unfinished snapshot; it takes disk space until the replica is reopened");
            }
        }));
    }
}
