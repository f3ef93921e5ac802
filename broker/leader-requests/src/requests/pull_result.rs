//! Computes the status of a pull as a pure function of the queue's bounds and the scan result.

use bytes::Bytes;
use flotilla_api::remoting::codes::response;

/// RocketMQ's `GetMessageStatus`: the remark of a pull response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullStatus {
    /// Messages follow.
    Found,
    /// Messages were scanned, but none passed the filter; or the offsets were skipped.
    NoMatchedMessage,
    /// Retention removed the messages while they were read.
    MessageWasRemoving,
    /// Nothing was ever written to the queue.
    NoMessageInQueue,
    /// The next message is not there yet.
    OffsetOverflowOne,
    /// Past the end.
    OffsetOverflowBadly,
    /// Before the beginning.
    OffsetTooSmall,
    /// An operator reset the consumer group's offset.
    OffsetReset,
    /// The offset belongs to a deleted topic of the same name.
    OffsetOfFormerTopic,
}

impl PullStatus {
    pub const ALL: [Self; 9] = [
        Self::Found,
        Self::NoMatchedMessage,
        Self::MessageWasRemoving,
        Self::OffsetOverflowOne,
        Self::OffsetOverflowBadly,
        Self::NoMessageInQueue,
        Self::OffsetTooSmall,
        Self::OffsetReset,
        Self::OffsetOfFormerTopic,
    ];

    pub fn remark(self) -> &'static str {
        match self {
            Self::Found => "FOUND",
            Self::NoMatchedMessage => "NO_MATCHED_MESSAGE",
            Self::MessageWasRemoving => "MESSAGE_WAS_REMOVING",
            Self::NoMessageInQueue => "NO_MESSAGE_IN_QUEUE",
            Self::OffsetOverflowOne => "OFFSET_OVERFLOW_ONE",
            Self::OffsetOverflowBadly => "OFFSET_OVERFLOW_BADLY",
            Self::OffsetTooSmall => "OFFSET_TOO_SMALL",
            Self::OffsetReset => "OFFSET_RESET",
            Self::OffsetOfFormerTopic => "OFFSET_OF_FORMER_TOPIC",
        }
    }

    /// Returns the response code for a pull at `queue_offset`.
    pub fn code(self, queue_offset: i64) -> i32 {
        match self {
            Self::Found => response::SUCCESS,
            Self::NoMatchedMessage | Self::MessageWasRemoving => response::PULL_RETRY_IMMEDIATELY,
            Self::NoMessageInQueue if queue_offset == 0 => response::PULL_NOT_FOUND,
            Self::OffsetOverflowOne => response::PULL_NOT_FOUND,
            Self::NoMessageInQueue
            | Self::OffsetOverflowBadly
            | Self::OffsetTooSmall
            | Self::OffsetReset
            | Self::OffsetOfFormerTopic => response::PULL_OFFSET_MOVED,
        }
    }
}

/// The result of checking a pull's offset against the queue's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoundsCheck {
    /// There are messages to scan.
    Readable,
    /// There are no messages. Holds the status and the next queue offset to pull.
    Empty(PullStatus, i64),
}

/// Checks `queue_offset` against the bounds of a queue; `max_offset` is one past the last message.
pub fn check_bounds(min_offset: i64, max_offset: i64, queue_offset: i64) -> BoundsCheck {
    if max_offset == 0 {
        BoundsCheck::Empty(PullStatus::NoMessageInQueue, 0)
    } else if queue_offset < min_offset {
        BoundsCheck::Empty(PullStatus::OffsetTooSmall, min_offset)
    } else if queue_offset == max_offset {
        BoundsCheck::Empty(PullStatus::OffsetOverflowOne, queue_offset)
    } else if queue_offset > max_offset {
        BoundsCheck::Empty(PullStatus::OffsetOverflowBadly, max_offset)
    } else {
        BoundsCheck::Readable
    }
}

/// The outcome of one read of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PullResult {
    /// The status of the read.
    pub status: PullStatus,
    /// The queue offset to pull next.
    pub next_offset: i64,
    /// First offset of the queue.
    pub min_offset: i64,
    /// One past its last offset.
    pub max_offset: i64,
}

/// The response to a pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullResponse {
    pub result: PullResult,
    /// The messages in their stored form.
    pub body: Bytes,
}

impl PullResult {
    pub fn with_body(self, body: Bytes) -> PullResponse {
        PullResponse { result: self, body }
    }

    pub fn empty(self) -> PullResponse {
        self.with_body(Bytes::new())
    }

    /// Returns whether a new message would change the response, so that the pull may wait for it.
    pub fn may_wait(&self, queue_offset: i64) -> bool {
        self.status.code(queue_offset) == response::PULL_NOT_FOUND
    }

    /// Returns whether the result may be due to replica lag, so that only the leader can confirm it.
    pub fn needs_leader(&self, queue_offset: i64) -> bool {
        match self.status {
            PullStatus::OffsetOverflowBadly => true,
            PullStatus::NoMessageInQueue => queue_offset != 0,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_check_matches_official_broker() {
        // (min, max, offset) -> status, next, code
        let table = [
            ((0, 0, 0), PullStatus::NoMessageInQueue, 0, 19),
            ((0, 0, 7), PullStatus::NoMessageInQueue, 0, 21),
            ((0, 5, 5), PullStatus::OffsetOverflowOne, 5, 19),
            ((0, 5, 6), PullStatus::OffsetOverflowBadly, 5, 21),
            ((3, 5, 2), PullStatus::OffsetTooSmall, 3, 21),
            ((3, 5, -1), PullStatus::OffsetTooSmall, 3, 21),
            ((5, 5, 5), PullStatus::OffsetOverflowOne, 5, 19),
            ((5, 5, 0), PullStatus::OffsetTooSmall, 5, 21),
        ];
        for ((min, max, offset), status, next, code) in table {
            assert_eq!(
                check_bounds(min, max, offset),
                BoundsCheck::Empty(status, next),
                "({min}, {max}) at {offset}"
            );
            assert_eq!(status.code(offset), code, "({min}, {max}) at {offset}");
        }
        assert_eq!(check_bounds(0, 5, 0), BoundsCheck::Readable);
        assert_eq!(check_bounds(3, 5, 4), BoundsCheck::Readable);
    }

    #[test]
    fn found_and_filtered_statuses_map_to_response_codes() {
        assert_eq!(PullStatus::Found.code(3), 0);
        assert_eq!(PullStatus::NoMatchedMessage.code(3), 20);
        assert_eq!(PullStatus::MessageWasRemoving.code(0), 20);
    }

    #[test]
    fn pull_waits_only_at_queue_end_and_needs_leader_only_past_it() {
        let result = |min_offset, max_offset, offset| match check_bounds(min_offset, max_offset, offset) {
            BoundsCheck::Empty(status, next_offset) => PullResult {
                status,
                next_offset,
                min_offset,
                max_offset,
            },
            BoundsCheck::Readable => unreachable!("nothing to read in this table"),
        };
        for (bounds, offset, waits, leader) in [
            ((0, 0), 0, true, false),
            ((0, 5), 5, true, false),
            ((0, 5), 6, false, true),
            ((0, 0), 6, false, true),
            ((3, 5), 1, false, false),
        ] {
            let result = result(bounds.0, bounds.1, offset);
            assert_eq!(result.may_wait(offset), waits, "{bounds:?} at {offset}");
            assert_eq!(result.needs_leader(offset), leader, "{bounds:?} at {offset}");
        }
    }
}
