//! Fail points at which crash tests abort or briefly pause a process.
//!
//! They do nothing until a [`Trigger`] is installed, and only a `flotilla` binary with the `fail-points` feature contains
//! one. The feature does not belong to this crate, because enabling it would compile every dependent crate again.

use std::sync::OnceLock;

/// The source Raft group is about to request the reservation of a segment.
pub const MOVE_STARTED: &str = "move-taken-up";
/// The target Raft group received the request to reserve a segment.
pub const RESERVE_REQUESTED: &str = "reserve-asked";
/// The target Raft group logged the reservation.
pub const RESERVED: &str = "reserved";
/// The target Raft group received a part of the queue's state.
pub const COPY_REQUESTED: &str = "copy-asked";
/// The target Raft group stored that part.
pub const COPIED: &str = "copied";
/// The source Raft group is about to seal the segment.
pub const BEFORE_SEAL: &str = "seal-next";
/// The source Raft group sealed the segment.
pub const SEALED: &str = "sealed";
/// The target Raft group received the request to open the segment.
pub const OPEN_REQUESTED: &str = "open-asked";
/// The target Raft group opened the segment.
pub const OPENED: &str = "opened";
/// The source Raft group learned that the segment is open.
pub const OPEN_CONFIRMED: &str = "open-heard";
/// The leading controller received the request to record the outcome of a move.
pub const END_REQUESTED: &str = "end-asked";
/// The leading controller recorded the outcome.
pub const END_LOGGED: &str = "end-logged";
/// The leading controller recorded the start of a move.
pub const START_LOGGED: &str = "start-logged";

/// The leading controller recorded a membership change of a Raft group.
pub const MEMBERS_REQUESTED: &str = "members-wanted";
/// A Raft group's leader is about to change the membership.
pub const BEFORE_MEMBERS_SET: &str = "members-next";
/// The leader changed the membership.
pub const MEMBERS_SET: &str = "members-set";
/// A leader whose replica is being removed has transferred its leadership.
pub const LEADERSHIP_TRANSFERRED: &str = "handed-over";
/// The leading controller recorded the removal of a replica.
pub const REPLICA_ENDED: &str = "replica-ended";
/// A replica's data is about to be deleted.
pub const BEFORE_REPLICA_DELETE: &str = "thrown-away-next";

/// A restore wrote a file of a checkpoint.
pub const RESTORE_FILE_WRITTEN: &str = "restore-file-written";
/// A restore appended the entries of an object.
pub const RESTORE_APPENDED: &str = "restore-appended";
/// A restore downloaded a Raft group, and is about to report that to the controllers.
pub const RESTORE_DOWNLOADED: &str = "restore-downloaded";

/// A recovery has forced the membership of a replica, which is not open yet.
pub const RECOVERY_FORCED: &str = "recovery-forced";
/// A recovery has reconciled the queues of a Raft group, and is about to skip offsets.
pub const RECOVERY_RECONCILED: &str = "recovery-reconciled";
/// A recovery has skipped the offsets, and has not told the controllers yet.
pub const RECOVERY_SKIPPED: &str = "recovery-skipped";

/// The leading controller has paused all Raft groups for a restore point.
pub const BACKUP_PAUSED: &str = "backup-paused";
/// A Raft group's leader has uploaded entries, and has not told the controller yet.
pub const ENTRIES_UPLOADED: &str = "backup-entries-uploaded";
/// A Raft group's leader has read a checkpoint, whose upload is not complete.
pub const CHECKPOINT_READ: &str = "backup-checkpoint-read";
/// The leading controller is about to write the manifest of a restore point.
pub const BEFORE_MANIFEST: &str = "backup-manifest-next";

/// Not a point, but a condition: see [`is_set`]. Apply does not wake the subscribers of light queues.
pub const LIGHT_WAKE_UPS_LOST: &str = "light-wake-ups-lost";
/// A condition too: the shutdown of a replica does not end, as on a stalled disk.
pub const REPLICA_SHUTDOWN_STALLS: &str = "replica-shutdown-stalls";
/// A condition too: a Raft group's leader does not tell the controllers that the members have changed.
pub const MEMBERS_REPORT_STALLS: &str = "members-report-stalls";

/// Decides what happens at fail points.
pub trait Trigger: Send + Sync {
    /// Aborts or pauses the process if `point` is armed.
    fn reached(&self, point: &str);
    /// Returns whether `condition` is set.
    fn is_set(&self, condition: &str) -> bool;
}

static TRIGGER: OnceLock<Box<dyn Trigger>> = OnceLock::new();

/// Enables fail points in this process. Only the first call has an effect.
pub fn install(trigger: Box<dyn Trigger>) {
    TRIGGER.get_or_init(|| trigger);
}

/// Aborts or pauses the process if the fail point `point` is armed.
pub fn reached(point: &str) {
    if let Some(trigger) = TRIGGER.get() {
        trigger.reached(point);
    }
}

/// Returns whether a condition is set. Unlike a fail point, a condition lasts until the test removes it.
pub fn is_set(condition: &str) -> bool {
    TRIGGER.get().is_some_and(|trigger| trigger.is_set(condition))
}

/// Waits until a condition is no longer set.
pub async fn stall_while(condition: &str) {
    while is_set(condition) {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}
