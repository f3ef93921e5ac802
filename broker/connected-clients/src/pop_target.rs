//! Steers the concurrent pops of a node to one Raft group at a time, so that they and their acknowledgements share log
//! entries. Spread at random, a few consumers each pay for entries of their own.
//!
//! A *run* of pops is short, and the target of the next one is random. So every Raft group gets its turn, and a node
//! with more concurrent pops than one run keeps several Raft groups busy.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A run ends after this many pops, or after this long.
const RUN_POPS_MAX: u32 = 32;
const RUN_DURATION_MAX: Duration = Duration::from_millis(50);

#[derive(Debug)]
struct PopRun {
    raft_group: u16,
    pops: u32,
    started: Instant,
}

/// The Raft group that this node's pops try first.
#[derive(Debug, Default)]
pub struct PopTarget(Mutex<Option<PopRun>>);

impl PopTarget {
    /// Rotates the target of the current run to the front of `owners`. If the run is over or its target is not among
    /// them, starts a run at the first owner, which the caller has picked at random.
    pub fn prefer(&self, owners: &mut [u16], now: Instant) {
        if owners.len() < 2 {
            return;
        }
        let mut current = self.0.lock();
        if let Some(run) = current.as_mut()
            && run.pops < RUN_POPS_MAX
            && now.saturating_duration_since(run.started) < RUN_DURATION_MAX
            && let Some(index) = owners.iter().position(|owner| *owner == run.raft_group)
        {
            run.pops += 1;
            owners.rotate_left(index);
            return;
        }
        *current = Some(PopRun {
            raft_group: owners[0],
            pops: 1,
            started: now,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pops_prefer_same_raft_group_until_run_ends() {
        let (target, now) = (PopTarget::default(), Instant::now());
        let first = |owners: &[u16], now: Instant| {
            let mut owners = owners.to_vec();
            target.prefer(&mut owners, now);
            owners[0]
        };
        assert_eq!(first(&[2, 3, 1], now), 2);
        assert_eq!(first(&[7], now), 7, "a single owner does not end the run");
        assert!((1..RUN_POPS_MAX).all(|_| first(&[1, 2, 3], now) == 2));
        assert_eq!(first(&[1, 2, 3], now), 1, "the run is full");
        let later = now + RUN_DURATION_MAX;
        assert_eq!(first(&[3, 1, 2], later), 3, "the run has expired");
        assert_eq!(first(&[4, 5], later), 4, "the target has no queue of this topic");
    }
}
