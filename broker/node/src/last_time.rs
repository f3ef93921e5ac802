//! Persists the last trusted time on the volume, so that the next process can detect that it started with a clock far
//! in the future ([`Clock::record_previous_run`]).
//!
//! Nothing is written while the clock is suspect, so a restart does not clear the suspicion. The latest store time
//! cannot serve this purpose: a wrong clock writes it too, and in an idle cluster it is old.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use flotilla_cluster_view::Broker;
use flotilla_process::clock::{Clock, ClockVerdict};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_process::volume::write_durably;
use flotilla_raft_store::blocking;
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

pub(super) struct ClockCheckpoint {
    pub directory: PathBuf,
    pub has_warned: bool,
}

impl Task<Broker> for ClockCheckpoint {
    const SCHEDULE: Schedule = Schedule::every(SAVE_INTERVAL, "clock-checkpoint").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        if !self.has_warned
            && broker.clock.verdict() == ClockVerdict::Correct
            && let Some(late_ms) = broker.clock.started_late_ms()
        {
            self.has_warned = true;
            warn!(
                late_ms,
                "node was down for a long time or its clock is ahead; suspending time-based retention for an hour"
            );
        }
        let is_saved = save(&broker.clock, &self.directory).await?;
        Ok(if is_saved {
            Next::Interval
        } else {
            Next::After(POLL_INTERVAL)
        })
    }
}

/// Saves the current time. Returns false if the clock is suspect.
async fn save(clock: &Clock, directory: &Path) -> anyhow::Result<bool> {
    if !clock.allows_expiry() {
        return Ok(false);
    }
    let (path, time) = (directory.join(FILE), clock.now_ms().to_string());
    let written = blocking::spawn(move || write_durably(&path, time.as_bytes())).await?;
    written.context("failed to persist the clock checkpoint; check that the volume is writable")?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn expiry_stays_suspended_across_restarts_after_clock_jump() {
        flotilla_process::clock::freeze();
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(FILE);
        let start = || {
            let clock = Clock::single_machine();
            load(directory.path(), &clock);
            clock.compare(1);
            clock
        };
        assert!(save(&start(), directory.path()).await.unwrap(), "a new volume");
        let saved: i64 = fs::read_to_string(&file).unwrap().parse().unwrap();
        assert!(start().allows_expiry());
        // As if the clock were ten days ahead from now on.
        fs::write(&file, (saved - 10 * 24 * 3_600_000).to_string()).unwrap();
        for _ in 0..2 {
            let clock = start();
            assert!(!clock.allows_expiry() && !save(&clock, directory.path()).await.unwrap());
        }
        fs::write(&file, "1 what").unwrap();
        assert!(start().allows_expiry(), "a damaged note is none");
    }
}
