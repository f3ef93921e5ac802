//! Retries of requests that a stalled machine made a node reject, as any real client would retry them.
//!
//! A node gives up on a request after a few seconds without a leader or a quorum. "It never does" is an upper bound on
//! wall-clock time, so `make soak` makes one attempt only.

use std::time::Duration;

use anyhow::Result;
use flotilla_bench::local::wait::poll;

use crate::timing;

const BACKOFF: Duration = Duration::from_millis(100);

/// Repeats `request` while its response `is_transient`, and returns the last response. Errors are not retried.
pub fn while_transient<T>(request: impl FnMut() -> Result<T>, is_transient: impl Fn(&T) -> bool) -> Result<T> {
    poll(timing::timeout(Duration::ZERO), BACKOFF, request, |response| {
        !is_transient(response)
    })
}
