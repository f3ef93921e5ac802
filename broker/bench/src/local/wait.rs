//! Polls for conditions.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// Repeats `attempt` until its outcome `is_final` or `timeout` has passed, and returns the last outcome. `pause` returns
/// the time between two attempts for the time waited so far.
pub fn repeat<T>(
    timeout: Duration,
    pause: impl Fn(Duration) -> Duration,
    mut attempt: impl FnMut() -> T,
    is_final: impl Fn(&T) -> bool,
) -> T {
    let begin = Instant::now();
    loop {
        let outcome = attempt();
        if is_final(&outcome) || begin.elapsed() >= timeout {
            return outcome;
        }
        std::thread::sleep(pause(begin.elapsed()));
    }
}

/// Repeats `read` until its value `is_final` or `timeout` has passed, and returns the last value. An error ends the wait.
pub fn poll<T>(
    timeout: Duration,
    interval: Duration,
    read: impl FnMut() -> Result<T>,
    is_final: impl Fn(&T) -> bool,
) -> Result<T> {
    repeat(
        timeout,
        |_| interval,
        read,
        |read| read.as_ref().map_or(true, &is_final),
    )
}

/// Repeats `check` until it succeeds. Returns its last error if that takes longer than `timeout`.
pub(crate) fn wait_for<T>(
    what: &str,
    timeout: Duration,
    interval: Duration,
    check: impl FnMut() -> Result<T>,
) -> Result<T> {
    repeat(timeout, |_| interval, check, Result::is_ok).with_context(|| format!("timed out waiting for {what}"))
}
