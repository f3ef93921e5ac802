//! Scrubs a replica: slowly and repeatedly reads all its data, so that corruption is found while other replicas are
//! intact.
//!
//! The log and the state are read concurrently, each once per
//! [`Log::scrub_seconds`](flotilla_config::Log::scrub_seconds) if the disk keeps up. A corrupt log record is
//! repaired immediately from another replica; a corrupt state is repaired by the replica manager. A process starts with
//! a partial pass from a random position, so that frequent restarts leave no part unchecked. A pass takes at most half
//! a round, so the first full pass still ends within the first round.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::OnReplica;
use flotilla_process::metrics::Metrics;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::Replica;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

/// Log bytes read per step.
const STEP_BYTES: usize = 1 << 20;
/// State bytes read per step. Larger, because the files are reopened for every step.
const STATE_STEP_BYTES: usize = 16 << 20;
/// Keys and values take less than this many times the bytes of their tables, which omit common prefixes of keys.
const RECORD_BYTES_FACTOR: u64 = 2;
/// The backoff after an error that could not be repaired, and the time before the first pass over the state.
const PAUSE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct LogScrub {
    has_started: bool,
}

impl Task<OnReplica> for LogScrub {
    const SCHEDULE: Schedule = Schedule::every(PAUSE, "log-scrub").during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let (round, started) = (Duration::from_secs(broker.settings.log.scrub_seconds), Instant::now());
        if std::mem::replace(&mut self.has_started, true) {
            scrub_log(&broker.metrics, replica, round, 0).await;
            return Ok(Next::After(round.saturating_sub(started.elapsed())));
        }
        let first = replica.state.freed();
        let last = replica.group.status().last.map_or(0, |id| id.index);
        let from = rand::random_range(first..=last.max(first));
        scrub_log(&broker.metrics, replica, round, from).await;
        Ok(Next::NOW)
    }
}

#[derive(Default)]
pub struct StateScrub {
    has_started: bool,
}

impl Task<OnReplica> for StateScrub {
    // Delayed, because the first step would compete for the processors with the replicas that are still opening.
    const SCHEDULE: Schedule = Schedule::every(PAUSE, "state-scrub").delayed().during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let (round, started) = (Duration::from_secs(broker.settings.log.scrub_seconds), Instant::now());
        if std::mem::replace(&mut self.has_started, true) {
            scrub_state(&broker.metrics, replica, round, Vec::new()).await;
            return Ok(Next::After(round.saturating_sub(started.elapsed())));
        }
        let from = replica.state.table_start(rand::random::<u64>() as usize);
        scrub_state(&broker.metrics, replica, round, from.unwrap_or_default()).await;
        Ok(Next::NOW)
    }
}

/// Returns when a pass that has read `done` of `all` bytes continues. The time is relative to the start of the pass, so
/// that reading does not lengthen it.
fn due(round: Duration, done: u64, all: u64) -> Duration {
    (round / 2).mul_f64((done as f64 / all.max(1) as f64).min(1.0))
}

async fn scrub_log(metrics: &Metrics, replica: &Replica, round: Duration, from: u64) {
    let (started, status) = (Instant::now(), replica.group.status());
    // Later entries are left to the next pass: a busy log grows faster than it is read.
    let last = status.last.map_or(0, |id| id.index);
    let (mut from, mut done) = (Some(from), 0);
    while let Some(next) = from.filter(|next| *next <= last) {
        match replica.group.scrub(next, STEP_BYTES).await {
            Ok(step) => {
                metrics.scrubbed_bytes.inc_by(step.bytes);
                (from, done) = (step.next, done + step.bytes);
                sleep_until(started + due(round, done, status.log_bytes)).await;
            }
            Err(error) => {
                warn!(group = replica.name, from = next, %error, "failed to scrub log; skipping entry");
                from = Some(next + 1);
                sleep(PAUSE).await;
            }
        }
    }
}

async fn scrub_state(metrics: &Metrics, replica: &Replica, round: Duration, mut from: Vec<u8>) {
    let (started, mut done, mut all) = (Instant::now(), 0, 0);
    // The repair of a damaged store reads all of it.
    while !replica.state.is_damaged() {
        let key = from.clone();
        let read = replica.read_state(move |state| state.scrub(&key, STATE_STEP_BYTES));
        match read.await {
            Ok(step) => {
                metrics.scrubbed_bytes.inc_by(step.bytes);
                let Some(next) = step.next else { return };
                (from, done) = (next, done + step.bytes);
                all = u64::max(all, RECORD_BYTES_FACTOR * replica.state.table_bytes());
                sleep_until(started + due(round, done, all)).await;
            }
            Err(error) => {
                warn!(group = replica.name, %error, "failed to scrub state");
                sleep(PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_takes_at_most_half_a_round_even_if_its_size_was_underestimated() {
        let seconds = |(done, all)| due(Duration::from_secs(100), done, all).as_secs();
        assert_eq!(
            [(0, 8), (4, 8), (8, 8), (800, 8), (1, 0)].map(seconds),
            [0, 25, 50, 50, 50]
        );
    }
}
