//! Defines the commands of a Raft group and their encoding in the log.
//!
//! A frame is `kind: 1 | version: 1 | fields`. Kinds and versions are never reused with another meaning, because old
//! logs are replayed. Times in commands come from the proposing leader's clock.

use bytes::Bytes;

use super::codec::{Decoder, Encoder, Malformed};
use super::coordinator::Join;
use super::copied_pages::CopiedPopPages;
use super::cutover::CutoverChange;
use super::index_hints::IndexHints;
use super::light::LightCleanup;
use super::limits::{CHECKS_PER_COMMAND_MAX, GROUPS_PER_CLIENT_MAX, LOCKS_PER_COMMAND_MAX, OFFSETS_PER_COMMAND_MAX};
use super::message_frame::KIND_RELAY;
use super::mirror::MirrorSkip;
use super::pop::{Pop, PopAck, PopChange, PopPaging, PopScope};
use super::skip::OffsetSkip;
use super::topics::Assignment;
use super::topics::compaction::Compact;
use super::topics::moves::{MoveStep, QueueStatePart, SegmentOpening};
use super::topics::tiers::Offload;
use super::waiting::paged::{PagedChange, PagedDispatch};
use super::waiting::{CheckCount, DueCorrection, WaitingChange};

/// The version of every frame except openings, which use the version of the queue state that they carry, and pops,
/// which have their own versions.
pub(super) const VERSION: u8 = 1;

pub(super) const KIND_ASSIGN_TOPIC: u8 = 2;
pub(super) const KIND_DELETE_TOPIC: u8 = 3;
pub(super) const KIND_FORGET_SUBSCRIPTION_GROUP: u8 = 5;
pub(super) const KIND_UPDATE_CONSUMER_OFFSETS: u8 = 6;
pub(super) const KIND_LOCK_QUEUES: u8 = 7;
pub(super) const KIND_UNLOCK_QUEUES: u8 = 8;
pub(super) const KIND_JOIN: u8 = 9;
pub(super) const KIND_LEAVE: u8 = 10;
// 11 and 12 are reserved: they belonged to commands that were never logged.
pub(super) const KIND_TRIM: u8 = 13;
pub(super) const KIND_DIGEST_POINT: u8 = 14;
pub(super) const KIND_RESERVE: u8 = 15;
pub(super) const KIND_BAR: u8 = 16;
pub(super) const KIND_SEAL: u8 = 17;
pub(super) const KIND_OPEN: u8 = 18;
pub(super) const KIND_DELIVERED: u8 = 19;
pub(super) const KIND_FORGET_SEGMENTS: u8 = 20;
// 21 to 24 carry messages: see `message_frame.rs`.
pub(super) const KIND_WAITING: u8 = 25;
pub(super) const KIND_RESET_CONSUMER_OFFSETS: u8 = 28;
pub(super) const KIND_END_RESET: u8 = 29;
pub(super) const KIND_POP: u8 = 30;
pub(super) const KIND_POP_ACK: u8 = 31;
pub(super) const KIND_POP_CHANGE: u8 = 32;
pub(super) const KIND_COPY: u8 = 33;
pub(super) const KIND_SET_BACK: u8 = 34;
pub(super) const KIND_SET_DUE: u8 = 35;
pub(super) const KIND_EXPIRE: u8 = 36;
// 37 carries a message, too.
pub(super) const KIND_FREE_LOG: u8 = 38;
// So does 39.
pub(super) const KIND_SKIP_OFFSETS: u8 = 40;
pub(super) const KIND_OFFLOAD: u8 = 41;
pub(super) const KIND_COMPACT: u8 = 46;
// 47 carries a message.
// 51 carries a message.
pub(super) const KIND_SKIP_MIRRORED: u8 = 52;
pub(super) const KIND_CUTOVER: u8 = 56;
pub(super) const KIND_CLEAN_UP_LIGHT: u8 = 63;
pub(super) const KIND_POP_SUSPEND: u8 = 64;
// 65 to 67 carry messages.
pub(super) const KIND_PAGED: u8 = 68;
pub(super) const KIND_INDEX_HINTS: u8 = 69;
pub(super) const KIND_LIMIT_UNIQUE_KEYS: u8 = 70;
// 71 carries a message.
pub(super) const KIND_SKIP_AND_RENUMBER: u8 = 72;
pub(super) const KIND_DISPATCH_PAGED: u8 = 73;
pub(super) const KIND_POP_PAGING: u8 = 74;
pub(super) const KIND_COPY_POP_PAGES: u8 = 75;
pub(super) const KIND_POP_DISCOUNT: u8 = 76;
pub(super) const KIND_FORGET_OFFSETS: u8 = 77;
pub(super) const KIND_SET_CHECKS: u8 = 78;
pub(super) const KIND_ADVANCE_OFFSET: u8 = 79;

/// One consumer offset to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetUpdate {
    /// The subscription group.
    pub group: String,
    pub topic: String,
    pub queue: u32,
    /// The next queue offset the group will read.
    pub offset: i64,
}

/// A command that carries no message. For frames with a message, see [`super::message_frame`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// The controller's assignment of a topic's queues to this group.
    AssignTopic(Assignment),
    /// Removes a topic with its queues, consumer offsets and locks.
    DeleteTopic {
        /// The topic's name.
        topic: String,
        /// The topic's id at the controller. A re-created topic has a different id and is not removed.
        uid: u64,
    },
    /// Removes the members and locks of a subscription group.
    ForgetSubscriptionGroup {
        /// The group's name.
        group: String,
        /// Whether to remove its consumer offsets as well.
        clean_offsets: bool,
    },
    /// Stores consumer offsets. Offsets for unknown topics or queues are skipped; the command is rejected if none
    /// remain.
    UpdateConsumerOffsets(Vec<OffsetUpdate>),
    /// Stores the consumer offset of a pull, unless the stored one is no longer `from`, which may be [`NO_OFFSET`](crate::NO_OFFSET).
    AdvanceOffset { update: OffsetUpdate, from: i64 },
    /// Stores consumer offsets that running consumers must adopt: see `resets.rs`.
    ResetConsumerOffsets {
        resets: Vec<OffsetUpdate>,
        /// Proposer's clock.
        now_ms: i64,
    },
    /// Ends a pending reset.
    EndReset {
        /// The subscription group.
        group: String,
        topic: String,
        queue: u32,
    },
    /// Acquires or renews queue locks.
    LockQueues {
        /// The consumer group.
        group: String,
        /// The client that requests the locks.
        client_id: String,
        /// Pairs of topic and queue number.
        queues: Vec<(String, u32)>,
        /// Proposer's clock.
        now_ms: i64,
    },
    /// Releases queue locks.
    UnlockQueues {
        /// The consumer group.
        group: String,
        /// The client that holds the locks.
        client_id: String,
        /// Pairs of topic and queue number.
        queues: Vec<(String, u32)>,
    },
    /// A heartbeat that changes a membership or subscription. Like [`Command::Leave`], it is rejected as a whole unless
    /// the coordinator slots of all its consumer groups are open here.
    Join(Join),
    /// Removes a client that unregistered or whose connection closed.
    Leave {
        client_id: String,
        /// The node that the client was connected to. A client that has reconnected to another node is not removed.
        node: String,
        /// Consumer groups; empty for all.
        groups: Vec<String>,
    },
    /// Removes all messages in entries up to and including `log_index`.
    Trim {
        /// The last entry to trim.
        log_index: u64,
    },
    /// Allows the log to be purged up to and including `log_index`, because the retained messages in that range are
    /// archived.
    FreeLog {
        /// The last entry that may be purged.
        log_index: u64,
    },
    /// Replaces local messages by an object in the bucket: see `topics/tiers.rs`.
    Offload(Offload),
    /// Removes superseded messages of a compacted topic: see `topics/compaction.rs`.
    Compact(Compact),
    /// Removes the messages of one topic in entries up to and including `log_index`. Used when the topic has a shorter
    /// retention time or a smaller size limit than other topics in this Raft group.
    Expire {
        topic: String,
        /// The topic's id at the controller.
        uid: u64,
        /// The last entry whose messages are removed.
        log_index: u64,
    },
    /// Allows a segment of a queue to be opened in this Raft group. `topics/moves.rs` describes this and the following
    /// move commands.
    Reserve {
        /// The topic's settings. Must not list any open queue.
        topic: Assignment,
        queue: u32,
        /// Generation of the segment.
        generation: u32,
    },
    /// Cancels a move in this Raft group.
    Bar(MoveStep),
    /// Seals the queue's open segment.
    Seal {
        /// The successor segment.
        step: MoveStep,
        /// The Raft group that opens the successor.
        to: u16,
        /// Proposer's clock.
        now_ms: i64,
    },
    /// Transfers part of the state of a queue that is about to be opened.
    Copy(QueueStatePart),
    /// Opens a reserved segment.
    Open(SegmentOpening),
    /// Records that the successor of a sealed segment is open.
    Delivered(MoveStep),
    /// Removes sealed segments before this generation.
    ForgetSegments(MoveStep),
    /// Delivers messages to one consumer. `pop.rs` describes this and the next two commands.
    Pop(Pop),
    /// Acknowledges popped messages.
    PopAck(PopAck),
    /// Changes when a popped message becomes visible again.
    PopChange(PopChange),
    /// Like [`Command::PopChange`], but the message's last delivery no longer counts as an attempt.
    PopSuspend(PopChange),
    /// Removes unused consumer state of light queues: see `light.rs`.
    CleanUpLight(LightCleanup),
    /// Changes the state of waiting messages.
    Waiting(WaitingChange),
    /// Changes messages that are paged out.
    Paged(PagedChange),
    /// Puts paged messages into an outbox. Needs feature level 5.
    DispatchPaged(PagedDispatch),
    /// Gives the later commands of the entry the results of their index lookups: see `index_hints.rs`.
    IndexHints(IndexHints),
    /// Limits the unique keys of all queues together, and evicts some that exceed the limit: see `unique_keys.rs`.
    LimitUniqueKeys { keys: u64 },
    /// Corrects a due time that was set by a wrong clock.
    SetDue(DueCorrection),
    /// Corrects timestamps in the state that are later than `now_ms`: see `set_back.rs`.
    SetBack {
        /// The current time, from a clock that is known to be correct.
        now_ms: i64,
    },
    /// Raises the next offsets of open queues, and outbox numbers: see `skip.rs`.
    SkipOffsets(OffsetSkip),
    /// Like [`Self::SkipOffsets`], but the outbox numbers follow from the recovery's id. Needs feature level 5.
    SkipAndRenumber(OffsetSkip),
    /// Skips offsets at which the source of a link has no message: see `mirror.rs`.
    SkipMirrored(MirrorSkip),
    /// Hands a mirrored queue or its consumers over from the source of a link: see `cutover.rs`.
    Cutover(CutoverChange),
    /// Requests a digest of the state after this entry.
    DigestPoint {
        /// Returned with the digest.
        nonce: u64,
    },
    /// Moves unacknowledged messages to disk or back: see `pop/paging.rs`. Needs feature level 5.
    PopPaging(PopScope, PopPaging),
    /// Like [`Command::Copy`], for the pages of those messages. Needs feature level 5.
    CopyPopPages(CopiedPopPages),
    /// Follows an ordered pop, so that only the first unacknowledged message is charged for earlier deliveries. Needs
    /// feature level 5.
    PopDiscount {
        scope: PopScope,
        /// The time of that pop.
        pop_time: i64,
    },
    /// Removes the offsets, resets and unacknowledged messages of a consumer group in one topic. Needs feature level 5.
    ForgetOffsets {
        /// The consumer group.
        group: String,
        topic: String,
    },
    /// Sets the transaction checks of half messages. Skips those that are decided, and is rejected if all are. Needs
    /// feature level 5.
    SetChecks(Vec<CheckCount>),
}

/// Returns whether a frame must be fsynced before it commits, even with `log.flush = "async"`.
///
/// Other Raft groups and the controllers act on these frames, so a power loss must not undo them. A lost seal would
/// leave a queue with two writers. A lost dispatch would reuse sequence numbers, and the receiver would drop new
/// messages as duplicates.
pub fn requires_fsync(frame: &[u8]) -> bool {
    match frame.first().copied().unwrap_or_default() {
        KIND_ASSIGN_TOPIC | KIND_DELETE_TOPIC | KIND_RESERVE | KIND_BAR | KIND_SEAL | KIND_OPEN | KIND_DELIVERED
        | KIND_TRIM | KIND_EXPIRE | KIND_FREE_LOG | KIND_RELAY | KIND_SKIP_OFFSETS => true,
        KIND_OFFLOAD | KIND_COMPACT => true,
        KIND_CUTOVER | KIND_SKIP_AND_RENUMBER | KIND_DISPATCH_PAGED => true,
        KIND_WAITING => matches!(
            Command::decode(frame),
            Ok(Command::Waiting(WaitingChange::Dispatch { .. }))
        ),
        _ => false,
    }
}

impl Command {
    /// Encodes this command as a frame.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::starting(&self.kind_and_version());
        self.encode_fields(&mut out);
        out.finish().into()
    }

    fn kind_and_version(&self) -> [u8; 2] {
        let kind = match self {
            Self::AssignTopic(_) => KIND_ASSIGN_TOPIC,
            Self::DeleteTopic { .. } => KIND_DELETE_TOPIC,
            Self::ForgetSubscriptionGroup { .. } => KIND_FORGET_SUBSCRIPTION_GROUP,
            Self::UpdateConsumerOffsets(_) => KIND_UPDATE_CONSUMER_OFFSETS,
            Self::ResetConsumerOffsets { .. } => KIND_RESET_CONSUMER_OFFSETS,
            Self::AdvanceOffset { .. } => KIND_ADVANCE_OFFSET,
            Self::EndReset { .. } => KIND_END_RESET,
            Self::LockQueues { .. } => KIND_LOCK_QUEUES,
            Self::UnlockQueues { .. } => KIND_UNLOCK_QUEUES,
            Self::Join(_) => KIND_JOIN,
            Self::Leave { .. } => KIND_LEAVE,
            Self::Trim { .. } => KIND_TRIM,
            Self::FreeLog { .. } => KIND_FREE_LOG,
            Self::Offload(_) => KIND_OFFLOAD,
            Self::Compact(_) => KIND_COMPACT,
            Self::Expire { .. } => KIND_EXPIRE,
            Self::DigestPoint { .. } => KIND_DIGEST_POINT,
            Self::Reserve { .. } => KIND_RESERVE,
            Self::Bar(_) => KIND_BAR,
            Self::Seal { .. } => KIND_SEAL,
            Self::Open(opening) => return [KIND_OPEN, opening.version()],
            Self::Copy(_) => KIND_COPY,
            Self::Delivered(_) => KIND_DELIVERED,
            Self::ForgetSegments(_) => KIND_FORGET_SEGMENTS,
            Self::Pop(pop) => return [KIND_POP, pop.version()],
            Self::PopAck(_) => KIND_POP_ACK,
            Self::PopChange(_) => KIND_POP_CHANGE,
            Self::PopSuspend(_) => KIND_POP_SUSPEND,
            Self::ForgetOffsets { .. } => KIND_FORGET_OFFSETS,
            Self::SetChecks(_) => KIND_SET_CHECKS,
            Self::PopPaging(..) => KIND_POP_PAGING,
            Self::CopyPopPages(_) => KIND_COPY_POP_PAGES,
            Self::PopDiscount { .. } => KIND_POP_DISCOUNT,
            Self::CleanUpLight(_) => KIND_CLEAN_UP_LIGHT,
            Self::Waiting(_) => KIND_WAITING,
            Self::Paged(_) => KIND_PAGED,
            Self::DispatchPaged(_) => KIND_DISPATCH_PAGED,
            Self::IndexHints(_) => KIND_INDEX_HINTS,
            Self::LimitUniqueKeys { .. } => KIND_LIMIT_UNIQUE_KEYS,
            Self::Cutover(change) => return [KIND_CUTOVER, change.version()],
            Self::SkipMirrored(_) => KIND_SKIP_MIRRORED,
            Self::SetDue(_) => KIND_SET_DUE,
            Self::SetBack { .. } => KIND_SET_BACK,
            Self::SkipOffsets(_) => KIND_SKIP_OFFSETS,
            Self::SkipAndRenumber(_) => KIND_SKIP_AND_RENUMBER,
        };
        [kind, VERSION]
    }

    fn encode_fields(&self, out: &mut Encoder) {
        match self {
            Self::AssignTopic(assignment) => assignment.encode(out),
            Self::DeleteTopic { topic, uid } => {
                out.text(topic).u64(*uid);
            }
            Self::ForgetSubscriptionGroup { group, clean_offsets } => {
                out.text(group).bool(*clean_offsets);
            }
            Self::UpdateConsumerOffsets(updates) => encode_offsets(updates, out),
            Self::ResetConsumerOffsets { resets, now_ms } => {
                encode_offsets(resets, out);
                out.i64(*now_ms);
            }
            Self::AdvanceOffset { update, from } => {
                encode_offset(out, update);
                out.i64(*from);
            }
            Self::EndReset { group, topic, queue } => {
                out.text(group).text(topic).u32(*queue);
            }
            Self::LockQueues {
                group,
                client_id,
                queues,
                now_ms,
            } => {
                out.text(group).text(client_id).i64(*now_ms);
                encode_queues(queues, out);
            }
            Self::UnlockQueues {
                group,
                client_id,
                queues,
            } => {
                out.text(group).text(client_id);
                encode_queues(queues, out);
            }
            Self::Join(join) => join.encode(out),
            Self::Leave {
                client_id,
                node,
                groups,
            } => {
                out.text(client_id).text(node);
                out.list(groups, |out, group| {
                    out.text(group);
                });
            }
            Self::Trim { log_index } | Self::FreeLog { log_index } => {
                out.u64(*log_index);
            }
            Self::Offload(offload) => offload.encode(out),
            Self::Compact(compact) => compact.encode(out),
            Self::Expire { topic, uid, log_index } => {
                out.text(topic).u64(*uid).u64(*log_index);
            }
            Self::DigestPoint { nonce } => {
                out.u64(*nonce);
            }
            Self::Reserve {
                topic,
                queue,
                generation,
            } => {
                topic.encode(out);
                out.u32(*queue).u32(*generation);
            }
            Self::Bar(step) | Self::Delivered(step) | Self::ForgetSegments(step) => step.encode(out),
            Self::Seal { step, to, now_ms } => {
                step.encode(out);
                out.u16(*to).i64(*now_ms);
            }
            Self::Open(opening) => opening.encode(out),
            Self::Copy(part) => part.encode(out),
            Self::Pop(pop) => pop.encode(out),
            Self::PopAck(ack) => ack.encode(out),
            Self::PopChange(change) | Self::PopSuspend(change) => change.encode(out),
            Self::PopPaging(scope, paging) => {
                scope.encode(out);
                paging.encode(out);
            }
            Self::ForgetOffsets { group, topic } => {
                out.text(group).text(topic);
            }
            Self::SetChecks(counts) => {
                out.list(counts, |out, count| count.encode(out));
            }
            Self::CopyPopPages(copied) => copied.encode(out),
            Self::PopDiscount { scope, pop_time } => {
                scope.encode(out);
                out.i64(*pop_time);
            }
            Self::CleanUpLight(cleanup) => cleanup.encode(out),
            Self::Waiting(change) => change.encode(out),
            Self::Paged(change) => change.encode(out),
            Self::DispatchPaged(dispatch) => dispatch.encode(out),
            Self::IndexHints(hints) => hints.encode(out),
            Self::LimitUniqueKeys { keys } => {
                out.u64(*keys);
            }
            Self::Cutover(change) => change.encode(out),
            Self::SkipMirrored(skip) => skip.encode(out),
            Self::SetDue(due) => due.encode(out),
            Self::SkipOffsets(skip) | Self::SkipAndRenumber(skip) => skip.encode(out),
            Self::SetBack { now_ms } => {
                out.i64(*now_ms);
            }
        }
    }

    /// Decodes any frame without a message.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut from = Decoder::new(bytes);
        let (kind, version) = (from.u8()?, from.u8()?);
        let is_known = match kind {
            KIND_OPEN => (1..=SegmentOpening::WITH_GAPS_VERSION).contains(&version),
            KIND_CUTOVER => (1..=CutoverChange::PASS_OVER_VERSION).contains(&version),
            KIND_POP => Pop::VERSIONS.contains(&version),
            _ => version == VERSION,
        };
        if !is_known {
            return Err(Malformed);
        }
        let command = match kind {
            KIND_ASSIGN_TOPIC => Self::AssignTopic(Assignment::decode(&mut from)?),
            KIND_DELETE_TOPIC => Self::DeleteTopic {
                topic: from.name()?,
                uid: from.u64()?,
            },
            KIND_FORGET_SUBSCRIPTION_GROUP => Self::ForgetSubscriptionGroup {
                group: from.name()?,
                clean_offsets: from.bool()?,
            },
            KIND_UPDATE_CONSUMER_OFFSETS => Self::UpdateConsumerOffsets(decode_offsets(&mut from)?),
            KIND_RESET_CONSUMER_OFFSETS => Self::ResetConsumerOffsets {
                resets: decode_offsets(&mut from)?,
                now_ms: from.i64()?,
            },
            KIND_ADVANCE_OFFSET => Self::AdvanceOffset {
                update: decode_offset(&mut from)?,
                from: from.i64()?,
            },
            KIND_END_RESET => Self::EndReset {
                group: from.name()?,
                topic: from.name()?,
                queue: from.u32()?,
            },
            KIND_LOCK_QUEUES => Self::LockQueues {
                group: from.name()?,
                client_id: from.name()?,
                now_ms: from.i64()?,
                queues: decode_queues(&mut from)?,
            },
            KIND_UNLOCK_QUEUES => Self::UnlockQueues {
                group: from.name()?,
                client_id: from.name()?,
                queues: decode_queues(&mut from)?,
            },
            KIND_JOIN => Self::Join(Join::decode(&mut from)?),
            KIND_LEAVE => Self::Leave {
                client_id: from.name()?,
                node: from.name()?,
                groups: from.list(GROUPS_PER_CLIENT_MAX, Decoder::name)?,
            },
            KIND_TRIM => Self::Trim { log_index: from.u64()? },
            KIND_FREE_LOG => Self::FreeLog { log_index: from.u64()? },
            KIND_OFFLOAD => Self::Offload(Offload::decode(&mut from)?),
            KIND_COMPACT => Self::Compact(Compact::decode(&mut from)?),
            KIND_EXPIRE => Self::Expire {
                topic: from.name()?,
                uid: from.u64()?,
                log_index: from.u64()?,
            },
            KIND_DIGEST_POINT => Self::DigestPoint { nonce: from.u64()? },
            KIND_RESERVE => Self::Reserve {
                topic: Assignment::decode(&mut from)?,
                queue: from.u32()?,
                generation: from.u32()?,
            },
            KIND_BAR => Self::Bar(MoveStep::decode(&mut from)?),
            KIND_SEAL => Self::Seal {
                step: MoveStep::decode(&mut from)?,
                to: from.u16()?,
                now_ms: from.i64()?,
            },
            KIND_COPY => Self::Copy(QueueStatePart::decode(&mut from)?),
            KIND_OPEN => Self::Open(SegmentOpening::decode(&mut from, version)?),
            KIND_DELIVERED => Self::Delivered(MoveStep::decode(&mut from)?),
            KIND_FORGET_SEGMENTS => Self::ForgetSegments(MoveStep::decode(&mut from)?),
            KIND_POP => Self::Pop(Pop::decode(&mut from, version)?),
            KIND_POP_ACK => Self::PopAck(PopAck::decode(&mut from)?),
            KIND_POP_CHANGE => Self::PopChange(PopChange::decode(&mut from)?),
            KIND_POP_SUSPEND => Self::PopSuspend(PopChange::decode(&mut from)?),
            KIND_POP_PAGING => Self::PopPaging(PopScope::decode(&mut from)?, PopPaging::decode(&mut from)?),
            KIND_FORGET_OFFSETS => Self::ForgetOffsets {
                group: from.name()?,
                topic: from.name()?,
            },
            KIND_SET_CHECKS => Self::SetChecks(from.list(CHECKS_PER_COMMAND_MAX, CheckCount::decode)?),
            KIND_COPY_POP_PAGES => Self::CopyPopPages(CopiedPopPages::decode(&mut from)?),
            KIND_POP_DISCOUNT => Self::PopDiscount {
                scope: PopScope::decode(&mut from)?,
                pop_time: from.i64()?,
            },
            KIND_CLEAN_UP_LIGHT => Self::CleanUpLight(LightCleanup::decode(&mut from)?),
            KIND_WAITING => Self::Waiting(WaitingChange::decode(&mut from)?),
            KIND_PAGED => Self::Paged(PagedChange::decode(&mut from)?),
            KIND_DISPATCH_PAGED => Self::DispatchPaged(PagedDispatch::decode(&mut from)?),
            KIND_INDEX_HINTS => Self::IndexHints(IndexHints::decode(&mut from)?),
            KIND_LIMIT_UNIQUE_KEYS => Self::LimitUniqueKeys { keys: from.u64()? },
            KIND_CUTOVER => match CutoverChange::decode(&mut from)? {
                change if change.version() == version => Self::Cutover(change),
                _ => return Err(Malformed),
            },
            KIND_SKIP_MIRRORED => Self::SkipMirrored(MirrorSkip::decode(&mut from)?),
            KIND_SET_DUE => Self::SetDue(DueCorrection::decode(&mut from)?),
            KIND_SET_BACK => Self::SetBack { now_ms: from.i64()? },
            KIND_SKIP_OFFSETS => Self::SkipOffsets(OffsetSkip::decode(&mut from)?),
            KIND_SKIP_AND_RENUMBER => Self::SkipAndRenumber(OffsetSkip::decode(&mut from)?),
            _ => return Err(Malformed),
        };
        from.finish()?;
        Ok(command)
    }
}

fn encode_offset(out: &mut Encoder, update: &OffsetUpdate) {
    out.text(&update.group)
        .text(&update.topic)
        .u32(update.queue)
        .i64(update.offset);
}

fn decode_offset(from: &mut Decoder<'_>) -> Result<OffsetUpdate, Malformed> {
    Ok(OffsetUpdate {
        group: from.name()?,
        topic: from.name()?,
        queue: from.u32()?,
        offset: from.i64()?,
    })
}

fn encode_offsets(updates: &[OffsetUpdate], out: &mut Encoder) {
    out.list(updates, encode_offset);
}

fn decode_offsets(from: &mut Decoder<'_>) -> Result<Vec<OffsetUpdate>, Malformed> {
    from.list(OFFSETS_PER_COMMAND_MAX, decode_offset)
}

fn encode_queues(queues: &[(String, u32)], out: &mut Encoder) {
    out.list(queues, |out, (topic, queue)| {
        out.text(topic).u32(*queue);
    });
}

fn decode_queues(from: &mut Decoder<'_>) -> Result<Vec<(String, u32)>, Malformed> {
    from.list(LOCKS_PER_COMMAND_MAX, |from| Ok((from.name()?, from.u32()?)))
}

#[cfg(test)]
#[path = "command_test.rs"]
mod tests;
