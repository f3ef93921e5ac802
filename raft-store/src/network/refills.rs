//! Tracks refills: the copies that give a new or lagging replica the data of its Raft group. Does no I/O.
//!
//! A refill is a snapshot transfer or, if the leader's log still has every entry, a replay of the log to a learner.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::Instant;
use parking_lot::Mutex;

/// The rate of a refill, in bytes per second, until another is set.
const DEFAULT_RATE: u64 = 200 << 20;
/// The log is no longer held for a replica that has installed its snapshot but accepts no entries for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest pause between two snapshots for a replica that refuses them.
const REFUSAL_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The part of the leader's log that a refilled replica needs next.
#[derive(Clone, Copy, Debug)]
struct Hold<I> {
    /// It needs the entries after this one.
    index: u64,
    /// When it last made progress. `None` while its snapshot is transferred.
    progress_at: Option<I>,
}

/// The refills that one replica sends or receives.
#[derive(Debug)]
pub struct Refills<I> {
    rate: AtomicU64,
    /// The bytes that the incoming snapshot still lacks, and its size. Both are 0 without a transfer.
    incoming: Mutex<(u64, u64)>,
    /// Whether files of an interrupted transfer may exist.
    pub has_staged: AtomicBool,
    /// Whether snapshots for other replicas may exist.
    pub has_outgoing: AtomicBool,
    /// For each learner, the last entry that was committed before it joined. Only these are paced, because a learner
    /// would never catch up with a Raft group that is written faster than the rate.
    paced: Mutex<BTreeMap<u64, u64>>,
    holds: Mutex<BTreeMap<u64, Hold<I>>>,
    /// The next pause for each replica that has refused its last snapshot.
    backoffs: Mutex<BTreeMap<u64, Duration>>,
}

impl<I: Instant> Refills<I> {
    pub fn new() -> Self {
        Self {
            rate: AtomicU64::new(DEFAULT_RATE),
            incoming: Mutex::default(),
            has_staged: AtomicBool::new(true),
            has_outgoing: AtomicBool::new(false),
            paced: Mutex::default(),
            holds: Mutex::default(),
            backoffs: Mutex::default(),
        }
    }

    pub fn rate(&self) -> u64 {
        self.rate.load(Ordering::Relaxed)
    }

    pub fn set_rate(&self, bytes_per_second: u64) {
        self.rate.store(bytes_per_second.max(1), Ordering::Relaxed);
    }

    /// Returns how long the rate allows for `bytes`.
    pub fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.rate() as f64)
    }

    pub fn incoming(&self) -> (u64, u64) {
        *self.incoming.lock()
    }

    pub fn set_incoming(&self, remaining: u64, total: u64) {
        *self.incoming.lock() = (remaining, total);
    }

    /// Paces the entries up to `committed` for these learners, and no others.
    pub fn pace(&self, learners: &[u64], committed: u64) {
        let mut paced = self.paced.lock();
        paced.retain(|replica, _| learners.contains(replica));
        for learner in learners {
            paced.entry(*learner).or_insert(committed);
        }
    }

    pub fn is_paced(&self, replica: u64, index: u64) -> bool {
        self.paced.lock().get(&replica).is_some_and(|last| index <= *last)
    }

    /// Holds the log after `index` for a replica that is sent a snapshot up to there, until the result is dropped.
    pub fn hold(&self, replica: u64, index: u64) -> Transfer<'_, I> {
        let progress_at = None;
        self.holds.lock().insert(replica, Hold { index, progress_at });
        Transfer { refills: self, replica }
    }

    /// Returns the pause before the next snapshot for a replica, which doubles while it refuses them.
    pub fn backoff(&self, replica: u64, has_refused: bool) -> Duration {
        let mut backoffs = self.backoffs.lock();
        let pause = backoffs.remove(&replica).filter(|_| has_refused).unwrap_or_default();
        if has_refused {
            backoffs.insert(replica, (2 * pause).clamp(Duration::from_secs(1), REFUSAL_BACKOFF_MAX));
        }
        pause
    }

    /// Returns how far the log may be purged if `wanted` is no longer needed otherwise. `matched` returns the last entry
    /// that a replica is known to have. A replica that has passed `wanted` is no longer waited for.
    pub fn purge_limit(&self, wanted: u64, matched: impl Fn(u64) -> Option<u64>, now: I) -> u64 {
        let mut holds = self.holds.lock();
        holds.retain(|replica, hold| {
            let Some(progress_at) = hold.progress_at else {
                return true;
            };
            if let Some(index) = matched(*replica).filter(|index| *index > hold.index) {
                let progress_at = Some(now);
                *hold = Hold { index, progress_at };
                return index < wanted;
            }
            now.saturating_duration_since(progress_at) < STALL_TIMEOUT
        });
        holds.values().map(|hold| hold.index).fold(wanted, u64::min)
    }
}

/// An outgoing snapshot. After a failure the replica gets a newer snapshot, so its hold ends.
pub struct Transfer<'a, I: Instant> {
    refills: &'a Refills<I>,
    replica: u64,
}

impl<I: Instant> Transfer<'_, I> {
    /// Extends the hold until the replica has caught up.
    pub fn installed(self) {
        if let Some(hold) = self.refills.holds.lock().get_mut(&self.replica) {
            hold.progress_at = Some(I::now());
        }
    }
}

impl<I: Instant> Drop for Transfer<'_, I> {
    fn drop(&mut self) {
        let mut holds = self.refills.holds.lock();
        holds.retain(|replica, hold| *replica != self.replica || hold.progress_at.is_some());
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt_tokio::TokioInstant;

    use super::*;

    #[test]
    fn pauses_grow_only_while_a_replica_refuses_snapshots() {
        let refills = Refills::<TokioInstant>::new();
        let pauses = [true, true, true, true, true, true, true, false, true].map(|refused| refills.backoff(2, refused));
        assert_eq!(pauses.map(|pause| pause.as_secs()), [0, 1, 2, 4, 8, 16, 30, 0, 0]);
        assert_eq!(refills.backoff(3, true), Duration::ZERO);
    }

    #[test]
    fn the_log_is_held_from_the_snapshot_until_the_replica_has_caught_up() {
        let (refills, now) = (Refills::<TokioInstant>::new(), TokioInstant::now());
        let transfer = refills.hold(7, 100);
        assert_eq!(refills.purge_limit(500, |_| None, now + 10 * STALL_TIMEOUT), 100);
        transfer.installed();
        assert_eq!(refills.purge_limit(500, |_| Some(100), now), 100);
        assert_eq!(refills.purge_limit(500, |_| Some(300), now + 2 * STALL_TIMEOUT), 300);
        assert_eq!(refills.purge_limit(500, |_| Some(600), now + 2 * STALL_TIMEOUT), 500);
        assert_eq!(refills.purge_limit(900, |_| Some(600), now + 2 * STALL_TIMEOUT), 900);
    }

    #[test]
    fn failed_or_stalled_replica_does_not_block_purge() {
        let (refills, now) = (Refills::<TokioInstant>::new(), TokioInstant::now());
        drop(refills.hold(7, 100));
        assert_eq!(refills.purge_limit(500, |_| None, now), 500);
        refills.hold(7, 100).installed();
        assert_eq!(refills.purge_limit(500, |_| Some(100), now + 2 * STALL_TIMEOUT), 500);
    }

    #[test]
    fn only_entries_from_before_a_learner_joined_are_rate_limited() {
        let refills = Refills::<TokioInstant>::new();
        refills.pace(&[7], 100);
        refills.pace(&[7], 200);
        assert!(refills.is_paced(7, 100) && !refills.is_paced(7, 101) && !refills.is_paced(8, 1));
        refills.pace(&[], 200);
        assert!(!refills.is_paced(7, 100));
    }
}
