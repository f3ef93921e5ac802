//! Accounts for the delivery limits of consumer groups, without I/O or a clock. `delivery_limit.rs` of `cluster-view` does the
//! waiting.
//!
//! The unit is time: at 500 messages a second, a message costs 2 ms. One node keeps a group's *schedule*, and hands out
//! consecutive slices of it. A node that has something to deliver reserves a slice, which becomes its *credit* when it
//! begins. So the nodes together deliver at the limit, and a node without demand takes no share.
//!
//! Invariant: slices of one schedule do not overlap. A delivery that costs more than the credit, such as a message above the
//! byte limit, leaves a debt, which the node reserves and waits for before its next delivery.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_controller::subscription_group::DeliveryLimits;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::traffic::TrafficAmount;

/// The length of a slice, in seconds. A consumer group causes at most 20 calls between nodes per second.
const SLICE_SECONDS: f64 = 0.05;
/// How far a schedule may fall behind the clock. This much is delivered at once after a pause, as with send limits.
const BURST: Duration = Duration::from_secs(1);
/// The longest reservation, which covers the largest message at one byte per second.
const RESERVATION_MAX: Duration = Duration::from_secs(100 * 86_400);
/// A debt is cancelled if the node has had no demand for this many times its length. Other nodes may have used that time,
/// so a node can exceed the limit by the inverse of this.
const DEBT_EXPIRY: f64 = 10.0;
/// A table is cleaned whenever its size reaches a multiple of this. Only entries in use remain.
const CLEAN_EVERY: usize = 1_024;

#[derive(Debug, Default)]
pub struct DeliveryLimiter {
    /// For each schedule that this node keeps: the end of its last reservation, plus [`BURST`].
    schedules: Mutex<HashMap<u64, Instant>>,
    accounts: Mutex<HashMap<String, Arc<Account>>>,
}

/// A request for the next part of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    /// The node's debt and one slice.
    pub needed: Duration,
    /// Enough for a whole batch. The rest is given only from time that nobody has used, so that a consumer which polls
    /// rarely still gets the rate.
    pub wanted: Duration,
}

/// A reserved part of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reservation {
    pub length: Duration,
    /// The time until its last slice begins. The time before that pays for earlier deliveries.
    pub wait: Duration,
}

impl DeliveryLimiter {
    /// Reserves the next part of a schedule.
    pub fn reserve(&self, schedule: u64, demand: Demand, now: Instant) -> Reservation {
        let mut schedules = self.schedules.lock();
        if schedules.len().is_multiple_of(CLEAN_EVERY) && !schedules.contains_key(&schedule) {
            schedules.retain(|_, rested_at| *rested_at > now);
        }
        let rested_at = schedules.entry(schedule).or_insert(now);
        let used = rested_at.saturating_duration_since(now);
        let unused = BURST.saturating_sub(used);
        let length = demand.wanted.min(unused).max(demand.needed.min(RESERVATION_MAX));
        *rested_at = now + used + length;
        let wait = (used + length).saturating_sub(BURST + Duration::from_secs_f64(SLICE_SECONDS));
        Reservation { length, wait }
    }

    /// Returns this node's account for a consumer group. Other limits start a new account.
    pub fn account(&self, consumer_group: &str, limits: DeliveryLimits, now: Instant) -> Arc<Account> {
        let mut accounts = self.accounts.lock();
        if let Some(account) = accounts.get(consumer_group).filter(|known| known.limits == limits) {
            return account.clone();
        }
        if accounts.len().is_multiple_of(CLEAN_EVERY) {
            accounts.retain(|_, account| Arc::strong_count(account) > 1 || account.balance.lock().usable_at > now);
        }
        let account = Arc::new(Account::new(limits, now));
        accounts.insert(consumer_group.to_owned(), account.clone());
        account
    }
}

/// One node's credit for one consumer group.
#[derive(Debug)]
pub struct Account {
    limits: DeliveryLimits,
    /// Held by the request that gets the next grant. Requests wait for it in order of arrival.
    pub turn: Arc<tokio::sync::Mutex<()>>,
    balance: Mutex<Balance>,
}

#[derive(Debug)]
struct Balance {
    /// Seconds that are reserved and not spent. Negative for a debt.
    credit: f64,
    usable_at: Instant,
    granted_at: Instant,
    /// The cost per message of the last delivery, as an estimate for the next. Under a byte limit it is unknown at first.
    message_cost: Option<f64>,
}

/// What a request must do to get a grant.
#[derive(Debug)]
pub enum Step {
    Granted(Grant),
    WaitUntil(Instant),
    /// Reserve a part of the schedule, and pass it to [`Account::deposit`].
    Reserve(Demand),
}

impl Account {
    fn new(limits: DeliveryLimits, now: Instant) -> Self {
        let one = cost(limits, TrafficAmount { messages: 1, bytes: 0 });
        let balance = Balance {
            credit: 0.0,
            usable_at: now,
            granted_at: now,
            message_cost: (limits.bytes == 0).then_some(one),
        };
        Self {
            limits,
            turn: Arc::default(),
            balance: Mutex::new(balance),
        }
    }

    /// Grants from 1 to `wanted` messages if there is credit, and charges their estimated cost.
    pub fn next_step(self: &Arc<Self>, wanted: usize, now: Instant) -> Step {
        let mut balance = self.balance.lock();
        if now < balance.usable_at {
            return Step::WaitUntil(balance.usable_at);
        }
        let (wanted, message_cost) = balance.message_cost.map_or((1, SLICE_SECONDS), |cost| (wanted, cost));
        if balance.credit <= 0.0 {
            if (now - balance.granted_at).as_secs_f64() > -balance.credit * DEBT_EXPIRY {
                balance.credit = 0.0;
            }
            let with_debt = |seconds: f64| Duration::from_secs_f64(seconds - balance.credit);
            return Step::Reserve(Demand {
                needed: with_debt(SLICE_SECONDS),
                wanted: with_debt(wanted as f64 * message_cost),
            });
        }
        let messages = ((balance.credit / message_cost).ceil() as usize).clamp(1, wanted.max(1));
        let charged = messages as f64 * message_cost;
        balance.credit -= charged;
        balance.granted_at = now;
        Step::Granted(Grant {
            account: Some(self.clone()),
            messages,
            charged,
        })
    }

    pub fn deposit(&self, reservation: Reservation, now: Instant) {
        let mut balance = self.balance.lock();
        balance.credit += reservation.length.as_secs_f64();
        balance.usable_at = now + reservation.wait;
    }
}

/// Returns the seconds of a schedule that a delivery takes under the stricter limit.
fn cost(limits: DeliveryLimits, amount: TrafficAmount) -> f64 {
    let seconds = |amount: u64, limit: u64| if limit == 0 { 0.0 } else { amount as f64 / limit as f64 };
    seconds(amount.messages, limits.messages).max(seconds(amount.bytes, limits.bytes))
}

/// Permission to deliver messages. Dropping it without [`Grant::settle`] returns the credit.
#[derive(Debug)]
pub struct Grant {
    account: Option<Arc<Account>>,
    messages: usize,
    charged: f64,
}

impl Grant {
    /// Returns a grant that costs nothing.
    pub fn free(messages: usize) -> Self {
        Self {
            account: None,
            messages,
            charged: 0.0,
        }
    }

    /// Returns how many messages may be delivered.
    pub fn messages(&self) -> usize {
        self.messages
    }

    /// Replaces the estimate with the cost of the delivered messages. `delivered` is called only under a limit.
    pub fn settle(mut self, delivered: impl FnOnce() -> TrafficAmount) {
        let Some(account) = &self.account else { return };
        let delivered = delivered();
        if delivered.messages > 0 {
            let spent = cost(account.limits, delivered);
            account.balance.lock().message_cost = Some(spent / delivered.messages as f64);
            self.charged -= spent;
        }
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            let mut balance = account.balance.lock();
            // Many pops that fail together, as in an election, must not add up to one large burst.
            balance.credit = (balance.credit + self.charged).min(BURST.as_secs_f64());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL_BURST: Reservation = Reservation {
        length: BURST,
        wait: Duration::ZERO,
    };

    fn message_limit(messages: u64) -> DeliveryLimits {
        DeliveryLimits { messages, bytes: 0 }
    }

    /// Returns the messages that each node delivers in a minute. A node's demand is in messages per second.
    fn deliver_for_a_minute(limits: DeliveryLimits, message_bytes: u64, demands: &[u64]) -> Vec<u64> {
        let (keeper, begin) = (DeliveryLimiter::default(), Instant::now());
        let accounts: Vec<_> = demands.iter().map(|_| Arc::new(Account::new(limits, begin))).collect();
        let mut delivered = vec![0; demands.len()];
        for ms in 0..60_000 {
            let now = begin + Duration::from_millis(ms);
            for ((account, demand), delivered) in accounts.iter().zip(demands).zip(&mut delivered) {
                let backlog = demand * ms / 1_000 - *delivered;
                match account.next_step(32, now) {
                    Step::Granted(grant) => {
                        let messages = backlog.min(grant.messages() as u64);
                        let bytes = messages * message_bytes;
                        grant.settle(|| TrafficAmount { messages, bytes });
                        *delivered += messages;
                    }
                    Step::Reserve(demand) => account.deposit(keeper.reserve(1, demand, now), now),
                    Step::WaitUntil(_) => {}
                }
            }
        }
        delivered
    }

    fn assert_near(found: &[u64], expected: &[u64]) {
        let is_near = |(found, expected): (&u64, &u64)| found.abs_diff(*expected) <= expected / 25 + 2;
        assert!(
            found.iter().zip(expected).all(is_near),
            "{found:?}, expected {expected:?}"
        );
    }

    #[test]
    fn node_shares_of_delivery_limit_follow_demand() {
        let limits = message_limit(500);
        let delivered = |demands: &[u64]| deliver_for_a_minute(limits, 100, demands);
        assert_near(&delivered(&[9_000, 9_000, 9_000]), &[10_000, 10_000, 10_000]);
        assert_near(&delivered(&[0, 9_000, 0]), &[0, 30_000, 0]);
        assert_near(&delivered(&[50, 9_000, 9_000]), &[3_000, 13_500, 13_500]);
        assert_near(&delivered(&[100, 100, 100]), &[6_000, 6_000, 6_000]);
    }

    #[test]
    fn the_stricter_limit_applies() {
        let limits = DeliveryLimits {
            messages: 500,
            bytes: 100_000,
        };
        assert_near(&deliver_for_a_minute(limits, 100, &[9_000]), &[30_000]);
        assert_near(&deliver_for_a_minute(limits, 1_000, &[9_000, 9_000]), &[3_000, 3_000]);
    }

    #[test]
    fn message_above_byte_limit_is_delivered_and_charged_as_debt() {
        let limits = DeliveryLimits {
            messages: 0,
            bytes: 1_000,
        };
        assert_eq!(deliver_for_a_minute(limits, 25_000, &[9_000]), [3]);
        let (account, now) = (Arc::new(Account::new(limits, Instant::now())), Instant::now());
        account.deposit(FULL_BURST, now);
        let first = account.next_step(32, now);
        assert!(
            matches!(&first, Step::Granted(grant) if grant.messages() == 1),
            "{first:?}"
        );
    }

    #[test]
    fn a_limit_of_one_message_is_shared() {
        let limits = message_limit(1);
        assert_near(
            &deliver_for_a_minute(limits, 100, &[9_000, 9_000, 9_000]),
            &[20, 20, 20],
        );
    }

    #[test]
    fn a_consumer_that_polls_rarely_gets_larger_batches() {
        let (keeper, begin) = (DeliveryLimiter::default(), Instant::now());
        let account = Arc::new(Account::new(message_limit(100), begin));
        let mut delivered = 0;
        for poll in 0..300 {
            let now = begin + Duration::from_millis(200 * poll);
            if let Step::Reserve(demand) = account.next_step(32, now) {
                account.deposit(keeper.reserve(1, demand, now), now);
            }
            if let Step::Granted(grant) = account.next_step(32, now) {
                let messages = grant.messages() as u64;
                grant.settle(|| TrafficAmount { messages, bytes: 0 });
                delivered += messages;
            }
        }
        assert_near(&[delivered], &[6_000]);
    }

    #[test]
    fn neither_refunds_nor_an_old_debt_accumulate() {
        let (limits, begin) = (message_limit(10), Instant::now());
        let account = Arc::new(Account::new(limits, begin));
        let grant = || {
            account.deposit(FULL_BURST, begin);
            match account.next_step(32, begin) {
                Step::Granted(grant) => grant,
                other => panic!("{other:?}"),
            }
        };
        drop([grant(), grant(), grant()]);
        assert_eq!(account.balance.lock().credit, 1.0);
        grant().settle(|| TrafficAmount {
            messages: 120,
            bytes: 0,
        });
        let needed = |seconds| match account.next_step(1, begin + Duration::from_secs(seconds)) {
            Step::Reserve(demand) => demand.needed.as_secs(),
            other => panic!("{other:?}"),
        };
        assert_eq!([needed(99), needed(101)], [10, 0]);
    }

    #[test]
    fn unused_entries_are_removed() {
        let (limiter, begin) = (DeliveryLimiter::default(), Instant::now());
        for number in 0..3 * CLEAN_EVERY as u64 {
            let now = begin + Duration::from_secs(number);
            limiter.reserve(
                number,
                Demand {
                    needed: BURST,
                    wanted: BURST,
                },
                now,
            );
            limiter.account(&number.to_string(), message_limit(1), now);
        }
        assert!(limiter.schedules.lock().len() <= CLEAN_EVERY);
        assert!(limiter.accounts.lock().len() <= CLEAN_EVERY);
    }
}
