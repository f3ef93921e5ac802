//! Makes pulls and pops wait for the delivery limit of their consumer group (`delivery_credit.rs` of `connected-clients`).
//!
//! All nodes rank the live nodes by a hash, and the first that responds keeps the group's schedule. Nothing is replicated:
//! after a failover the next node starts a new schedule, which costs one burst. Nodes that cannot reach each other use
//! different schedules, so each side of a partition delivers up to the limit.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flotilla_connected_clients::delivery_credit::{Demand, Grant, Reservation, Step};
use flotilla_connected_clients::send_throttle::BEHIND_MESSAGES;
use flotilla_controller::features::Feature;
use flotilla_controller::subscription_group::DeliveryLimits;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until, timeout_at};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::calls::{self, PeerCall};
use super::fields::{put_duration, take_duration};
use super::{Broker, Origin};

/// How long a request waits before it has to queue again, in milliseconds. Two such waits end before a forwarded pull
/// times out.
/// It is random, because with equal timeouts the same requests would be last in every round.
const WAIT_MS: Range<u64> = 500..1_000;
/// Even a request that must not wait gets the time for one reservation.
const WAIT_MIN: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_millis(300);

/// Returns the limits of a consumer group.
pub fn of_group(broker: &Broker, consumer_group: &str) -> DeliveryLimits {
    let config = broker.directory.subscription_group(consumer_group);
    config.map(|config| config.limits()).unwrap_or_default()
}

/// Returns whether a consumer that has `rest` messages of a queue left is behind, and not because of its group's limit.
pub fn is_behind(broker: &Broker, consumer_group: &str, rest: i64) -> bool {
    rest >= BEHIND_MESSAGES && !of_group(broker, consumer_group).is_limited()
}

/// Fails if there are limits and some nodes may not enforce them.
pub fn check_allowed(broker: &Broker, limits: DeliveryLimits) -> Result<(), String> {
    if limits.is_limited() {
        broker.directory.require(Feature::DeliveryLimits, "delivery limits")?;
    }
    Ok(())
}

/// Waits until some of `wanted` messages may be delivered, but not beyond `until`. The grant is for no message if the wait
/// times out.
pub async fn acquire(
    broker: &Arc<Broker>,
    consumer_group: &str,
    wanted: usize,
    until: Option<Instant>,
    origin: Option<&Origin>,
) -> Grant {
    let limits = of_group(broker, consumer_group);
    if !limits.is_limited() {
        return Grant::free(wanted);
    }
    // A waiting request must not hold up the other consumer groups on its connection.
    let connection = origin.and_then(|origin| origin.connection.as_ref());
    let _counted = connection.map(|connection| connection.parked());
    let now = Instant::now();
    let longest = now + Duration::from_millis(rand::random_range(WAIT_MS));
    let deadline = until.map_or(longest, |until| until.clamp(now + WAIT_MIN, longest));
    let granted = timeout_at(deadline, wait_for_credit(broker, consumer_group, limits, wanted)).await;
    let waited = now.elapsed().as_secs_f64();
    broker.metrics.delivery_wait_seconds.observe(waited);
    granted.unwrap_or_else(|_| Grant::free(0))
}

fn wait_for_credit<'a>(
    broker: &'a Arc<Broker>,
    consumer_group: &'a str,
    limits: DeliveryLimits,
    wanted: usize,
) -> BoxFuture<'a, Grant> {
    Box::pin(async move {
        let limiter = &broker.clients.delivery_limiter;
        let account = limiter.account(consumer_group, limits, Instant::now());
        let mut turn = account.turn.clone().lock_owned().await;
        loop {
            match account.next_step(wanted, Instant::now()) {
                Step::Granted(grant) => return grant,
                Step::WaitUntil(usable_at) => sleep_until(usable_at).await,
                Step::Reserve(demand) => {
                    // Other limits get a new schedule, so that raising a limit takes effect at once.
                    let name = format!("{consumer_group} {}", limits.messages);
                    let schedule = xxh3_64_with_seed(name.as_bytes(), limits.bytes);
                    let (broker, account) = (broker.clone(), account.clone());
                    // In a task, so that a request which times out leaves its reservation to the next one.
                    let deposited = tokio::spawn(async move {
                        let reservation = reserve(&broker, schedule, demand).await;
                        account.deposit(reservation, Instant::now());
                        turn
                    });
                    match deposited.await {
                        Ok(held) => turn = held,
                        Err(_) => return Grant::free(0),
                    }
                }
            }
        }
    })
}

/// Reserves time at the node that keeps the schedule.
async fn reserve(broker: &Broker, schedule: u64, demand: Demand) -> Reservation {
    let mut nodes = broker.peers.nodes();
    nodes.retain(|node| node.live && broker.directory.allows(Feature::DeliveryLimits));
    nodes.sort_by_key(|node| Reverse(xxh3_64_with_seed(node.name.as_bytes(), schedule)));
    let call = PeerCall::ReserveDelivery { schedule, demand };
    for node in nodes.iter().take_while(|node| !node.is_local) {
        let deadline = (Instant::now() + CALL_TIMEOUT).into_std();
        let response = calls::call_node(broker, &node.name, &call, deadline).await;
        if let Some(reservation) = response.ok().and_then(|response| decode(&response)) {
            return reservation;
        }
    }
    broker
        .clients
        .delivery_limiter
        .reserve(schedule, demand, Instant::now())
}

/// Responds to another node's reservation.
pub fn serve(broker: &Broker, schedule: u64, demand: Demand) -> Bytes {
    let reservation = broker
        .clients
        .delivery_limiter
        .reserve(schedule, demand, Instant::now());
    let mut response = BytesMut::new();
    put_duration(&mut response, reservation.length);
    put_duration(&mut response, reservation.wait);
    response.freeze()
}

fn decode(mut response: &[u8]) -> Option<Reservation> {
    let (length, wait) = (take_duration(&mut response)?, take_duration(&mut response)?);
    response.is_empty().then_some(Reservation { length, wait })
}
