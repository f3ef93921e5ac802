//! Encodes and parses frames that carry a message: a plain append, or an append preceded by a head that selects an
//! action.
//!
//! ```text
//! wait:    | kind: 1 | version: 1 | wait kind: 1 | due: 8 | append |
//! deliver: | kind: 1 | version: 1 | id: 8 | append |
//! relay:   | kind: 1 | version: 1 | source: 2 | seq: 8 | topic uid: 8 | append |
//! carry:   | kind: 1 | version: 1 | id: 8 | append |
//! keyed:   | kind: 1 | version: 1 | key hash: 4 | append |
//! mirror:  | kind: 1 | version: 1 | topic uid: 8 | queue offset: 8 | append |
//! archive: | kind: 1 | version: 1 | topic uid: 8 | queue offset: 8 | log index: 8 | slot: 2 | append |
//! survivor: | kind: 1 | version: 1 | queue offset: 8 | log index: 8 | slot: 2 | is tombstone: 1 | append |
//! wait paged: | kind: 1 | version: 1 | due: 8 | append |
//! page out: | kind: 1 | version: 1 | id: 8 | append |
//! page in: | kind: 1 | version: 1 | wait kind: 1 | queue id: 8 | due: 8 | id: 8 | log index of the read: 8 | append |
//! deliver paged: | kind: 1 | version: 1 | queue id: 8 | due: 8 | id: 8 | log index of the read: 8 | append |
//! ```
//!
//! - *wait* stores a delayed or half message: see `waiting.rs`.
//! - *deliver* moves a message that waited in this Raft group to a queue that is open here.
//! - *relay* delivers a message that waited in another Raft group: see `relayed.rs`.
//! - *carry* copies a waiting message to a new position in the log.
//! - *wait paged* stores a delayed message on disk only, *page out* moves a waiting message there, and *page in* brings
//!   one back. *deliver paged* moves one from there straight to a queue that is open here: see `waiting/paged.rs`.
//! - *keyed* appends a message whose ordering key selected the queue: see `key_queues.rs`.
//! - *mirror* stores a message of another cluster at its offset there: see `mirror.rs`.
//! - *archive* copies a message to the archive, so that it outlives its log file: see `topics/archive.rs`.
//! - *survivor* archives the latest message of a key in a compacted topic: see `topics/compaction.rs`.

use bytes::{BufMut, BytesMut};

use super::append::{Append, KIND_APPEND};
use super::codec::{Decoder, Malformed};
use super::waiting::paged::PagedRead;
use super::waiting::{WaitKind, WaitingId};
pub use crate::deprecated::message_frame::*;

pub(super) const VERSION: u8 = 1;
/// Frame kind that stores a waiting message.
pub const KIND_WAIT: u8 = 21;
/// Frame kind that delivers a message that waited in this Raft group.
pub const KIND_DELIVER: u8 = 22;
/// Frame kind that delivers a message that waited in another Raft group.
pub const KIND_RELAY: u8 = 23;
/// Frame kind that copies a waiting message to a new position in the log.
pub const KIND_CARRY: u8 = 24;
/// Frame kind that archives a message.
pub const KIND_ARCHIVE: u8 = 37;
/// Frame kind that appends a message whose ordering key selected the queue.
pub const KIND_KEYED: u8 = 39;
/// Frame kind that archives the latest message of a key in a compacted topic.
pub const KIND_SURVIVOR: u8 = 47;
/// Frame kind that stores a message of another cluster at its offset there.
pub const KIND_MIRROR: u8 = 51;
/// Frame kind that stores a delayed message on disk only.
pub const KIND_WAIT_PAGED: u8 = 65;
/// Frame kind that moves a waiting message from memory to disk.
pub const KIND_PAGE_OUT: u8 = 66;
/// Frame kind that moves a waiting message from disk to memory.
pub const KIND_PAGE_IN: u8 = 67;
/// Frame kind that delivers a message that waited on disk in this Raft group.
pub const KIND_DELIVER_PAGED: u8 = 71;

/// The head of a frame that archives the latest message of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survivor {
    pub queue_offset: i64,
    /// Its log index and slot. A copy gets the position of this frame instead.
    pub position: (u64, u16),
    pub is_tombstone: bool,
}

/// The prefix of a message frame, which selects the action to take on the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameHead {
    /// Stores the message as a waiting message.
    Wait {
        what: WaitKind,
        /// The due time, in milliseconds since the Unix epoch.
        due_ms: i64,
    },
    /// Stores the message as a delayed message that is paged out.
    WaitPaged {
        /// The due time, in milliseconds since the Unix epoch.
        due_ms: i64,
    },
    /// Pages out a waiting message.
    PageOut {
        /// The id of the waiting message.
        id: WaitingId,
    },
    /// Pages in a message, which is then at this position in the log.
    PageIn { what: WaitKind, read: PagedRead },
    /// Delivers a message that waited in this Raft group to its queue.
    Deliver {
        /// The id of the waiting message.
        id: WaitingId,
    },
    /// Delivers a paged message to its queue, without paging it in.
    DeliverPaged(PagedRead),
    /// Delivers a message that waited in another Raft group to its queue here.
    Relay {
        /// The Raft group in which the message waited.
        source: u16,
        /// The source's sequence number, counted per queue.
        sequence: u64,
        /// The topic's id at the controller.
        uid: u64,
    },
    /// Moves a waiting message to this position in the log.
    Carry {
        /// The id of the waiting message.
        id: WaitingId,
    },
    /// Stores a message that a link copied, if its queue ends at `offset`.
    Mirror {
        /// The topic's id at the controller.
        uid: u64,
        /// The message's offset at the source.
        offset: i64,
    },
    /// Copies a message of a queue to the archive.
    Archive(ArchivedPosition),
    /// Archives a message that survives a compaction.
    Survivor(Survivor),
    /// Stores the message unless added queues have moved its ordering key.
    Keyed {
        /// The hash of the key.
        hash: i32,
    },
}

/// An archived message's queue offset and original position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchivedPosition {
    /// The topic's id at the controller.
    pub uid: u64,
    /// The message's offset in its queue.
    pub queue_offset: i64,
    /// The entry in which the message was originally stored.
    pub log_index: u64,
    /// Its slot in that entry.
    pub slot: u16,
}

impl FrameHead {
    /// Returns the number of bytes that [`FrameHead::put`] writes.
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Wait { .. } => 11,
            Self::Deliver { .. } | Self::Carry { .. } | Self::WaitPaged { .. } | Self::PageOut { .. } => 10,
            Self::PageIn { .. } => 3 + PagedRead::ENCODED_BYTES,
            Self::DeliverPaged(_) => 2 + PagedRead::ENCODED_BYTES,
            Self::Relay { .. } => 20,
            Self::Mirror { .. } => 18,
            Self::Archive(_) => 28,
            Self::Survivor(_) => 21,
            Self::Keyed { .. } => 6,
        }
    }

    /// Writes the head. The caller must follow it with the append frame.
    pub fn put(&self, out: &mut BytesMut) {
        let kind = match self {
            Self::Wait { .. } => KIND_WAIT,
            Self::WaitPaged { .. } => KIND_WAIT_PAGED,
            Self::PageOut { .. } => KIND_PAGE_OUT,
            Self::PageIn { .. } => KIND_PAGE_IN,
            Self::Deliver { .. } => KIND_DELIVER,
            Self::DeliverPaged(_) => KIND_DELIVER_PAGED,
            Self::Relay { .. } => KIND_RELAY,
            Self::Mirror { .. } => KIND_MIRROR,
            Self::Carry { .. } => KIND_CARRY,
            Self::Archive(_) => KIND_ARCHIVE,
            Self::Survivor(_) => KIND_SURVIVOR,
            Self::Keyed { .. } => KIND_KEYED,
        };
        out.put_u8(kind);
        out.put_u8(VERSION);
        match self {
            Self::Wait { what, due_ms } => {
                out.put_u8(what.to_byte());
                out.put_i64(*due_ms);
            }
            Self::WaitPaged { due_ms } => out.put_i64(*due_ms),
            Self::PageIn { what, read } => {
                out.put_u8(what.to_byte());
                out.put_slice(read.to_bytes().as_flattened());
            }
            Self::Deliver { id } | Self::Carry { id } | Self::PageOut { id } => out.put_u64(id.0),
            Self::DeliverPaged(read) => out.put_slice(read.to_bytes().as_flattened()),
            Self::Relay { source, sequence, uid } => {
                out.put_u16(*source);
                out.put_u64(*sequence);
                out.put_u64(*uid);
            }
            Self::Mirror { uid, offset } => {
                out.put_u64(*uid);
                out.put_i64(*offset);
            }
            Self::Keyed { hash } => out.put_i32(*hash),
            Self::Survivor(survivor) => {
                out.put_i64(survivor.queue_offset);
                out.put_u64(survivor.position.0);
                out.put_u16(survivor.position.1);
                out.put_u8(u8::from(survivor.is_tombstone));
            }
            Self::Archive(archived) => {
                out.put_u64(archived.uid);
                out.put_i64(archived.queue_offset);
                out.put_u64(archived.log_index);
                out.put_u16(archived.slot);
            }
        }
    }
}

/// Returns whether the frame carries a message.
pub fn carries_message(frame: &[u8]) -> bool {
    matches!(
        frame.first(),
        Some(
            &(KIND_APPEND
                | KIND_WAIT
                | KIND_DELIVER
                | KIND_RELAY
                | KIND_CARRY
                | KIND_ARCHIVE
                | KIND_KEYED
                | KIND_SURVIVOR
                | KIND_MIRROR
                | KIND_WAIT_PAGED
                | KIND_PAGE_OUT
                | KIND_PAGE_IN
                | KIND_DELIVER_PAGED)
        )
    )
}

/// Returns whether the frame stores a new delayed or half message.
pub fn starts_wait(frame: &[u8]) -> bool {
    matches!(frame.first(), Some(&(KIND_WAIT | KIND_WAIT_PAGED)))
}

/// Parses a frame for which [`carries_message`] is true.
pub fn parse(frame: &[u8]) -> Result<(Option<FrameHead>, Append<'_>), Malformed> {
    if frame.first() == Some(&KIND_APPEND) {
        return Ok((None, Append::parse(frame)?));
    }
    let mut from = Decoder::new(frame);
    let (kind, version) = (from.u8()?, from.u8()?);
    if version != VERSION {
        return Err(Malformed);
    }
    let head = match kind {
        KIND_WAIT => FrameHead::Wait {
            what: WaitKind::from_byte(from.u8()?)?,
            due_ms: from.i64()?,
        },
        KIND_WAIT_PAGED => FrameHead::WaitPaged { due_ms: from.i64()? },
        KIND_PAGE_OUT => FrameHead::PageOut {
            id: WaitingId(from.u64()?),
        },
        KIND_PAGE_IN => FrameHead::PageIn {
            what: WaitKind::from_byte(from.u8()?)?,
            read: PagedRead::decode(&mut from)?,
        },
        KIND_DELIVER => FrameHead::Deliver {
            id: WaitingId(from.u64()?),
        },
        KIND_DELIVER_PAGED => FrameHead::DeliverPaged(PagedRead::decode(&mut from)?),
        KIND_RELAY => FrameHead::Relay {
            source: from.u16()?,
            sequence: from.u64()?,
            uid: from.u64()?,
        },
        KIND_CARRY => FrameHead::Carry {
            id: WaitingId(from.u64()?),
        },
        KIND_ARCHIVE => FrameHead::Archive(ArchivedPosition {
            uid: from.u64()?,
            queue_offset: from.i64()?,
            log_index: from.u64()?,
            slot: from.u16()?,
        }),
        KIND_MIRROR => FrameHead::Mirror {
            uid: from.u64()?,
            offset: from.i64()?,
        },
        KIND_SURVIVOR => FrameHead::Survivor(Survivor {
            queue_offset: from.i64()?,
            position: (from.u64()?, from.u16()?),
            is_tombstone: from.bool()?,
        }),
        KIND_KEYED => FrameHead::Keyed { hash: from.i32()? },
        _ => return Err(Malformed),
    };
    Ok((Some(head), Append::parse(from.rest())?))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::append::{AppendHeader, KeyHashes};
    use super::*;
    use crate::records::QueueId;
    use crate::waiting::paged::PagedKey;

    fn append() -> Bytes {
        AppendHeader {
            topic: "T",
            queue: 3,
            generation: 1,
            tag_hash: 5,
            store_time: 9,
            keys: KeyHashes::none(),
            mark: None,
        }
        .frame(&[7; 91])
    }

    fn heads() -> Vec<(FrameHead, Vec<u8>)> {
        let what = WaitKind::Half;
        vec![
            (
                FrameHead::Wait { what, due_ms: 0x0102 },
                vec![21, 1, 2, 0, 0, 0, 0, 0, 0, 1, 2],
            ),
            (
                FrameHead::Deliver { id: WaitingId(0x0304) },
                vec![22, 1, 0, 0, 0, 0, 0, 0, 3, 4],
            ),
            (
                FrameHead::Relay {
                    source: 0x0506,
                    sequence: 7,
                    uid: 9,
                },
                vec![23, 1, 5, 6, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 9],
            ),
            (
                FrameHead::Mirror { uid: 1, offset: 2 },
                vec![51, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2],
            ),
            (
                FrameHead::Survivor(Survivor {
                    queue_offset: 2,
                    position: (3, 4),
                    is_tombstone: true,
                }),
                vec![47, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 4, 1],
            ),
            (
                FrameHead::DeliverPaged(PagedRead {
                    key: PagedKey {
                        queue: QueueId(1),
                        due_ms: 2,
                        id: WaitingId(3),
                    },
                    log_index: 4,
                }),
                [71, 1]
                    .into_iter()
                    .chain([1_u64, 2, 3, 4].into_iter().flat_map(u64::to_be_bytes))
                    .collect(),
            ),
            (FrameHead::Keyed { hash: 0x0102 }, vec![39, 1, 0, 0, 1, 2]),
            (
                FrameHead::Carry { id: WaitingId(8) },
                vec![24, 1, 0, 0, 0, 0, 0, 0, 0, 8],
            ),
            (
                FrameHead::Archive(ArchivedPosition {
                    uid: 1,
                    queue_offset: 2,
                    log_index: 3,
                    slot: 4,
                }),
                vec![
                    37, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 4,
                ],
            ),
        ]
    }

    #[test]
    fn frame_heads_match_golden_bytes_and_round_trip() {
        let append = append();
        assert_eq!(parse(&append).unwrap().0, None);
        for (head, bytes) in heads() {
            let mut out = BytesMut::new();
            head.put(&mut out);
            assert_eq!((out.to_vec(), out.len()), (bytes, head.encoded_len()));
            out.extend_from_slice(&append);
            assert!(carries_message(&out));
            let (read, message) = parse(&out).unwrap();
            assert_eq!((read, message.topic, message.message), (Some(head), "T", &[7; 91][..]));
        }
    }

    #[test]
    fn truncated_frame_and_unknown_version_are_rejected() {
        for (head, _) in heads() {
            let mut out = BytesMut::new();
            head.put(&mut out);
            out.extend_from_slice(&append());
            for end in 0..out.len() - 1 {
                assert!(parse(&out[..end]).is_err(), "{head:?} cut at {end}");
            }
            out[1] = 2;
            assert!(parse(&out).is_err());
        }
        assert!(!carries_message(&[6, 1]));
    }
}
