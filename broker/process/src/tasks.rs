//! Supervises long-running tasks, so that a panic does not leave the process half alive.
//!
//! The owner waits for [`TaskGroup::panicked`] and then shuts down the affected component cleanly: a replica is closed
//! and reopened, and a process exits and is restarted by its supervisor. Client requests do not run in these tasks; a
//! panic there only closes the request's connection.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

use super::metrics::Metrics;
use super::runner::{self, Scope, Task};
use super::task_health::TaskHealth;

/// How long tasks may take to finish after the shutdown signal.
const STOP_WAIT_MAX: Duration = Duration::from_secs(15);

/// Waits for the shutdown signal.
pub async fn stopped(shutdown: &mut watch::Receiver<bool>) {
    // A dropped sender also means shutdown.
    let _ = shutdown.wait_for(|stop| *stop).await;
}

/// A set of supervised tasks that stop together. Dropping it aborts them.
#[derive(Debug)]
pub struct TaskGroup {
    running: JoinSet<()>,
    panicked: watch::Sender<bool>,
    stop: watch::Sender<bool>,
    health: Arc<TaskHealth>,
}

impl TaskGroup {
    pub fn new(metrics: &Metrics) -> Self {
        Self {
            running: JoinSet::new(),
            panicked: watch::Sender::default(),
            stop: watch::Sender::default(),
            health: metrics.tasks.clone(),
        }
    }

    /// Repeats a background task until the shutdown signal.
    pub fn start<S: Scope>(&mut self, scope: &Arc<S>, task: impl Task<S>) {
        let mut stop = self.stop_signal();
        let stop = async move { stopped(&mut stop).await };
        self.spawn(runner::run(scope.clone(), task, self.health.clone(), stop));
    }

    /// Returns the shutdown signal.
    pub fn stop_signal(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }

    /// Sends the shutdown signal.
    pub fn signal_stop(&self) {
        self.stop.send_replace(true);
    }

    /// Spawns a server, or another task that has work to finish at the [`Self::stop_signal`].
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Not generic, so that Tokio's task machinery is compiled once and not for every task.
    fn spawn_boxed(&mut self, task: BoxFuture<'static, ()>) {
        let panicked = self.panicked.clone();
        self.running.spawn(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                panicked.send_replace(true);
            }
        });
    }

    /// Returns whether a task has panicked.
    pub fn has_panicked(&self) -> bool {
        *self.panicked.borrow()
    }

    /// Waits until a task panics. The panic message goes to standard error.
    pub async fn panicked(&self) {
        let mut panicked = self.panicked.subscribe();
        // The sender lives as long as `self`.
        let _ = panicked.wait_for(|panicked| *panicked).await;
    }

    /// Sends the shutdown signal and waits for the tasks. Aborts any that take too long.
    pub async fn stop(&mut self, what: &str) {
        self.signal_stop();
        let joined = async { while self.running.join_next().await.is_some() {} };
        if timeout(STOP_WAIT_MAX, joined).await.is_err() {
            warn!(what, "tasks did not stop in time; aborting them");
            self.running.abort_all();
        }
    }

    /// Aborts the tasks and waits until they have ended.
    pub async fn abort(&mut self) {
        self.running.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timeouts::HANG;

    #[tokio::test]
    async fn task_panic_is_reported_and_normal_exit_is_not() {
        let mut tasks = TaskGroup::new(&Metrics::new());
        tasks.spawn(async {});
        tasks.stop("the task that ends").await;
        assert!(!tasks.has_panicked());
        tasks.spawn(std::future::pending());
        tasks.spawn(async { panic!("as the test wants") });
        timeout(HANG, tasks.panicked()).await.expect("noticed");
        assert!(tasks.has_panicked());
        tasks.abort().await;
    }
}
