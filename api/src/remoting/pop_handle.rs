//! Parses POP receipt handles and formats the offset fields of a pop response, from which clients build them.
//!
//! A handle is `startOffset popTime invisibleTime reviveQid retryMark brokerName queueId queueOffset`, separated by
//! single spaces. The last part is optional because requests repeat it in their header.

use std::fmt::{self, Write as _};

use super::headers::pop::REVIVE_QUEUE_ORDERED;
pub use crate::deprecated::remoting_pop_handle::*;

/// Maximum length of a handle; enough for its numbers and a broker name.
const HANDLE_BYTES_MAX: usize = 512;
/// The retry mark of a message that is not a copy in a pop retry topic. Flotilla makes no such copies.
const ORIGINAL: &str = "0";

/// The parts of a receipt handle that Flotilla uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PopHandle {
    /// Time of the pop.
    pub pop_time: i64,
    /// Invisible time in milliseconds.
    pub invisible_time: i64,
    pub queue: u32,
    /// Queue offset, if the handle includes it.
    pub offset: Option<i64>,
    /// Whether the pop was ordered.
    pub ordered: bool,
}

/// An invalid receipt handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid receipt handle: it was not issued by this cluster")]
pub struct InvalidHandle;

impl PopHandle {
    /// Parses a handle sent by a client.
    pub fn parse(text: &str) -> Result<Self, InvalidHandle> {
        if text.len() > HANDLE_BYTES_MAX {
            return Err(InvalidHandle);
        }
        let parts: Vec<&str> = text.split(' ').collect();
        let (start, pop_time, invisible_time, revive, mark, queue, offset) = match parts[..] {
            [start, pop_time, invisible, revive, mark, _broker, queue] => {
                (start, pop_time, invisible, revive, mark, queue, None)
            }
            [start, pop_time, invisible, revive, mark, _broker, queue, offset] => {
                (start, pop_time, invisible, revive, mark, queue, Some(offset))
            }
            _ => return Err(InvalidHandle),
        };
        let number = |text: &str| {
            text.parse::<i64>()
                .ok()
                .filter(|number| *number >= 0)
                .ok_or(InvalidHandle)
        };
        number(start)?;
        let ordered = number(revive)? == i64::from(REVIVE_QUEUE_ORDERED);
        if mark != ORIGINAL {
            return Err(InvalidHandle);
        }
        Ok(Self {
            pop_time: number(pop_time)?,
            invisible_time: number(invisible_time)?,
            queue: queue.parse().map_err(|_| InvalidHandle)?,
            offset: offset.map(number).transpose()?,
            ordered,
        })
    }
}

/// The queue, queue offset and delivery count of one message in a pop response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoppedOffset {
    pub queue: u32,
    /// Queue offset.
    pub offset: i64,
    /// Number of previous deliveries.
    pub attempts: u32,
}

/// The three header fields of a pop response that list its offsets. The messages of a queue must be adjacent and in
/// order.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct PopOffsetInfo {
    /// `startOffsetInfo`.
    pub start_offsets: String,
    /// `msgOffsetInfo`.
    pub message_offsets: String,
    /// `orderCountInfo`.
    pub order_counts: String,
}

impl PopOffsetInfo {
    /// Formats the fields for these messages.
    pub fn of(popped: &[PoppedOffset]) -> Self {
        let mut texts = Self::default();
        texts.write(popped).expect("writing to a string does not fail");
        texts
    }

    fn write(&mut self, popped: &[PoppedOffset]) -> fmt::Result {
        for messages in popped.chunk_by(|one, other| one.queue == other.queue) {
            let Some(first) = messages.first() else { continue };
            let separator = if self.start_offsets.is_empty() { "" } else { ";" };
            let PoppedOffset { queue, offset, .. } = first;
            write!(self.start_offsets, "{separator}{ORIGINAL} {queue} {offset}")?;
            write!(self.message_offsets, "{separator}{ORIGINAL} {queue} {offset}")?;
            for message in &messages[1..] {
                write!(self.message_offsets, ",{}", message.offset)?;
            }
            let mut separator = separator;
            for PoppedOffset { offset, attempts, .. } in messages {
                write!(self.order_counts, "{separator}{ORIGINAL} qo{queue}%{offset} {attempts}")?;
                separator = ";";
            }
            // Older clients read only per-queue counts.
            let max_attempts = messages.iter().map(|message| message.attempts).max().unwrap_or(0);
            write!(self.order_counts, ";{ORIGINAL} {queue} {max_attempts}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn official_client_handle_is_parsed() {
        let handle = PopHandle::parse("100 1700000000000 60000 3 0 broker-a 1 102").unwrap();
        let expected = PopHandle {
            pop_time: 1_700_000_000_000,
            invisible_time: 60_000,
            queue: 1,
            offset: Some(102),
            ordered: false,
        };
        assert_eq!(handle, expected);
        let short = PopHandle::parse("100 1700000000000 60000 999 0 broker-a 1").unwrap();
        assert_eq!(
            short,
            PopHandle {
                offset: None,
                ordered: true,
                ..expected
            }
        );
    }

    #[test]
    fn malformed_handle_is_rejected() {
        let long = format!("100 1 60000 3 0 {} 1 102", "b".repeat(HANDLE_BYTES_MAX));
        for text in [
            "",
            "1",
            "100 1 60000 3 0 broker-a",
            "100 1 60000 3 0 broker-a 1 102 7",
            "100  60000 3 0 broker-a 1 102",
            "100 x 60000 3 0 broker-a 1 102",
            "100 -1 60000 3 0 broker-a 1 102",
            "100 1 60000 3 0 broker-a -1 102",
            "100 1 60000 3 0 broker-a 99999999999 102",
            "100 1 60000 3 0 broker-a 1 -102",
            // A copy in a retry topic.
            "100 1 60000 3 1 broker-a 1 102",
            &long,
        ] {
            assert_eq!(PopHandle::parse(text), Err(InvalidHandle), "{text}");
        }
    }

    #[test]
    fn pop_offset_info_matches_official_client_format() {
        let place = |queue, offset, attempts| PoppedOffset {
            queue,
            offset,
            attempts,
        };
        let texts = PopOffsetInfo::of(&[place(1, 100, 2), place(1, 102, 0), place(0, 5, 1)]);
        assert_eq!(texts.start_offsets, "0 1 100;0 0 5");
        assert_eq!(texts.message_offsets, "0 1 100,102;0 0 5");
        assert_eq!(texts.order_counts, "0 qo1%100 2;0 qo1%102 0;0 1 2;0 qo0%5 1;0 0 1");
        assert_eq!(PopOffsetInfo::of(&[]), PopOffsetInfo::default());
    }
}
