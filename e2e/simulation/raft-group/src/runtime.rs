//! A deterministic runtime for the Raft engine: all tasks run on the calling thread, on virtual time.
//!
//! Tasks run in the order in which they were woken. When none is runnable, time jumps to the next timer, so a simulated
//! hour takes only as long as its computation. A seed always produces the same run, provided that tasks get time,
//! randomness and synchronization only from this runtime.

mod executor;
mod task;
mod time;
mod watch;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use executor::Executor;
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot};
use rand::SeedableRng;
use rand::rngs::SmallRng;
pub use task::{JoinError, JoinHandle};
pub use time::{Elapsed, SimInstant, Sleep, Timeout};
pub use watch::{SimWatch, WatchReceiver, WatchRef, WatchSender};

#[derive(Debug)]
pub struct SimRuntime {
    executor: Arc<Executor>,
}

impl SimRuntime {
    /// Creates a runtime whose randomness comes from `seed`.
    pub fn with_seed(seed: u64) -> Self {
        Self {
            executor: Arc::new(Executor::new(seed)),
        }
    }
}

impl Drop for SimRuntime {
    fn drop(&mut self) {
        self.executor.drop_tasks();
    }
}

impl AsyncRuntime for SimRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = SimInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SmallRng;
    // These wake waiters in order, and need nothing of tokio's runtime. Tokio's watch channel wakes them in random order.
    type Mpsc = TokioMpsc;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;
    type Watch = SimWatch;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let (task, handle) = task::with_handle(future);
        Executor::current().spawn(task);
        handle
    }

    fn sleep(duration: Duration) -> Sleep {
        let executor = Executor::current();
        let deadline = executor.now() + duration;
        Sleep::new(executor, deadline)
    }

    fn sleep_until(deadline: SimInstant) -> Sleep {
        Sleep::new(Executor::current(), deadline.into())
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        Timeout::new(future, Self::sleep(duration))
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: SimInstant, future: F) -> Timeout<F> {
        Timeout::new(future, Self::sleep_until(deadline))
    }

    fn is_panic(error: &JoinError) -> bool {
        matches!(error, JoinError::Panicked(_))
    }

    fn thread_rng() -> SmallRng {
        SmallRng::seed_from_u64(Executor::current().draw())
    }

    fn new(_threads: usize) -> Self {
        Self::with_seed(0)
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.executor.block_on(future)
    }

    /// Refused: another thread would make the outcome a matter of luck, and this one is everybody's.
    async fn spawn_blocking<F, T>(_work: F) -> Result<T, io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::testing::Suite;

    use super::*;

    #[test]
    fn runtime_passes_the_openraft_test_suite() {
        Suite::<SimRuntime>::test_all();
    }

    #[test]
    #[should_panic(expected = "nothing can happen any more")]
    fn deadlock_panics_immediately() {
        SimRuntime::with_seed(1).block_on(std::future::pending::<()>());
    }

    #[test]
    #[should_panic(expected = "time stands still")]
    fn busy_loop_panics() {
        SimRuntime::with_seed(1).block_on(async {
            loop {
                SimRuntime::sleep(Duration::ZERO).await;
                tokio::task::yield_now().await;
            }
        });
    }
}
