//! Decides the interval between a node's turns.
//!
//! Longer turns yield fewer and larger entries. Producers that send at their own rate only see a little more latency,
//! but those that wait for each response may slow down. Nothing tells the two apart in advance, so the node compares
//! the rate of proposals with that of a recent window without turns, and lengthens the turns while the rate holds.
//!
//! The interval is a moving average of verdicts. Nodes that see the same load thus converge on the same interval.

use std::time::Duration;

/// The last window of each cycle has no turns, so that the unpaced rate is never older than a cycle.
pub(super) const CYCLE_WINDOWS: u32 = 32;
/// The longest interval grows by this much with each further busy Raft group, because they divide the load.
const INTERVAL_PER_GROUP_MS: u32 = 4;
const INTERVAL_MAX_MS: u32 = 16;
/// With fewer frames per second, a turn would rarely collect two.
const RATE_MIN: f64 = 200.0;
/// A load is light below this many frames per second, if a frame waits less than [`LIGHT_WAIT`] without turns. A turn is
/// then most of a send's latency, so it is only half as long. On a slow or saturated machine, the same rate is not light.
const LIGHT_RATE: f64 = 2_000.0;
const LIGHT_WAIT: Duration = Duration::from_millis(2);
/// The fraction of the unpaced rate below which turns are not worth having.
const KEPT_MIN: f64 = 0.9;
/// A rate that is this far above or below [`KEPT_MIN`] gets the strongest verdict.
const KEPT_RANGE: f64 = 0.1;
/// The weight of one window in the moving average.
const WEIGHT: f64 = 0.25;
/// The factor by which attempts to begin turns become rarer while they fail.
const RETRY_FACTOR: u32 = 4;

/// The load of a node during one window.
#[derive(Clone, Copy, Debug)]
pub(super) struct WindowLoad {
    /// The frames that were proposed to its leaders.
    pub frames: u64,
    /// The total time that frames waited for their response, if they were proposed without turns.
    pub unpaced_wait: Duration,
    /// Its leaders and followers that applied entries steadily.
    pub busy_groups: u32,
    pub elapsed: Duration,
}

#[derive(Debug, Default)]
pub(super) struct NodePacer {
    /// The interval in the current window; zero if it has no turns.
    interval: Duration,
    /// Whether the load began before the current window.
    is_loaded: bool,
    /// Frames per second in the last window without turns.
    unpaced_rate: f64,
    /// Whether the load was light in that window.
    is_light: bool,
    /// The interval as a fraction of its limit.
    level: f64,
    /// Turns are tried again in windows whose number is a multiple of this; in any window if it is 0.
    retry_windows: u32,
}

impl NodePacer {
    /// Takes the load of the window that has ended, and returns the interval for the next one. `window` is the number
    /// of that one within its cycle.
    pub fn next_interval(&mut self, load: WindowLoad, window: u32) -> Duration {
        let (frames, seconds) = (load.frames as f64, load.elapsed.as_secs_f64().max(f64::EPSILON));
        if !self.interval.is_zero() {
            // Allow for one standard deviation of random arrivals, or chance would end the turns of a light load.
            let kept = (frames + frames.sqrt()) / seconds / self.unpaced_rate;
            let verdict = ((kept - KEPT_MIN) / KEPT_RANGE).clamp(-1.0, 1.0);
            self.level += WEIGHT * (verdict - self.level);
            if self.level > 2.0 * WEIGHT {
                self.retry_windows = 0;
            }
        } else if load.busy_groups < 2 || frames / seconds < RATE_MIN {
            *self = Self::default();
        } else if std::mem::replace(&mut self.is_loaded, true) {
            self.unpaced_rate = frames / seconds;
            self.is_light = self.unpaced_rate < LIGHT_RATE && load.unpaced_wait < LIGHT_WAIT.mul_f64(frames);
            let retry_windows = self.retry_windows.max(1);
            if self.level <= 0.0 && window.is_multiple_of(retry_windows) {
                self.level = WEIGHT;
                self.retry_windows = (RETRY_FACTOR * retry_windows).min(CYCLE_WINDOWS);
            }
        }
        let interval_ms = (self.level * self.limit_ms(load.busy_groups)).round();
        if interval_ms < 1.0 {
            self.level = 0.0;
        }
        self.interval = match interval_ms < 1.0 || window == CYCLE_WINDOWS - 1 {
            true => Duration::ZERO,
            false => Duration::from_millis(interval_ms as u64),
        };
        self.interval
    }

    fn limit_ms(&self, busy_groups: u32) -> f64 {
        let limit = f64::from((INTERVAL_PER_GROUP_MS * busy_groups.saturating_sub(1)).min(INTERVAL_MAX_MS));
        if self.is_light { limit / 2.0 } else { limit }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a pacer for some cycles. `frames` returns the frames in a window of 100 ms, given its interval in
    /// milliseconds. Returns the interval of each window.
    fn run(pacer: &mut NodePacer, cycles: u32, busy_groups: u32, frames: impl Fn(u64) -> u64) -> Vec<u64> {
        run_with_wait(pacer, cycles, busy_groups, 1, frames)
    }

    /// Like [`run`]. Without turns, a frame waits `wait_ms`.
    fn run_with_wait(
        pacer: &mut NodePacer,
        cycles: u32,
        busy_groups: u32,
        wait_ms: u64,
        frames: impl Fn(u64) -> u64,
    ) -> Vec<u64> {
        let windows = (0..cycles * CYCLE_WINDOWS).map(|window| {
            let frames = frames(pacer.interval.as_millis() as u64);
            let unpaced_frames = if pacer.interval.is_zero() { frames } else { 0 };
            let load = WindowLoad {
                frames,
                unpaced_wait: Duration::from_millis(wait_ms * unpaced_frames),
                busy_groups,
                elapsed: Duration::from_millis(100),
            };
            pacer.next_interval(load, window % CYCLE_WINDOWS).as_millis() as u64
        });
        windows.collect()
    }

    /// A few callers that wait for their responses, and get them after 1 ms without turns.
    fn few_callers(interval_ms: u64) -> u64 {
        400 / (1 + interval_ms)
    }

    #[test]
    fn one_busy_group_or_a_trickle_gets_no_turns() {
        for (busy_groups, frames) in [(0, 0), (1, 5_000), (3, 10)] {
            let intervals = run(&mut NodePacer::default(), 2, busy_groups, |_| frames);
            assert!(intervals.iter().all(|ms| *ms == 0), "{intervals:?}");
        }
    }

    #[test]
    fn a_steady_rate_gets_the_longest_turns_except_in_one_window() {
        for (busy_groups, frames, limit) in [(2, 1_000, 4), (3, 70, 4), (3, 1_000, 8), (9, 70, 8), (9, 1_000, 16)] {
            let intervals = run(&mut NodePacer::default(), 2, busy_groups, |_| frames);
            assert!(4 * intervals[6] >= 3 * limit, "{intervals:?}");
            let (last, others) = intervals[CYCLE_WINDOWS as usize..].split_last().unwrap();
            assert!(*last == 0 && others.iter().all(|ms| *ms == limit), "{intervals:?}");
        }
    }

    #[test]
    fn a_low_rate_gets_long_turns_only_while_frames_are_slow_without_them() {
        let mut pacer = NodePacer::default();
        for (wait_ms, limit) in [(1, 4), (3, 8), (1, 4)] {
            let intervals = run_with_wait(&mut pacer, 2, 3, wait_ms, |_| 70);
            assert_eq!(
                intervals[CYCLE_WINDOWS as usize..].iter().max(),
                Some(&limit),
                "{wait_ms} ms"
            );
        }
    }

    #[test]
    fn turns_stop_growing_where_they_would_slow_the_callers() {
        let frames = |interval_ms: u64| 2_200 / interval_ms.max(5);
        let intervals = run(&mut NodePacer::default(), 3, 3, frames);
        let settled = &intervals[CYCLE_WINDOWS as usize..];
        assert!(settled.iter().all(|ms| [0, 4, 5, 6].contains(ms)), "{intervals:?}");
        assert_eq!(settled.iter().filter(|ms| **ms == 0).count(), 2, "{intervals:?}");
        let total: u64 = settled.iter().copied().map(frames).sum();
        assert!(10 * total >= 9 * frames(0) * settled.len() as u64, "{intervals:?}");
    }

    #[test]
    fn a_few_callers_are_held_in_one_window_per_cycle() {
        let intervals = run(&mut NodePacer::default(), 4, 3, few_callers);
        let held = intervals[CYCLE_WINDOWS as usize..].iter().filter(|ms| **ms > 0);
        assert_eq!(held.count(), 3, "{intervals:?}");
    }

    #[test]
    fn callers_that_arrive_during_turns_end_them_after_the_next_measurement() {
        let mut pacer = NodePacer::default();
        run(&mut pacer, 1, 3, |_| 70);
        let intervals = run(&mut pacer, 2, 3, |interval_ms| 70 + few_callers(interval_ms));
        let held = intervals[CYCLE_WINDOWS as usize..].iter().filter(|ms| **ms > 0);
        assert!(held.count() <= 2, "{intervals:?}");
    }

    #[test]
    fn turns_end_with_the_load() {
        let mut pacer = NodePacer::default();
        run(&mut pacer, 1, 3, |_| 1_000);
        assert!(run(&mut pacer, 1, 0, |_| 0).iter().all(|ms| *ms == 0));
    }
}
