//! Tests which messages are archived and how far the log may be purged.

use super::*;
use crate::testing::{Bench, UID, delete_topic};
use crate::waiting::WaitKind;
use crate::{Command, FrameHead};

/// Two queues of a topic that keeps, and one of a topic that does not; three entries with messages.
fn bench() -> Bench {
    let mut bench = Bench::with_topic("kept", 2);
    bench.assign_topic("busy", 1);
    bench.append(&[("kept", 0, 10), ("busy", 0, 10), ("kept", 0, 10)]);
    bench.append(&[("busy", 0, 20), ("kept", 1, 20)]);
    bench.append(&[("busy", 0, 30), ("kept", 0, 30)]);
    bench
}

/// Entries before the first message.
const ASSIGNED: u64 = 2;

fn archive(bench: &mut Bench, topic: &str, queue: u32, queue_offset: i64) -> Reply {
    let archived = ArchivedPosition {
        uid: UID,
        queue_offset,
        log_index: ASSIGNED + 1,
        slot: 0,
    };
    bench.message((topic, queue, 10), FrameHead::Archive(archived))
}

/// How far the log is free after it was to be up to this entry.
fn free(bench: &mut Bench, log_index: u64) -> u64 {
    assert_eq!(bench.apply(Command::FreeLog { log_index }), Reply::Done);
    bench.check_records();
    bench.state.freed()
}

fn expire(topic: &str, log_index: u64) -> Command {
    let topic = topic.to_owned();
    Command::Expire {
        topic,
        uid: UID,
        log_index,
    }
}

fn archived(bench: &Bench) -> Vec<(u32, i64)> {
    let archived = bench.state.topics.archived();
    archived.map(|(segment, end)| (segment.queue.queue(), end)).collect()
}

#[test]
fn messages_are_archived_in_order_and_once() {
    let mut bench = bench();
    let gap = Reply::Refused(Refusal::NotNextToArchive);
    assert_eq!(archive(&mut bench, "kept", 0, 1), gap);
    assert_eq!(archive(&mut bench, "kept", 0, 0), Reply::Done);
    let bytes = bench.state.topics.archive_bytes();
    assert!(bytes > 0);
    assert_eq!(archive(&mut bench, "kept", 0, 0), Reply::Done);
    assert_eq!(
        (bench.state.topics.archive_bytes(), bench.effects.records.len()),
        (bytes, 0)
    );
    for offset in [1, 2] {
        assert_eq!(archive(&mut bench, "kept", 0, offset), Reply::Done);
    }
    assert_eq!(archive(&mut bench, "kept", 0, 3), gap, "there is none");
    assert_eq!(archived(&bench), [(0, 3)]);
    assert_eq!(bench.state.topics.archive_bytes(), 3 * bytes);
    let gone = Reply::Refused(Refusal::TopicNotExist);
    assert_eq!(archive(&mut bench, "other", 0, 0), gone);
    bench.check_records();
}

#[test]
fn log_is_freed_up_to_first_unarchived_message() {
    let mut bench = bench();
    assert_eq!(free(&mut bench, ASSIGNED + 2), ASSIGNED, "nothing was archived");
    archive(&mut bench, "kept", 0, 0);
    assert_eq!(
        free(&mut bench, ASSIGNED + 2),
        ASSIGNED,
        "one of two messages of the entry"
    );
    archive(&mut bench, "kept", 0, 1);
    assert_eq!(
        free(&mut bench, ASSIGNED + 2),
        ASSIGNED,
        "the other topic's is still there"
    );
    bench.apply(expire("busy", ASSIGNED + 2));
    assert_eq!(free(&mut bench, ASSIGNED + 2), ASSIGNED + 1);
    archive(&mut bench, "kept", 1, 0);
    assert_eq!(free(&mut bench, ASSIGNED + 2), ASSIGNED + 2);
    assert_eq!(free(&mut bench, ASSIGNED + 1), ASSIGNED + 2, "never back");
    let refused = Reply::Refused(Refusal::TrimBeyondLog);
    let log_index = bench.log_index + 1;
    assert_eq!(bench.apply(Command::FreeLog { log_index }), refused);
    let kept = bench.state.topics.queue("kept", 0).unwrap().1;
    assert_eq!((kept.min_offset, kept.max_offset, kept.min_store_time), (0, 3, 10));
    assert_eq!(bench.state.trimmed, 0, "nothing was forgotten");
}

#[test]
fn waiting_message_prevents_freeing_its_log_entry() {
    let mut bench = Bench::with_topic("kept", 1);
    bench.message(
        ("kept", 0, 5),
        FrameHead::Wait {
            what: WaitKind::Half,
            due_ms: 9,
        },
    );
    bench.append(&[("kept", 0, 10)]);
    bench.apply(expire("kept", 3));
    assert_eq!(free(&mut bench, 3), 1);
    let waiting = |log_index, ended_ms| bench.state.waiting.count_up_to(log_index, ended_ms);
    assert_eq!(
        [waiting(1, 4), waiting(2, 4), waiting(2, 5)],
        [0, 1, 0],
        "one that has ended does not wait"
    );
}

#[test]
fn expiry_trim_and_topic_deletion_remove_archived_messages() {
    let mut bench = bench();
    for offset in 0..3 {
        archive(&mut bench, "kept", 0, offset);
    }
    archive(&mut bench, "kept", 1, 0);
    let bytes = bench.state.topics.archive_bytes();
    bench.apply(expire("kept", ASSIGNED + 1));
    assert_eq!(archived(&bench), [(0, 3), (1, 1)]);
    assert_eq!(bench.state.topics.archive_bytes(), bytes / 2);
    bench.check_records();
    let log_index = ASSIGNED + 2;
    bench.apply(Command::Trim { log_index });
    assert_eq!(archived(&bench), [(0, 3)]);
    assert_eq!(bench.apply(delete_topic("kept", UID)), Reply::Done);
    assert_eq!((archived(&bench), bench.state.topics.archive_bytes()), (Vec::new(), 0));
    bench.check_records();
    assert_eq!(bench.count(records::ARCHIVE) + bench.count(records::ARCHIVE_END), 0);
}
