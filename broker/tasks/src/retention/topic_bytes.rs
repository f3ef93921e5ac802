//! Determines which entries of a topic exceed its size limit, from the measured size of every message.
//!
//! Invariant: an entry is over the limit only if it and the later entries together exceed it. Messages that are
//! unmeasured or already deleted therefore never cause the deletion of one that fits. Entries are aggregated into spans
//! that expire as a whole, so up to one span more than the limit is retained.

use std::collections::VecDeque;

/// A span of several entries holds at most the limit divided by this number, so there are at most about twice this many
/// spans.
const PARTS: u64 = 256;

/// The size of a topic in one Raft group, summed over its queues.
#[derive(Debug)]
pub struct TopicBytes {
    bytes_max: u64,
    /// Oldest first.
    spans: VecDeque<Span>,
    /// Total size of all spans.
    bytes: u64,
    measured_to: u64,
    over_to: Option<u64>,
}

/// A run of consecutive entries.
#[derive(Debug)]
struct Span {
    bytes: u64,
    last_log_index: u64,
    /// Size of the last entry.
    last_bytes: u64,
}

impl TopicBytes {
    pub fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            spans: VecDeque::new(),
            bytes: 0,
            measured_to: 0,
            over_to: None,
        }
    }

    /// Returns the log index of the last entry added, or 0.
    pub fn measured_to(&self) -> u64 {
        self.measured_to
    }

    /// Returns the last log index that is over the limit. The newest entry is always retained, whatever its size.
    pub fn over_to(&self) -> Option<u64> {
        self.over_to
    }

    /// Records the size of the topic's messages in the next entry.
    pub fn add(&mut self, log_index: u64, bytes: u64) {
        self.measured_to = log_index;
        if bytes == 0 {
            return;
        }
        let span_max = self.bytes_max / PARTS;
        let joined = self.spans.pop_back_if(|last| last.bytes + bytes <= span_max);
        self.spans.push_back(Span {
            bytes: joined.map_or(0, |last| last.bytes) + bytes,
            last_log_index: log_index,
            last_bytes: bytes,
        });
        self.bytes += bytes;
        while self.spans.len() > 1 {
            let oldest = &self.spans[0];
            let later = self.bytes - oldest.bytes;
            if oldest.last_bytes + later <= self.bytes_max {
                break;
            }
            self.over_to = Some(oldest.last_log_index);
            self.bytes = later;
            self.spans.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    /// Entries from 1 on have these bytes.
    fn over_to(bytes_max: u64, entries: impl IntoIterator<Item = u64>) -> Option<u64> {
        let mut topic = TopicBytes::new(bytes_max);
        for (bytes, log_index) in entries.into_iter().zip(1..) {
            topic.add(log_index, bytes);
            assert_eq!(topic.measured_to(), log_index);
            assert!(topic.spans.len() as u64 <= 2 * PARTS + 2);
        }
        topic.over_to()
    }

    #[test]
    fn oldest_entries_over_limit_are_trimmed() {
        let entries = [30, 30, 30, 80];
        assert_eq!(over_to(170, entries), None);
        assert_eq!(over_to(169, entries), Some(1));
        assert_eq!(over_to(110, entries), Some(2));
        assert_eq!(over_to(1, entries), Some(3), "the newest entry stays");
        assert_eq!(over_to(1, [30, 0]), None, "the newest that could be read");
        assert_eq!(over_to(1, []), None);
    }

    #[test]
    fn large_new_messages_do_not_skew_size_of_small_old_ones() {
        // Ten million messages of 200 bytes, a hundred in an entry, then 1,024 of a megabyte.
        let entries = || repeat_n(20_000, 100_000).chain(repeat_n(1_000_000, 1_024));
        assert_eq!(over_to(10_000_000_000, entries()), None);
        assert_eq!(over_to(3_024_000_000, entries()), None);
        // 51,200 entries are too much. A span has 390 of them, and 131 spans go.
        assert_eq!(over_to(2_000_000_000, entries()), Some(51_090));
    }

    #[test]
    fn retained_bytes_are_at_most_one_span_above_limit_and_never_below() {
        // 12,000 entries fit, and a span has 46.
        for (entries, expected) in [
            (12_001, None),
            (12_045, None),
            (12_046, Some(46)),
            (58_010, Some(46_000)),
        ] {
            assert_eq!(over_to(1_200_000, repeat_n(100, entries)), expected, "{entries}");
        }
    }
}
