//! Samples this node's main metrics periodically for the metrics history.

use std::sync::Arc;
use std::time::Duration;

use flotilla_base::process::tasks::stopped;
use flotilla_cluster::context::history::{MINUTE_MS, RECENT_BUCKET_MS};
use flotilla_cluster::context::{Broker, sampling};
use tokio::sync::watch;
use tokio::time::sleep;

/// Delay after the bucket boundary, so that a sample is certain to fall after it.
const AFTER_MS: i64 = 50;

/// Samples the counters at the end of every bucket, and the consumer lag once a minute, until `stop`.
pub async fn run(broker: Arc<Broker>, mut stop: watch::Receiver<bool>) {
    sampling::sample_node(&broker);
    // Lag is not sampled at startup: a node that leads nothing yet would report zero lag.
    let mut lag_minute = broker.clock.now_ms().div_euclid(MINUTE_MS);
    loop {
        let left = RECENT_BUCKET_MS - broker.clock.now_ms().rem_euclid(RECENT_BUCKET_MS) + AFTER_MS;
        tokio::select! {
            () = sleep(Duration::from_millis(left.unsigned_abs())) => {}
            () = stopped(&mut stop) => return,
        }
        sampling::sample_node(&broker);
        let minute = broker.clock.now_ms().div_euclid(MINUTE_MS);
        if minute != lag_minute {
            lag_minute = minute;
            sampling::sample_lags(&broker).await;
        }
    }
}
