//! Defines what is kept of one unacknowledged message, in memory or in a page.

use crate::codec::{Decoder, Encoder, Malformed};
use crate::set_back::is_ahead;

/// A message that was delivered and is not yet acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InFlight {
    /// When the message becomes visible again and may be redelivered.
    pub visible_at: i64,
    /// When the message was last delivered. Its receipt handle contains this time.
    pub pop_time: i64,
    /// How many times the message was delivered.
    pub attempts: u32,
}

impl InFlight {
    /// Encoded size in a command, including the queue offset.
    pub(super) const ENCODED_BYTES: usize = 28;

    /// Returns whether the pop time is ahead of `now_ms` by more than the visibility timeout and has not been corrected
    /// yet.
    ///
    /// A corrected message has a `visible_at` before its `pop_time`. A message whose visibility timeout exceeds the
    /// clock error is left alone: its redelivery is late by less than that timeout.
    pub(super) fn is_ahead(&self, now_ms: i64) -> bool {
        let invisible_ms = self.visible_at.saturating_sub(self.pop_time);
        is_ahead(self.pop_time, now_ms) && (0..self.pop_time.saturating_sub(now_ms)).contains(&invisible_ms)
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.i64(self.visible_at).i64(self.pop_time).u32(self.attempts);
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            visible_at: from.i64()?,
            pop_time: from.i64()?,
            attempts: from.u32()?,
        })
    }
}
