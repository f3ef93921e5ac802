//! Decides how long a leader waits for a follower's response to an append request.
//!
//! A short timeout notices a broken connection early. But on a slow link a large request needs longer, and would be sent again and
//! again without ever arriving. So each timeout of such a request doubles the extra time that requests get for their size.

use std::time::Duration;

/// The timeout of a request without its extra time.
const BASE: Duration = Duration::from_secs(5);
/// The extra time per MiB after the first timeout, and at most: that of a link with 16 KiB/s.
const PER_MIB_MIN: Duration = Duration::from_secs(2);
const PER_MIB_MAX: Duration = Duration::from_secs(64);
/// The response time of a smaller request says nothing about the speed of the link.
const TELLING_KIB_MIN: u32 = 64;

/// The timeout for one follower. It outlasts the connections to it.
#[derive(Debug, Default)]
pub(super) struct ResponseTimeout {
    per_mib: Duration,
}

impl ResponseTimeout {
    /// Returns the timeout of a request of this size.
    pub fn of(&self, kib: u32) -> Duration {
        BASE + self.per_mib * kib / 1024
    }

    pub fn record_timeout(&mut self, kib: u32) {
        if kib >= TELLING_KIB_MIN {
            self.per_mib = (2 * self.per_mib).clamp(PER_MIB_MIN, PER_MIB_MAX);
        }
    }

    /// Returns to the short timeout once the link is clearly fast enough for it.
    pub fn record_response(&mut self, kib: u32, waited: Duration) {
        if kib >= TELLING_KIB_MIN && waited <= PER_MIB_MIN / 8 * kib / 1024 {
            self.per_mib = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reported for etcd as etcd-io/etcd#3568.
    #[test]
    fn large_requests_get_through_a_slow_link_after_a_few_timeouts() {
        let (kib, needed) = (4_096, Duration::from_secs(33));
        let (mut timeout, mut timeouts) = (ResponseTimeout::default(), 0);
        for _ in 0..100 {
            if timeout.of(kib) < needed {
                timeout.record_timeout(kib);
                timeouts += 1;
            } else {
                timeout.record_response(kib, needed);
                timeout.record_response(1, Duration::ZERO);
            }
        }
        assert_eq!(timeouts, 3);
        assert!(timeout.of(1) < BASE + Duration::from_millis(10));

        timeout.record_response(kib, Duration::from_millis(100));
        assert_eq!(timeout.of(kib), BASE);
    }

    #[test]
    fn timeout_is_bounded_and_ignores_small_requests() {
        let mut timeout = ResponseTimeout::default();
        timeout.record_timeout(1);
        assert_eq!(timeout.of(1_024), BASE);
        (0..100).for_each(|_| timeout.record_timeout(1_024));
        assert_eq!(timeout.of(1_024), BASE + PER_MIB_MAX);
    }
}
