//! Polls for conditions instead of sleeping for fixed times.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::timing;

/// How often a condition is looked at in the first two seconds.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Later the pause is a hundredth of the time waited, up to this: most looks are requests to every node.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Polls until `condition` returns a value. Its errors mean "not yet"; a timeout reports the last one.
///
/// Only `make soak` enforces `limit`. Other runs wait until the condition counts as hung: see [`timing::timeout`].
pub fn until<T>(what: &str, limit: Duration, condition: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    at_most(what, timing::timeout(limit), condition)
}

/// Like [`until`], but gives up after `limit` in every run. For callers that carry on after a timeout.
pub fn at_most<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let begin = Instant::now();
    loop {
        let last = match condition() {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        if begin.elapsed() >= limit {
            match last {
                Some(error) => return Err(error.context(format!("not within {limit:?}: {what}"))),
                None => bail!("not within {limit:?}: {what}"),
            }
        }
        std::thread::sleep((begin.elapsed() / 100).clamp(LOOK_EVERY, PAUSE_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_returns_the_value_or_reports_the_last_error() {
        let mut calls = 0;
        let value = until("three calls", Duration::from_secs(5), || {
            calls += 1;
            Ok((calls == 3).then_some(calls))
        });
        assert_eq!(value.unwrap(), 3);
        let error = at_most::<()>("never", Duration::from_millis(1), || bail!("still closed")).unwrap_err();
        assert!(format!("{error:#}").contains("still closed"));
    }
}
