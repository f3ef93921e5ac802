//! Remembers why the settings of gRPC clients were refused, for their next route queries
//! (`broker/protocol-servers/src/grpc/refusals.rs`).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long after a client's first refusal the reason is reported. A running client that lost a permission is refused every
/// second, and still needs routes.
const REPORTED_FOR: Duration = Duration::from_secs(30);
const CLIENTS_MAX: usize = 1_024;

#[derive(Debug)]
struct RefusedClient {
    client: u64,
    since: Instant,
    code: i32,
    reason: String,
}

/// The most recently refused clients, by a hash of their user and client id.
#[derive(Debug, Default)]
pub struct RefusedSettings(Mutex<VecDeque<RefusedClient>>);

impl RefusedSettings {
    /// Records a gRPC status code and its reason, unless the client was refused before.
    pub fn record(&self, client: u64, code: i32, reason: &str, now: Instant) {
        let mut refused = self.0.lock();
        if refused.iter().all(|known| known.client != client) {
            refused.truncate(CLIENTS_MAX - 1);
            refused.push_front(RefusedClient {
                client,
                since: now,
                code,
                reason: reason.to_owned(),
            });
        }
    }

    /// Returns the code and reason of a client's recent first refusal.
    pub fn recent(&self, client: u64, now: Instant) -> Option<(i32, String)> {
        let refused = self.0.lock();
        let mut recent = refused.iter().take_while(|known| now < known.since + REPORTED_FOR);
        let known = recent.find(|known| known.client == client)?;
        Some((known.code, known.reason.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_refusals_do_not_extend_the_report() {
        let (refused, start) = (RefusedSettings::default(), Instant::now());
        refused.record(1, 40_100, "no permission", start);
        assert_eq!(refused.recent(1, start), Some((40_100, "no permission".to_owned())));
        assert_eq!(refused.recent(2, start), None);
        refused.record(1, 40_100, "no permission", start + REPORTED_FOR);
        assert_eq!(refused.recent(1, start + REPORTED_FOR), None);
    }

    #[test]
    fn the_oldest_client_is_evicted() {
        let (refused, now) = (RefusedSettings::default(), Instant::now());
        for client in 0..=CLIENTS_MAX as u64 {
            refused.record(client, 1, "", now);
        }
        assert!(refused.recent(0, now).is_none() && refused.recent(1, now).is_some());
    }
}
