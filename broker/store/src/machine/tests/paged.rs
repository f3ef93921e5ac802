//! Tests delayed messages that wait on disk: their order, their removal exactly once, and restarts.

use std::ops::ControlFlow;

use flotilla_state::limits::PAGED_REMOVALS_MAX;
use flotilla_state::waiting::paged::{PagedChange, PagedDispatch, PagedKey, PagedRead};
use flotilla_state::waiting::{WaitKind, WaitingChange, WaitingId};

use super::*;
use crate::machine::WAITING_SCAN_MAX;

const QUEUE: QueueId = QueueId::new(0, 0);
const NOT_WAITING: Reply = Reply::Refused(Refusal::NotWaiting);

fn framed(head: FrameHead) -> Bytes {
    with_head(head, &message("T", 0, 10, "k"))
}

fn paged(due_ms: i64) -> Bytes {
    framed(FrameHead::WaitPaged { due_ms })
}

fn in_memory(due_ms: i64) -> Bytes {
    let what = WaitKind::Time;
    framed(FrameHead::Wait { what, due_ms })
}

fn page_in(read: PagedRead) -> Bytes {
    let what = WaitKind::Time;
    framed(FrameHead::PageIn { what, read })
}

fn recall(read: PagedRead) -> Bytes {
    Command::Paged(PagedChange::Recall(read)).encode()
}

fn with_topic() -> Node {
    let mut node = Node::temporary();
    node.apply(&[assign_topic("T", 1)]);
    node
}

fn scan(node: &Node) -> Vec<PagedRead> {
    let mut found = Vec::new();
    let scanned = node.reader.scan_paged_front(QUEUE, |paged, log_index| {
        assert_eq!(paged.message, [7; STORED_MESSAGE_BYTES_MIN]);
        found.push(PagedRead {
            key: paged.key,
            log_index,
        });
        ControlFlow::Continue(())
    });
    scanned.map(|()| found).unwrap()
}

fn reopened(mut node: Node) -> Node {
    let state = node.reader.with(|state| state.waiting.clone());
    node.machine.flush().unwrap();
    let node = node.reopen();
    assert!(node.reader.with(|reopened| reopened.waiting == state));
    node
}

fn deliverable(node: &Node, now_ms: i64) -> Vec<i64> {
    let due = node.reader.due_here(now_ms, 9).now;
    due.iter().map(|due| due.waiting.message.due_ms).collect()
}

#[test]
fn paged_messages_free_memory_and_log_and_sort_by_due_time() {
    let mut node = with_topic();
    node.apply(&[paged(300), paged(-5), in_memory(200)]);
    node.apply(&[framed(FrameHead::PageOut {
        id: WaitingId::new(2, 2),
    })]);
    node.apply(&[trim(3)]);
    let node = reopened(node);
    assert_eq!(node.reader.trimmed(), 3);
    assert_eq!(
        (node.reader.waiting_count().0, node.reader.waiting_in_memory().0),
        (3, 0)
    );
    let keys: Vec<_> = scan(&node)
        .iter()
        .map(|read| (read.key.due_ms, read.key.id.slot()))
        .collect();
    assert_eq!(keys, [(-5, 1), (200, 2), (300, 0)]);
}

#[test]
fn a_listing_finds_a_half_message_behind_more_delayed_ones_than_one_scan_covers() {
    let mut node = with_topic();
    let delayed = vec![in_memory(100); 1_000];
    for _ in 0..=WAITING_SCAN_MAX / delayed.len() {
        node.apply(&delayed);
    }
    let (what, due_ms) = (WaitKind::Half, 200);
    node.apply(&[framed(FrameHead::Wait { what, due_ms })]);
    let halves = node.reader.waiting_for("T", 9, WaitKind::is_undecided);
    assert_eq!(halves.iter().map(|half| half.message.what).collect::<Vec<_>>(), [what]);
    let max = WAITING_SCAN_MAX + 1;
    assert_eq!(node.reader.waiting_for("T", max, |_| true).len(), max);
}

#[test]
fn a_message_in_memory_waits_for_an_earlier_one_on_disk() {
    let mut node = with_topic();
    node.apply(&[in_memory(100), paged(200), in_memory(300), paged(900)]);
    assert_eq!(deliverable(&node, 500), [100]);
    let mut node = reopened(node);
    assert_eq!(deliverable(&node, 500), [0; 0], "the first paged message is unknown");
    let first = scan(&node)[0];
    assert_eq!(node.apply(&[page_in(first)]), [Reply::Done]);
    scan(&node);
    assert_eq!(deliverable(&node, 500), [100, 200, 300]);
    assert_eq!(node.reader.paged_fronts(500), (Vec::new(), Some(900)));
}

#[test]
fn a_record_is_removed_once_even_across_a_restart() {
    let mut node = with_topic();
    node.apply(&[paged(1), paged(2), paged(3)]);
    let reads = scan(&node);
    assert_eq!(
        node.apply(&[recall(reads[0]), page_in(reads[0])]),
        [Reply::Done, NOT_WAITING]
    );
    assert_eq!(node.apply(&[page_in(reads[1])]), [Reply::Done]);
    let id = reads[1].key.id;
    assert!(matches!(
        node.apply(&[framed(FrameHead::Deliver { id })])[0],
        Reply::Appended { .. }
    ));
    let mut node = reopened(node);
    let again = [recall(reads[0]), page_in(reads[1]), recall(reads[1])];
    assert_eq!(node.apply(&again), [NOT_WAITING; 3]);
    assert_eq!((node.reader.waiting_count().0, scan(&node).len()), (1, 1));
}

#[test]
fn a_message_that_was_paged_in_and_out_again_can_be_paged_in() {
    let mut node = with_topic();
    node.apply(&[paged(1)]);
    let old = scan(&node)[0];
    node.apply(&[page_in(old)]);
    node.apply(&[framed(FrameHead::PageOut { id: old.key.id })]);
    let new = scan(&node)[0];
    assert_eq!(node.apply(&[page_in(new), page_in(new)]), [Reply::Done, NOT_WAITING]);
}

#[test]
fn read_older_than_tracked_removals_is_rejected() {
    let mut node = with_topic();
    for _ in 0..=PAGED_REMOVALS_MAX / 1_024 + 1 {
        node.apply(&vec![paged(1); 1_024]);
    }
    let stale = scan(&node);
    for _ in 0..=PAGED_REMOVALS_MAX / 1_024 {
        let recalls: Vec<Bytes> = scan(&node).into_iter().take(1_024).map(recall).collect();
        assert!(node.apply(&recalls).iter().all(|reply| *reply == Reply::Done));
    }
    let mut node = reopened(node);
    assert_eq!(node.apply(&[page_in(stale[0])]), [NOT_WAITING]);
    let fresh = scan(&node);
    assert_eq!(
        (fresh.len(), node.apply(&[page_in(fresh[0])])),
        (1_024, vec![Reply::Done])
    );
}

#[test]
fn deleting_a_topic_removes_its_paged_messages() {
    let mut node = with_topic();
    node.apply(&[paged(1)]);
    let read = scan(&node)[0];
    node.apply(&[paged(2), delete_topic("T", 1), assign_topic("T", 1)]);
    assert_eq!(node.apply(&[page_in(read)]), [NOT_WAITING]);
    assert_eq!(node.reader.paged_fronts(i64::MAX), (Vec::new(), None));
    let node = reopened(node);
    assert_eq!(node.reader.waiting_count().0, 0);
    let all = PagedKey::first(QUEUE, i64::MIN).onwards();
    node.reader
        .scan_paged(all, |paged, _| panic!("{paged:?} is left"))
        .unwrap();
}

#[test]
fn messages_with_the_same_due_time_keep_the_order_of_sending() {
    let mut node = with_topic();
    node.apply(&[in_memory(100), paged(100), in_memory(100)]);
    let read = scan(&node)[0];
    assert_eq!(deliverable(&node, 500), [100]);
    let (first, deliver_paged) = (WaitingId::new(2, 0), framed(FrameHead::DeliverPaged(read)));
    assert!(!node.reader.paged_fronts(500).0[0].is_next);
    assert_eq!(node.apply(std::slice::from_ref(&deliver_paged)), [NOT_WAITING]);
    assert_eq!(
        node.apply(&[framed(FrameHead::Deliver { id: first })]),
        [appended(0, 10)]
    );
    assert!(node.reader.paged_fronts(500).0[0].is_next && deliverable(&node, 500).is_empty());
    assert_eq!(node.apply(&[deliver_paged]), [appended(1, 10)]);
    assert_eq!(deliverable(&node, 500), [100]);
}

#[test]
fn a_paged_message_is_delivered_once_and_only_to_its_open_queue() {
    let mut node = with_topic();
    node.apply(&[paged(1), paged(2), paged(3), assign_topic("U", 1)]);
    let reads = scan(&node);
    let deliver = |number: usize| framed(FrameHead::DeliverPaged(reads[number]));
    let elsewhere = with_head(FrameHead::DeliverPaged(reads[0]), &message("U", 0, 10, "k"));
    assert_eq!(
        node.apply(&[elsewhere, deliver(0), deliver(0), recall(reads[1]), deliver(1)]),
        [NOT_WAITING, appended(0, 10), NOT_WAITING, Reply::Done, NOT_WAITING]
    );
    let mut node = reopened(node);
    assert_eq!(node.apply(&[deliver(0), page_in(reads[0])]), [NOT_WAITING; 2]);
    node.apply(&[seal(move_step("T", 2))]);
    assert!(matches!(
        node.apply(&[deliver(2)])[0],
        Reply::Refused(Refusal::Moved(_))
    ));
    assert_eq!((node.reader.waiting_count().0, scan(&node).len()), (1, 1));
}

#[test]
fn paged_messages_of_a_moved_queue_stay_on_disk_until_their_outbox_is_settled() {
    let mut node = with_topic();
    node.apply(&[paged(1), paged(2), in_memory(3), paged(4), seal(move_step("T", 2))]);
    let dispatch = |reads: &[PagedRead]| {
        let (keys, log_index) = (reads.iter().map(|read| read.key).collect(), reads[0].log_index);
        let queue = QUEUE;
        Command::DispatchPaged(PagedDispatch { queue, keys, log_index }).encode()
    };
    let settle = |first| Command::Waiting(WaitingChange::Settle { queue: QUEUE, first }).encode();
    let outboxes = |node: &Node| node.reader.due_elsewhere(500, (9, 9), 0).0;
    let reads = scan(&node);
    assert_eq!(node.reader.paged_due_elsewhere(500, 9).0.len(), 1);
    assert_eq!(
        node.apply(&[dispatch(&reads), dispatch(&reads)]),
        [Reply::Done, Reply::Refused(Refusal::OutboxInUse)]
    );

    let mut node = reopened(node);
    assert_eq!(
        outboxes(&node)[0].paged,
        [reads[0].key, reads[1].key],
        "the next is in memory"
    );
    assert_eq!(node.reader.paged_due_elsewhere(500, 9).0, []);
    let reads = scan(&node);
    assert_eq!(node.apply(&[recall(reads[0]), page_in(reads[1])]), [NOT_WAITING; 2]);
    assert_eq!(node.apply(&[settle(1), settle(1)]), [Reply::Done, NOT_WAITING]);
    // A repeated proposal must not give the relayed messages new sequence numbers.
    assert_eq!(node.apply(&[dispatch(&reads)]), [Reply::Done]);

    let node = reopened(node);
    assert_eq!((node.reader.waiting_count().0, scan(&node).len()), (2, 1));
    assert_eq!(
        outboxes(&node)[0].outbox.as_ref().err(),
        Some(&vec![WaitingId::new(2, 2)])
    );
}

#[test]
fn delivered_messages_are_reclaimed_while_others_of_their_queue_wait() {
    let mut node = with_topic();
    for _ in 0..4 {
        node.apply(&vec![paged(1); 1_000]);
    }
    node.machine.flush().unwrap();
    let before = node.reader.paged_disk_bytes().unwrap();
    for reads in scan(&node).chunks(1_000).take(3) {
        let frames: Vec<Bytes> = reads
            .iter()
            .map(|read| framed(FrameHead::DeliverPaged(*read)))
            .collect();
        node.apply(&frames);
    }
    #[expect(deprecated, reason = "it compacts every range of `paged_garbage`")]
    node.reader.compact_paged(before / 2).unwrap();
    let after = node.reader.paged_disk_bytes().unwrap();
    assert!(after < before / 3, "{after} of {before} bytes are left");
    // RocksDB's own thread may unlink the old tables only after the compaction has returned.
    wait_until("the checkpoint pins the old tables", || {
        node.reader.pinned_bytes().unwrap() >= before
    });
    node.machine.flush().unwrap();
    assert_eq!((node.reader.pinned_bytes().unwrap(), scan(&node).len()), (0, 1_000));
}
