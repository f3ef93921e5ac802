//! Samples this node's main metrics periodically for the metrics history.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::history::{MINUTE_MS, RECENT_BUCKET_MS};
use flotilla_cluster_view::{Broker, sampling};
use flotilla_leader_requests::leader::light;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};

/// Delay after the bucket boundary, so that a sample is certain to fall after it.
const AFTER_MS: i64 = 50;

/// Samples the counters at the end of every bucket, and the consumer lag once a minute. Holds the minute of the last round.
#[derive(Default)]
pub struct Sampling(Option<i64>);

impl Task<Broker> for Sampling {
    const SCHEDULE: Schedule =
        Schedule::every(Duration::from_millis(RECENT_BUCKET_MS as u64), "history").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        sampling::sample_node(broker);
        let minute = broker.clock.now_ms().div_euclid(MINUTE_MS);
        // Lag is not sampled at startup: a node that leads nothing yet would report zero lag.
        if self.0.replace(minute).is_some_and(|before| before != minute) {
            sampling::sample_lags(broker, &light::lag::of_led(broker).await).await;
        }
        let left = RECENT_BUCKET_MS - broker.clock.now_ms().rem_euclid(RECENT_BUCKET_MS) + AFTER_MS;
        Ok(Next::After(Duration::from_millis(left.unsigned_abs())))
    }
}
