//! Provides the cluster time that commands carry and that time-based decisions use.
//!
//! A wall clock may be wrong at startup or step while the process runs, and many of a leader's time-based decisions are
//! irreversible. After a step, time therefore continues on the monotonic clock until it is known which clock is
//! correct. Nodes exchange their wall clock readings, and the round-trip time bounds the error. The majority is
//! considered correct: a node with a wrong clock uses the time of its peers. Without peers, a step is accepted only
//! after a delay.
//!
//! Until a majority has responded, a process uses the earliest clock it knows of, because an early delivery cannot be
//! undone.
//!
//! Invariant: one wrong clock does not change the time of any node that has heard from a majority. Age-based retention
//! is suspended while the correct time is unknown, and for a while after all clocks have stepped
//! ([`Clock::allows_expiry`]). A start long after the previous run is indistinguishable from such a step.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

/// A wall clock step larger than this, relative to the monotonic clock, is not accepted immediately.
const STEP_MS: i64 = 1_000;
/// Clocks that differ by at most this much agree. Larger than [`STEP_MS`], so that a wrong clock is never followed.
const TOLERANCE_MS: i64 = 2_000;
/// The jitter caused by reading two clocks one after the other.
const JITTER_MS: i64 = 10;
/// How long a peer's clock reading stays valid.
const READING_TTL: Duration = Duration::from_secs(5);
/// How long a starting process waits for its peers before it uses its own clock.
const PEER_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long a step must persist before it is accepted, if no other clock confirms or disputes it.
const ACCEPT_STEP_AFTER: Duration = Duration::from_secs(60);
/// A step of the majority larger than this suspends expiry for [`EXPIRY_PAUSE`].
const LARGE_STEP_MS: i64 = 60_000;
/// How long age-based retention is suspended after a step is accepted. One faulty time server can set all clocks of a
/// cluster, and an operator needs time to notice.
const EXPIRY_PAUSE: Duration = Duration::from_secs(60 * 60);
/// A start this long after the last known time suspends expiry for [`EXPIRY_PAUSE`]. Ordinary restarts take less.
const LATE_START_MS: i64 = 60 * 60 * 1_000;

/// Returns the local wall clock, which may be wrong, in milliseconds since the Unix epoch.
pub fn wall_ms() -> i64 {
    #[cfg(any(test, feature = "testing"))]
    if let Some((_, wall_ms)) = FROZEN.get() {
        return wall_ms;
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

fn monotonic_now() -> Instant {
    #[cfg(any(test, feature = "testing"))]
    if let Some((now, _)) = FROZEN.get() {
        return now;
    }
    Instant::now()
}

#[cfg(any(test, feature = "testing"))]
thread_local! {
    static FROZEN: std::cell::Cell<Option<(Instant, i64)>> = const { std::cell::Cell::new(None) };
}

/// Stops both clocks for the calling test's thread. A stall between two readings would look like a step of the wall clock.
#[cfg(any(test, feature = "testing"))]
pub fn freeze() {
    FROZEN.set(Some((Instant::now(), wall_ms())));
}

/// The result of comparing the local wall clock with the other clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClockVerdict {
    /// Undetermined: no majority is reachable or agrees, or the clock stepped recently and there are no peers.
    #[default]
    Unknown,
    /// The clock agrees with the majority.
    Correct,
    /// The clock is ahead by this many milliseconds (behind if negative), relative to the majority or to the time
    /// before its step.
    Wrong(i64),
}

/// The cluster time of one node, or of all nodes that share a machine's clock.
#[derive(Debug)]
pub struct Clock {
    started: Instant,
    /// The cluster time at `started`.
    origin_ms: AtomicI64,
    /// Whether there are peer clocks to compare with.
    has_peers: bool,
    state: Mutex<ClockState>,
}

#[derive(Debug, Default)]
struct ClockState {
    peers: BTreeMap<String, (ClockReading, Instant)>,
    verdict: ClockVerdict,
    was_compared: bool,
    /// Whether [`PEER_WAIT_MAX`] has elapsed.
    has_waited: bool,
    /// The last time that a previous process confirmed.
    previous_run_ms: Option<i64>,
    /// The local reading when the majority last found it wrong, or when an earlier clock was preferred to it. `None`
    /// once it is correct again.
    wrong: Option<ClockReading>,
    /// Since when the wall clock has differed from the cluster time, while no other clock can decide.
    stepped_at: Option<Instant>,
    /// When a step was last accepted.
    step_accepted_at: Option<Instant>,
}

impl ClockState {
    fn accepted_step_recently(&self, now: Instant) -> bool {
        self.step_accepted_at
            .is_some_and(|at| now.saturating_duration_since(at) < EXPIRY_PAUSE)
    }
}

/// A wall clock reading, relative to the local monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClockReading {
    /// The value of that wall clock when the local [`Clock`] was created.
    origin_ms: i64,
    /// The error bound.
    error_ms: i64,
}

impl ClockReading {
    /// Returns whether two readings agree within their error bounds.
    fn agrees_with(&self, other: &Self) -> bool {
        self.origin_ms.abs_diff(other.origin_ms) <= (TOLERANCE_MS + self.error_ms + other.error_ms).unsigned_abs()
    }
}

impl Clock {
    /// Creates a clock that is compared with the clocks of other nodes.
    pub fn with_peers() -> Self {
        Self::new(true)
    }

    /// Creates the clock of a single-machine cluster, whose nodes share one wall clock.
    pub fn single_machine() -> Self {
        Self::new(false)
    }

    fn new(has_peers: bool) -> Self {
        Self {
            started: monotonic_now(),
            origin_ms: AtomicI64::new(wall_ms()),
            has_peers,
            state: Mutex::default(),
        }
    }

    /// Returns the cluster time in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> i64 {
        let elapsed = self.elapsed_ms(monotonic_now());
        let wall = wall_ms();
        let origin = self.origin_ms.load(Ordering::Relaxed);
        let moved = wall - elapsed - origin;
        if moved.abs() > STEP_MS {
            return origin + elapsed;
        }
        if moved.abs() > JITTER_MS {
            // Do not overwrite the result of a concurrent comparison.
            let (moved_to, relaxed) = (wall - elapsed, Ordering::Relaxed);
            let _ = self.origin_ms.compare_exchange(origin, moved_to, relaxed, relaxed);
        }
        wall
    }

    fn elapsed_ms(&self, now: Instant) -> i64 {
        i64::try_from(now.saturating_duration_since(self.started).as_millis()).unwrap_or(i64::MAX)
    }

    /// Records the wall clock that node `name` reported in response to a request sent at `sent_at`.
    pub fn record_peer_time(&self, name: &str, wall_ms: i64, sent_at: Instant) {
        let now = monotonic_now();
        let (sent_ms, now_ms) = (self.elapsed_ms(sent_at), self.elapsed_ms(now));
        let reading = ClockReading {
            origin_ms: wall_ms.saturating_sub(sent_ms.midpoint(now_ms)),
            error_ms: (now_ms - sent_ms) / 2 + 1,
        };
        let mut state = self.state.lock();
        state.peers.insert(name.to_owned(), (reading, now));
        // Do not wait for the next comparison: this peer's vote may make a local replica the leader before then.
        self.follow_earliest(&mut state, self.local_reading(now));
    }

    /// Records the last time that a previous process on this volume confirmed. With several volumes, the oldest time is
    /// used.
    pub fn record_previous_run(&self, previous_run_ms: i64) {
        let mut state = self.state.lock();
        state.previous_run_ms = Some(
            state
                .previous_run_ms
                .map_or(previous_run_ms, |other| other.min(previous_run_ms)),
        );
    }

    /// Returns how many milliseconds after the previous run this process started, while that gap suspends expiry.
    pub fn started_late_ms(&self) -> Option<i64> {
        let previous_run_ms = self.state.lock().previous_run_ms?;
        let late_ms = self.origin_ms.load(Ordering::Relaxed).saturating_sub(previous_run_ms);
        (late_ms > LATE_START_MS && monotonic_now() - self.started < EXPIRY_PAUSE).then_some(late_ms)
    }

    fn local_reading(&self, now: Instant) -> ClockReading {
        ClockReading {
            origin_ms: wall_ms() - self.elapsed_ms(now),
            error_ms: 0,
        }
    }

    /// Compares the wall clock with the peer clocks. `clocks` is the total number of clocks, including this one.
    pub fn compare(&self, clocks: usize) -> ClockVerdict {
        let now = monotonic_now();
        let own = self.local_reading(now);
        let mut state = self.state.lock();
        state
            .peers
            .retain(|_, (_, at)| now.saturating_duration_since(*at) < READING_TTL);
        let verdict = if self.has_peers && clocks > 1 {
            let others: Vec<ClockReading> = state.peers.values().map(|(reading, _)| *reading).collect();
            let verdict = compare_readings(own, &others, clocks);
            match verdict {
                ClockVerdict::Unknown => {
                    let was_wrong = state.wrong.is_some_and(|wrong| wrong.agrees_with(&own));
                    if was_wrong || others.iter().any(|other| !other.agrees_with(&own)) {
                        state.stepped_at = None;
                    } else {
                        // Otherwise waiting messages could be held until a time that is years away.
                        self.follow_local(&mut state, own.origin_ms, now);
                    }
                }
                ClockVerdict::Correct => {
                    state.wrong = None;
                    self.follow_majority(&mut state, own.origin_ms, now);
                }
                ClockVerdict::Wrong(ahead_ms) => {
                    state.wrong = Some(own);
                    self.follow_majority(&mut state, own.origin_ms - ahead_ms, now);
                }
            }
            verdict
        } else {
            self.compare_without_peers(&mut state, own.origin_ms, now)
        };
        state.was_compared |= verdict != ClockVerdict::Unknown;
        state.has_waited |= now.saturating_duration_since(self.started) >= PEER_WAIT_MAX;
        state.verdict = verdict;
        self.follow_earliest(&mut state, own);
        verdict
    }

    /// Follows the earliest clock that disagrees with the local one, until a majority has responded for the first time.
    fn follow_earliest(&self, state: &mut ClockState, own: ClockReading) {
        if !self.has_peers || state.was_compared || !state.has_waited || state.peers.is_empty() {
            return;
        }
        let earliest_ms = state
            .peers
            .values()
            .filter(|(other, _)| !other.agrees_with(&own) && other.origin_ms < own.origin_ms)
            .map(|(other, _)| other.origin_ms.saturating_add(other.error_ms))
            // A clock that is behind the previous run is certainly wrong, and would make new messages look old.
            .filter(|other_ms| {
                state
                    .previous_run_ms
                    .is_none_or(|previous_run_ms| *other_ms >= previous_run_ms)
            })
            .min();
        // This keeps the local clock from being followed if that peer stops responding.
        state.wrong = earliest_ms.map(|_| own);
        if let Some(earliest_ms) = earliest_ms {
            self.origin_ms.fetch_min(earliest_ms, Ordering::Relaxed);
        }
    }

    fn follow_majority(&self, state: &mut ClockState, right_ms: i64, now: Instant) {
        let before = self.origin_ms.swap(right_ms, Ordering::Relaxed);
        // A correction at the first comparison is not a step of the majority.
        if state.was_compared && right_ms.abs_diff(before) > LARGE_STEP_MS.unsigned_abs() {
            state.step_accepted_at = Some(now);
        }
        state.stepped_at = None;
    }

    fn compare_without_peers(&self, state: &mut ClockState, own_ms: i64, now: Instant) -> ClockVerdict {
        match self.follow_local(state, own_ms, now) {
            Some(ahead_ms) => ClockVerdict::Wrong(ahead_ms),
            None if state.accepted_step_recently(now) => ClockVerdict::Unknown,
            None => ClockVerdict::Correct,
        }
    }

    /// Follows the local wall clock, accepting a step only after a delay. Returns how far the wall clock is ahead until
    /// then.
    fn follow_local(&self, state: &mut ClockState, own_ms: i64, now: Instant) -> Option<i64> {
        let ahead_ms = own_ms - self.origin_ms.load(Ordering::Relaxed);
        if ahead_ms.abs() > STEP_MS {
            let since = *state.stepped_at.get_or_insert(now);
            if now.saturating_duration_since(since) < ACCEPT_STEP_AFTER {
                return Some(ahead_ms);
            }
            self.origin_ms.store(own_ms, Ordering::Relaxed);
            state.step_accepted_at = Some(now);
        }
        state.stepped_at = None;
        None
    }

    /// Returns the result of the last comparison.
    pub fn verdict(&self) -> ClockVerdict {
        self.state.lock().verdict
    }

    /// Returns whether the time is reliable enough for age-based retention.
    pub fn allows_expiry(&self) -> bool {
        let started_late = self.started_late_ms().is_some();
        let state = self.state.lock();
        state.verdict == ClockVerdict::Correct && !started_late && !state.accepted_step_recently(monotonic_now())
    }

    /// Returns false just after startup, until the clock has been compared or the wait for peers has timed out.
    pub fn is_settled(&self) -> bool {
        let state = self.state.lock();
        state.was_compared || state.has_waited
    }

    /// Returns how far the local wall clock is ahead of the cluster time, in milliseconds.
    pub fn own_ahead_ms(&self) -> i64 {
        wall_ms() - self.now_ms()
    }

    /// Returns how far a peer's wall clock is ahead of the cluster time, in milliseconds. `None` without a recent
    /// reading.
    pub fn ahead_ms(&self, name: &str) -> Option<i64> {
        let state = self.state.lock();
        let (reading, at) = state.peers.get(name)?;
        let ahead = reading.origin_ms - self.origin_ms.load(Ordering::Relaxed);
        (monotonic_now() - *at < READING_TTL).then_some(ahead)
    }

    /// Returns whether a peer's clock is known to be wrong.
    pub fn is_wrong(&self, name: &str) -> bool {
        self.verdict() != ClockVerdict::Unknown && self.ahead_ms(name).is_some_and(|ahead| ahead.abs() > TOLERANCE_MS)
    }
}

/// Compares the reading `own` with `others`. `clocks` is the total number of clocks.
fn compare_readings(own: ClockReading, others: &[ClockReading], clocks: usize) -> ClockVerdict {
    let all = || std::iter::once(&own).chain(others);
    let same_as = |one: &ClockReading| all().filter(|other| one.agrees_with(other)).count();
    // Of the clocks that a majority agrees with, take the most exact reading.
    let right = all()
        .filter(|one| 2 * same_as(one) > clocks)
        .min_by_key(|one| one.error_ms);
    match right {
        None => ClockVerdict::Unknown,
        Some(right) if own.agrees_with(right) => ClockVerdict::Correct,
        Some(right) => ClockVerdict::Wrong(own.origin_ms - right.origin_ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAYS: i64 = 10 * 24 * 60 * 60 * 1_000;

    fn read(origin_ms: i64, error_ms: i64) -> ClockReading {
        ClockReading { origin_ms, error_ms }
    }

    #[test]
    fn clock_verdict_follows_majority() {
        let judge = |own: i64, others: &[i64], clocks| {
            let others: Vec<ClockReading> = others.iter().map(|origin_ms| read(*origin_ms, 5)).collect();
            compare_readings(read(own, 0), &others, clocks)
        };
        assert_eq!(judge(0, &[30, -20], 3), ClockVerdict::Correct);
        assert_eq!(judge(0, &[DAYS, 20], 3), ClockVerdict::Correct);
        assert_eq!(judge(DAYS, &[30, 30], 3), ClockVerdict::Wrong(DAYS - 30));
        assert_eq!(judge(-DAYS, &[30, 30], 3), ClockVerdict::Wrong(-DAYS - 30));
        assert_eq!(judge(0, &[30], 3), ClockVerdict::Correct, "two of three");
        for (own, others, clocks) in [
            (0, &[][..], 3),
            (0, &[DAYS], 2),
            (0, &[DAYS], 3),
            (0, &[DAYS, -DAYS], 3),
        ] {
            assert_eq!(judge(own, others, clocks), ClockVerdict::Unknown, "{own} {others:?}");
        }
    }

    #[test]
    fn slow_peer_response_widens_skew_tolerance() {
        let late = read(TOLERANCE_MS + 400, 500);
        assert_eq!(compare_readings(read(0, 0), &[late, late], 3), ClockVerdict::Correct);
        let quick = read(TOLERANCE_MS + 400, 1);
        assert_eq!(
            compare_readings(read(0, 0), &[quick, quick], 3),
            ClockVerdict::Wrong(-TOLERANCE_MS - 400)
        );
    }

    /// As if the wall clock had jumped.
    fn jump(clock: &Clock, ms: i64) {
        clock.origin_ms.fetch_sub(ms, Ordering::Relaxed);
    }

    #[test]
    fn skewed_wall_clock_is_ignored_and_suspends_expiry() {
        freeze();
        let clock = Clock::with_peers();
        let tell = |ahead_ms| {
            for name in ["n2", "n3"] {
                clock.record_peer_time(name, wall_ms() + ahead_ms, monotonic_now());
            }
        };
        assert!(!clock.is_settled() && !clock.allows_expiry());
        tell(0);
        assert_eq!(clock.compare(3), ClockVerdict::Correct);
        assert!(clock.is_settled() && clock.allows_expiry());
        // At once, before anybody compared again.
        jump(&clock, DAYS);
        assert!((wall_ms() - DAYS - clock.now_ms()).abs() < STEP_MS);
        tell(-DAYS);
        let ClockVerdict::Wrong(ahead) = clock.compare(3) else {
            panic!("{:?}", clock.verdict());
        };
        assert!((ahead - DAYS).abs() < STEP_MS && !clock.allows_expiry());
        assert!((wall_ms() - DAYS - clock.now_ms()).abs() < STEP_MS);
        assert!(!clock.is_wrong("n2"));
        // They were set, too.
        tell(0);
        assert_eq!(clock.compare(3), ClockVerdict::Correct);
        assert!((wall_ms() - clock.now_ms()).abs() < STEP_MS);
        assert!(!clock.allows_expiry(), "all of them may have been set wrong");
        clock.record_peer_time("n2", wall_ms() + DAYS, monotonic_now());
        assert!(clock.is_wrong("n2") && !clock.is_wrong("n3"));
        assert_eq!(clock.compare(5), ClockVerdict::Unknown);
        assert!(!clock.allows_expiry());
    }

    #[test]
    fn clock_step_is_accepted_without_peers_unless_already_judged_wrong() {
        freeze();
        let clock = Clock::with_peers();
        let is_followed = || (wall_ms() - clock.now_ms()).abs() < STEP_MS;
        let look = |record_peer_time: Option<i64>| {
            if let Some(ahead_ms) = record_peer_time {
                clock.record_peer_time("n2", wall_ms() + ahead_ms, monotonic_now());
            }
            // As if that had been so for long.
            clock.state.lock().stepped_at = monotonic_now().checked_sub(ACCEPT_STEP_AFTER);
            assert_eq!(clock.compare(4), ClockVerdict::Unknown);
            is_followed()
        };
        jump(&clock, DAYS);
        assert!(!look(Some(-DAYS)), "another clock says otherwise");
        clock.state.lock().peers.clear();
        assert!(look(None) && !clock.allows_expiry());
        jump(&clock, DAYS);
        for name in ["n2", "n3"] {
            clock.record_peer_time(name, wall_ms() - DAYS, monotonic_now());
        }
        assert!(matches!(clock.compare(3), ClockVerdict::Wrong(_)));
        clock.state.lock().peers.clear();
        assert!(!look(None), "the others had called it wrong");
    }

    /// As if the process had started so much earlier.
    fn age(clock: &mut Clock, by: Duration) {
        clock.started = clock.started.checked_sub(by).unwrap();
        jump(clock, i64::try_from(by.as_millis()).unwrap());
    }

    #[test]
    fn startup_without_majority_uses_earliest_clock() {
        freeze();
        let goes_by = |clock: &Clock, ahead_ms: i64| (wall_ms() + ahead_ms - clock.now_ms()).abs() < STEP_MS;
        for (other_ms, expected_ms) in [(-DAYS, -DAYS), (DAYS, 0)] {
            let mut clock = Clock::with_peers();
            age(&mut clock, PEER_WAIT_MAX);
            clock.record_peer_time("n2", wall_ms() + other_ms, monotonic_now());
            assert!(!clock.is_settled() && goes_by(&clock, 0));
            assert_eq!(clock.compare(3), ClockVerdict::Unknown);
            assert!(clock.is_settled() && goes_by(&clock, expected_ms) && !clock.allows_expiry());
            // The other falls silent for long.
            clock.state.lock().peers.clear();
            clock.state.lock().stepped_at = monotonic_now().checked_sub(ACCEPT_STEP_AFTER);
            assert_eq!(clock.compare(3), ClockVerdict::Unknown);
            assert!(goes_by(&clock, expected_ms));
            clock.record_peer_time("n3", wall_ms(), monotonic_now());
            assert_eq!(clock.compare(3), ClockVerdict::Correct);
            assert!(goes_by(&clock, 0) && clock.allows_expiry());
            clock.state.lock().peers.clear();
            clock.record_peer_time("n2", wall_ms() - DAYS, monotonic_now());
            assert_eq!(clock.compare(3), ClockVerdict::Unknown);
            assert!(goes_by(&clock, 0), "a majority has confirmed it");
        }
        let mut clock = Clock::with_peers();
        age(&mut clock, PEER_WAIT_MAX);
        assert_eq!(clock.compare(3), ClockVerdict::Unknown);
        clock.record_peer_time("n2", wall_ms() - DAYS, monotonic_now());
        assert!(goes_by(&clock, -DAYS), "heard late, and before the next comparison");

        let mut clock = Clock::with_peers();
        clock.record_previous_run(wall_ms() - DAYS / 2);
        age(&mut clock, PEER_WAIT_MAX);
        clock.record_peer_time("n2", wall_ms() - DAYS, monotonic_now());
        assert_eq!(clock.compare(3), ClockVerdict::Unknown);
        assert!(goes_by(&clock, 0), "the other one is from before the last run");
    }

    #[test]
    fn startup_after_long_downtime_pauses_expiry() {
        freeze();
        let started = |after_ms: i64| {
            let clock = Clock::single_machine();
            clock.record_previous_run(wall_ms() - after_ms);
            assert_eq!(clock.compare(1), ClockVerdict::Correct);
            clock
        };
        assert!(started(LATE_START_MS / 2).allows_expiry());
        assert!(started(-DAYS).allows_expiry());
        let mut clock = started(DAYS);
        assert!(clock.is_settled() && !clock.allows_expiry());
        age(&mut clock, EXPIRY_PAUSE - ACCEPT_STEP_AFTER);
        assert!(!clock.allows_expiry());
        age(&mut clock, ACCEPT_STEP_AFTER);
        assert!(clock.allows_expiry());

        let clock = Clock::with_peers();
        clock.record_previous_run(wall_ms() - DAYS);
        clock.record_peer_time("n2", wall_ms(), monotonic_now());
        assert_eq!(clock.compare(3), ClockVerdict::Correct);
        assert!(!clock.allows_expiry(), "all of them may have started wrong");
    }

    #[test]
    fn single_machine_accepts_clock_step_after_delay_and_pauses_expiry() {
        freeze();
        let clock = Clock::single_machine();
        assert_eq!(clock.compare(3), ClockVerdict::Correct);
        jump(&clock, DAYS);
        assert!(matches!(clock.compare(3), ClockVerdict::Wrong(ahead) if (ahead - DAYS).abs() < STEP_MS));
        jump(&clock, -DAYS);
        assert_eq!(clock.compare(3), ClockVerdict::Correct, "it went back");
        jump(&clock, DAYS);
        assert!(matches!(clock.compare(3), ClockVerdict::Wrong(_)));
        let own_ms = wall_ms() - clock.elapsed_ms(monotonic_now());
        let mut state = clock.state.lock();
        let mut compare_readings = |after| clock.compare_without_peers(&mut state, own_ms, monotonic_now() + after);
        assert_eq!(compare_readings(ACCEPT_STEP_AFTER), ClockVerdict::Unknown);
        assert!((wall_ms() - clock.now_ms()).abs() < STEP_MS);
        assert_eq!(compare_readings(EXPIRY_PAUSE), ClockVerdict::Unknown);
        assert_eq!(
            compare_readings(ACCEPT_STEP_AFTER + EXPIRY_PAUSE),
            ClockVerdict::Correct
        );
    }
}
