//! Processes waiting messages on a Raft group's leader. Separate tasks prefetch messages that are due soon
//! ([`prefetch`]), deliver them to local queues ([`delivery`]) and remote queues ([`relay`]), check half messages with
//! their producers ([`checks`]), move messages to disk and back ([`page_out`], [`page_in`]), and copy messages forward
//! before their entries are trimmed ([`carry`]). [`space`] bounds what they write.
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
mod space;

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::OnReplica;
use flotilla_controller::features::Feature;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_process::tasks::TaskGroup;
use flotilla_state::waiting::paged::PagedKey;
use flotilla_store::machine::PagedFront;
use prefetch::PrefetchCache;
use tokio::sync::watch;

/// Maximum sleep before a due time, because the clock may be adjusted.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Backoff after a failure, and while the clock or the disk is not ready.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const BACKOFF: Next = Next::After(RETRY_BACKOFF);
/// Pause of a task that waits for memory.
const SOON: Next = Next::Within(Duration::from_millis(20));
/// Interval between checks for messages to page out. Nothing waits for that.
const PAGE_OUT_INTERVAL: Duration = Duration::from_secs(5);

/// Schedules the next round for a time in milliseconds since the Unix epoch, or for the next change.
fn next_at(due_ms: Option<i64>, now_ms: i64) -> Next {
    due_ms.map_or(Next::WHEN_WOKEN, |due_ms| {
        let ms = u64::try_from(due_ms.saturating_sub(now_ms)).unwrap_or(0);
        Next::Within(Duration::from_millis(ms).min(SLEEP_MAX))
    })
}

/// Returns whether a paged message is due, and precedes all messages of its queue that are in memory.
fn is_next(key: PagedKey, front: &PagedFront, now_ms: i64) -> bool {
    let first_in_memory = front.first_in_memory_ms.zip(front.first_in_memory_id);
    key.due_ms <= now_ms && first_in_memory.is_none_or(|first| (key.due_ms, key.id) < first)
}

/// Starts the tasks of a replica.
pub fn start(tasks: &mut TaskGroup, scope: &Arc<OnReplica>) {
    let prefetched = Arc::new(PrefetchCache::default());
    tasks.start(scope, space::SpaceCheck::default());
    tasks.start(scope, OnChange::new(scope, Delivery(prefetched.clone())));
    tasks.start(scope, OnChange::new(scope, Prefetch(prefetched)));
    tasks.start(scope, OnChange::new(scope, Relay));
    tasks.start(scope, OnChange::new(scope, Checks));
    tasks.start(scope, OnChange::new(scope, PageIn));
    tasks.start(scope, PageOut);
}

/// Most of these tasks are quiet, because a leader may be overloaded, and the owner of a moved queue may have none.
const fn schedule(name: &'static str) -> Schedule {
    Schedule::every(RETRY_BACKOFF, name).on_leader().during_restore()
}

/// Wakes a task when the replica's waiting messages have changed since its last round began.
struct OnChange<T> {
    task: T,
    changes: watch::Receiver<()>,
}

impl<T> OnChange<T> {
    fn new(scope: &OnReplica, task: T) -> Self {
        let changes = scope.replica.waiting.subscribe();
        Self { task, changes }
    }
}

impl<T: Task<OnReplica>> Task<OnReplica> for OnChange<T> {
    const SCHEDULE: Schedule = T::SCHEDULE;

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        self.changes.mark_unchanged();
        self.task.round(scope).await
    }

    fn suspend(&mut self, scope: &OnReplica) {
        self.task.suspend(scope);
    }

    async fn wake(&mut self, scope: &OnReplica) {
        tokio::select! {
            biased;
            // The sender lives as long as the replica.
            _ = self.changes.changed() => {}
            () = self.task.wake(scope) => {}
        }
    }
}

struct Delivery(Arc<PrefetchCache>);

impl Task<OnReplica> for Delivery {
    const SCHEDULE: Schedule = schedule("delayed-delivery").quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        delivery::round(&scope.broker, &scope.replica, &self.0).await
    }
}

struct Prefetch(Arc<PrefetchCache>);

impl Task<OnReplica> for Prefetch {
    const SCHEDULE: Schedule = schedule("delayed-prefetch").quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        Ok(self.0.round(&scope.replica).await)
    }

    fn suspend(&mut self, _: &OnReplica) {
        self.0.clear();
    }
}

struct Relay;

impl Task<OnReplica> for Relay {
    /// It takes over the paged messages when the feature level rises.
    const SCHEDULE: Schedule = schedule("delayed-relay").quiet().and_on_metadata_change();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        relay::round(&scope.broker, &scope.replica).await
    }
}

struct Checks;

impl Task<OnReplica> for Checks {
    const SCHEDULE: Schedule = schedule("transaction-checks").quiet();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        checks::round(&scope.broker, &scope.replica).await
    }
}

struct PageIn;

impl Task<OnReplica> for PageIn {
    const SCHEDULE: Schedule = schedule("delayed-page-in");

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        page_in::round(&scope.broker, &scope.replica).await
    }
}

struct PageOut;

impl Task<OnReplica> for PageOut {
    const SCHEDULE: Schedule = Schedule::every(PAGE_OUT_INTERVAL, "delayed-page-out")
        .on_leader()
        .requires(Feature::Paging)
        .during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        page_out::round(&scope.broker, &scope.replica).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleep_ends_at_due_time_and_is_bounded_after_clock_jump() {
        assert_eq!(next_at(Some(1_500), 1_000), Next::Within(Duration::from_millis(500)));
        assert_eq!(next_at(Some(1_500), 2_000), Next::NOW);
        assert_eq!(next_at(Some(i64::MAX), -5), Next::Within(SLEEP_MAX));
        assert_eq!(next_at(None, 0), Next::WHEN_WOKEN);
    }
}
