//! Rate-limits the log lines for rejected requests, per minute and per address. Otherwise an unauthorized caller
//! could flood the log and rotate out the records of other users.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};

use parking_lot::Mutex;

use super::throttle::network;

/// Maximum lines per address and minute.
const LOGGED_PER_ADDRESS_MAX: u64 = 20;
/// Maximum lines per minute over all addresses.
const LOGGED_TOTAL_MAX: u64 = 100;
/// Maximum number of tracked addresses, each of which may get a summary line. All others share one counter.
const TRACKED_MAX: usize = 64;
const OTHERS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Counts the rejections of the current minute.
#[derive(Debug, Default)]
pub struct RejectionLimiter(Mutex<MinuteWindow>);

#[derive(Debug, Default)]
struct MinuteWindow {
    logged: u64,
    by_address: HashMap<IpAddr, RejectionCount>,
}

#[derive(Debug, Default)]
struct RejectionCount {
    logged: u64,
    suppressed: u64,
}

impl RejectionLimiter {
    /// Counts a rejection. Returns whether it gets its own line.
    pub fn should_log(&self, address: IpAddr) -> bool {
        let MinuteWindow { logged, by_address } = &mut *self.0.lock();
        let mut counted = network(address);
        if by_address.len() >= TRACKED_MAX && !by_address.contains_key(&counted) {
            counted = OTHERS;
        }
        let count = by_address.entry(counted).or_default();
        if count.logged >= LOGGED_PER_ADDRESS_MAX || *logged >= LOGGED_TOTAL_MAX {
            count.suppressed += 1;
            return false;
        }
        count.logged += 1;
        *logged += 1;
        true
    }

    /// Starts a new minute. Returns the number of rejections suppressed in the previous one, by address.
    pub fn take_suppressed(&self) -> Vec<(IpAddr, u64)> {
        let counts = std::mem::take(&mut *self.0.lock()).by_address.into_iter();
        let counts = counts.filter(|(_, count)| count.suppressed > 0);
        counts.map(|(address, count)| (address, count.suppressed)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_over_limit_are_suppressed_and_counted_per_address() {
        let refusals = RejectionLimiter::default();
        let (here, there) = ([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
        let logged = (0..LOGGED_PER_ADDRESS_MAX + 7)
            .filter(|_| refusals.should_log(here))
            .count() as u64;
        assert!(logged == LOGGED_PER_ADDRESS_MAX && refusals.should_log(there));
        assert_eq!(refusals.take_suppressed(), [(here, 7)]);
        assert!(refusals.should_log(here), "a new minute");
    }

    #[test]
    fn logged_lines_and_tracked_addresses_are_bounded() {
        let refusals = RejectionLimiter::default();
        let all = 3 * TRACKED_MAX as u32;
        let addresses = (0..all).map(|number| Ipv4Addr::from_bits(number + 1).into());
        let logged = addresses.filter(|address| refusals.should_log(*address)).count() as u64;
        let left_out = refusals.take_suppressed();
        assert!(logged <= LOGGED_TOTAL_MAX && left_out.len() <= TRACKED_MAX + 1);
        assert_eq!(
            logged + left_out.iter().map(|(_, count)| count).sum::<u64>(),
            u64::from(all)
        );
    }
}
