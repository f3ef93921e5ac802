//! Holds the messages that a pop has selected from one queue, and the commands that put them in flight.

use bytes::{Bytes, BytesMut};
use flotilla_api::message::patch;
use flotilla_api::remoting::pop_handle::PoppedOffset;
use flotilla_connected_clients::pop_turns::PopTurn;
use flotilla_errors::Failure;
use flotilla_state::pop::PopScope;
use flotilla_state::{Command, Pop, PopBasis};
use tokio::sync::OwnedSemaphorePermit;

/// How long a message stays invisible while it is being dead-lettered.
pub(super) const DEAD_LETTER_CLAIM_MS: i64 = 60_000;

/// The messages selected from one queue.
pub(super) struct PopSelection<'a> {
    /// The command that puts them in flight.
    pub(super) pop: Pop,
    /// The messages, in the order of `delivered`.
    pub(super) body: BytesMut,
    /// The queue, offset and attempt count of each message.
    pub(super) delivered: Vec<PoppedOffset>,
    /// In-flight messages that have exceeded the retry limit.
    pub(super) dead: Vec<DeadMessage>,
    /// The number of messages that remain.
    pub(super) rest: i64,
    /// Whether `pop` changes the state and must be proposed. Dead letters are claimed separately.
    pub(super) needs_proposal: bool,
    /// There are new messages, but the in-flight limit of the consumer group, or of all groups, is reached.
    pub(super) is_full: bool,
    /// The next pop may select the messages that remain as soon as this one is proposed.
    pub(super) may_pipeline: bool,
    /// An ordered batch is delivered again, and only its first message is charged for the earlier deliveries.
    pub(super) discounts: bool,
    /// Excludes other pops from the queue.
    pub(super) turn: Option<PopTurn<'a>>,
}

impl<'a> PopSelection<'a> {
    /// Creates a selection without messages.
    pub(super) fn new(pop: Pop, turn: Option<PopTurn<'a>>) -> Self {
        Self {
            pop,
            body: BytesMut::new(),
            delivered: Vec::new(),
            dead: Vec::new(),
            rest: 0,
            needs_proposal: false,
            is_full: false,
            may_pipeline: false,
            discounts: false,
            turn,
        }
    }

    /// Returns the commands to propose: the pop, the claim and the discount, each only if it is needed.
    pub(super) fn commands(&self) -> impl Iterator<Item = Command> + use<> {
        let pop = self.needs_proposal.then(|| self.pop.clone());
        let discount = self.discounts.then(|| Command::PopDiscount {
            scope: PopScope {
                group: self.pop.group.clone(),
                topic: self.pop.topic.clone(),
                queue: self.pop.queue,
            },
            pop_time: self.pop.pop_time,
        });
        pop.into_iter().chain(self.claim()).map(Command::Pop).chain(discount)
    }

    /// Adds a message in flight that is delivered again. Its copy begins at `start`.
    pub(super) fn add_again(&mut self, offset: i64, attempts: u32, start: usize) -> Result<(), Failure> {
        self.set_attempts(start, attempts)?;
        self.pop.again.push(offset);
        let queue = self.pop.queue;
        self.delivered.push(PoppedOffset {
            queue,
            offset,
            attempts,
        });
        Ok(())
    }

    fn set_attempts(&mut self, start: usize, attempts: u32) -> Result<(), Failure> {
        let times = i32::try_from(attempts).unwrap_or(i32::MAX);
        patch::set_reconsume_times(&mut self.body[start..], times).map_err(|error| Failure::corrupt(&error))
    }

    /// Returns whether there is a pop or a claim of dead letters to propose.
    pub(super) fn has_commands(&self) -> bool {
        self.needs_proposal || !self.dead.is_empty()
    }

    /// Adds acknowledged messages that are delivered again behind an unacknowledged message. Their copies begin at
    /// `start`.
    pub(super) fn add_acknowledged(&mut self, offsets: &[i64], attempts: u32, mut start: usize) -> Result<(), Failure> {
        for _ in offsets {
            self.set_attempts(start, attempts)?;
            start += self.body[start..]
                .first_chunk()
                .map_or(0, |size| u32::from_be_bytes(*size) as usize);
        }
        self.add_fresh(offsets, attempts);
        Ok(())
    }

    /// Adds messages that are not in flight.
    pub(super) fn add_fresh(&mut self, offsets: &[i64], attempts: u32) {
        let queue = self.pop.queue;
        self.pop.fresh.extend_from_slice(offsets);
        self.delivered.extend(offsets.iter().map(|offset| PoppedOffset {
            queue,
            offset: *offset,
            attempts,
        }));
    }

    /// Returns the command that hides messages while they are dead-lettered, or `None` if there are none. It follows
    /// [`PopSelection::pop`].
    pub(super) fn claim(&self) -> Option<Pop> {
        let again: Vec<i64> = self.dead.iter().map(|dead| dead.offset).collect();
        (!again.is_empty()).then(|| Pop {
            basis: PopBasis::Cursor(self.pop.after),
            again,
            fresh: Vec::new(),
            gone: Vec::new(),
            visible_at: self.pop.pop_time.saturating_add(DEAD_LETTER_CLAIM_MS),
            // An empty attempt id blocks all ordered pops meanwhile.
            attempt: self.pop.attempt.as_ref().map(|_| String::new()),
            ..self.pop.clone()
        })
    }
}

/// A message that has exceeded the retry limit.
pub(super) struct DeadMessage {
    pub(super) offset: i64,
    pub(super) message: Bytes,
    /// How often it was delivered.
    pub(super) attempts: u32,
    /// Counts against the limit on dead letters in flight.
    pub(super) _permit: OwnedSemaphorePermit,
}
