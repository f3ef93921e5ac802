//! Holds the proposals that wait for an entry, and decides which of them share the next one.
//!
//! Invariant: proposals reach the log in arrival order, except that a consumer's proposal may overtake sends. It concerns
//! only messages that are already applied, so the order does not change its effect.

use std::collections::VecDeque;
use std::time::Duration;

use super::pace::BatchSize;
use super::{Proposal, ProposalKind};
use crate::frames::{FRAMES_BYTES_MAX, FRAMES_MAX};

pub(super) struct Backlog<R> {
    consumers: Lane<R>,
    others: Lane<R>,
    /// The arrival numbers of those other proposals that must not be overtaken.
    barriers: VecDeque<u64>,
    arrivals: u64,
    /// The number of proposals that let no other work go first.
    urgent: usize,
}

/// Proposals with their arrival numbers and times.
struct Lane<R> {
    proposals: VecDeque<(u64, Duration, Proposal<R>)>,
    size: BatchSize,
}

impl<R> Default for Backlog<R> {
    fn default() -> Self {
        let lane = || Lane {
            proposals: VecDeque::new(),
            size: BatchSize::default(),
        };
        Self {
            consumers: lane(),
            others: lane(),
            barriers: VecDeque::new(),
            arrivals: 0,
            urgent: 0,
        }
    }
}

impl<R> Backlog<R> {
    pub fn is_empty(&self) -> bool {
        self.consumers.proposals.is_empty() && self.others.proposals.is_empty()
    }

    pub fn is_urgent(&self) -> bool {
        self.urgent > 0
    }

    /// Returns when the oldest send arrived, if sends fill an entry and nothing but more sends waits behind them.
    pub fn bulk_sends_since(&self) -> Option<Duration> {
        let (_, arrived_at, _) = self.others.proposals.front()?;
        (self.barriers.is_empty() && self.others.size.is_full()).then_some(*arrived_at)
    }

    /// Returns what waits: everything, or only the consumers' proposals. Returns `None` if that is nothing.
    pub fn pending(&self, only_consumers: bool) -> Option<BatchSize> {
        let (size, is_empty) = match only_consumers {
            true => (self.consumers.size, self.consumers.proposals.is_empty()),
            false => (self.consumers.size + self.others.size, self.is_empty()),
        };
        (!is_empty).then_some(size)
    }

    pub fn push(&mut self, proposal: Proposal<R>, now: Duration) {
        self.arrivals += 1;
        let is_barrier = match proposal.kind {
            ProposalKind::Consumer => false,
            // A send that may not fit behind consumers' proposals could be overtaken forever.
            ProposalKind::Sends => {
                let with = proposal.size + BatchSize::FULL;
                with.frames > FRAMES_MAX || with.bytes > FRAMES_BYTES_MAX
            }
            _ => true,
        };
        if is_barrier {
            self.barriers.push_back(self.arrivals);
        }
        self.urgent += usize::from(proposal.kind.is_urgent());
        let lane = match proposal.kind {
            ProposalKind::Consumer => &mut self.consumers,
            _ => &mut self.others,
        };
        lane.size = lane.size + proposal.size;
        lane.proposals.push_back((self.arrivals, now, proposal));
    }

    /// Takes the proposals of the next entry.
    pub fn take(&mut self, only_consumers: bool) -> Vec<Proposal<R>> {
        let (mut taken, mut size) = (Vec::new(), BatchSize::default());
        // The first send joins consumers' proposals even if it is large.
        let mut bytes_max = FRAMES_BYTES_MAX;
        while !size.is_full() {
            let barrier = self.barriers.front().copied().unwrap_or(u64::MAX);
            let lane = match self.consumers.proposals.front() {
                Some((arrival, ..)) if *arrival < barrier => &mut self.consumers,
                _ if only_consumers => break,
                _ => &mut self.others,
            };
            let joins = |(.., next): &mut (u64, Duration, Proposal<R>)| {
                let with = size + next.size;
                let fits = with.frames <= FRAMES_MAX && with.bytes <= bytes_max;
                taken.is_empty() || fits && next.kind != ProposalKind::First
            };
            let Some((arrival, _, proposal)) = lane.proposals.pop_front_if(joins) else {
                break;
            };
            (lane.size, size) = (lane.size - proposal.size, size + proposal.size);
            self.barriers.pop_front_if(|barrier| *barrier == arrival);
            self.urgent -= usize::from(proposal.kind.is_urgent());
            if proposal.kind != ProposalKind::Consumer {
                bytes_max = BatchSize::FULL.bytes;
            }
            taken.push(proposal);
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::{Semaphore, oneshot};

    use super::ProposalKind::{Consumer, First, Other, Sends};
    use super::*;

    const FULL: usize = BatchSize::FULL.frames;

    /// Queues proposals of the given kinds and frames. Proposal `n`, from 0, has `n` bytes and arrives at `n` ms.
    fn backlog(proposals: &[(ProposalKind, usize)]) -> Backlog<()> {
        let mut backlog = Backlog::default();
        for (bytes, &(kind, frames)) in proposals.iter().enumerate() {
            let proposal = Proposal {
                kind,
                size: BatchSize { frames, bytes },
                frames: Vec::new(),
                reply: oneshot::channel().0,
                _permit: Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap(),
            };
            backlog.push(proposal, Duration::from_millis(bytes as u64));
        }
        backlog
    }

    fn take(backlog: &mut Backlog<()>, only_consumers: bool) -> Vec<usize> {
        backlog
            .take(only_consumers)
            .iter()
            .map(|proposal| proposal.size.bytes)
            .collect()
    }

    fn entries(proposals: &[(ProposalKind, usize)]) -> Vec<Vec<usize>> {
        let mut backlog = backlog(proposals);
        std::iter::from_fn(|| (!backlog.is_empty()).then(|| take(&mut backlog, false))).collect()
    }

    #[test]
    fn a_consumer_overtakes_sends_and_nothing_else() {
        let sends = (Sends, FULL);
        assert_eq!(entries(&[sends, sends, (Consumer, 1)]), [vec![2, 0], vec![1]]);
        assert_eq!(
            entries(&[sends, (Other, 1), sends, (Consumer, 1), (Consumer, 1)]),
            [vec![0], vec![1, 3, 4, 2]]
        );
    }

    #[test]
    fn a_first_proposal_starts_an_entry_and_is_urgent_until_then() {
        let mut backlog = backlog(&[(Consumer, 1), (First, 1), (Sends, 1)]);
        assert_eq!((take(&mut backlog, false), backlog.is_urgent()), (vec![0], true));
        assert_eq!((take(&mut backlog, false), backlog.is_urgent()), (vec![1, 2], false));
    }

    #[test]
    fn the_largest_send_is_not_overtaken() {
        assert_eq!(entries(&[(Sends, FRAMES_MAX), (Consumer, 1)]), [[0], [1]]);
    }

    #[test]
    fn only_sends_that_fill_an_entry_and_delay_nothing_else_are_bulk() {
        assert_eq!(backlog(&[(Sends, FULL - 1)]).bulk_sends_since(), None);
        assert_eq!(backlog(&[(Sends, FULL), (Other, 1)]).bulk_sends_since(), None);
        let mut backlog = backlog(&[(Consumer, 1), (Sends, FULL - 1), (Sends, 1), (Consumer, 1)]);
        assert_eq!(backlog.bulk_sends_since(), Some(Duration::from_millis(1)));
        assert_eq!(take(&mut backlog, true), [0, 3]);
        assert!(backlog.pending(true).is_none() && backlog.pending(false).is_some_and(BatchSize::is_full));
    }
}
