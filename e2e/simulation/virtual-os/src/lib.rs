//! Virtualizes the operating system for simulated processes: clock, randomness, sockets and sleep.
//!
//! Linking this crate overrides the C library's `clock_gettime`, `getrandom`, `epoll_wait` and socket functions. They
//! behave normally on threads that never called [`begin`]. On a simulation thread:
//!
//! * time stands still until [`set_now`] advances it;
//! * randomness, including that of hash maps, comes from a seeded stream;
//! * polling for events never blocks: if nothing is ready, the task of [`until_idle`] is woken, so that a runtime runs
//!   until it is idle and then reports its next wake-up time;
//! * TCP sockets are replaced by Unix sockets named by port. Connections go to the simulated network ([`wires_name`]),
//!   starting with a preamble that identifies the process and the target port;
//! * an fsync records which data survives a power loss ([`files`]).
//!
//! [`mounts`] provides disks that fill. Programs therefore run in a simulation unmodified.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub mod files;
pub mod mounts;
mod overrides;
mod sockets;

pub use sockets::{PREAMBLE_BYTES, listener_name, parse_preamble, wires_name};

/// What wall clocks show when a simulation begins, in nanoseconds since 1970. It lies in the past, so that a thread of
/// the real world that waits until a moment computed here does not wait.
const WALL_AT_START_NS: i64 = 1_750_000_000_000_000_000;
/// What monotonic clocks show then: programs subtract hours from them.
const MONOTONIC_AT_START_NS: u64 = 1_000_000_000_000_000;

thread_local! {
    static SIMULATED: Cell<bool> = const { Cell::new(false) };
    static NOW_NS: Cell<u64> = const { Cell::new(0) };
    static WALL_OFFSET_NS: Cell<i64> = const { Cell::new(0) };
    static PROCESS: Cell<u16> = const { Cell::new(0) };
    static RANDOM: Cell<u64> = const { Cell::new(0) };
    static NEXT_PORT: Cell<u16> = const { Cell::new(20_000) };
    static IDLE: Cell<Option<Wish>> = const { Cell::new(None) };
    static LAST_EPOLL: Cell<Option<i32>> = const { Cell::new(None) };
    static WAITING: RefCell<Option<Waker>> = const { RefCell::new(None) };
}

/// The condition on which an idle process runs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wish {
    /// When something arrives.
    Event,
    /// Then, in simulated time, or when something arrives.
    At(Duration),
}

/// Turns this thread into a simulation thread with randomness from `seed`. This cannot be undone. Call it first on a
/// new thread: if a thread has already created a hash map, all its later hash maps also use the host's randomness.
///
/// # Panics
/// If the binary was linked so that the C library's functions are not overridden.
pub fn begin(seed: u64) {
    // A linker takes functions out of a library only where something names them.
    std::hint::black_box((overrides::functions(), sockets::functions(), files::functions()));
    std::hint::black_box(mounts::functions());
    RANDOM.set(seed);
    SIMULATED.set(true);
    let shown = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    assert_eq!(
        shown.as_nanos(),
        WALL_AT_START_NS as u128,
        "the system's clock is still in place"
    );
}

/// Returns the simulated time since the start.
pub fn now() -> Duration {
    Duration::from_nanos(NOW_NS.get())
}

/// Advances the clock, which never goes backwards.
pub fn set_now(now: Duration) {
    let now = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
    NOW_NS.set(now.max(NOW_NS.get()));
}

/// Returns the time since 1970 on a wall clock without an offset.
pub fn true_wall() -> Duration {
    Duration::from_nanos(WALL_AT_START_NS.unsigned_abs()) + now()
}

/// Sets the current process and the offset of its wall clock.
pub fn set_process(number: u16, wall_offset: i64) {
    PROCESS.set(number);
    WALL_OFFSET_NS.set(wall_offset);
}

/// Returns the number of the process that runs now.
pub fn process() -> u16 {
    PROCESS.get()
}

/// Completes when the current runtime is idle, and returns its wake-up condition. Call it from `block_on`, for one
/// runtime at a time.
pub async fn until_idle() -> Wish {
    IDLE.set(None);
    let wake_up = poll_fn(|context| match IDLE.take() {
        Some(wake_up) => Poll::Ready(wake_up),
        None => {
            WAITING.set(Some(context.waker().clone()));
            Poll::Pending
        }
    })
    .await;
    WAITING.set(None);
    wake_up
}

/// The runtime would sleep for so long, or until an event: wakes the caller of [`until_idle`]. That is an event itself.
fn idle(sleep: Option<Duration>) {
    let wake_up = sleep.map_or(Wish::Event, |sleep| Wish::At(now() + sleep));
    let waker = WAITING
        .take()
        .expect("runtimes run until they are idle, and no further");
    IDLE.set(Some(wake_up));
    waker.wake();
}

/// The next number of the simulation's stream (SplitMix64).
fn draw() -> u64 {
    let state = RANDOM.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    RANDOM.set(state);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Returns the epoll descriptor that this thread polled last.
pub fn last_epoll() -> Option<i32> {
    LAST_EPOLL.get()
}

/// Returns which of these epoll descriptors have pending events, without consuming them. Negative descriptors have
/// none.
pub fn have_events(epolls: &[i32]) -> Vec<bool> {
    let poll = |epoll: &i32| libc::pollfd {
        fd: *epoll,
        events: libc::POLLIN,
        revents: 0,
    };
    let mut polls: Vec<libc::pollfd> = epolls.iter().map(poll).collect();
    // SAFETY: the array lives until the call returns.
    unsafe { libc::poll(polls.as_mut_ptr(), polls.len() as libc::nfds_t, 0) };
    polls.iter().map(|poll| poll.revents & libc::POLLIN != 0).collect()
}
