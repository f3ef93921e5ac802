//! Sets the *turns* at which this node's leaders propose entries. [`pacer`] decides how far apart they are.
//!
//! Time is divided into cycles of [`CYCLE_WINDOWS`] windows, counted on the cluster clock. All nodes therefore measure
//! their unpaced rate in the same window, and nodes that choose the same interval have the same turns. A wrong clock
//! only makes pacing less effective.

mod pacer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_base::process::tasks::stopped;
use flotilla_cluster::context::Broker;
use flotilla_replica::Replica;
use pacer::{CYCLE_WINDOWS, NodePacer, WindowLoad};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The load is measured and the interval is adjusted once per window.
const WINDOW_MS: u32 = 100;
/// A node with a single replica has nothing to pace, and checks for more only after this many windows.
const IDLE_WINDOWS: u32 = 10;
/// A replica that applies this many entries in a window is busy. The longest turns yield about twice as many.
const BUSY_ENTRIES: u64 = 3;

/// The counters of a replica.
#[derive(Clone, Copy)]
struct Progress {
    applied: u64,
    proposed_frames: u64,
    unpaced_wait: Duration,
}

impl Progress {
    fn of(replica: &Replica) -> Self {
        Self {
            applied: replica.state.applied().map_or(0, |id| id.index),
            proposed_frames: replica.group.proposed_frames(),
            unpaced_wait: replica.group.unpaced_wait(),
        }
    }
}

/// Adjusts the turns of all replicas until `stop`.
pub async fn run(broker: Arc<Broker>, mut stop: watch::Receiver<bool>) {
    let mut pacer = NodePacer::default();
    let mut before = BTreeMap::<u16, Progress>::new();
    let (mut cycle_start, mut measured_at) = (start_of_cycle(&broker), Instant::now());
    loop {
        let windows = if before.len() < 2 { IDLE_WINDOWS } else { 1 };
        let window = nearest_window(cycle_start.elapsed()) + windows;
        tokio::select! {
            () = sleep_until(cycle_start + window * Duration::from_millis(WINDOW_MS.into())) => {}
            () = stopped(&mut stop) => return,
        }
        if window >= CYCLE_WINDOWS {
            cycle_start = start_of_cycle(&broker);
        }
        let replicas = broker.replicas.all();
        let progress = replicas.iter().map(|replica| (replica.number, Progress::of(replica)));
        let progress: BTreeMap<u16, Progress> = progress.collect();
        let load = load_between(&before, &progress, measured_at.elapsed());
        (before, measured_at) = (progress, Instant::now());
        let interval = pacer.next_interval(load, window % CYCLE_WINDOWS);
        for replica in &replicas {
            replica.group.set_turns(interval, cycle_start.elapsed());
        }
        broker.metrics.pacing_turn_seconds.set(interval.as_secs_f64());
    }
}

/// Returns when the current cycle began.
fn start_of_cycle(broker: &Broker) -> Instant {
    let elapsed_ms = broker.clock.now_ms().unsigned_abs() % u64::from(CYCLE_WINDOWS * WINDOW_MS);
    let now = Instant::now();
    now.checked_sub(Duration::from_millis(elapsed_ms)).unwrap_or(now)
}

/// Returns the window that starts closest to this time of a cycle. Rounding keeps the next one from being too short to
/// measure.
fn nearest_window(elapsed: Duration) -> u32 {
    let elapsed_ms = u32::try_from(elapsed.as_millis()).unwrap_or(u32::MAX);
    elapsed_ms.saturating_add(WINDOW_MS / 2) / WINDOW_MS
}

/// Compares two readings of the replicas' counters. A replica that was opened or reopened in between adds no frames.
fn load_between(before: &BTreeMap<u16, Progress>, after: &BTreeMap<u16, Progress>, elapsed: Duration) -> WindowLoad {
    let mut load = WindowLoad {
        frames: 0,
        unpaced_wait: Duration::ZERO,
        busy_groups: 0,
        elapsed,
    };
    for (number, now) in after {
        let then = before.get(number).unwrap_or(now);
        load.frames += now.proposed_frames.saturating_sub(then.proposed_frames);
        load.unpaced_wait += now.unpaced_wait.saturating_sub(then.unpaced_wait);
        load.busy_groups += u32::from(now.applied >= then.applied + BUSY_ENTRIES);
    }
    load
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_that_is_about_to_start_counts_as_started() {
        let windows = [0, 49, 50, 102, 3_199].map(|ms| nearest_window(Duration::from_millis(ms)));
        assert_eq!(windows, [0, 0, 1, 1, CYCLE_WINDOWS]);
    }

    #[test]
    fn followers_count_as_busy_and_new_replicas_add_nothing() {
        let at = |applied, proposed_frames| Progress {
            applied,
            proposed_frames,
            unpaced_wait: Duration::from_millis(2 * proposed_frames),
        };
        let before = BTreeMap::from([(1, at(10, 100)), (2, at(10, 0)), (3, at(10, 900))]);
        let after = BTreeMap::from([(1, at(40, 350)), (2, at(40, 0)), (3, at(11, 0)), (4, at(999, 999))]);
        let load = load_between(&before, &after, Duration::from_millis(100));
        assert_eq!((load.frames, load.busy_groups), (250, 2));
        assert_eq!(load.unpaced_wait, Duration::from_millis(500));
    }
}
