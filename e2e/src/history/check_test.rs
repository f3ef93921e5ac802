//! A clean history passes, and each planted fault is reported as exactly that violation.

use super::super::{EndSample, OffsetSample, QueueDump, Receive};
use super::*;

/// Ten messages in each of two queues, sent one after the other, read twice and received once.
fn clean() -> History {
    let mut history = History::default();
    let mut dump = Dump::default();
    for number in 0..20_u64 {
        let place = Place {
            queue: (number % 2) as u32,
            offset: (number / 2) as i64,
        };
        let value = format!("p/{number}");
        history.sends.push(Send {
            value: value.clone(),
            outcome: Outcome::Stored(place),
            tries_max: 1,
            begin: number * 10,
            end: number * 10 + 5,
        });
        let queue = dump.0.entry(place.queue).or_default();
        queue.messages.push((place.offset, value.clone()));
        queue.end_offset = place.offset + 1;
        history.receives.push(Receive { place, value });
        history.consumer_offsets.push(OffsetSample {
            queue: place.queue,
            offset: place.offset,
        });
    }
    history.dumps = vec![dump.clone(), dump];
    history
}

fn queue(history: &mut History, dump: usize, queue: u32) -> &mut QueueDump {
    history.dumps[dump].0.get_mut(&queue).unwrap()
}

#[track_caller]
fn found(history: &History, expected: impl Fn(&Violation) -> bool) {
    let report = check(history);
    assert!(report.violations.iter().any(expected), "not found in {report}");
}

#[track_caller]
fn only(history: &History, expected: impl Fn(&Violation) -> bool) {
    let report = check(history);
    assert!(
        !report.violations.is_empty() && report.violations.iter().all(expected),
        "{report}"
    );
}

#[test]
fn clean_history_passes() {
    let report = check(&clean());
    assert!(report.violations.is_empty(), "{report}");
    assert_eq!((report.acked, report.stored, report.received), (20, 20, 20));
}

#[test]
fn gap_in_a_read_is_detected() {
    let mut history = clean();
    queue(&mut history, 0, 1).messages.remove(4);
    only(&history, |v| {
        matches!(
            v,
            Violation::Gap {
                dump: 0,
                expected: Place { queue: 1, offset: 4 },
                found: Some(5)
            }
        )
    });
}

#[test]
fn only_the_offsets_that_a_recovery_skipped_may_be_missing() {
    let mut history = clean();
    let read = queue(&mut history, 1, 0);
    read.messages.truncate(8);
    read.end_offset = 1_000_000_008;
    found(&history, |v| matches!(v, Violation::Lost { .. }));
    history.skipped = vec![(0, 8..1_000_000_008)];
    assert_eq!(check(&history).violations, []);
    history.skipped = vec![(0, 9..1_000_000_008), (1, 8..9)];
    found(&history, |v| {
        matches!(
            v,
            Violation::Gap {
                dump: 1,
                expected: Place { queue: 0, offset: 8 },
                ..
            }
        )
    });
    found(&history, |v| {
        matches!(
            v,
            Violation::Lost {
                place: Place { queue: 0, offset: 8 },
                ..
            }
        )
    });
}

#[test]
fn truncated_read_is_detected() {
    let mut history = clean();
    queue(&mut history, 0, 0).messages.pop();
    only(&history, |v| {
        matches!(
            v,
            Violation::Gap {
                dump: 0,
                expected: Place { queue: 0, offset: 9 },
                found: None
            }
        )
    });
}

#[test]
fn lost_tail_is_detected_as_loss_and_end_offset_regression() {
    let mut history = clean();
    let read = queue(&mut history, 1, 0);
    read.messages.pop();
    read.end_offset -= 1;
    found(&history, |v| {
        matches!(
            v,
            Violation::Lost {
                place: Place { queue: 0, offset: 9 },
                found: None,
                ..
            }
        )
    });
    found(&history, |v| {
        matches!(
            v,
            Violation::EndWentBack {
                queue: 0,
                from: 10,
                to: 9
            }
        )
    });
}

#[test]
fn replaced_acked_message_is_detected() {
    let mut history = clean();
    for dump in 0..2 {
        queue(&mut history, dump, 0).messages[3].1 = "p/8".to_owned();
    }
    found(
        &history,
        |v| matches!(v, Violation::Lost { found: Some(other), .. } if other == "p/8"),
    );
}

#[test]
fn message_changed_between_reads_is_detected() {
    let mut history = clean();
    queue(&mut history, 0, 1).messages[2].1 = "p/7".to_owned();
    found(&history, |v| {
        matches!(
            v,
            Violation::Changed {
                place: Place { queue: 1, offset: 2 },
                ..
            }
        )
    });
}

#[test]
fn mismatch_between_received_and_stored_message_is_detected() {
    let mut history = clean();
    history.receives[6].value = "p/4".to_owned();
    only(&history, |v| {
        matches!(v, Violation::Changed { .. } | Violation::TooManyCopies { .. })
    });
}

#[test]
fn stored_message_of_a_failed_send_is_detected() {
    let mut history = clean();
    history.sends[5].outcome = Outcome::Failed;
    only(
        &history,
        |v| matches!(v, Violation::FailedSeen { value, .. } if value == "p/5"),
    );
}

#[test]
fn never_sent_value_is_detected() {
    let mut history = clean();
    history.sends.remove(5);
    only(
        &history,
        |v| matches!(v, Violation::NeverSent { value, .. } if value == "p/5"),
    );
}

#[test]
fn send_with_unknown_outcome_is_stored_at_most_once_per_attempt() {
    let mut history = clean();
    history.sends[19].outcome = Outcome::Unknown;
    assert!(check(&history).violations.is_empty());
    let place = Place { queue: 1, offset: 10 };
    let read = queue(&mut history, 1, 1);
    read.messages.push((10, "p/19".to_owned()));
    read.end_offset = 11;
    history.receives.push(Receive {
        place,
        value: "p/19".to_owned(),
    });
    only(&history, |v| {
        matches!(
            v,
            Violation::TooManyCopies {
                copies: 2,
                tries_max: 1,
                ..
            }
        )
    });
    history.sends[19].tries_max = 3;
    assert!(check(&history).violations.is_empty());
    history.sends.push(Send {
        value: "p/20".to_owned(),
        outcome: Outcome::Unknown,
        tries_max: 1,
        begin: 200,
        end: 205,
    });
    assert!(check(&history).violations.is_empty());
}

#[test]
fn two_acks_for_one_offset_are_detected() {
    let mut history = clean();
    history.sends[7].outcome = history.sends[5].outcome;
    found(
        &history,
        |v| matches!(v, Violation::Lost { value, .. } if value == "p/7"),
    );
}

#[test]
fn reordering_is_detected_except_between_concurrent_sends() {
    let mut history = clean();
    // p/4 and p/6 are neighbours in queue 0; swap them everywhere.
    for dump in 0..2 {
        queue(&mut history, dump, 0).messages[2].1 = "p/6".to_owned();
        queue(&mut history, dump, 0).messages[3].1 = "p/4".to_owned();
    }
    for (send, offset) in [(4, 3), (6, 2)] {
        let place = Place { queue: 0, offset };
        history.sends[send].outcome = Outcome::Stored(place);
        history.receives[send].place = place;
    }
    only(
        &history,
        |v| matches!(v, Violation::Reordered { queue: 0, earlier: (e, 3), later: (l, 2) } if e == "p/4" && l == "p/6"),
    );
    history.sends[6].begin = history.sends[4].begin;
    assert!(check(&history).violations.is_empty());
}

#[test]
fn consumer_offset_regression_is_detected() {
    let mut history = clean();
    history.consumer_offsets.push(OffsetSample { queue: 1, offset: 4 });
    only(&history, |v| {
        matches!(
            v,
            Violation::ConsumerOffsetBack {
                queue: 1,
                from: 9,
                to: 4
            }
        )
    });
}

#[test]
fn undelivered_message_is_detected() {
    let mut history = clean();
    history.receives.remove(3);
    only(
        &history,
        |v| matches!(v, Violation::NotReceived { value, .. } if value == "p/3"),
    );
}

#[test]
fn stale_end_offset_is_detected() {
    let mut history = clean();
    // Five messages of queue 0 were acknowledged before the query, and one while it was in flight.
    history.ends.push(EndSample {
        queue: 0,
        end_offset: 5,
        begin: 100,
        end: 110,
    });
    assert!(check(&history).violations.is_empty());
    history.ends[0].end_offset = 4;
    only(&history, |v| {
        matches!(
            v,
            Violation::StaleEnd {
                queue: 0,
                told: 4,
                known: 5,
                ..
            }
        )
    });
}
