//! Decides whether and when a request to the leader of a Raft group is retried.
//!
//! * *Moved*: the caller records where the queue went, and retries immediately if that is another Raft group. If the
//!   presumed owner denies having the queue, either it or the caller is about to catch up, so the caller backs off.
//! * *Definitely not executed*: retried after a backoff, or as soon as another leader is known.
//! * *Outcome unknown*: likewise, if the request is idempotent or will be deduplicated.
//!
//! Retries end at the deadline, or early if the Raft group has had no leader for a long time.

use std::io;
use std::time::Duration;

use flotilla_errors::Failure;
use flotilla_raft_store::leadership::Leadership;
use flotilla_transport::peer;
use tokio::time::{Instant, timeout};

use super::{Broker, RoutingKey};

/// How long a request is held while there is no leader: the clients' 3 s timeout less a margin.
pub const FORWARD_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long a request is retried if its Raft group has had no leader for a long time.
const FAIL_FAST_TIMEOUT: Duration = Duration::from_millis(300);
/// Initial and maximum backoff between attempts.
pub const BACKOFF_MIN: Duration = Duration::from_millis(5);
pub const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The retry state of one request.
#[derive(Debug)]
pub struct LeaderRetry {
    /// From this time on, the request fails if its Raft group has had no leader for long. `None` disables this.
    fail_fast_from: Option<Instant>,
    deadline: Instant,
    backoff: Duration,
}

/// When to make the next attempt.
#[derive(Debug)]
pub enum NextAttempt {
    /// The new owner is known.
    Immediately,
    /// When this Raft group's leadership changes, or after the backoff.
    AfterBackoff(u16, Leadership),
}

/// The Raft group that an attempt was sent to, with its leadership as observed at that time.
#[derive(Clone, Copy)]
pub struct AttemptTarget<'a> {
    pub group: u16,
    pub leadership: &'a Leadership,
}

/// The error of an attempt.
pub trait CallError: From<Failure> + Send {
    /// Returns the failure that is retried under the same conditions.
    fn as_failure(&self) -> Failure;
}

impl CallError for Failure {
    fn as_failure(&self) -> Failure {
        self.clone()
    }
}

/// Classifies an RPC error: not sent, or outcome unknown.
pub fn classify_rpc_error(node: &str, error: &io::Error) -> Failure {
    match peer::surely_not_sent(error) {
        true => Failure::NotLeader { leader: None },
        false => Failure::Unknown(format!("RPC to {node} failed: {error}")),
    }
}

impl LeaderRetry {
    /// Creates the state for retries until `deadline`.
    pub fn until(deadline: Instant) -> Self {
        Self {
            fail_fast_from: Some(Instant::now() + FAIL_FAST_TIMEOUT),
            deadline,
            backoff: BACKOFF_MIN,
        }
    }

    /// Retries until the deadline even if there has been no leader for long. For callers that have no alternative.
    pub fn without_fail_fast(self) -> Self {
        Self {
            fail_fast_from: None,
            ..self
        }
    }

    /// Returns the time after which no attempt starts.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns when to retry after a request to the owner `group` failed, or `None` to give up. `idempotent` means that
    /// the request may be executed twice or will be deduplicated.
    pub fn after_failure(
        &self,
        broker: &Broker,
        key: RoutingKey<'_>,
        AttemptTarget { group, leadership }: AttemptTarget<'_>,
        failure: &Failure,
        idempotent: bool,
    ) -> Option<NextAttempt> {
        let may_retry = match (failure, key) {
            // A caller that addressed this specific Raft group must follow the move itself.
            (Failure::Moved(_), RoutingKey::Group(_)) => false,
            (Failure::Unknown(_), _) => idempotent,
            _ => failure.is_safe_to_retry(),
        };
        if !may_retry || Instant::now() >= self.deadline {
            return None;
        }
        if let Failure::Moved(segment) = failure {
            broker.directory.record_move(key, *segment);
            if broker.directory.owner(key) != Some(group) {
                return Some(NextAttempt::Immediately);
            }
        }
        self.after_backoff(broker, group, leadership)
    }

    /// Returns when to retry after the leader `seen` definitely did not execute the request, or `None` to give up.
    fn after_backoff(&self, broker: &Broker, raft_group: u16, leadership: &Leadership) -> Option<NextAttempt> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let fails_fast = |from| broker.leaderships.has_no_leader_for_long(raft_group) && Instant::now() > from;
        let over = left <= self.backoff || self.fail_fast_from.is_some_and(fails_fast);
        (!over).then(|| NextAttempt::AfterBackoff(raft_group, leadership.clone()))
    }

    /// Waits until the next attempt is due.
    pub async fn wait(&mut self, broker: &Broker, next: NextAttempt) {
        let NextAttempt::AfterBackoff(group, seen) = next else {
            return;
        };
        let _ = timeout(self.backoff, broker.leaderships.changed(group, &seen)).await;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }

    /// Runs the idempotent `attempt` until it succeeds or retries end. Sends have their own loop, because they must
    /// stay in order (`flotilla_leader_requests::forward`).
    pub fn run<T, F: Future<Output = Result<T, Failure>>>(
        self,
        broker: &Broker,
        key: RoutingKey<'_>,
        attempt: impl FnMut(u16, Leadership) -> F,
    ) -> impl Future<Output = Result<T, Failure>> {
        self.run_call(broker, key, true, attempt)
    }

    /// Like [`Self::run`], for any error type, and for an `attempt` that may not be idempotent.
    pub(super) async fn run_call<T, E: CallError, F: Future<Output = Result<T, E>>>(
        mut self,
        broker: &Broker,
        key: RoutingKey<'_>,
        idempotent: bool,
        mut attempt: impl FnMut(u16, Leadership) -> F,
    ) -> Result<T, E> {
        loop {
            let group = broker.directory.owner(key).ok_or(Failure::NotLeader { leader: None })?;
            let leadership = &broker.leaderships.of(group);
            let error = match attempt(group, leadership.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            // An operator's write has a long timeout, and its Raft group may have been removed meanwhile.
            if !idempotent && broker.metadata.read(|metadata| !metadata.groups.contains_key(&group)) {
                return Err(error);
            }
            let target = AttemptTarget { group, leadership };
            match self.after_failure(broker, key, target, &error.as_failure(), idempotent) {
                Some(next) => self.wait(broker, next).await,
                None => return Err(error),
            }
        }
    }
}
