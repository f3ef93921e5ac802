//! Throttles password guessing by counting failed authentications per address and minute.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const PERIOD: Duration = Duration::from_secs(60);
/// Maximum failures of one user from one address.
const USER_FAILURES_MAX: u32 = 20;
/// Maximum failures of all users from one address.
const ADDRESS_FAILURES_MAX: u32 = 200;
/// Maximum number of tracked address and user pairs.
const TRACKED_MAX: usize = 16_384;
/// Key for the total over all users of an address.
const ANY_USER: u64 = 0;

#[derive(Debug, Default)]
pub struct AuthThrottle {
    hasher: RandomState,
    counts: Mutex<HashMap<(IpAddr, u64), FailureWindow>>,
}

#[derive(Clone, Copy, Debug)]
struct FailureWindow {
    since: Instant,
    failed: u32,
}

/// Returns the network that is treated as one address: the owner of an IPv6 address controls the whole /64.
pub fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

impl AuthThrottle {
    /// Returns whether a user must wait before trying again from this network. Failures of other users behind the same
    /// address only block names that do not exist.
    pub fn is_throttled(&self, network: IpAddr, user: &str, exists: bool, now: Instant) -> bool {
        let (counted, limit) = match exists {
            true => (self.hasher.hash_one(user), USER_FAILURES_MAX),
            false => (ANY_USER, ADDRESS_FAILURES_MAX),
        };
        let counts = self.counts.lock();
        let count = counts.get(&(network, counted));
        count.is_some_and(|count| !count.is_expired(now) && count.failed >= limit)
    }

    pub fn record_failure(&self, network: IpAddr, user: &str, now: Instant) {
        let mut counts = self.counts.lock();
        if counts.len() + 2 > TRACKED_MAX {
            counts.retain(|_, count| !count.is_expired(now));
        }
        if counts.len() + 2 > TRACKED_MAX {
            // A limit per address cannot stop a caller with this many addresses.
            counts.clear();
        }
        for user in [ANY_USER, self.hasher.hash_one(user)] {
            let fresh = FailureWindow { since: now, failed: 0 };
            let count = counts.entry((network, user)).or_insert(fresh);
            if count.is_expired(now) {
                *count = fresh;
            }
            count.failed += 1;
        }
    }
}

impl FailureWindow {
    fn is_expired(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.since) >= PERIOD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_applies_per_user_and_per_address() {
        let (failures, start) = (AuthThrottle::default(), Instant::now());
        let (here, there) = ("10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap());
        for _ in 0..USER_FAILURES_MAX {
            assert!(!failures.is_throttled(here, "a", true, start));
            failures.record_failure(here, "a", start);
        }
        assert!(failures.is_throttled(here, "a", true, start));
        assert!(!failures.is_throttled(here, "b", true, start) && !failures.is_throttled(there, "a", true, start));
        assert!(!failures.is_throttled(here, "a", true, start + PERIOD));
        for number in 0..ADDRESS_FAILURES_MAX {
            failures.record_failure(here, &number.to_string(), start);
        }
        assert!(
            failures.is_throttled(here, "c", false, start),
            "many names from one address"
        );
        assert!(!failures.is_throttled(here, "b", true, start));
    }

    #[test]
    fn failure_table_is_bounded_and_groups_ipv6_by_network() {
        let (failures, start) = (AuthThrottle::default(), Instant::now());
        for number in 0..TRACKED_MAX as u32 {
            failures.record_failure(IpAddr::V4(number.into()), "a", start);
            assert!(failures.counts.lock().len() <= TRACKED_MAX);
        }
        assert_eq!(
            network("2001:db8::1:2".parse().unwrap()),
            network("2001:db8::9".parse().unwrap())
        );
    }
}
