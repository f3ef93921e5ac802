//! Retries of requests that a stalled machine made a node reject, as any real client would retry them.
//!
//! A node gives up on a request after a few seconds without a leader or a quorum. "It never does" is an upper bound on
//! wall-clock time, so `make soak` makes one attempt only.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::timing;

const BACKOFF: Duration = Duration::from_millis(100);

/// Repeats `request` while its response `is_transient`, and returns the last response. Errors are not retried.
pub fn while_transient<T>(mut request: impl FnMut() -> Result<T>, is_transient: impl Fn(&T) -> bool) -> Result<T> {
    let deadline = Instant::now() + timing::timeout(Duration::ZERO);
    loop {
        let response = request()?;
        if !is_transient(&response) || Instant::now() >= deadline {
            return Ok(response);
        }
        std::thread::sleep(BACKOFF);
    }
}
