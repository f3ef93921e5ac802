//! Lets the work in progress on a busy machine run before a small batch is closed.
//!
//! Other tasks and threads that are ready to run are mostly moving requests and responses, of any Raft group, and so
//! produce further proposals. The batching task therefore yields to them, again and again, until a yield returns at once.
//! Nothing waits for a timer: with a processor to spare, the first yield returns within microseconds.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// A yield that returns sooner has found no other work.
const IDLE_YIELD: Duration = Duration::from_micros(30);
/// Bounds for a machine that never runs out of work: in yields, in time, and in time without a new proposal.
const YIELDS_MAX: u32 = 16;
const GATHER_MAX: Duration = Duration::from_millis(4);
const FRUITLESS_MAX: Duration = Duration::from_micros(1_500);
/// A thread that keeps the processor this long uses whole time slices, like a compaction or an unrelated program.
const TIME_SLICE: Duration = Duration::from_millis(2);
/// After losing a time slice, this thread keeps its processor for this many times as long, up to a limit.
const BACKOFF_FACTOR: u32 = 32;
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The yields for one batch. Times are relative to an arbitrary origin.
#[derive(Debug, Default)]
pub(super) struct Gathering(Option<Progress>);

#[derive(Debug)]
struct Progress {
    started_at: Duration,
    yields: u32,
    yielded_at: Duration,
    /// The size of the batch, and when it last grew.
    frames: usize,
    grew_at: Duration,
}

impl Gathering {
    /// Returns whether to yield once more instead of closing a batch of `frames`.
    pub fn should_yield(&mut self, frames: usize, now: Duration) -> bool {
        let progress = self.0.get_or_insert(Progress {
            started_at: now,
            yields: 0,
            yielded_at: now,
            frames,
            grew_at: now,
        });
        if frames > progress.frames {
            (progress.frames, progress.grew_at) = (frames, now);
        }
        let found_work = progress.yields == 0 || now >= progress.yielded_at + IDLE_YIELD;
        (progress.yields, progress.yielded_at) = (progress.yields + 1, now);
        found_work
            && progress.yields <= YIELDS_MAX
            && now < progress.started_at + GATHER_MAX
            && now < progress.grew_at + FRUITLESS_MAX
    }
}

/// Yields to the threads that wait for this processor, and then to this runtime's tasks and sockets.
pub(super) async fn yield_to_others() {
    thread_local! {
        static BACKOFF_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
    }
    let before = Instant::now();
    if BACKOFF_UNTIL.get().is_none_or(|until| until <= before) {
        std::thread::yield_now();
        let took = before.elapsed();
        BACKOFF_UNTIL.set(Some(before + took + backoff_after(took)));
    }
    tokio::task::yield_now().await;
}

fn backoff_after(yield_took: Duration) -> Duration {
    match yield_took < TIME_SLICE {
        true => Duration::ZERO,
        false => yield_took.saturating_mul(BACKOFF_FACTOR).min(BACKOFF_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of yields if each takes `micros` and adds `frames`.
    fn yields(micros: u64, frames: usize) -> usize {
        let mut gathering = Gathering::default();
        let goes_on =
            |done: &usize| gathering.should_yield(1 + done * frames, Duration::from_micros(*done as u64 * micros));
        (0..).take_while(goes_on).count()
    }

    #[test]
    fn gather_yields_once_on_an_idle_machine() {
        assert_eq!([yields(0, 0), yields(5, 0), yields(5, 1)], [1, 1, 1]);
    }

    #[test]
    fn gather_yields_are_bounded_on_a_busy_machine() {
        assert_eq!(yields(50, 1), YIELDS_MAX as usize);
        assert_eq!(yields(500, 1), 8);
        assert_eq!(yields(500, 0), 3);
        assert_eq!(yields(10_000, 1), 1);
    }

    #[test]
    fn thread_yields_back_off_only_after_a_lost_time_slice() {
        let backoffs = [0, 1, 3, 60_000].map(|ms| backoff_after(Duration::from_millis(ms)).as_millis());
        assert_eq!(backoffs, [0, 0, 96, 1_000]);
    }
}
