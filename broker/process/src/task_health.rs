//! Reports the failures of background tasks: in the log, in metrics, and to the console once they persist.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec};
use tokio::time::Instant;
use tracing::{debug, info, warn};

/// A task counts as failing once it has failed for this long, which outlasts a failover.
pub(super) const PERSISTENT_AFTER: Duration = Duration::from_secs(30);
/// Minimum interval between the warnings of one task.
const WARN_INTERVAL: Duration = Duration::from_secs(30);
/// Bounds of the list of failing tasks, which is part of every response to a probe.
const LISTED_MAX: usize = 16;
const REASON_CHARS_MAX: usize = 400;

/// The tasks of one process.
#[derive(Debug)]
pub struct TaskHealth {
    /// When the process started. The runner counts its ticks from here.
    pub(super) started: Instant,
    rounds: IntCounterVec,
    failing: IntGaugeVec,
    listed: Mutex<BTreeMap<String, String>>,
}

impl TaskHealth {
    pub(super) fn new(rounds: IntCounterVec, failing: IntGaugeVec) -> Arc<Self> {
        let listed = Mutex::default();
        Arc::new(Self {
            started: Instant::now(),
            rounds,
            failing,
            listed,
        })
    }

    /// Returns the latest errors of the first tasks that keep failing, by `task` or `task/Raft group`.
    pub fn failing(&self) -> BTreeMap<String, String> {
        let listed = self.listed.lock();
        let first = listed.iter().take(LISTED_MAX);
        first.map(|(task, error)| (task.clone(), error.clone())).collect()
    }
}

/// Records the rounds of one task.
pub(super) struct TaskReporter {
    health: Arc<TaskHealth>,
    task: &'static str,
    group: Option<String>,
    successes: IntCounter,
    failures: IntCounter,
    failing: IntGauge,
    /// The first and the latest failure since the last recovery.
    failed: Option<(Instant, Instant)>,
    warned_at: Option<Instant>,
}

impl TaskReporter {
    pub(super) fn new(health: Arc<TaskHealth>, task: &'static str, raft_group: Option<&str>) -> Self {
        Self {
            task,
            group: raft_group.map(str::to_owned),
            successes: health.rounds.with_label_values(&[task, "ok"]),
            failures: health.rounds.with_label_values(&[task, "failed"]),
            failing: health.failing.with_label_values(&[task]),
            health,
            failed: None,
            warned_at: None,
        }
    }

    pub(super) fn succeeded(&mut self, retries_within: Duration, now: Instant) {
        self.successes.inc();
        if self.failed.is_some_and(|(_, latest)| now - latest >= retries_within) && self.reset() {
            info!(task = self.task, group = self.group, "background task recovered");
        }
    }

    pub(super) fn failed(&mut self, reason: &str, warns_after: Duration, now: Instant) {
        self.failures.inc();
        let first = self.failed.map_or(now, |(first, _)| first);
        self.failed = Some((first, now));
        let (task, group, seconds) = (self.task, &self.group, (now - first).as_secs());
        if now - first >= warns_after && self.warned_at.is_none_or(|at| now - at >= WARN_INTERVAL) {
            self.warned_at = Some(now);
            warn!(task, group, seconds, error = reason, "background task failed; retrying");
        } else {
            debug!(task, group, seconds, error = reason, "background task failed; retrying");
        }
        if now - first >= PERSISTENT_AFTER {
            let reason = reason.chars().take(REASON_CHARS_MAX).collect();
            if self.health.listed.lock().insert(self.key(), reason).is_none() {
                self.failing.inc();
            }
        }
    }

    fn key(&self) -> String {
        let task = self.task;
        self.group
            .as_ref()
            .map_or_else(|| task.to_owned(), |group| format!("{task}/{group}"))
    }

    /// Forgets the failures. Returns whether they had persisted.
    pub(super) fn reset(&mut self) -> bool {
        let was_listed = self.failed.take().is_some() && self.health.listed.lock().remove(&self.key()).is_some();
        self.failing.sub(was_listed.into());
        was_listed
    }
}

impl Drop for TaskReporter {
    fn drop(&mut self) {
        self.reset();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    #[test]
    fn task_is_listed_while_its_failures_persist() {
        let (health, start) = (Metrics::new().tasks, Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut task = TaskReporter::new(health.clone(), "tiering", Some("g1"));
        let failing = task.failing.clone();
        task.failed("first", PERSISTENT_AFTER, at(0));
        task.succeeded(Duration::ZERO, at(20));
        task.failed("second", PERSISTENT_AFTER, at(40));
        assert_eq!((health.failing().len(), task.warned_at), (0, None), "single failures");

        task.succeeded(Duration::from_secs(10), at(45));
        task.failed(&"é".repeat(1_000), PERSISTENT_AFTER, at(70));
        task.failed(&"é".repeat(1_000), PERSISTENT_AFTER, at(71));
        assert_eq!(health.failing()["tiering/g1"], "é".repeat(REASON_CHARS_MAX));
        assert_eq!((failing.get(), task.warned_at), (1, Some(at(70))));
        assert_eq!((task.successes.get(), task.failures.get()), (2, 4));

        task.succeeded(Duration::from_secs(10), at(81));
        assert_eq!((health.failing().len(), failing.get()), (0, 0));

        task.failed("third", Duration::ZERO, at(100));
        task.failed("third", Duration::ZERO, at(130));
        assert_eq!(failing.get(), 1);
        drop(task);
        assert_eq!((health.failing().len(), failing.get()), (0, 0), "a closed replica");
    }
}
