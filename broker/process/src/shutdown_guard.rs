//! Delays shutdown while a Raft group needs this process for its quorum.
//!
//! Kubernetes replaces pods regardless of pods that are already down, so an upgrade, a drain or a scale-in could stop
//! the second of three. Such a process keeps serving, logs the reason, and stops as soon as it is no longer needed or
//! its timeout expires. Processes that are signalled at the same time stop one after another, in name order. If all
//! processes are signalled, none waits.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// The delay before the first check. By then the peers know that this process is stopping, and it knows which peers are
/// down.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(3);
/// The interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between log messages.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The status of another voter of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterStatus {
    /// It is caught up and keeps running at least as long as this process.
    Staying,
    /// It still responds, but stops before this process.
    Stopping,
    /// It does not respond, or it lags.
    Unavailable,
}

/// Returns whether a Raft group with these other voters has a quorum with this process and none without it. Always
/// false for two voters, where waiting would never end.
pub fn is_needed(others: &[VoterStatus]) -> bool {
    let quorum = others.len().div_ceil(2) + 1;
    let stay = others.iter().filter(|other| **other == VoterStatus::Staying).count();
    let away = others
        .iter()
        .filter(|other| **other == VoterStatus::Unavailable)
        .count();
    others.len() > 1 && others.len() + 1 - away >= quorum && stay < quorum
}

/// Waits until `needed` returns no reason to keep running, `max_wait` elapses, or `force` completes.
pub async fn wait(
    max_wait: Duration,
    force: &mut (impl Future<Output = ()> + Unpin),
    needed: impl AsyncFn() -> Option<String>,
) {
    if max_wait.is_zero() {
        return;
    }
    let started = Instant::now();
    let mut last_logged: Option<Instant> = None;
    let waiting = async {
        sleep(ANNOUNCE_DELAY).await;
        while let Some(reason) = needed().await {
            if started.elapsed() >= max_wait {
                warn!(reason, "shutdown wait timed out; stopping anyway");
                return;
            }
            if last_logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                last_logged = Some(Instant::now());
                let left = max_wait.saturating_sub(started.elapsed()).as_secs();
                warn!(
                    reason,
                    left_seconds = left,
                    "delaying shutdown because this process is still needed"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = waiting => {}
        () = force => info!("received a second shutdown signal; stopping immediately"),
    }
}

#[cfg(test)]
mod tests {
    use super::VoterStatus::{Staying, Stopping, Unavailable};
    use super::*;

    #[test]
    fn voter_is_needed_if_stopping_it_would_lose_quorum() {
        const CASES: &[(&[VoterStatus], bool)] = &[
            (&[], false),
            (&[Staying], false),
            (&[Staying, Staying], false),
            (&[Staying, Unavailable], true),
            (&[Staying, Stopping], true),
            (&[Stopping, Stopping], true),
            // Without a majority nothing is lost any more.
            (&[Unavailable, Unavailable], false),
            (&[Staying, Staying, Unavailable], true),
            (&[Staying, Staying, Staying], false),
            (&[Staying, Staying, Staying, Unavailable], false),
            (&[Staying, Staying, Unavailable, Unavailable], true),
            (&[Staying, Staying, Stopping, Unavailable], true),
            (&[Staying, Unavailable, Unavailable, Unavailable], false),
        ];
        for (others, needed) in CASES {
            assert_eq!(is_needed(others), *needed, "{others:?}");
        }
    }
}
