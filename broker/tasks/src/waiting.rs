//! Processes waiting messages on a Raft group's leader. Separate tasks prefetch messages that are due soon
//! ([`prefetch`]), deliver them to local queues ([`delivery`]) and remote queues ([`relay`]), check half messages with
//! their producers ([`checks`]), move messages to disk and back ([`page_out`], [`page_in`]), and copy messages forward
//! before their entries are trimmed ([`carry`]).
//!
//! The tasks are independent, so an unresponsive Raft group blocks nothing else. Each sleeps until a message is due or
//! the state changes, so long delays cost nothing. All progress is in the replicated state ([`flotilla_state::waiting`]),
//! so a new leader resumes where the last one stopped.

pub(crate) mod carry;
mod checks;
mod delivery;
pub(crate) mod page_in;
mod page_out;
mod prefetch;
pub(crate) mod relay;
mod rendering;

use std::sync::Arc;
use std::time::Duration;

use flotilla_base::process::tasks::stopped;
use flotilla_cluster::context::Broker;
use flotilla_replica::Replica;
use prefetch::PrefetchCache;
use tokio::sync::watch;

/// Maximum sleep before a due time, because the clock may be adjusted.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Backoff after a failure.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Pause of a task that waits for memory, and of one that nothing waits for.
const SOON: Duration = Duration::from_millis(20);
const IDLE: Duration = Duration::from_secs(5);

/// When a task runs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextRun {
    /// Immediately, because more is due.
    Now,
    /// At this time, in milliseconds since the Unix epoch, or on a change.
    At(i64),
    OnChange,
    /// After a backoff.
    Backoff,
    /// After a short pause, or on a change.
    Soon,
    /// After a long pause.
    Idle,
}

impl NextRun {
    fn at(due_ms: Option<i64>) -> Self {
        due_ms.map_or(Self::OnChange, Self::At)
    }

    /// Returns how long to sleep from `now_ms`, or `None` to sleep until a change.
    fn sleep(self, now_ms: i64) -> Option<Duration> {
        match self {
            Self::Now => Some(Duration::ZERO),
            Self::At(due_ms) => {
                let ms = u64::try_from(due_ms.saturating_sub(now_ms)).unwrap_or(0);
                Some(Duration::from_millis(ms).min(SLEEP_MAX))
            }
            Self::OnChange => None,
            Self::Backoff => Some(RETRY_BACKOFF),
            Self::Soon => Some(SOON),
            Self::Idle => Some(IDLE),
        }
    }
}

/// One of the leader's tasks.
#[derive(Clone, Copy, Debug)]
enum WaitingTask<'a> {
    Deliver(&'a PrefetchCache),
    Prefetch(&'a PrefetchCache),
    Relay,
    Check,
    PageIn,
    PageOut,
}

impl WaitingTask<'_> {
    async fn round(self, broker: &Arc<Broker>, replica: &Arc<Replica>) -> NextRun {
        match self {
            Self::Deliver(prefetched) => delivery::round(broker, replica, prefetched).await,
            Self::Prefetch(prefetched) => prefetched.round(replica).await,
            Self::Relay => relay::round(broker, replica).await,
            Self::Check => checks::round(broker, replica).await,
            Self::PageIn => page_in::round(broker, replica).await,
            Self::PageOut => page_out::round(broker, replica).await,
        }
    }

    /// Repeats the task until `stop`.
    async fn run(self, broker: &Arc<Broker>, replica: &Arc<Replica>, mut stop: watch::Receiver<bool>) {
        let mut changes = replica.waiting.subscribe();
        loop {
            changes.borrow_and_update();
            let seen = replica.group.leadership();
            let next = match seen.is_leader {
                true => tokio::select! {
                    next = self.round(broker, replica) => next,
                    () = stopped(&mut stop) => return,
                },
                false => {
                    if let Self::Prefetch(prefetched) = self {
                        prefetched.clear();
                    }
                    NextRun::OnChange
                }
            };
            let sleep = next.sleep(broker.clock.now_ms());
            tokio::select! {
                () = tokio::time::sleep(sleep.unwrap_or_default()), if sleep.is_some() => {}
                changed = changes.changed(), if !matches!(next, NextRun::Backoff | NextRun::Idle) => if changed.is_err() { return },
                _ = replica.group.leadership_changed(&seen) => {}
                () = stopped(&mut stop) => return,
            }
        }
    }
}

/// Runs all tasks until `stop`.
pub async fn run(broker: Arc<Broker>, replica: Arc<Replica>, stop: watch::Receiver<bool>) {
    let prefetched = PrefetchCache::default();
    tokio::join!(
        WaitingTask::Deliver(&prefetched).run(&broker, &replica, stop.clone()),
        WaitingTask::Prefetch(&prefetched).run(&broker, &replica, stop.clone()),
        WaitingTask::Relay.run(&broker, &replica, stop.clone()),
        WaitingTask::PageIn.run(&broker, &replica, stop.clone()),
        WaitingTask::PageOut.run(&broker, &replica, stop.clone()),
        WaitingTask::Check.run(&broker, &replica, stop),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleep_ends_at_due_time_and_is_bounded_after_clock_jump() {
        assert_eq!(NextRun::At(1_500).sleep(1_000), Some(Duration::from_millis(500)));
        assert_eq!(NextRun::At(1_500).sleep(2_000), Some(Duration::ZERO));
        assert_eq!(NextRun::At(i64::MAX).sleep(-5), Some(SLEEP_MAX));
        assert_eq!(NextRun::at(None).sleep(0), None);
    }
}
