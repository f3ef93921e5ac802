//! Logs which clients are refused and why. Many clients only note a refusal in their own log and retry, so the operator
//! has no other way to find them.

use std::collections::HashSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::warn;

use super::rejection_limiter::RejectionLimiter;

const PERIOD: Duration = Duration::from_secs(60);
/// Limits for text that the client chooses. The longest valid names still fit.
const USER_BYTES_MAX: usize = 64;
const REASON_BYTES_MAX: usize = 600;

/// Logs each distinct refusal once a minute, so that a client that retries does not use up the lines of the others at its
/// address.
#[derive(Debug, Default)]
pub struct RefusalLog(Mutex<Minute>);

#[derive(Debug, Default)]
struct Minute {
    /// The first refusal starts a minute, so that no timer is needed.
    since: Option<Instant>,
    /// Bounded by `limiter`.
    logged: HashSet<(IpAddr, String, String)>,
    limiter: RejectionLimiter,
}

impl RefusalLog {
    /// Returns whether the refusal was logged. `user` may be unverified.
    pub fn record(&self, user: &str, address: IpAddr, reason: &str, now: Instant) -> bool {
        let user = &user[..user.floor_char_boundary(USER_BYTES_MAX)];
        let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
        let (left_out, is_admitted) = {
            let mut minute = self.0.lock();
            let left_out = minute.advance(now);
            (left_out, minute.admit((address, user.to_owned(), reason.to_owned())))
        };
        if left_out > 0 {
            warn!(left_out, "refused more requests in a minute than were logged");
        }
        if is_admitted {
            // As fields, the client's texts are escaped.
            warn!(user, %address, reason, "refused a client");
        }
        is_admitted
    }
}

impl Minute {
    /// Starts a new minute if this one is over, and then returns the number of refusals that exceeded its limits.
    fn advance(&mut self, now: Instant) -> u64 {
        if self.since.is_some_and(|since| now < since + PERIOD) {
            return 0;
        }
        self.since = Some(now);
        self.logged.clear();
        self.limiter.take_suppressed().iter().map(|(_, count)| count).sum()
    }

    fn admit(&mut self, refusal: (IpAddr, String, String)) -> bool {
        !self.logged.contains(&refusal) && self.limiter.should_log(refusal.0) && self.logged.insert(refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_distinct_refusal_is_logged_once_a_minute_up_to_a_limit() {
        let (log, start, here) = (RefusalLog::default(), Instant::now(), [10, 0, 0, 1].into());
        assert_eq!((0..1_000).filter(|_| log.record("a", here, "x", start)).count(), 1);
        assert!(log.record("b", here, "x", start) && log.record("a", here, "y", start));
        let names = (0..1_000).filter(|number| log.record(&number.to_string(), here, "x", start));
        assert_eq!(names.count(), 17);
        assert_eq!(log.0.lock().logged.len(), 20);
        assert!(log.record("a", [10, 0, 0, 2].into(), "x", start));
        assert!(log.record("a", here, "x", start + PERIOD));
    }
}
