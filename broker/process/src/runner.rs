//! Runs background tasks. A [`Task`] is one round of work; the runner repeats it, and owns everything around it:
//!
//! * **Conditions.** A round starts only while those of its [`Schedule`] hold. Unless the schedule says otherwise, one of
//!   them is that no restore is unfinished, because the restored data may be far older than any retention time.
//! * **Cancellation.** A round is dropped at shutdown, and a leader's round when the leadership changes.
//! * **Failures.** A failed round is retried after a backoff, and reported ([`super::task_health`]).

use std::fmt::Display;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use flotilla_controller::features::Feature;
use flotilla_controller::feed::Feed;
use flotilla_raft_store::leadership::Leadership;
use futures_util::future::{BoxFuture, OptionFuture};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::task_health::{PERSISTENT_AFTER, TaskHealth, TaskReporter};

/// The errors of one round that are reported in full.
const REASONS_MAX: usize = 4;
/// Intervals of at least this length end on a multiple of it, so that the tasks of an idle process wake its thread
/// together. Waking a thread costs more than most rounds do.
const TICK: Duration = Duration::from_millis(100);

/// Background work in the scope `S`. The implementing type holds what one round leaves to the next.
pub trait Task<S>: Send + 'static {
    const SCHEDULE: Schedule;

    /// Does one round of work. It may be cancelled at any `await`.
    fn round(&mut self, scope: &Arc<S>) -> impl Future<Output = Outcome> + Send;

    /// Discards what holds only while rounds follow each other. Called when a condition fails, when the leadership of a
    /// leader's task changes, and at shutdown.
    fn suspend(&mut self, _scope: &S) {}

    /// Waits for an event that starts the next round early.
    fn wake(&mut self, _scope: &S) -> impl Future<Output = ()> + Send {
        pending()
    }
}

/// What a task works on: the process, or one of its replicas.
pub trait Scope: Send + Sync + 'static {
    fn metadata(&self) -> Option<&Feed> {
        None
    }

    /// Returns the name of the replica's Raft group.
    fn raft_group(&self) -> Option<&str> {
        None
    }

    fn leadership(&self) -> Leadership {
        Leadership::default()
    }

    fn leadership_changed<'a>(&'a self, _seen: &'a Leadership) -> BoxFuture<'a, Leadership> {
        Box::pin(pending())
    }

    /// Returns whether the replica leads, and has the current settings of its topics.
    fn is_reconciled_leader(&self) -> bool {
        false
    }
}

/// For tasks that start before the process has any metadata.
impl Scope for () {}

/// The name of a task, and when it runs.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    name: &'static str,
    interval: Duration,
    is_delayed: bool,
    backoff: Duration,
    warns_after: Duration,
    retries_within: Duration,
    feature: Option<Feature>,
    needs_leader: bool,
    needs_reconciled: bool,
    runs_during_restore: bool,
    wakes_on_metadata: bool,
}

impl Schedule {
    /// `name` labels the task in metrics and logs. `interval` is the usual pause after a round, and after a check of the
    /// conditions that has failed.
    pub const fn every(interval: Duration, name: &'static str) -> Self {
        Self {
            name,
            interval,
            is_delayed: false,
            backoff: interval,
            warns_after: Duration::ZERO,
            retries_within: Duration::ZERO,
            feature: None,
            needs_leader: false,
            needs_reconciled: false,
            runs_during_restore: false,
            wakes_on_metadata: false,
        }
    }

    /// Like [`Self::every`], for a task that runs only when the metadata has changed, and a second after a failed round.
    pub const fn on_metadata_change(name: &'static str) -> Self {
        Self::every(Duration::MAX, name)
            .and_on_metadata_change()
            .backoff(Duration::from_secs(1))
    }

    pub const fn and_on_metadata_change(mut self) -> Self {
        self.wakes_on_metadata = true;
        self
    }

    /// Waits one interval before the first round.
    pub const fn delayed(mut self) -> Self {
        self.is_delayed = true;
        self
    }

    pub const fn on_leader(mut self) -> Self {
        self.needs_leader = true;
        self
    }

    /// For a task that deletes data by the settings of topics.
    pub const fn on_reconciled_leader(mut self) -> Self {
        self.needs_reconciled = true;
        self.on_leader()
    }

    pub const fn requires(mut self, feature: Feature) -> Self {
        self.feature = Some(feature);
        self
    }

    /// Also runs while a restore is unfinished. Only for a task that then deletes no messages by age, and leaves
    /// the sources of links alone.
    pub const fn during_restore(mut self) -> Self {
        self.runs_during_restore = true;
        self
    }

    /// Sets the pause after a failed round, which is the interval by default.
    pub const fn backoff(mut self, backoff: Duration) -> Self {
        self.backoff = backoff;
        self
    }

    /// Warns only of failures that persist, because single ones are normal during a failover.
    pub const fn quiet(mut self) -> Self {
        self.warns_after = PERSISTENT_AFTER;
        self
    }

    /// For a task that skips failed work in its next rounds: for this long after a failure, a success is no recovery.
    pub const fn retries_within(mut self, time: Duration) -> Self {
        self.retries_within = time;
        self
    }
}

pub type Outcome = Result<Next, TaskError>;

/// When the next round starts. A leader's task also starts one when the leadership changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// After the schedule's interval, give or take 50 ms, or when the task is woken.
    Interval,
    /// After this time, or when the task is woken.
    Within(Duration),
    /// After this time, and not earlier.
    After(Duration),
    /// The task is finished.
    Never,
}

impl Next {
    pub const NOW: Self = Self::Within(Duration::ZERO);
    pub const WHEN_WOKEN: Self = Self::Within(Duration::MAX);

    /// Ends a round whose parts can fail separately. It has failed if any has, but the others do not wait for a backoff.
    pub fn despite(self, errors: impl IntoIterator<Item = impl Display>) -> Outcome {
        let mut errors = errors.into_iter().map(|error| format!("{error:#}"));
        let mut reason = errors.by_ref().take(REASONS_MAX).collect::<Vec<_>>().join("; ");
        match errors.count() {
            0 if reason.is_empty() => return Ok(self),
            0 => {}
            more => reason += &format!("; and {more} more"),
        }
        let next = Some(self);
        Err(TaskError { reason, next })
    }
}

/// Why a round failed.
#[derive(Debug)]
pub struct TaskError {
    reason: String,
    /// Replaces the backoff.
    next: Option<Next>,
}

impl<E: Display> From<E> for TaskError {
    fn from(error: E) -> Self {
        let reason = format!("{error:#}");
        Self { reason, next: None }
    }
}

/// Repeats a task until it is finished or `stop` completes. Only this loop is compiled once per task.
pub(super) async fn run<S: Scope, T: Task<S>>(
    scope: Arc<S>,
    mut task: T,
    health: Arc<TaskHealth>,
    stop: impl Future<Output = ()>,
) {
    let mut runner = Runner::new(T::SCHEDULE, &*scope, health);
    let rounds = async {
        if T::SCHEDULE.is_delayed {
            sleep(T::SCHEDULE.interval).await;
        }
        loop {
            let step = runner.step(Box::pin(task.round(&scope))).await;
            let next = step.unwrap_or_else(|Suspended(next)| {
                task.suspend(&scope);
                next
            });
            if !runner.wait(next, Box::pin(task.wake(&scope))).await {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = stop => {}
        () = rounds => {}
    }
    task.suspend(&scope);
}

/// No round has ended, because a condition failed or the leadership changed.
struct Suspended(Next);

struct Runner<'a> {
    schedule: Schedule,
    scope: &'a dyn Scope,
    reporter: TaskReporter,
    first_tick: Instant,
    /// Set if changes of the metadata wake the task.
    epochs: Option<watch::Receiver<u64>>,
    /// The leadership in which the task was last started. `None` once it has changed.
    leadership: Option<Leadership>,
}

impl<'a> Runner<'a> {
    fn new(schedule: Schedule, scope: &'a dyn Scope, health: Arc<TaskHealth>) -> Self {
        let feed = scope.metadata().filter(|_| schedule.wakes_on_metadata);
        Self {
            schedule,
            scope,
            first_tick: health.started,
            reporter: TaskReporter::new(health, schedule.name, scope.raft_group()),
            epochs: feed.map(Feed::subscribe),
            leadership: Some(scope.leadership()),
        }
    }

    /// Runs `round` if the conditions hold.
    fn step<'s>(&'s mut self, round: BoxFuture<'s, Outcome>) -> BoxFuture<'s, Result<Next, Suspended>> {
        Box::pin(async move {
            self.epochs.iter_mut().for_each(watch::Receiver::mark_unchanged);
            let outcome = match self.check_conditions() {
                Ok(()) => tokio::select! {
                    biased;
                    () = leadership_changed(&self.schedule, self.scope, &mut self.leadership) => Err(Suspended(Next::NOW)),
                    outcome = round => Ok(outcome),
                },
                Err(suspended) => Err(suspended),
            };
            let schedule = &self.schedule;
            match outcome.inspect_err(|_| _ = self.reporter.reset())? {
                Ok(next) => {
                    self.reporter.succeeded(schedule.retries_within, Instant::now());
                    Ok(next)
                }
                // The next leader continues the work.
                Err(_) if schedule.needs_leader && !self.scope.leadership().is_leader => Err(Suspended(Next::NOW)),
                Err(TaskError { reason, next }) => {
                    self.reporter.failed(&reason, schedule.warns_after, Instant::now());
                    Ok(next.unwrap_or(Next::After(schedule.backoff)))
                }
            }
        })
    }

    fn check_conditions(&mut self) -> Result<(), Suspended> {
        let (schedule, scope) = (&self.schedule, self.scope);
        if schedule.needs_leader {
            let now = scope.leadership();
            let (is_leader, before) = (now.is_leader, self.leadership.replace(now));
            if !is_leader {
                return Err(Suspended(Next::After(Duration::MAX)));
            } else if before != self.leadership {
                return Err(Suspended(Next::NOW));
            }
        }
        let is_allowed = scope.metadata().is_none_or(|feed| {
            feed.read(|metadata| {
                schedule.feature.is_none_or(|feature| metadata.cluster.allows(feature))
                    && (schedule.runs_during_restore || !metadata.suspends_retention())
            })
        });
        let is_allowed = is_allowed && (!schedule.needs_reconciled || scope.is_reconciled_leader());
        is_allowed.then_some(()).ok_or(Suspended(Next::Interval))
    }

    /// Waits until the next round is due. Returns false if there is none.
    fn wait<'s>(&'s mut self, next: Next, woken: BoxFuture<'s, ()>) -> BoxFuture<'s, bool> {
        Box::pin(async move {
            let now = Instant::now();
            let (due, wakes) = match next {
                Next::Interval => (end_of_interval(self.schedule.interval, now, self.first_tick), true),
                Next::Within(pause) => (now.checked_add(pause), true),
                Next::After(pause) => (now.checked_add(pause), false),
                Next::Never => return false,
            };
            let metadata_changed = async {
                let epochs = self.epochs.as_mut().filter(|_| wakes)?;
                epochs.changed().await.ok()
            };
            // A task with more to do must not keep others from running.
            tokio::task::coop::consume_budget().await;
            tokio::select! {
                biased;
                () = leadership_changed(&self.schedule, self.scope, &mut self.leadership) => {}
                () = woken, if wakes => {}
                Some(()) = metadata_changed => {}
                Some(()) = OptionFuture::from(due.map(sleep_until)) => {}
            }
            true
        })
    }
}

/// Returns the tick nearest to `interval` from `now`, or `None` if the interval is endless. An interval shorter than a
/// tick is exact.
fn end_of_interval(interval: Duration, now: Instant, first_tick: Instant) -> Option<Instant> {
    if interval < TICK {
        return Some(now + interval);
    }
    let latest = now.checked_add(interval)?.checked_add(TICK / 2)?;
    Some(latest - Duration::from_nanos_u128((latest - first_tick).as_nanos() % TICK.as_nanos()))
}

/// Waits until the leadership of a leader's task differs from `seen`, and then clears that.
async fn leadership_changed(schedule: &Schedule, scope: &dyn Scope, seen: &mut Option<Leadership>) {
    match seen {
        _ if !schedule.needs_leader => pending().await,
        Some(leadership) => drop(scope.leadership_changed(leadership).await),
        None => {}
    }
    *seen = None;
}

#[cfg(test)]
#[path = "runner_test.rs"]
mod tests;
