//! Upper bounds on wall-clock time, which only `make soak` enforces.
//!
//! A busy machine stalls a process for seconds, so other runs assert safety and eventual progress. The simulator asserts the
//! bounds on virtual time. `make test` survives any such stall. In `make test-all` one can still fail a test that sends a message
//! once, when the node's own deadline expires. `CONTRIBUTING.md` says which kind of test goes where.

use std::fmt::Arguments;
use std::time::Duration;

use crate::progress;
use crate::settings::setting;

/// The environment variable that turns the bounds on when it is `1`. The Java test programs read it too.
pub const VARIABLE: &str = "FLOTILLA_TIME_BOUNDS";
/// No stall lasts this long: an operation that does is hung.
pub const HANG: Duration = Duration::from_secs(120);

/// Whether this run enforces upper bounds on wall-clock time.
pub fn enforced() -> bool {
    setting(VARIABLE, 0) == 1
}

/// The timeout for an operation that should finish within `bound`: `bound` if bounds are enforced, else at least [`HANG`].
pub fn timeout(bound: Duration) -> Duration {
    if enforced() { bound } else { bound.max(HANG) }
}

/// Like [`timeout`], where a timer of the product has the awaited effect anyway after `expiry`. The timeout stays well below that,
/// or the test could not fail. This is still a bound, if a wide one, so the tests of `make test` do not use it.
pub fn timeout_before(bound: Duration, expiry: Duration) -> Duration {
    timeout(bound).min(expiry * 2 / 3)
}

/// Like `assert!`, for a condition that a stalled machine can break: a latency, a pause, "no send timed out", "no election".
/// It fails the test if bounds are [`enforced`], and otherwise prints the message.
#[macro_export]
macro_rules! time_bound {
    ($holds:expr, $($message:tt)+) => {
        $crate::timing::check($holds, format_args!($($message)+))
    };
}

/// The implementation of [`time_bound!`].
#[track_caller]
pub fn check(holds: bool, message: Arguments) {
    if enforced() {
        assert!(holds, "time bound missed: {message}");
        println!("figure: T time bounds met: 1");
    } else if !holds {
        progress::line(format!("time bound missed, enforced only by `make soak`: {message}"));
    }
}
