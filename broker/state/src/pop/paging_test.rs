//! Tests that paged messages stay unacknowledged, return unchanged, and move and end with their queue.

use super::tests::{GROUP, QUEUE, TOPIC, ack, bench, change, choose, known, pop, stored};
use super::*;
use crate::testing::{Bench, UID, assignment, commit, delete_topic, forget_group, move_step, reserve};
use crate::{Command, CopyProgress, QueueState, QueueStateDelta, QueueStatePart, Reply, SegmentOpening};

fn scope() -> PopScope {
    PopScope {
        group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue: QUEUE,
    }
}

fn page_out(bench: &mut Bench, offsets: &[i64]) -> Reply {
    bench.apply_logged(Command::PopPaging(scope(), PopPaging::Out(offsets.to_vec())))
}

fn read(bench: &Bench, first: i64) -> PopPage {
    PopPage::from_record(bench.record(&page_key(&scope(), first))).unwrap()
}

fn page_in(bench: &mut Bench, page: PopPage) -> Reply {
    bench.apply_logged(Command::PopPaging(scope(), PopPaging::In(page)))
}

/// Offsets 0 to 2 are on disk, and 3 is in flight.
fn paged() -> Bench {
    let mut bench = bench(6);
    pop(&mut bench, 4, 100, 50);
    assert_eq!(change(&mut bench, 1, 100, 110, 500), Reply::Done);
    assert_eq!(page_out(&mut bench, &[2, 0, 1, 5]), Reply::Done);
    bench
}

#[test]
fn paged_messages_hold_the_consumer_offset_and_return_unchanged() {
    let mut bench = paged();
    assert_eq!(bench.state.pops.in_flight(), 1);
    ack(&mut bench, &[0, 3], 100);
    assert_eq!(stored(&bench), Some(0), "an acknowledgement does not reach the disk");
    let pages = known(&bench).unwrap().pages();
    assert_eq!((pages.messages(), pages.next_visible()), (3, Some(150)));
    assert_eq!((pages.due(149, true), pages.due(150, true)), (vec![], vec![0]));
    assert_eq!((pages.count_visible(609), pages.count_visible(610)), (0, 3));
    let covers = |offset, pop_time| pages.covering(offset, pop_time).count() == 1;
    assert!(covers(1, 110) && !covers(3, 100) && !covers(1, 111));
    let page = read(&bench, 0);
    assert_eq!(page_in(&mut bench, page.clone()), Reply::Done);
    assert_eq!(page_in(&mut bench, page), Reply::Refused(Refusal::PopChanged));
    assert_eq!(pop(&mut bench, 2, 200, 50), [0, 2]);
    let attempts: Vec<_> = known(&bench).unwrap().unacknowledged().collect();
    assert_eq!(attempts, [(0, 2), (1, 1), (2, 2)]);
    assert_eq!(change(&mut bench, 1, 110, 201, 5), Reply::Done);
}

#[test]
fn a_page_that_was_replaced_at_the_same_offset_is_rejected() {
    let mut bench = paged();
    let stale = read(&bench, 0);
    page_in(&mut bench, stale.clone());
    pop(&mut bench, 1, 200, 50);
    page_out(&mut bench, &[0, 1, 2]);
    assert_eq!(page_in(&mut bench, stale), Reply::Refused(Refusal::PopChanged));
}

#[test]
fn paging_frees_the_limit_of_messages_in_flight_and_respects_it() {
    let mut bench = bench(0);
    for _ in 0..11 {
        bench.append(&vec![(TOPIC, QUEUE, 1); 1_000]);
    }
    let pop_thousand = |bench: &mut Bench| bench.apply(Command::Pop(choose(bench, 1_000, 100, 50)));
    (0..10).for_each(|_| assert_eq!(pop_thousand(&mut bench), Reply::Done));
    let full = Reply::Refused(Refusal::LimitReached("messages in flight"));
    assert_eq!(pop_thousand(&mut bench), full);
    assert_eq!(page_out(&mut bench, &(0..1_000).collect::<Vec<_>>()), Reply::Done);
    assert!(bench.record(&page_key(&scope(), 0)).len() < 5_000);
    assert_eq!(pop_thousand(&mut bench), Reply::Done);
    let page = read(&bench, 0);
    assert_eq!(page_in(&mut bench, page), full);
}

#[test]
fn pages_end_with_the_state_of_their_consumer_group() {
    for command in [
        commit(GROUP, TOPIC, QUEUE, 6),
        forget_group(GROUP, false),
        delete_topic(TOPIC, UID),
    ] {
        let mut bench = paged();
        bench.apply_logged(command);
        assert_eq!(bench.count(records::POP_MESSAGE), 0);
    }
}

#[test]
fn a_queue_opens_only_with_all_its_pages() {
    let (mut old, mut new, step) = (paged(), Bench::default(), move_step(TOPIC, QUEUE, 2));
    new.apply(reserve(assignment(TOPIC, 2, []), &step));
    old.apply(Command::Seal {
        step: step.clone(),
        to: 2,
        now_ms: 1,
    });
    let after = |parts| CopyProgress { copy: 7, parts };
    let pages = |parts| {
        Command::CopyPopPages(crate::CopiedPopPages {
            step: step.clone(),
            after: after(parts),
            group: GROUP.to_owned(),
            pages: vec![read(&old, 0)],
        })
    };
    let open = Command::Open(SegmentOpening {
        state: QueueState::default(),
        copied: Some(after(2)),
        ..old.state.opening(&step).unwrap()
    });
    let missing = Reply::Refused(Refusal::StateMissing);
    assert_eq!(new.apply_logged(pages(0)), missing);
    new.apply_logged(Command::Copy(QueueStatePart {
        step: step.clone(),
        after: after(0),
        changes: QueueStateDelta::between(&QueueState::default(), &old.state.state_of_queue(TOPIC, QUEUE)),
    }));
    assert_eq!(new.apply(open.clone()), missing);
    for command in [pages(1), pages(1), open, pages(1)] {
        assert_eq!(new.apply_logged(command), Reply::Done);
    }
    assert_eq!((known(&new), read(&new, 0)), (known(&old), read(&old, 0)));
    old.apply_logged(Command::Delivered(step));
    assert_eq!(old.count(records::POP_MESSAGE), 0);
}

#[test]
fn only_the_first_message_of_an_ordered_batch_keeps_its_attempts() {
    let mut bench = bench(3);
    for (now, max, expected) in [(100, 3, [1, 1, 1]), (200, 3, [2, 1, 1]), (300, 2, [3, 1, 0])] {
        let pop = Pop {
            attempt: Some(now.to_string()),
            from_first: true,
            ..choose(&bench, max, now, 50)
        };
        assert_eq!(bench.apply(Command::Pop(pop)), Reply::Done);
        bench.apply_logged(Command::PopDiscount {
            scope: scope(),
            pop_time: now,
        });
        let attempts = known(&bench).unwrap().unacknowledged().map(|(_, attempts)| attempts);
        assert_eq!(attempts.collect::<Vec<_>>(), expected);
    }
    assert_eq!(page_out(&mut bench, &[0]), Reply::Refused(Refusal::PopChanged));
}
