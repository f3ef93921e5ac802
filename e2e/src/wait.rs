//! Waiting for a condition, never for a time.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// How often a condition is looked at in the first two seconds.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Later the pause is a hundredth of the time waited, up to this: most looks are requests to every node.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Waits until `condition` gives a value. Its errors mean "not yet"; the last one is told when time runs out.
pub fn until<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Result<Option<T>>) -> Result<T> {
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
    fn waits_for_a_value_and_tells_the_last_error() {
        let mut calls = 0;
        let value = until("three calls", Duration::from_secs(5), || {
            calls += 1;
            Ok((calls == 3).then_some(calls))
        });
        assert_eq!(value.unwrap(), 3);
        let error = until::<()>("never", Duration::from_millis(1), || bail!("still closed")).unwrap_err();
        assert!(format!("{error:#}").contains("still closed"));
    }
}
