//! Persists the last trusted time on the volume, so that the next process can detect that it started with a clock far
//! in the future ([`Clock::record_previous_run`]).
//!
//! Nothing is written while the clock is suspect, so a restart does not clear the suspicion. The latest store time
//! cannot serve this purpose: a wrong clock writes it too, and in an idle cluster it is old.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flotilla_base::process::clock::{Clock, ClockVerdict};
use flotilla_base::process::tasks::stopped;
use flotilla_base::process::volume::write_durably;
use flotilla_raft_store::blocking;
use tokio::sync::watch;
use tracing::warn;

/// Contains milliseconds since the Unix epoch, in decimal.
const FILE: &str = "last-time";
/// Interval between writes.
const SAVE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Interval between checks while the clock is suspect.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Passes the saved time to `clock`, if it can be read.
pub(super) fn load(directory: &Path, clock: &Clock) {
    let saved = blocking::in_place(|| fs::read_to_string(directory.join(FILE)));
    if let Some(before_ms) = saved.ok().and_then(|saved| saved.trim().parse::<i64>().ok()) {
        clock.record_previous_run(before_ms);
    }
}

/// Saves the time periodically until `stop`.
pub(super) async fn run(clock: Arc<Clock>, directory: PathBuf, mut stop: watch::Receiver<bool>) {
    let mut has_warned = false;
    loop {
        if !has_warned
            && clock.verdict() == ClockVerdict::Correct
            && let Some(late_ms) = clock.started_late_ms()
        {
            has_warned = true;
            warn!(
                late_ms,
                "node was down for a long time or its clock is ahead; suspending time-based retention for an hour"
            );
        }
        let pause = match save(&clock, &directory).await {
            true => SAVE_INTERVAL,
            false => POLL_INTERVAL,
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = stopped(&mut stop) => return,
        }
    }
}

/// Saves the current time. Returns false if the clock is suspect.
async fn save(clock: &Clock, directory: &Path) -> bool {
    if !clock.allows_expiry() {
        return false;
    }
    let (path, time) = (directory.join(FILE), clock.now_ms().to_string());
    match blocking::spawn(move || write_durably(&path, time.as_bytes())).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(%error, "failed to persist the clock checkpoint; check that the volume is writable"),
        Err(error) => warn!(%error, "failed to run the clock checkpoint task"),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn expiry_stays_suspended_across_restarts_after_clock_jump() {
        flotilla_base::process::clock::freeze();
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(FILE);
        let start = || {
            let clock = Clock::single_machine();
            load(directory.path(), &clock);
            clock.compare(1);
            clock
        };
        assert!(save(&start(), directory.path()).await, "a new volume");
        let saved: i64 = fs::read_to_string(&file).unwrap().parse().unwrap();
        assert!(start().allows_expiry());
        // As if the clock were ten days ahead from now on.
        fs::write(&file, (saved - 10 * 24 * 3_600_000).to_string()).unwrap();
        for _ in 0..2 {
            let clock = start();
            assert!(!clock.allows_expiry() && !save(&clock, directory.path()).await);
        }
        fs::write(&file, "1 what").unwrap();
        assert!(start().allows_expiry(), "a damaged note is none");
    }
}
