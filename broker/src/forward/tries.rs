//! What is known of a request that is not done yet, and what the outcome of a try says about the next one.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_raft_store::leadership::Leadership;
use tokio::time::Instant;

use super::Repeat;
use crate::clients::lanes::Ticket;
use crate::cluster::pursuit::{Again, Pursuit};
use crate::cluster::{Broker, Owned};
use crate::error::Failure;
use crate::state::ForwardMark;

/// What may be done only once is not begun so shortly before its deadline: without an answer nobody would know whether
/// it is done.
const ANSWERED_WITHIN: Duration = Duration::from_millis(150);

#[derive(Debug)]
pub(super) struct Tries {
    pub(super) repeat: Repeat,
    /// Its place among the sends of its connection.
    pub(super) ticket: Option<Ticket>,
    pub(super) patience: Duration,
    pub(super) deadline: Instant,
    pub(super) pursuit: Pursuit,
    /// How it is numbered, and for which Raft group.
    pub(super) number: Option<(u16, ForwardMark)>,
    /// Set by the first try with an unknown outcome. After that, only a success is conclusive.
    uncertain: Option<(u16, Failure)>,
    /// Why it is not done yet, and when to go on.
    pub(super) refused: Option<Box<(Failure, Again)>>,
}

impl Tries {
    pub(super) fn new(repeat: Repeat, ticket: Option<Ticket>, patience: Duration) -> Self {
        Self::begun(Instant::now(), repeat, ticket, patience)
    }

    pub(super) fn begun(begun: Instant, repeat: Repeat, ticket: Option<Ticket>, patience: Duration) -> Self {
        let deadline = begun + patience;
        let last_try = match repeat {
            Repeat::Harmless => deadline,
            Repeat::Harmful | Repeat::Recognised => begun + patience.saturating_sub(ANSWERED_WITHIN),
        };
        Self {
            repeat,
            ticket,
            patience,
            deadline,
            pursuit: Pursuit::until(last_try),
            number: None,
            uncertain: None,
            refused: None,
        }
    }

    /// The Raft group that may have done it: only that one would know it again.
    pub(super) fn asked_before(&self) -> Option<u16> {
        self.uncertain.as_ref().map(|(before, _)| *before)
    }

    /// The number by which the Raft group will know it again; the same as before, if it was asked before.
    pub(super) fn mark(&mut self, broker: &Broker, raft_group: u16) -> Option<ForwardMark> {
        let mark = (self.repeat == Repeat::Recognised).then(|| match self.number {
            Some((before, mark)) if before == raft_group => mark,
            _ => self.number.insert((raft_group, broker.sequences.next(raft_group))).1,
        })?;
        Some(ForwardMark {
            repeated: self.uncertain.is_some(),
            ..mark
        })
    }

    /// What the client is told; `None` if it is to be tried again.
    pub(super) fn learn(
        &mut self,
        broker: &Arc<Broker>,
        owned: Owned<'_>,
        (group, seen): (u16, &Leadership),
        outcome: Result<RemotingCommand, Failure>,
    ) -> Option<Result<RemotingCommand, Failure>> {
        match (outcome, &self.uncertain) {
            (Ok(answer), Some((_, failure))) if answer.code != response::SUCCESS => Some(Err(failure.clone())),
            (Ok(answer), _) => {
                if self.repeat == Repeat::Recognised && answer.code == response::SUCCESS {
                    if broker.directory.owner_is_hearsay(owned) {
                        broker.directory.took_a_message(owned, group);
                    }
                    if let Some(ticket) = self.ticket.take() {
                        ticket.stored();
                    }
                }
                Some(Ok(answer))
            }
            (Err(failure), _) => self.failed(broker, owned, (group, seen), failure).map(Err),
        }
    }

    /// [`Tries::learn`] of a try that failed.
    pub(super) fn failed(
        &mut self,
        broker: &Arc<Broker>,
        owned: Owned<'_>,
        (group, seen): (u16, &Leadership),
        failure: Failure,
    ) -> Option<Failure> {
        let numbered = self.number.is_some();
        match failure {
            // Whatever was sent to the group before, it would know: nothing of it is stored.
            Failure::Moved(_) => self.uncertain = None,
            Failure::Unknown(_) if self.repeat == Repeat::Recognised && numbered && self.uncertain.is_none() => {
                self.uncertain = Some((group, failure.clone()));
            }
            _ => {}
        }
        let harmless = self.repeat == Repeat::Harmless || numbered;
        let told = self.uncertain.as_ref().map_or(&failure, |(_, failure)| failure).clone();
        match self.pursuit.learn(broker, owned, (group, seen), &failure, harmless) {
            Some(again) => self.refused = Some(Box::new((told, again))),
            None => return Some(told),
        }
        if let Some(ticket) = &mut self.ticket {
            ticket.again(self.uncertain.is_none());
        }
        broker.metrics.forward_retries.inc();
        None
    }
}
