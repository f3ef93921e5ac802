//! Lets the only worker of a runtime append to a log inline, while another thread stands by in case the disk stalls.
//!
//! An append on another thread costs two wake-ups, more than a tenth of a small entry's CPU time. `block_in_place`
//! normally costs as much, because it wakes a thread to take over the worker's tasks. It requests that thread from the
//! blocking pool of the *entered* runtime. Here that is a *spare*: a pool whose only thread is busy watching the call.
//! No thread is woken, and the worker keeps its tasks. If the call stalls, the watch ends and the thread picks up the
//! request from its pool's queue.
//!
//! Invariant: a call runs on the worker only while a spare is watching, so no task waits longer than two
//! `POLL_INTERVAL`s.

mod streak;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use streak::{Append, Streak};
use tokio::runtime::{Builder, Handle, Runtime};

use crate::runtime::after_ready_tasks;

/// A spare takes over when it sees the same call twice. Two intervals are shorter than the heartbeat interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A watch ends after this many polls, because each call leaves a request in the pool's queue that only the spare can
/// drop. It waits for a gap between calls, for at most as many polls again.
const POLLS_PER_WATCH: u32 = 10;
/// A spare that takes over remains the worker, so a second one is needed.
const SPARES: usize = 2;

/// Owns the threads of a [`Standby`]. Drop it after its runtime: one of them may be that runtime's worker.
#[derive(Debug)]
pub struct StandbyThreads {
    standby: Standby,
    _pools: Vec<Runtime>,
}

/// A handle to the standby threads, for [`super::files::FileDisk::with_standby`].
#[derive(Clone, Debug)]
pub struct Standby(Arc<StandbyShared>);

#[derive(Debug)]
struct StandbyShared {
    runtime: Handle,
    pools: Vec<Handle>,
    writes: Handle,
    /// Each writer holds a clone while it appends, or is about to.
    writers: Arc<()>,
    started: Instant,
    state: Mutex<StandbyState>,
    closed: Condvar,
}

#[derive(Debug, Default)]
struct StandbyState {
    spares: [SpareState; SPARES],
    calls: u64,
    streak: Streak,
    is_closed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SpareState {
    /// Its thread is idle, or is the worker.
    #[default]
    Idle,
    /// A watch is queued in its pool.
    Requested,
    Watching,
    /// It is watching the call with this number.
    Covering(u64),
}

impl StandbyThreads {
    /// Creates the standby threads, named `name`, for a multi-threaded runtime with one worker.
    pub fn of(runtime: &Runtime, name: &str) -> io::Result<Self> {
        assert_eq!(runtime.metrics().num_workers(), 1, "a spare stands in for one worker");
        let pool = |_| {
            let mut builder = Builder::new_current_thread();
            builder.max_blocking_threads(1).thread_name(name).build()
        };
        let writes = Builder::new_current_thread().thread_name("log-writer").build()?;
        let mut pools = (0..SPARES).map(pool).collect::<io::Result<Vec<_>>>()?;
        let shared = StandbyShared {
            runtime: runtime.handle().clone(),
            pools: pools.iter().map(|pool| pool.handle().clone()).collect(),
            writes: writes.handle().clone(),
            writers: Arc::default(),
            started: Instant::now(),
            state: Mutex::default(),
            closed: Condvar::new(),
        };
        // Last, so that it outlives a spare that is the worker.
        pools.push(writes);
        Ok(Self {
            standby: Standby(Arc::new(shared)),
            _pools: pools,
        })
    }

    /// Returns a handle to these threads.
    pub fn standby(&self) -> Standby {
        self.standby.clone()
    }
}

impl Drop for StandbyThreads {
    fn drop(&mut self) {
        self.standby.0.state.lock().is_closed = true;
        self.standby.0.closed.notify_all();
    }
}

impl Standby {
    /// Returns the runtime whose tasks may call [`Standby::append`].
    pub(super) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    /// Lets ready tasks run first if the next append is likely to block them. This also lets the writers of other logs
    /// register.
    pub(super) async fn before_append(&self) {
        if self.0.state.lock().streak.is_on() {
            let _counted = self.0.writers.clone();
            after_ready_tasks().await;
        }
    }

    /// Returns the blocking pool for file modifications, which would queue behind client reads in the runtime's own
    /// pool.
    pub(super) fn writes(&self) -> &Handle {
        &self.0.writes
    }

    /// Runs an append on the worker if it continues a streak, and in the pool otherwise. Concurrent appends of several
    /// logs also use the pool, to run in parallel. `append` returns its duration.
    pub(super) async fn append<T: Send + 'static>(
        &self,
        bytes: usize,
        append: impl FnOnce() -> (T, Duration) + Send + 'static,
    ) -> io::Result<(T, Duration)> {
        let (now, busy) = (
            self.0.started.elapsed(),
            self.0.runtime.metrics().worker_total_busy_duration(0),
        );
        let in_streak = self.0.state.lock().streak.begin(Append { bytes, now, busy });
        let is_only_writer = Arc::strong_count(&self.0.writers) == 1;
        let _counted = self.0.writers.clone();
        let cover = (in_streak && is_only_writer).then(|| self.cover()).flatten();
        let is_on_worker = cover.is_some();
        let (outcome, took) = match cover {
            Some(cover) => cover.run(append),
            None => self.0.writes.spawn_blocking(append).await?,
        };
        self.0.state.lock().streak.end(took, is_on_worker);
        Ok((outcome, took))
    }

    /// Reserves a watching spare for one call. If none is watching, starts one for later calls.
    fn cover(&self) -> Option<CoverGuard<'_>> {
        let mut state = self.0.state.lock();
        let find = |wanted| state.spares.iter().position(|spare| *spare == wanted);
        if let Some(spare) = find(SpareState::Watching) {
            state.calls += 1;
            state.spares[spare] = SpareState::Covering(state.calls);
            return Some(CoverGuard {
                shared: &self.0,
                spare,
                call: state.calls,
            });
        }
        let spare = find(SpareState::Idle)?;
        state.spares[spare] = SpareState::Requested;
        drop(state);
        let shared = self.0.clone();
        drop(self.0.pools[spare].spawn_blocking(move || shared.watch(spare)));
        None
    }
}

impl StandbyShared {
    /// Keeps a spare's thread away from its pool's queue until a call stalls or the watch expires.
    fn watch(&self, spare: usize) {
        let mut state = self.state.lock();
        state.spares[spare] = SpareState::Watching;
        for poll in 1.. {
            let before = state.spares[spare];
            if !state.is_closed {
                self.closed.wait_for(&mut state, POLL_INTERVAL);
            }
            let ends = match state.spares[spare] {
                SpareState::Watching => poll >= POLLS_PER_WATCH,
                covering => covering == before || poll >= 2 * POLLS_PER_WATCH,
            };
            if ends || state.is_closed {
                break;
            }
        }
        state.spares[spare] = SpareState::Idle;
    }
}

/// A guard for one call that a spare is watching.
struct CoverGuard<'a> {
    shared: &'a StandbyShared,
    spare: usize,
    call: u64,
}

impl CoverGuard<'_> {
    fn run<T>(self, call: impl FnOnce() -> T) -> T {
        let _pool = self.shared.pools[self.spare].enter();
        tokio::task::block_in_place(call)
    }
}

impl Drop for CoverGuard<'_> {
    fn drop(&mut self) {
        let spare = &mut self.shared.state.lock().spares[self.spare];
        if *spare == SpareState::Covering(self.call) {
            *spare = SpareState::Watching;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use bytes::Bytes;

    use super::*;
    use crate::commit_log::{CommitLog, LogOptions, Record, RecordKind};
    use crate::disk::files::FileDisk;
    use crate::identity::GroupIdentity;
    use crate::log_id::LogId;

    /// Only a failing test waits for so long.
    const NEVER: Duration = Duration::from_secs(120);

    /// Runs a task on a runtime with one worker and a standby.
    fn with_standby<F: Future<Output = ()> + Send + 'static>(task: impl FnOnce(Standby) -> F) {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_time().build();
        let runtime = runtime.expect("a runtime");
        let threads = StandbyThreads::of(&runtime, "spare").expect("spares");
        let ended = runtime.block_on(runtime.spawn(task(threads.standby())));
        drop((runtime, threads));
        ended.expect("the task");
    }

    async fn covered<T>(standby: &Standby, call: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        loop {
            if let Some(cover) = standby.cover() {
                return cover.run(call);
            }
            assert!(started.elapsed() < NEVER, "no spare watches");
            // A spare does not tell when its watch begins.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Whether an append runs on the worker depends on this machine's disk; the log is the same.
    #[test]
    fn a_log_with_a_standby_keeps_its_records() {
        let directory = tempfile::tempdir().expect("a directory");
        with_standby(async move |standby| {
            let identity = GroupIdentity {
                cluster: [1; 16],
                group: 1,
                creation: 1,
            };
            let options = LogOptions {
                file_bytes: 64 << 10,
                ..LogOptions::default()
            };
            let disk = FileDisk::default().with_standby(Some(standby));
            let open = || CommitLog::open(disk.clone(), directory.path(), identity, options, None);
            let record = |index| {
                Record::new(
                    LogId::new(1, index),
                    RecordKind::Normal,
                    Bytes::from(vec![index as u8; 999]),
                )
            };
            let log = open().await.expect("a new log");
            for index in 0..100 {
                log.append(vec![record(index)], Box::new(drop)).expect("append");
                log.wait_flushed(index).await.expect("flush");
            }
            log.close().await;
            let log = open().await.expect("the log");
            for index in 0..100 {
                let read = log.read(index, index + 1, 1).await.expect("read");
                assert_eq!(read[0].payload, record(index).payload);
            }
        });
    }

    #[test]
    fn append_runs_on_worker_unless_another_log_is_appending() {
        async fn is_on_worker(standby: &Standby) -> bool {
            let append = || (thread::current().name() != Some("log-writer"), Duration::ZERO);
            standby.append(1, append).await.expect("an append").0
        }
        with_standby(async |standby| {
            let started = Instant::now();
            while !is_on_worker(&standby).await {
                assert!(started.elapsed() < NEVER, "no streak begins");
            }
            let (end, ended) = mpsc::channel::<()>();
            let mut other = Box::pin(standby.append(usize::MAX, move || (ended.recv(), Duration::ZERO)));
            assert!(futures_util::FutureExt::now_or_never(&mut other).is_none());
            for _ in 0..20 {
                assert!(!is_on_worker(&standby).await);
            }
            drop(end);
        });
    }

    /// More often than there are spares: each takes over from the other.
    #[test]
    fn tasks_and_timers_keep_running_when_a_call_stalls() {
        with_standby(async |standby| {
            for _ in 0..2 * SPARES + 1 {
                let (tell, told) = mpsc::channel();
                let (begin, started) = tokio::sync::oneshot::channel();
                tokio::spawn(async move {
                    started.await.expect("the call begins");
                    // Any timer shows that the new worker drives timers, too.
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    tell.send(())
                });
                // The call ends only after the worker has run a task and a timer.
                let outcome = covered(&standby, move || begin.send(()).map(|()| told.recv_timeout(NEVER))).await;
                assert_eq!(outcome, Ok(Ok(())));
            }
        });
    }

    /// Fails if tokio no longer asks the entered runtime for a thread: each call would hand the worker over.
    #[test]
    fn the_worker_keeps_its_thread_through_short_calls() {
        with_standby(async |standby| {
            let (started, mut calls, mut moves) = (Instant::now(), 0, 0);
            while calls < 100 {
                assert!(started.elapsed() < NEVER, "only {calls} calls were short");
                let called = Instant::now();
                let caller = covered(&standby, || {
                    // As long as a quick append: a thread that was woken has time to take the worker over.
                    thread::sleep(Duration::from_micros(200));
                    thread::current().id()
                });
                let caller = caller.await;
                // A busy machine may stall any call, and then the spare is meant to take over.
                let was_short = called.elapsed() < POLL_INTERVAL;
                tokio::task::yield_now().await;
                if was_short {
                    calls += 1;
                    moves += usize::from(thread::current().id() != caller);
                }
            }
            // A spare whose watch ends during a call takes over, too.
            assert!(moves < 50, "{moves} of 100 calls");
        });
    }
}
