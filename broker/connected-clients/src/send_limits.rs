//! Enforces the send rate limits that operators set on topics. The leaders of a topic's queues do so outside the log.
//!
//! Each node enforces a share of a limit in proportion to the queues that it leads. A client is a producer group at one
//! address. Bursts of one second's worth are allowed. Excess sends are rejected with a code that official clients do
//! not retry on other nodes.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use flotilla_controller::topic::SendLimits;
use flotilla_errors::{ErrorKind, Failure};
use parking_lot::{Mutex, MutexGuard};

/// Maximum tracked topics, and clients per topic. At the limit only entries of the last second are kept.
const ENTRIES_MAX: usize = 10_000;
/// After this long, an idle client's entry can be dropped and the node's share of the queues is recomputed.
const SECOND: Duration = Duration::from_secs(1);

/// A request to store messages.
#[derive(Clone, Copy, Debug)]
pub struct SendUsage<'a> {
    pub topic: &'a str,
    /// The address and the producer group.
    pub client: (Ipv4Addr, &'a str),
    pub messages: u64,
    /// Body bytes.
    pub bytes: u64,
    /// The send continues one that was already admitted. It is counted but never rejected.
    pub is_continuation: bool,
}

/// Seconds' worth of a limit consumed in advance. Sends are rejected from one second on.
#[derive(Clone, Copy, Debug, Default)]
struct Debt(f64);

impl Debt {
    fn is_exhausted(self) -> bool {
        self.0 >= 1.0
    }
}

/// The message and byte debts of one client, or of all clients together.
#[derive(Clone, Copy, Debug)]
struct RateBucket {
    messages: Debt,
    bytes: Debt,
    at: Instant,
}

/// The rates that a bucket allows, per second. Zero means unlimited.
struct AllowedRates {
    messages: f64,
    bytes: f64,
}

impl RateBucket {
    fn new(at: Instant) -> Self {
        Self {
            messages: Debt::default(),
            bytes: Debt::default(),
            at,
        }
    }

    fn refill(&mut self, now: Instant) {
        let paid = now.saturating_duration_since(self.at).as_secs_f64();
        self.at = self.at.max(now);
        for debt in [&mut self.messages, &mut self.bytes] {
            debt.0 = (debt.0 - paid).max(0.0);
        }
    }

    /// Charges a send. It may exceed one second's worth, and is paid off afterwards.
    fn consume(&mut self, usage: &SendUsage<'_>, rates: AllowedRates) {
        for (debt, amount, limit) in [
            (&mut self.messages, usage.messages, rates.messages),
            (&mut self.bytes, usage.bytes, rates.bytes),
        ] {
            if limit > 0.0 {
                debt.0 += amount as f64 / limit;
            }
        }
    }
}

#[derive(Debug)]
struct TopicBuckets {
    /// The fraction of the topic's queues that this node leads, and when its computation began (`None` if unknown).
    share: f64,
    share_at: Option<Instant>,
    all: RateBucket,
    clients: HashMap<(Ipv4Addr, String), RateBucket>,
}

impl TopicBuckets {
    fn get_or_insert<'a>(topics: &'a mut HashMap<String, Self>, name: &str, now: Instant) -> &'a mut Self {
        if !topics.contains_key(name) {
            evict_if_full(topics, now, |topic| topic.all.at);
            let topic = Self {
                share: 0.0,
                share_at: None,
                all: RateBucket::new(now),
                clients: HashMap::new(),
            };
            topics.insert(name.to_owned(), topic);
        }
        topics.get_mut(name).expect("inserted above when it was missing")
    }
}

#[derive(Debug, Default)]
pub struct SendLimiter {
    topics: Mutex<HashMap<String, TopicBuckets>>,
}

impl SendLimiter {
    /// Charges a send, or fails with the limit that it exceeds. `share` returns the fraction of the topic's queues led
    /// here.
    pub fn admit(
        &self,
        usage: &SendUsage<'_>,
        limits: &SendLimits,
        now: Instant,
        share: impl FnOnce() -> f64,
    ) -> Result<(), Failure> {
        let mut topics = self.topics.lock();
        let mut topic = TopicBuckets::get_or_insert(&mut topics, usage.topic, now);
        let is_old = topic
            .share_at
            .is_none_or(|at| now.saturating_duration_since(at) >= SECOND);
        if is_old {
            // Other senders neither repeat this scan of the topic's queues nor wait for it.
            topic.share_at = Some(now);
            let share = MutexGuard::unlocked(&mut topics, share);
            topic = TopicBuckets::get_or_insert(&mut topics, usage.topic, now);
            topic.share = share;
            // If the share is still unknown, recompute it on the next send.
            topic.share_at = (share > 0.0).then_some(now);
        }
        // A node that stores a message leads a queue, even if its share is not known yet.
        let part = |limit: u64| limit as f64 * if topic.share > 0.0 { topic.share } else { 1.0 };
        let of_all = AllowedRates {
            messages: part(limits.messages),
            bytes: part(limits.bytes),
        };
        let of_client = AllowedRates {
            messages: part(limits.client_messages),
            bytes: part(limits.client_bytes),
        };
        let (address, group) = usage.client;
        let client = (address, group.to_owned());
        if !topic.clients.contains_key(&client) {
            evict_if_full(&mut topic.clients, now, |bucket| bucket.at);
        }
        let by_client = topic.clients.entry(client).or_insert_with(|| RateBucket::new(now));
        topic.all.refill(now);
        by_client.refill(now);
        let over = [
            (topic.all.messages, limits.messages, "messages a second"),
            (topic.all.bytes, limits.bytes, "bytes a second"),
            (
                by_client.messages,
                limits.client_messages,
                "messages a second from a client",
            ),
            (by_client.bytes, limits.client_bytes, "bytes a second from a client"),
        ];
        let over = over
            .into_iter()
            .find(|(debt, ..)| debt.is_exhausted() && !usage.is_continuation);
        if let Some((_, limit, unit)) = over {
            let remark = format!("topic {} takes at most {limit} {unit}", usage.topic);
            return Err(Failure::new(ErrorKind::RateLimited, remark));
        }
        topic.all.consume(usage, of_all);
        by_client.consume(usage, of_client);
        Ok(())
    }
}

/// At the limit, forgets entries that were idle for a second; if that is not enough, forgets all.
fn evict_if_full<K, V>(entries: &mut HashMap<K, V>, now: Instant, last: impl Fn(&V) -> Instant) {
    if entries.len() < ENTRIES_MAX {
        return;
    }
    entries.retain(|_, entry| now.saturating_duration_since(last(entry)) < SECOND);
    if entries.len() >= ENTRIES_MAX {
        entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use flotilla_api::remoting::codes::response;

    use super::*;

    const ONE: (Ipv4Addr, &str) = (Ipv4Addr::LOCALHOST, "one");
    const OTHER: (Ipv4Addr, &str) = (Ipv4Addr::LOCALHOST, "other");

    fn send(client: (Ipv4Addr, &'static str), messages: u64) -> SendUsage<'static> {
        SendUsage {
            topic: "T",
            client,
            messages,
            bytes: 10 * messages,
            is_continuation: false,
        }
    }

    /// How many single messages are taken over so many milliseconds, one a millisecond.
    fn bucket(
        limiter: &SendLimiter,
        limits: &SendLimits,
        client: (Ipv4Addr, &'static str),
        from: Instant,
        ms: u64,
    ) -> usize {
        let sends = (0..ms).filter(|ms| {
            let now = from + Duration::from_millis(*ms);
            limiter.admit(&send(client, 1), limits, now, || 0.5).is_ok()
        });
        sends.count()
    }

    #[test]
    fn node_admits_its_share_of_limit_plus_one_second_burst() {
        let (limiter, begin) = (SendLimiter::default(), Instant::now());
        let limits = SendLimits {
            messages: 100,
            ..SendLimits::default()
        };
        // Half of the queues are here: 50 a second, and 50 at once.
        let first = bucket(&limiter, &limits, ONE, begin, 2_000);
        assert!((148..=151).contains(&first), "{first}");
        let after = bucket(&limiter, &limits, OTHER, begin + Duration::from_secs(2), 1_000);
        assert!((49..=51).contains(&after), "{after}");
    }

    #[test]
    fn computing_the_share_does_not_block_other_senders() {
        let (limiter, now) = (SendLimiter::default(), Instant::now());
        let limits = SendLimits {
            messages: 1,
            ..SendLimits::default()
        };
        let within = || {
            assert!(limiter.admit(&send(OTHER, 1), &limits, now, || 1.0).is_ok());
            1.0
        };
        let both = limiter.admit(&send(ONE, 1), &limits, now, within);
        assert!(both.is_err(), "the other's send counts");
    }

    #[test]
    fn client_limit_applies_to_each_client_separately() {
        let (limiter, begin) = (SendLimiter::default(), Instant::now());
        let limits = SendLimits {
            client_bytes: 1_000,
            ..SendLimits::default()
        };
        let first = bucket(&limiter, &limits, ONE, begin, 500);
        assert!((74..=76).contains(&first), "{first}");
        assert_eq!(
            bucket(&limiter, &limits, OTHER, begin + Duration::from_millis(500), 50),
            50
        );
        let refused = limiter.admit(&send(ONE, 1), &limits, begin + Duration::from_millis(500), || 0.5);
        let (code, remark) = refused.unwrap_err().code_and_remark();
        assert_eq!(code, response::FLOW_CONTROL);
        assert_eq!(remark, "topic T takes at most 1000 bytes a second from a client");
    }

    #[test]
    fn batch_over_limit_is_admitted_and_charged_as_debt() {
        let (limiter, begin) = (SendLimiter::default(), Instant::now());
        let limits = SendLimits {
            messages: 10,
            ..SendLimits::default()
        };
        let admit = |messages, ms| {
            let now = begin + Duration::from_millis(ms);
            limiter.admit(&send(ONE, messages), &limits, now, || 1.0).is_ok()
        };
        assert!(admit(20, 0));
        let rest = SendUsage {
            is_continuation: true,
            ..send(ONE, 10)
        };
        assert!(
            limiter.admit(&rest, &limits, begin, || 1.0).is_ok(),
            "the rest of the batch"
        );
        assert!(!admit(1, 1_900));
        assert!(admit(1, 2_100));
    }
}
