//! Measures how late this node's tasks start while consumers are behind, and sets how far its Raft groups slow down bulk
//! sends. [`flotilla_connected_clients::send_throttle`] decides.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_connected_clients::send_throttle::{Observed, next_interval};
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use tokio::time::{Instant, sleep};

/// A round sleeps this often and this long. It oversleeps by the time that any request waits for a worker.
const PROBES: u32 = 10;
const PROBE: Duration = Duration::from_millis(9);
/// Tokio rounds a deadline up to the next millisecond, and then the time to wait for it.
const TIMER_ROUNDING: Duration = Duration::from_millis(1);

#[derive(Default)]
pub struct SendThrottle {
    interval: Duration,
}

impl Task<Broker> for SendThrottle {
    const SCHEDULE: Schedule = Schedule::every(Duration::from_millis(1), "send-throttle").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let (readers, metrics) = (&broker.clients.lagging_readers, &broker.metrics);
        if self.interval.is_zero() && readers.is_empty() {
            return Ok(Next::WHEN_WOKEN);
        }
        let (begun, stored, delivered) = (Instant::now(), metrics.messages_in.get(), metrics.messages_out.get());
        for _ in 0..PROBES {
            sleep(PROBE).await;
        }
        let delay = (begun.elapsed() / PROBES).saturating_sub(PROBE + TIMER_ROUNDING);
        let observed = Observed {
            is_any_starved: readers.is_any_starved(delay, begun),
            stored: metrics.messages_in.get() - stored,
            delivered: metrics.messages_out.get() - delivered,
        };
        self.interval = next_interval(self.interval, observed);
        metrics.send_throttle_seconds.set(self.interval.as_secs_f64());
        for replica in broker.replicas.all() {
            replica.group.throttle_sends(self.interval);
        }
        Ok(Next::Interval)
    }

    async fn wake(&mut self, broker: &Broker) {
        broker.clients.lagging_readers.first_reader.notified().await;
    }
}
