//! Asking the leader of a Raft group until it answers: the one rule for what is asked again, and when.
//!
//! *Moved*: the asker notes where the queue went and tries again at once, if that is another Raft group than the one it
//! asked; if the Raft group that the asker still takes for the owner denies having the queue, one of the two is about to
//! catch up. *Surely not done*: again after a pause, or as soon as another leader is known. *Uncertain*: likewise, if it
//! may be done twice or will be recognised. All of it until the deadline, or until soon where there has been no leader for
//! long.

use std::time::Duration;

use flotilla_raft_store::leadership::Leadership;
use tokio::time::{Instant, timeout};

use super::{Broker, Owned};
use crate::error::Failure;

/// How long a request looks for a leader where there has been none for long.
const HOPELESS_MAX: Duration = Duration::from_millis(300);
/// First and longest pause before a request is tried again.
pub const PAUSE_MIN: Duration = Duration::from_millis(5);
pub const PAUSE_MAX: Duration = Duration::from_millis(100);

/// One request on its way to a node that can serve it.
#[derive(Debug)]
pub struct Pursuit {
    /// From then on it is given up where there has been no leader for long, if ever before its deadline.
    hopeless_from: Option<Instant>,
    deadline: Instant,
    pause: Duration,
}

/// When to try again.
#[derive(Debug)]
pub enum Again {
    /// It is known where.
    AtOnce,
    /// When something else is known of the leader of this Raft group, or after a pause.
    Later(u16, Leadership),
}

impl Pursuit {
    /// A pursuit that ends at `deadline`.
    pub fn until(deadline: Instant) -> Self {
        Self {
            hopeless_from: Some(Instant::now() + HOPELESS_MAX),
            deadline,
            pause: PAUSE_MIN,
        }
    }

    /// It goes on until its deadline, also where there has been no leader for long: nobody waits for it who could do
    /// something else.
    pub fn without_giving_up(self) -> Self {
        Self {
            hopeless_from: None,
            ..self
        }
    }

    /// No try begins after that.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// When to ask again after the owner `group` was asked in vain; `None` if not. `harmless`: it may be done twice, or
    /// will be recognised.
    pub fn learn(
        &self,
        broker: &Broker,
        owned: Owned<'_>,
        (group, seen): (u16, &Leadership),
        failure: &Failure,
        harmless: bool,
    ) -> Option<Again> {
        let may_repeat = match (failure, owned) {
            // A caller that asked for this very Raft group has to look elsewhere itself.
            (Failure::Moved(_), Owned::Group(_)) => false,
            (Failure::Unknown(_), _) => harmless,
            _ => failure.surely_not_done(),
        };
        if !may_repeat || Instant::now() >= self.deadline {
            return None;
        }
        if let Failure::Moved(segment) = failure {
            broker.directory.learn_moved(owned, *segment);
            if broker.directory.owner(owned) != Some(group) {
                return Some(Again::AtOnce);
            }
        }
        self.later(broker, group, seen)
    }

    /// When to ask again after the leader `seen` surely did nothing; `None` if not.
    pub fn later(&self, broker: &Broker, raft_group: u16, seen: &Leadership) -> Option<Again> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let is_hopeless = |from| broker.leaderships.has_no_leader_for_long(raft_group) && Instant::now() > from;
        let over = left <= self.pause || self.hopeless_from.is_some_and(is_hopeless);
        (!over).then(|| Again::Later(raft_group, seen.clone()))
    }

    /// Waits until then.
    pub async fn wait(&mut self, broker: &Broker, again: Again) {
        let Again::Later(group, seen) = again else { return };
        let _ = timeout(self.pause, broker.leaderships.changed(group, &seen)).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    /// Asks by `ask` for something that may be done twice, until there is an answer. Sends have a loop of their own, since
    /// they keep their order ([`crate::forward`]).
    pub async fn ask<T, F: Future<Output = Result<T, Failure>>>(
        mut self,
        broker: &Broker,
        owned: Owned<'_>,
        mut ask: impl FnMut(u16, Leadership) -> F,
    ) -> Result<T, Failure> {
        loop {
            let group = broker
                .directory
                .owner(owned)
                .ok_or(Failure::NotLeader { leader: None })?;
            let seen = broker.leaderships.of(group);
            let failure = match ask(group, seen.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            match self.learn(broker, owned, (group, &seen), &failure, true) {
                Some(again) => self.wait(broker, again).await,
                None => return Err(failure),
            }
        }
    }
}
