//! Samples this node's counters for its history.

use std::time::{Duration, Instant};

use tokio::task::yield_now;

use super::history::{LagSnapshot, NodeSample};
use super::{Broker, lags};

/// How long the scan of consumer groups runs before it yields to requests.
const YIELD_INTERVAL: Duration = Duration::from_micros(500);

/// Adds the traffic since the last sample, the leader count and the disk usage to the history.
pub fn sample_node(broker: &Broker) {
    let disk = rustix::fs::statvfs(&broker.settings.data).ok().map(|disk| {
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        (bytes(disk.f_blocks.saturating_sub(disk.f_bavail)), bytes(disk.f_blocks))
    });
    let sample = NodeSample {
        traffic: broker.clients.traffic.take_delta(),
        leads: broker.replicas.leading().len() as u64,
        disk,
    };
    broker.history.add(sample, broker.clock.now_ms());
}

/// Adds the lag of each consumer group in the queues that this node leads.
pub async fn sample_lags(broker: &Broker, light: &lags::LightLags) {
    let names: Vec<String> = broker
        .metadata
        .read(|metadata| metadata.subscription_groups.keys().cloned().collect());
    let (begun_ms, led) = (broker.clock.now_ms(), broker.replicas.leading());
    let (mut found, mut last_yield) = (LagSnapshot::default(), Instant::now());
    for name in &names {
        found.add(name, &lags::of_led(broker, &led, name, light));
        if last_yield.elapsed() >= YIELD_INTERVAL {
            yield_now().await;
            last_yield = Instant::now();
        }
    }
    broker.history.set_lags(found, begun_ms);
}
