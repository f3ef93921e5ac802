//! Skips queue offsets and outbox numbers after a Raft group has lost the end of its log.
//!
//! The lost entries may have used numbers that others remember. A consumer at offset 1,000 would never read new messages
//! at offsets 990 to 999, and another Raft group would drop relayed messages as duplicates (`relayed.rs`). So a recovery
//! continues both far above anything that can have been used. The skipped offsets form a gap (`gaps.rs`).
//!
//! The state may also have lost earlier recoveries. The controllers add their gaps to the new one, and the outbox numbers
//! follow from the recovery's id, which only grows.

use crate::State;
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::Effects;
use crate::records::{self, KeyBuilder};
use crate::reply::{Refusal, Reply};

/// Maximum number of [`OffsetSkip::ends`].
pub const ENDS_MAX: usize = 4_096;
/// The largest [`OffsetSkip::gap`].
pub const GAP_MAX: i64 = flotilla_controller::recovery::OFFSET_GAP_MAX as i64;
pub(crate) const RECORD_VERSION: u8 = 1;

/// Returns the number at which an outbox continues after a recovery below feature level 5.
pub(crate) fn after_own_numbers(next: u64) -> u64 {
    next + (1 << 40)
}

/// Returns the first outbox number after a recovery. It is above those of 65,536 recoveries below feature level 5, and
/// leaves 2³² numbers for each queue until the next recovery.
pub(crate) fn first_number_of(recovery: u64) -> u64 {
    (1 << 56) + (recovery.min(1 << 31) << 32)
}

/// Raises the next offsets of open queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetSkip {
    /// Applied first. Queues that are not open here, or that end later, are left alone.
    pub ends: Vec<KnownEnd>,
    /// Identifies the recovery. If it is 0 or equals [`State::last_recovery`], only `ends` is applied.
    pub recovery: u64,
    /// Added to the next offset of every open queue.
    pub gap: i64,
}

/// An offset that a queue is known to have reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownEnd {
    pub topic: String,
    /// The topic's id at the controller.
    pub uid: u64,
    pub queue: u32,
    /// The lowest offset that the next message may get.
    pub offset: i64,
}

impl OffsetSkip {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.u64(self.recovery).i64(self.gap);
        out.list(&self.ends, |out, end| {
            out.text(&end.topic).u64(end.uid).u32(end.queue).i64(end.offset);
        });
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            recovery: from.u64()?,
            gap: from.i64()?,
            ends: from.list(ENDS_MAX, |from| {
                Ok(KnownEnd {
                    topic: from.name()?,
                    uid: from.u64()?,
                    queue: from.u32()?,
                    offset: from.i64()?,
                })
            })?,
        })
    }
}

impl State {
    /// Returns the id of the last recovery that skipped offsets here, or 0 if none did.
    pub fn last_recovery(&self) -> u64 {
        self.last_recovery
    }

    /// `renumber` maps the next number of an outbox to the one at which it continues.
    pub(crate) fn skip_offsets(
        &mut self,
        skip: &OffsetSkip,
        renumber: impl Fn(u64) -> u64,
        effects: &mut Effects,
    ) -> Reply {
        if !(0..=GAP_MAX).contains(&skip.gap) {
            return Reply::Refused(Refusal::QueueOutOfRange);
        }
        // A queue has one batch per entry, and the offsets of a batch are consecutive.
        if !effects.batches.is_empty() {
            return Reply::Unfinished;
        }
        let is_new = skip.recovery != 0 && skip.recovery != self.last_recovery;
        let gap = if is_new { skip.gap } else { 0 };
        if let Err(refusal) = self.topics.skip(&skip.ends, gap, effects) {
            return Reply::Refused(refusal);
        }
        if is_new {
            self.last_recovery = skip.recovery;
            self.waiting.raise_outboxes(renumber, effects);
            let mut out = Encoder::starting(&[RECORD_VERSION]);
            out.u64(self.last_recovery).u64(self.waiting.first_sequence);
            effects.put(KeyBuilder::new(records::RECOVERY).finish(), out.finish());
        }
        Reply::Done
    }

    pub(crate) fn load_recovery(&mut self, value: &[u8]) -> Result<(), Malformed> {
        let mut from = Decoder::new(value);
        if from.u8()? != RECORD_VERSION {
            return Err(Malformed);
        }
        self.last_recovery = from.u64()?;
        self.waiting.first_sequence = from.u64()?;
        from.finish()
    }
}

#[cfg(test)]
#[path = "skip_test.rs"]
mod tests;
