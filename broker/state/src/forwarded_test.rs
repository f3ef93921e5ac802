//! Tests that a resent forwarded message is stored once, or rejected if its first outcome is unknown.

use super::tests::mark;
use super::{INGRESSES_MAX, SEQUENCES_PER_INGRESS};
use crate::testing::{self, Bench};
use crate::*;

fn again(mark: ForwardMark) -> ForwardMark {
    ForwardMark { repeated: true, ..mark }
}

impl Bench {
    /// Applies an entry of these messages to the first queue of the topic T.
    fn forward(&mut self, marks: &[ForwardMark]) -> Vec<Reply> {
        let messages: Vec<_> = marks.iter().map(|mark| (("T", 0, 10), Some(*mark))).collect();
        self.append_marked(&messages)
    }
}

fn appended(queue_offset: i64) -> Reply {
    testing::appended(queue_offset, 10)
}

fn repeated(log_index: u64, slot: u16, queue_offset: i64) -> Reply {
    Reply::Repeated(StoredAt {
        log_index,
        slot,
        queue_offset,
        store_time: 10,
    })
}

#[test]
fn retried_message_is_stored_once_and_returns_original_position() {
    let mut bench = Bench::with_topic("T", 1);
    assert_eq!(bench.append(&[("T", 0, 10)]), [appended(0)]);
    assert_eq!(bench.forward(&[mark(1, 0), mark(2, 0)]), [appended(1), appended(2)]);
    let entry = bench.log_index;
    bench.check_records();
    let replies = bench.forward(&[again(mark(2, 0)), mark(1, 1), mark(1, 0), again(mark(3, 0))]);
    assert_eq!(
        replies,
        [repeated(entry, 1, 2), appended(3), repeated(entry, 0, 1), appended(4)]
    );
    assert_eq!(bench.effects.batches.len(), 1);
    assert_eq!(bench.effects.batches[0].messages, [(1, 5), (3, 5)]);
    assert_eq!(bench.state.topics.queue("T", 0).unwrap().1.max_offset, 5);
    bench.check_records();
}

#[test]
fn message_retried_within_one_entry_is_stored_once() {
    let mut bench = Bench::with_topic("T", 1);
    let replies = bench.forward(&[mark(1, 7), mark(1, 8), again(mark(1, 7))]);
    assert_eq!(replies, [appended(0), appended(1), repeated(bench.log_index, 0, 0)]);
    bench.check_records();
}

/// The messages of a batch.
fn batch(mark: ForwardMark) -> [ForwardMark; 3] {
    [0, 1, 2].map(|part| ForwardMark { part, ..mark })
}

#[test]
fn retried_batch_is_fully_deduplicated() {
    let mut bench = Bench::with_topic("T", 1);
    let replies = bench.forward(&[&[mark(1, 0)], &batch(mark(1, 1))[..]].concat());
    assert_eq!(replies, [appended(0), appended(1), appended(2), appended(3)]);
    let entry = bench.log_index;
    bench.check_records();
    assert_eq!(
        bench.forward(&batch(again(mark(1, 1)))),
        [repeated(entry, 1, 1), repeated(entry, 2, 2), repeated(entry, 3, 3)]
    );
    assert_eq!(bench.effects.batches, []);
    bench.check_records();
}

#[test]
fn batch_retried_within_one_entry_is_stored_once() {
    let mut bench = Bench::with_topic("T", 1);
    let replies = bench.forward(&[batch(mark(1, 0)), batch(again(mark(1, 0)))].concat());
    let entry = bench.log_index;
    assert_eq!(
        replies,
        [
            appended(0),
            appended(1),
            appended(2),
            repeated(entry, 0, 0),
            repeated(entry, 1, 1),
            repeated(entry, 2, 2)
        ]
    );
    assert_eq!(bench.state.topics.queue("T", 0).unwrap().1.max_offset, 3);
    bench.check_records();
}

#[test]
fn rejected_message_is_treated_as_new_on_retry() {
    let mut bench = Bench::default();
    assert_eq!(bench.forward(&[mark(1, 0)]), [Reply::Refused(Refusal::TopicNotExist)]);
    assert_eq!(bench.state, State::default());
    bench.assign_topic("T", 1);
    assert_eq!(bench.forward(&[again(mark(1, 0))]), [appended(0)]);
    bench.check_records();
}

#[test]
fn retry_outside_deduplication_window_is_rejected() {
    let mut bench = Bench::with_topic("T", 1);
    for sequence in 0..=SEQUENCES_PER_INGRESS {
        bench.forward(&[mark(1, sequence)]);
    }
    bench.check_records();
    assert_eq!(
        bench.forward(&[again(mark(1, 0))]),
        [Reply::Refused(Refusal::Forgotten)]
    );
    assert!(bench.effects.batches.is_empty() && bench.effects.records.is_empty());
    assert_eq!(
        bench.forward(&[again(mark(1, 1))]),
        [repeated(3, 0, 1)],
        "the oldest kept"
    );
    bench.check_records();
}

/// Ingress 1 was dropped for another, though ingress 2 of its entry stays.
fn first_ingress_dropped() -> Bench {
    let mut bench = Bench::with_topic("T", 1);
    bench.forward(&[mark(1, 0), mark(2, 0)]);
    for ingress in 3..=INGRESSES_MAX as u64 + 1 {
        bench.forward(&[mark(2, ingress), mark(ingress, 0)]);
    }
    bench.check_records();
    bench
}

#[test]
fn retry_from_evicted_ingress_is_rejected() {
    let mut bench = first_ingress_dropped();
    let forgotten = Reply::Refused(Refusal::Forgotten);
    assert_eq!(bench.forward(&[again(mark(1, 0))]), [forgotten]);
    assert_eq!(bench.forward(&[again(mark(2, 0))]), [repeated(2, 1, 1)]);
    bench.check_records();
}

#[test]
fn returning_ingress_cannot_retry_sequences_from_before_eviction() {
    let mut bench = first_ingress_dropped();
    assert!(matches!(bench.forward(&[mark(1, 1)])[..], [Reply::Appended { .. }]));
    let forgotten = Reply::Refused(Refusal::Forgotten);
    assert_eq!(bench.forward(&[again(mark(1, 0))]), [forgotten], "it is in the queue");
}

#[test]
fn returning_ingress_reloads_without_evicted_sequences() {
    let mut bench = first_ingress_dropped();
    assert!(matches!(bench.forward(&[mark(1, 1)])[..], [Reply::Appended { .. }]));
    bench.check_records();
}

#[test]
fn ingress_evicted_and_readded_in_one_entry_reloads_unchanged() {
    let mut bench = Bench::with_topic("T", 1);
    let mut marks: Vec<_> = (1..=INGRESSES_MAX as u64 + 1).map(|ingress| mark(ingress, 0)).collect();
    marks.push(mark(1, 1));
    bench.forward(&marks);
    bench.check_records();
}
