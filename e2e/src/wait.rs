//! Polls for conditions instead of sleeping for fixed times.

use std::time::Duration;

use anyhow::{Context as _, Result};
use flotilla_bench::local::wait::repeat;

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
pub fn at_most<T>(what: &str, limit: Duration, condition: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let pause = |waited: Duration| (waited / 100).clamp(LOOK_EVERY, PAUSE_MAX);
    let last = repeat(limit, pause, condition, |outcome| matches!(outcome, Ok(Some(_))));
    let timed_out = || format!("not within {limit:?}: {what}");
    last.with_context(timed_out)?.with_context(timed_out)
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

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
