//! The wall clock, in the unit of message timestamps.

use std::time::UNIX_EPOCH;

/// Returns the milliseconds since the Unix epoch.
pub fn now_ms() -> i64 {
    let since = UNIX_EPOCH.elapsed().expect("a clock after 1970");
    i64::try_from(since.as_millis()).expect("a time of this age")
}
