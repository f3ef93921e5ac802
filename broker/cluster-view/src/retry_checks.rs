//! Limits how often receives check a consumer group's retry topic at its leader without finding a message.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::pulled_queues::name_hash;

/// The longest pause between two checks.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Further pairs of consumer group and topic are not paused.
const PAUSED_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub struct RetryChecks(Mutex<Paused>);

#[derive(Debug, Default)]
struct Paused {
    /// All pauses end together, so that no task has to remove them.
    until: Option<Instant>,
    names: BTreeSet<(u64, u64)>,
}

impl RetryChecks {
    pub fn pause(&self, consumer_group: &str, topic: &str, now: Instant) {
        let mut paused = self.0.lock();
        if paused.until <= Some(now) {
            paused.until = Some(now + CHECK_INTERVAL);
            paused.names.clear();
        }
        if paused.names.len() < PAUSED_MAX {
            paused.names.insert((name_hash(consumer_group), name_hash(topic)));
        }
    }

    pub fn is_paused(&self, consumer_group: &str, topic: &str, now: Instant) -> bool {
        let paused = self.0.lock();
        Some(now) < paused.until && paused.names.contains(&(name_hash(consumer_group), name_hash(topic)))
    }
}
