//! Tracks the attempts of a forwarded request and decides from each outcome whether to retry.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::leader_retry::{AttemptTarget, LeaderRetry, NextAttempt};
use flotilla_cluster_view::{Broker, RoutingKey};
use flotilla_connected_clients::lanes::LaneTicket;
use flotilla_errors::Failure;
use flotilla_state::ForwardMark;
use tokio::time::Instant;

use super::Idempotency;

/// No attempt of a non-idempotent request or a send starts this close to the deadline, because a missing response would
/// leave its outcome unknown.
const DEADLINE_MARGIN: Duration = Duration::from_millis(150);

#[derive(Debug)]
pub(crate) struct Attempts {
    pub(crate) idempotency: Idempotency,
    /// Orders the send among the sends of its connection.
    pub(crate) ticket: Option<LaneTicket>,
    pub(crate) timeout: Duration,
    pub(crate) deadline: Instant,
    pub(crate) retry_loop: LeaderRetry,
    /// The Raft group and the sequence number assigned for it.
    pub(crate) sequence: Option<(u16, ForwardMark)>,
    /// Set by the first attempt with an unknown outcome. After that, only a success is conclusive.
    uncertain: Option<(u16, Failure)>,
    /// The failure to report if no retry succeeds, and when to retry.
    pub(crate) pending_retry: Option<Box<(Failure, NextAttempt)>>,
}

impl Attempts {
    pub(crate) fn new(idempotency: Idempotency, ticket: Option<LaneTicket>, timeout: Duration) -> Self {
        Self::started_at(Instant::now(), idempotency, ticket, timeout)
    }

    pub(crate) fn started_at(
        started_at: Instant,
        idempotency: Idempotency,
        ticket: Option<LaneTicket>,
        timeout: Duration,
    ) -> Self {
        let deadline = started_at + timeout;
        let last_try = match idempotency {
            Idempotency::Idempotent => deadline,
            Idempotency::NonIdempotent | Idempotency::Deduplicated => {
                started_at + timeout.saturating_sub(DEADLINE_MARGIN)
            }
        };
        Self {
            idempotency,
            ticket,
            timeout,
            deadline,
            retry_loop: LeaderRetry::until(last_try),
            sequence: None,
            uncertain: None,
            pending_retry: None,
        }
    }

    /// Returns the Raft group that may have applied the request. Only that group can deduplicate a retry.
    pub(crate) fn uncertain_group(&self) -> Option<u16> {
        self.uncertain.as_ref().map(|(before, _)| *before)
    }

    /// Returns the sequence number by which the Raft group deduplicates the send. Retries to the same group reuse it.
    pub(crate) fn mark(&mut self, broker: &Broker, raft_group: u16) -> Option<ForwardMark> {
        let mark = (self.idempotency == Idempotency::Deduplicated).then(|| match self.sequence {
            Some((before, mark)) if before == raft_group => mark,
            _ => self.sequence.insert((raft_group, broker.sequences.next(raft_group))).1,
        })?;
        Some(ForwardMark {
            repeated: self.uncertain.is_some(),
            ..mark
        })
    }

    /// Records the outcome of an attempt. Returns the result for the client, or `None` if the request should be
    /// retried.
    pub(crate) fn record_outcome<T>(
        &mut self,
        broker: &Arc<Broker>,
        key: RoutingKey<'_>,
        target: AttemptTarget<'_>,
        outcome: Result<T, Failure>,
    ) -> Option<Result<T, Failure>> {
        match outcome {
            Ok(response) => {
                if self.idempotency == Idempotency::Deduplicated {
                    if broker.directory.is_owner_unconfirmed(key) {
                        broker.directory.confirm_owner(key, target.group);
                    }
                    if let Some(ticket) = self.ticket.take() {
                        ticket.mark_stored();
                    }
                }
                Some(Ok(response))
            }
            Err(failure) => self.record_failure(broker, key, target, failure).map(Err),
        }
    }

    /// [`Attempts::record_outcome`] for a failed attempt.
    pub(crate) fn record_failure(
        &mut self,
        broker: &Arc<Broker>,
        key: RoutingKey<'_>,
        target: AttemptTarget<'_>,
        failure: Failure,
    ) -> Option<Failure> {
        let numbered = self.sequence.is_some();
        match failure {
            // The Raft group would have recognized an earlier attempt, so none was stored.
            Failure::Moved(_) => self.uncertain = None,
            Failure::Unknown(_)
                if self.idempotency == Idempotency::Deduplicated && numbered && self.uncertain.is_none() =>
            {
                self.uncertain = Some((target.group, failure.clone()));
            }
            _ => {}
        }
        let is_idempotent = self.idempotency == Idempotency::Idempotent || numbered;
        let reported = self.uncertain.as_ref().map_or(&failure, |(_, failure)| failure).clone();
        match self
            .retry_loop
            .after_failure(broker, key, target, &failure, is_idempotent)
        {
            Some(again) => self.pending_retry = Some(Box::new((reported, again))),
            None => return Some(reported),
        }
        if let Some(ticket) = &mut self.ticket {
            ticket.requeue(self.uncertain.is_none());
        }
        broker.metrics.forward_retries.inc();
        None
    }
}
