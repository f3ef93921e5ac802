//! Lists the format versions of the frames in a Raft group's log and of the records in its state.
//!
//! Frames and records from a newer release are rejected here, before they are decoded. Bytes that no release ever wrote
//! are left to the decoders: every replica rejects such a frame, and such a record is treated as corruption.

use flotilla_raft_store::format::{Format, NewerFormat};

use super::cutover::CutoverChange;
use super::records::*;
use super::topics::{archive, compaction, ends, moves, tiers};
use super::{
    append, command, coordinator, forwarded, light, locks, message_frame, pop, resets, set_back, skip, topics,
    unique_keys, waiting,
};

/// Frame formats by kind, which is the first byte of a frame. The second byte is the version.
pub const FRAMES: &[(u8, Format)] = &[
    (append::KIND_APPEND, frame("append", append::VERSION)),
    (command::KIND_ASSIGN_TOPIC, frame("assign topic", command::VERSION)),
    (command::KIND_DELETE_TOPIC, frame("delete topic", command::VERSION)),
    (
        command::KIND_FORGET_SUBSCRIPTION_GROUP,
        frame("forget subscription group", command::VERSION),
    ),
    (
        command::KIND_UPDATE_CONSUMER_OFFSETS,
        frame("update consumer offsets", command::VERSION),
    ),
    (command::KIND_LOCK_QUEUES, frame("lock queues", command::VERSION)),
    (command::KIND_UNLOCK_QUEUES, frame("unlock queues", command::VERSION)),
    (command::KIND_JOIN, frame("join", command::VERSION)),
    (command::KIND_LEAVE, frame("leave", command::VERSION)),
    (command::KIND_TRIM, frame("trim", command::VERSION)),
    (command::KIND_DIGEST_POINT, frame("digest point", command::VERSION)),
    (command::KIND_RESERVE, frame("reserve", command::VERSION)),
    (command::KIND_BAR, frame("bar", command::VERSION)),
    (command::KIND_SEAL, frame("seal", command::VERSION)),
    (
        command::KIND_OPEN,
        frame("open", moves::SegmentOpening::WITH_GAPS_VERSION),
    ),
    (command::KIND_DELIVERED, frame("delivered", command::VERSION)),
    (
        command::KIND_FORGET_SEGMENTS,
        frame("forget segments", command::VERSION),
    ),
    (message_frame::KIND_WAIT, frame("wait", message_frame::VERSION)),
    (message_frame::KIND_DELIVER, frame("deliver", message_frame::VERSION)),
    (message_frame::KIND_RELAY, frame("relay", message_frame::VERSION)),
    (message_frame::KIND_CARRY, frame("carry", message_frame::VERSION)),
    (command::KIND_WAITING, frame("waiting", command::VERSION)),
    (
        command::KIND_RESET_CONSUMER_OFFSETS,
        frame("reset consumer offsets", command::VERSION),
    ),
    (command::KIND_END_RESET, frame("end reset", command::VERSION)),
    (command::KIND_POP, frame("pop", pop::FROM_FIRST_VERSION)),
    (command::KIND_POP_ACK, frame("pop ack", command::VERSION)),
    (command::KIND_POP_CHANGE, frame("pop change", command::VERSION)),
    (command::KIND_COPY, frame("copy", command::VERSION)),
    (command::KIND_SET_BACK, frame("set back", command::VERSION)),
    (command::KIND_SET_DUE, frame("set due", command::VERSION)),
    (command::KIND_EXPIRE, frame("expire", command::VERSION)),
    (message_frame::KIND_ARCHIVE, frame("archive", message_frame::VERSION)),
    (command::KIND_OFFLOAD, frame("offload", command::VERSION)),
    (command::KIND_FREE_LOG, frame("free log", command::VERSION)),
    (message_frame::KIND_KEYED, frame("keyed append", message_frame::VERSION)),
    (command::KIND_SKIP_OFFSETS, frame("skip offsets", command::VERSION)),
    (command::KIND_COMPACT, frame("compact", command::VERSION)),
    (message_frame::KIND_SURVIVOR, frame("survivor", message_frame::VERSION)),
    (message_frame::KIND_MIRROR, frame("mirror", message_frame::VERSION)),
    (
        command::KIND_SKIP_MIRRORED,
        frame("skip mirrored offsets", command::VERSION),
    ),
    (
        command::KIND_CUTOVER,
        frame("cutover", CutoverChange::PASS_OVER_VERSION),
    ),
    (
        command::KIND_CLEAN_UP_LIGHT,
        frame("clean up light queues", command::VERSION),
    ),
    (command::KIND_POP_SUSPEND, frame("pop suspend", command::VERSION)),
    (
        message_frame::KIND_WAIT_PAGED,
        frame("wait paged", message_frame::VERSION),
    ),
    (message_frame::KIND_PAGE_OUT, frame("page out", message_frame::VERSION)),
    (message_frame::KIND_PAGE_IN, frame("page in", message_frame::VERSION)),
    (command::KIND_PAGED, frame("paged", command::VERSION)),
    (command::KIND_INDEX_HINTS, frame("index hints", command::VERSION)),
    (
        command::KIND_LIMIT_UNIQUE_KEYS,
        frame("limit unique keys", command::VERSION),
    ),
    (
        message_frame::KIND_DELIVER_PAGED,
        frame("deliver paged", message_frame::VERSION),
    ),
    (
        command::KIND_SKIP_AND_RENUMBER,
        frame("skip and renumber", command::VERSION),
    ),
    (command::KIND_DISPATCH_PAGED, frame("dispatch paged", command::VERSION)),
    (command::KIND_POP_PAGING, frame("pop paging", command::VERSION)),
    (command::KIND_COPY_POP_PAGES, frame("copy pop pages", command::VERSION)),
    (command::KIND_POP_DISCOUNT, frame("pop discount", command::VERSION)),
    (command::KIND_FORGET_OFFSETS, frame("forget offsets", command::VERSION)),
    (command::KIND_SET_CHECKS, frame("set checks", command::VERSION)),
    (command::KIND_ADVANCE_OFFSET, frame("advance offset", command::VERSION)),
];

/// The range of frame kinds. A new kind gets a number above all others, including retired ones.
pub const FRAME_KINDS: Format = Format::kinds("command", command::KIND_ADVANCE_OFFSET as u32);

/// Record formats in key order, by the first byte of the key. The first byte of the value is the version, except for
/// `WITHOUT_VERSION`.
pub const RECORDS: &[(u8, Format)] = &[
    (APPLIED, record("progress", APPLIED_VERSION)),
    (MEMBERSHIP, record("membership", MEMBERSHIP_VERSION)),
    (COUNTERS, record("counters", crate::COUNTERS_WITH_LIMIT_VERSION)),
    (TOPIC, record("topic", topics::RECORD_VERSION)),
    (QUEUE, record("queue", topics::QUEUE_WITH_GAPS_VERSION)),
    (SEALED, record("sealed segment", moves::SEALED_WITH_GAPS_VERSION)),
    (CONSUMER_OFFSET, record("consumer offset", 1)),
    (LOCK, record("queue lock", locks::RECORD_VERSION)),
    (CONSUMER_GROUP, record("consumer group", coordinator::RECORD_VERSION)),
    (CONSUMER, record("consumer", coordinator::RECORD_VERSION)),
    (SUBSCRIPTION, record("subscription", coordinator::RECORD_VERSION)),
    (INGRESSES, record("ingresses", forwarded::RECORD_VERSION)),
    (FORWARDED, record("forwarded messages", forwarded::WITH_DELTAS_VERSION)),
    (INTENT, record("queue move", moves::INTENT_WITH_COPY_VERSION)),
    (WAITING, record("waiting message", waiting::RECORD_VERSION)),
    (OUTBOX, record("outbox", waiting::PAGED_OUTBOX_VERSION)),
    (RELAYED, record("relayed messages", 1)),
    (POP_QUEUE, record("popped queue", pop::RECORD_VERSION)),
    (POP_MESSAGE, record("message in flight", pop::PAGE_VERSION)),
    (UNIQUE_KEY, record("unique key", unique_keys::RECORD_VERSION)),
    (COMPACTION, record("compaction", compaction::VERSION)),
    (RESET, record("offset reset", resets::RECORD_VERSION)),
    (QUEUE_ENDS, record("queue ends", ends::VERSION)),
    (SET_BACK, record("times set back", set_back::RECORD_VERSION)),
    (ARCHIVE_END, record("archive end", archive::WITH_TIERED_VERSION)),
    (FREED, record("freed log", archive::VERSION)),
    (RECOVERY, record("last recovery", skip::RECORD_VERSION)),
    (PAGED_QUEUE, record("paged queue", waiting::paged::VERSION)),
    (PAGED_REMOVAL, record("paged removal", waiting::paged::VERSION)),
    (
        LIGHT_OFFSET,
        record("light consumer offset", light::offsets::RECORD_VERSION),
    ),
];

/// Format of the queue index, with one record per batch. The value starts with a log index, whose first byte is 0 in
/// version 1. Version 2 describes a block in the bucket. Version 3 also names blocks of a log entry.
pub const QUEUE_BATCH: Format = Format::new("queue index", 3);
/// Format of the record for each object with tiered messages.
pub const TIERED_OBJECTS: Format = record("tiered object", tiers::OBJECT_VERSION);
/// Format of the record for each archived tombstone of a compacted topic.
pub const TOMBSTONES: Format = record("tombstone", compaction::VERSION);
/// Format of the record for each delayed message that is paged out.
pub const PAGED_MESSAGES: Format = record("paged message", waiting::paged::VERSION);
/// Format of an archived message: a version byte, then the message in wire form.
pub const ARCHIVED: Format = Format::new("archived message", 1);
/// Format of the record for each key of an archived message.
pub const ARCHIVED_KEY: Format = Format::new("key of an archived message", 1);
/// Format of the record for each message and name of a light queue. Its value is the version.
pub const LIGHT_NAME: Format = Format::new("light queue index", 1);
/// Format of the record for each entry with keys. In version 1 the value starts with a timestamp, whose first byte is
/// small.
pub const FRESH_KEYS: Format = Format::new("keys of an entry", 2);
/// Format of the record for each run of keys, which also versions all keys in the run. In version 1 the value starts
/// with a log index, whose first byte is 0.
pub const KEY_RUNS: Format = Format::new("run of keys", 2);

pub const RECORD_KINDS: Format = Format::kinds("state record", KEY_INDEX as u32);

/// Records whose first version is a bare eight-byte number. Later versions have a different length and start with the
/// version, as in [`Format::check_first_byte`].
const WITHOUT_VERSION: [u8; 2] = [CONSUMER_OFFSET, RELAYED];

const fn frame(name: &'static str, version: u8) -> Format {
    Format::new(name, version as u32)
}

const fn record(name: &'static str, version: u8) -> Format {
    Format::new(name, version as u32)
}

/// Rejects a frame written by a newer release.
pub fn check_frame(frame: &[u8]) -> Result<(), NewerFormat> {
    let Some(&kind) = frame.first() else { return Ok(()) };
    match FRAMES.iter().find(|(known, _)| *known == kind) {
        Some((_, format)) => format.check(frame.get(1).copied().unwrap_or_default().into()),
        None => FRAME_KINDS.check(kind.into()),
    }
}

/// Rejects a record of the in-memory state written by a newer release.
pub fn check_record(key: &[u8], value: &[u8]) -> Result<(), NewerFormat> {
    let kind = key.first().copied().unwrap_or_default();
    let version = value.first().copied().unwrap_or_default();
    match RECORDS.iter().find(|(known, _)| *known == kind) {
        Some((_, format)) if WITHOUT_VERSION.contains(&kind) => match value.len() {
            8 => Ok(()),
            _ => format.check_first_byte(version),
        },
        Some((_, format)) => format.check(version.into()),
        None => Err(RECORD_KINDS.newer(kind.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_formats_are_accepted_and_newer_ones_rejected() {
        for (kind, format) in FRAMES {
            let known = format.known as u8;
            assert_eq!(check_frame(&[*kind, known]), Ok(()));
            assert_eq!(
                check_frame(&[*kind, known + 1]),
                Err(format.newer(u32::from(known) + 1))
            );
        }
        let last = FRAMES.iter().map(|(kind, _)| *kind).max().unwrap();
        assert_eq!(FRAME_KINDS.known, u32::from(last));
        assert_eq!(check_frame(&[last + 1, 1]), Err(FRAME_KINDS.newer(u32::from(last) + 1)));
        for (kind, format) in RECORDS {
            let later = format.known as u8 + 1;
            let (read, refused) = match WITHOUT_VERSION.contains(kind) {
                true => ([0xff; 8].to_vec(), vec![0x80 | later; 9]),
                false => (vec![later - 1], vec![later]),
            };
            assert_eq!(check_record(&[*kind], &read), Ok(()), "{}", format.name);
            assert_eq!(check_record(&[*kind], &refused), Err(format.newer(later.into())));
        }
        assert_eq!(check_record(&[0x0c], &[1]), Err(RECORD_KINDS.newer(0x0c)));
    }

    /// All replicas have refused them alike, and go on doing so.
    #[test]
    fn format_check_leaves_malformed_frames_to_the_decoder() {
        for frame in [&[][..], &[1], &[0, 1], &[4, 1], &[11, 1], &[12, 200], &[2, 0]] {
            assert_eq!(check_frame(frame), Ok(()), "{frame:?}");
        }
    }
}
