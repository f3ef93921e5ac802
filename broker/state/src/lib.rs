//! The deterministic state machine of a Flotilla Raft group: topics, queues, consumer offsets, locks, consumer group
//! membership, popped messages and waiting messages.
//!
//! [`State`] is a pure function of the group's log. It is held in memory and persisted as one key-value record per
//! object. Message bodies stay in the log; the state assigns their queue offsets and store times.
//!
//! # Applying entries
//!
//! A log entry consists of frames. [`State::message`] applies a frame that carries a message, [`State::apply`] applies
//! any other [`Command`], and each returns one [`Reply`]. [`State::end_entry`] completes the entry. Record changes,
//! index updates and events are collected in [`Effects`], which the store executes once per entry. On restart,
//! [`State::load`] rebuilds the state from its records.
//!
//! # Determinism
//!
//! Equal logs must produce equal states, so this code uses no I/O, clocks, randomness, tasks or hash maps. Timestamps
//! are carried by commands.
//!
//! Each table verifies its own invariants in a `check` method, and [`State::check`] adds the invariants across tables.
//!
//! Suggested reading order: [`command`], [`append`], [`reply`], [`State`], [`topics`], then the other modules.

use std::ops::Range;
use std::sync::Arc;

pub mod append;
mod apply_pop;
mod check;
pub mod codec;
pub mod command;
pub mod compacted_keys;
pub mod consumer_offsets;
pub mod coordinator;
mod copied_pages;
pub mod cutover;
mod deprecated;
pub mod effects;
pub mod formats;
pub mod forwarded;
pub mod gaps;
pub mod index_hints;
pub mod key_queues;
pub mod light;
pub mod limits;
pub mod locks;
pub mod message_frame;
mod messages;
pub mod mirror;
mod moves;
pub mod pieces;
pub mod pop;
pub mod queue_state;
pub mod records;
pub mod relayed;
pub mod reply;
pub mod resets;
pub mod set_back;
pub mod skip;
pub mod slots;
#[cfg(test)]
mod testing;
pub mod topics;
pub mod unique_keys;
pub mod waiting;

pub use append::{Append, AppendHeader, KeyHashes, key_hash};
pub use codec::Malformed;
use codec::{Decoder, Encoder};
pub use command::{Command, OffsetUpdate};
use consumer_offsets::ConsumerOffsets;
use coordinator::Coordinator;
pub use coordinator::{ConsumerGroup, GroupShape, Join, JoinGroup, Member, Subscription};
pub use copied_pages::CopiedPopPages;
pub use effects::{Effects, StoredAt};
pub use forwarded::ForwardMark;
use forwarded::Forwarded;
pub use gaps::Gaps;
pub use locks::Lock;
use locks::Locks;
pub use message_frame::{ArchivedPosition, FrameHead};
use pop::Pops;
pub use pop::{InFlight, Pop, PopAck, PopBasis, PopChange, PopQueue};
pub use queue_state::{QueueState, QueueStateDelta};
use records::{KeyBuilder, QueueId};
use relayed::Relayed;
pub use reply::{Refusal, Reply, Successor};
pub use resets::Reset;
use resets::Resets;
pub use set_back::ClockCorrection;
pub use skip::{KnownEnd, OffsetSkip};
pub use topics::moves::{CopyProgress, MoveStep, QueueStatePart, SegmentOpening};
pub use topics::{Assignment, OpenQueue, Segment, Topic};
use topics::{BatchStart, Topics};
pub use unique_keys::UniqueKeyEntry;
use unique_keys::UniqueKeys;
use waiting::WaitingId;
pub use waiting::WaitingTable;

pub use crate::deprecated::root::*;

const COUNTERS_VERSION: u8 = 1;
/// Version of the counters once a limit of unique keys was logged.
const COUNTERS_WITH_LIMIT_VERSION: u8 = 2;

/// Stands for a missing consumer offset in [`Command::AdvanceOffset`].
pub const NO_OFFSET: i64 = -1;

/// The replicated state of a Raft group, excluding the indexes that locate messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Topics and queues.
    pub topics: Topics,
    /// Consumer offsets of all groups.
    pub consumer_offsets: ConsumerOffsets,
    /// Consumer offset resets that consumers have not yet adopted.
    pub resets: Resets,
    /// Queue locks.
    pub locks: Locks,
    /// Popped messages that are not yet acknowledged.
    pub pops: Pops,
    /// Members of consumer groups.
    pub coordinator: Coordinator,
    /// Sequence numbers of forwarded messages, for deduplication.
    pub forwarded: Forwarded,
    /// Unique keys of recent messages, for topics that deduplicate by key.
    pub unique_keys: UniqueKeys,
    /// Delayed messages and half messages.
    pub waiting: WaitingTable,
    /// The last sequence number received from each Raft group that relayed waiting messages here.
    pub relayed: Relayed,
    /// Messages in entries up to and including this index have been removed; 0 if none have.
    pub trimmed: u64,
    freed: u64,
    last_recovery: u64,
    next_topic_id: u32,
    clock_corrections: Vec<ClockCorrection>,
}

impl State {
    /// Applies a command that carries no message.
    ///
    /// Commands that remove messages query the queue index through `batch_after(queue, offsets, log_index)`, which must
    /// return the first batch within `offsets` that was stored after the entry `log_index`. It is not called for what
    /// [`Command::IndexHints`] has answered.
    pub fn apply<E>(
        &mut self,
        command: Command,
        log_index: u64,
        mut batch_after: impl FnMut(QueueId, Range<i64>, u64) -> Result<Option<BatchStart>, E>,
        effects: &mut Effects,
    ) -> Result<Reply, E> {
        let hints = effects.hints.clone();
        let batch_after = |queue, offsets, after| match &hints {
            Some(hints) => hints.search(queue, offsets, after, &mut batch_after),
            None => batch_after(queue, offsets, after),
        };
        Ok(match command {
            Command::IndexHints(mut hints) => {
                hints.retain_valid(self);
                effects.hints = Some(Arc::new(hints));
                Reply::Done
            }
            Command::Paged(change) => self.waiting.change_paged(change, log_index, effects),
            Command::DispatchPaged(dispatch) => self.waiting.dispatch_paged(dispatch, effects),
            Command::LimitUniqueKeys { keys } => {
                self.unique_keys.set_limit(keys, effects);
                self.record_counters(effects);
                Reply::Done
            }
            Command::AssignTopic(assignment) => self.assign_topic(assignment, effects),
            Command::DeleteTopic { topic, uid } => self.delete_topic(&topic, uid, effects),
            Command::ForgetSubscriptionGroup { group, clean_offsets } => {
                self.remove_subscription_group(&group, clean_offsets, effects)
            }
            Command::UpdateConsumerOffsets(updates) => self.update_consumer_offsets(&updates, None, effects),
            Command::AdvanceOffset { update, from } => {
                let OffsetUpdate {
                    group, topic, queue, ..
                } = &update;
                // A queue that has moved is refused, so that the commit follows it.
                let is_open = self.topics.queue(topic, *queue).is_some();
                match is_open && self.consumer_offsets.get(group, topic, *queue).unwrap_or(NO_OFFSET) != from {
                    true => Reply::Done,
                    false => self.update_consumer_offsets(&[update], None, effects),
                }
            }
            Command::ResetConsumerOffsets { resets, now_ms } => {
                self.update_consumer_offsets(&resets, Some(now_ms), effects)
            }
            Command::EndReset { group, topic, queue } => {
                if self.topics.queue(&topic, queue).is_some() {
                    self.resets.remove(&group, &topic, queue, effects);
                }
                Reply::Done
            }
            Command::LockQueues {
                group,
                client_id,
                mut queues,
                now_ms,
            } => {
                self.retain_open(&mut queues);
                self.locks.lock(&group, &client_id, queues, now_ms, log_index, effects)
            }
            Command::UnlockQueues {
                group,
                client_id,
                mut queues,
            } => {
                self.retain_open(&mut queues);
                self.locks.unlock(&group, &client_id, &queues, effects);
                Reply::Done
            }
            Command::Join(join) => self.join(&join, effects).unwrap_or_else(Reply::Refused),
            Command::Leave {
                client_id,
                node,
                groups,
            } => {
                let left = self.leave(&client_id, &node, &groups, effects);
                left.unwrap_or_else(Reply::Refused)
            }
            Command::SetBack { now_ms } => {
                effects.set_back = effects.set_back.max(Some(now_ms));
                Reply::Done
            }
            Command::SetDue(wait) => self.waiting.set_due(wait, effects),
            Command::Expire {
                topic,
                uid,
                log_index: upto,
            } => {
                return self.expire(&topic, uid, upto, log_index, batch_after, effects);
            }
            Command::Trim { log_index: upto } => return self.trim(upto, log_index, batch_after, effects),
            Command::FreeLog { log_index: upto } => return self.free_log(upto, log_index, batch_after, effects),
            Command::Offload(offload) => {
                let done = self.topics.offload(&offload, log_index, effects);
                done.unwrap_or_else(Reply::Refused)
            }
            Command::Compact(compact) => {
                let done = self.topics.compact(&compact, log_index, effects);
                done.map_or_else(Reply::Refused, |()| Reply::Done)
            }
            Command::SkipOffsets(skip) => self.skip_offsets(&skip, skip::after_own_numbers, effects),
            Command::SkipAndRenumber(skip) => {
                self.skip_offsets(&skip, |next| next.max(skip::first_number_of(skip.recovery)), effects)
            }
            Command::SkipMirrored(skip) => self.skip_mirrored(&skip, effects).unwrap_or_else(Reply::Refused),
            Command::Cutover(change) => self.cutover(&change, effects).unwrap_or_else(Reply::Refused),
            Command::DigestPoint { nonce } => {
                effects.digest_points.push(nonce);
                Reply::Done
            }
            Command::Reserve {
                topic,
                queue,
                generation,
            } => self.reserve(topic, queue, generation, effects),
            Command::Bar(step) => self.bar(&step, effects).unwrap_or_else(Reply::Refused),
            Command::Pop(pop) => self.pop(&pop, effects).unwrap_or_else(Reply::Refused),
            Command::PopAck(ack) => self.pop_ack(&ack, effects).unwrap_or_else(Reply::Refused),
            Command::PopChange(change) => self.pop_change(&change, effects).unwrap_or_else(Reply::Refused),
            Command::PopSuspend(change) => self.pop_suspend(&change, effects).unwrap_or_else(Reply::Refused),
            Command::PopDiscount { scope, pop_time } => self
                .pop_discount(&scope, pop_time, effects)
                .unwrap_or_else(Reply::Refused),
            Command::PopPaging(scope, paging) => {
                self.pop_paging(&scope, &paging, effects).unwrap_or_else(Reply::Refused)
            }
            Command::CopyPopPages(copied) => self.copy_pop_pages(&copied, effects).unwrap_or_else(Reply::Refused),
            Command::ForgetOffsets { group, topic } => self.forget_offsets(&group, &topic, effects),
            Command::SetChecks(counts) => self.waiting.set_checks(&counts, effects),
            Command::CleanUpLight(cleanup) => self.clean_up_light(&cleanup, effects).unwrap_or_else(Reply::Refused),
            Command::Seal { step, to, now_ms } => {
                let sealed = self.topics.seal(&step, to, now_ms, effects);
                sealed.unwrap_or_else(Reply::Refused)
            }
            Command::Copy(part) => self.copy(&part, log_index, effects).unwrap_or_else(Reply::Refused),
            Command::Open(opening) => self.open(opening, log_index, effects).unwrap_or_else(Reply::Refused),
            Command::Waiting(change) => self.waiting.change(change, log_index, effects),
            Command::Delivered(step) => self.delivered(&step, effects).unwrap_or_else(Reply::Refused),
            Command::ForgetSegments(step) => self
                .topics
                .remove_segments_before(&step, effects)
                .unwrap_or_else(Reply::Refused),
        })
    }

    fn assign_topic(&mut self, assignment: Assignment, effects: &mut Effects) -> Reply {
        let name = assignment.config.name.clone();
        // Once a topic is detached from its link, its due messages are delivered here.
        let known = self.topics.get(&name);
        effects.waiting |= known.is_some_and(|topic| topic.config.attributes.is_linked());
        let reply = self.with_topic_ids(effects, |topics, ids, effects| topics.assign(assignment, ids, effects));
        if self.topics.unique_keys(&name).is_none()
            && let Some(id) = self.topics.id(&name)
        {
            self.unique_keys.remove_topic(id, effects);
        }
        reply
    }

    fn delete_topic(&mut self, topic: &str, uid: u64, effects: &mut Effects) -> Reply {
        let id = self.topics.id(topic);
        let reply = self.topics.delete(topic, uid, effects);
        if let (Reply::Done, Some(id)) = (&reply, id) {
            self.waiting.remove_topic(id, effects);
            self.relayed.remove_topic(id, effects);
            self.unique_keys.remove_topic(id, effects);
            self.consumer_offsets.remove_topic(topic, effects);
            self.resets.remove_topic(topic, effects);
            self.locks.remove_topic(topic, effects);
            self.pops.remove_topic(topic, effects);
        }
        reply
    }

    fn remove_subscription_group(&mut self, group: &str, clean_offsets: bool, effects: &mut Effects) -> Reply {
        if clean_offsets {
            self.consumer_offsets.remove_group(group, effects);
        }
        self.resets.remove_group(group, effects);
        self.topics.discard_copies(effects);
        self.coordinator.remove_group(group, effects);
        self.locks.remove_group(group, effects);
        self.pops.remove_group(group, effects);
        self.remove_scoped_groups(group, effects);
        Reply::Done
    }

    fn forget_offsets(&mut self, group: &str, topic: &str, effects: &mut Effects) -> Reply {
        for queue in 0..self.topics.get(topic).map_or(0, |topic| topic.config.queues) {
            let names = self.light_queues_of(group, topic, queue);
            let scoped: Vec<String> = names.map(|name| light::scoped(group, name)).collect();
            for group in scoped.iter().map(String::as_str).chain([group]) {
                self.consumer_offsets.remove(group, topic, queue, effects);
                self.resets.remove(group, topic, queue, effects);
                self.pops.remove(group, topic, queue, effects);
            }
        }
        self.topics.discard_copies(effects);
        Reply::Done
    }

    /// Keeps only the queues that are open here. Locks move with their queue, so they may change only where it is open.
    fn retain_open(&self, queues: &mut Vec<(String, u32)>) {
        queues.retain(|(topic, queue)| self.topics.queue(topic, *queue).is_some());
    }

    /// Runs `change`, which may allocate topic ids, and persists the id counter if it changed.
    fn with_topic_ids(
        &mut self,
        effects: &mut Effects,
        change: impl FnOnce(&mut Topics, &mut u32, &mut Effects) -> Reply,
    ) -> Reply {
        let before = self.next_topic_id;
        let reply = change(&mut self.topics, &mut self.next_topic_id, effects);
        if self.next_topic_id != before {
            self.record_counters(effects);
        }
        reply
    }

    fn expire<E>(
        &mut self,
        topic: &str,
        uid: u64,
        upto: u64,
        current: u64,
        mut batch_after: impl FnMut(QueueId, Range<i64>, u64) -> Result<Option<BatchStart>, E>,
        effects: &mut Effects,
    ) -> Result<Reply, E> {
        let Some(id) = self
            .topics
            .get(topic)
            .filter(|topic| topic.uid == uid && !topic.config.is_compacted())
            .map(|topic| topic.id)
        else {
            return Ok(Reply::Refused(Refusal::TopicNotExist));
        };
        if upto >= current {
            return Ok(Reply::Refused(Refusal::TrimBeyondLog));
        }
        // `batch_after` reads the index as it was before this entry. The leader expires the messages in its next round.
        if effects.index_cuts.iter().any(|(queue, _)| queue.topic() == id) {
            return Ok(Reply::Done);
        }
        self.topics.remove_objects(id, upto, effects);
        let segments = self.topics.segments_up_to(upto).into_iter();
        for segment in segments.filter(|segment| segment.queue.topic() == id) {
            self.topics.trim(segment, upto, current, &mut batch_after, effects)?;
        }
        Ok(Reply::Done)
    }

    fn trim<E>(
        &mut self,
        upto: u64,
        current: u64,
        mut batch_after: impl FnMut(QueueId, Range<i64>, u64) -> Result<Option<BatchStart>, E>,
        effects: &mut Effects,
    ) -> Result<Reply, E> {
        if upto >= current {
            return Ok(Reply::Refused(Refusal::TrimBeyondLog));
        }
        // Waiting messages are carried forward before a trim. Any that remain in the range limit the trim.
        let needed = self.waiting.oldest_position().map_or(u64::MAX, WaitingId::log_index);
        let mut upto = upto.min(needed.saturating_sub(1));
        // So do the messages of tiered and compacted topics that exist only in the log.
        for segment in self.topics.segments_up_to(upto) {
            if self.topics.is_spared(segment) {
                let needed = self
                    .topics
                    .needs_log_from(segment, current, &mut batch_after, effects)?;
                upto = upto.min(needed.saturating_sub(1));
            }
        }
        if upto <= self.trimmed {
            return Ok(Reply::Done);
        }
        for segment in self.topics.segments_up_to(upto) {
            if !self.topics.is_spared(segment) {
                self.topics.trim(segment, upto, current, &mut batch_after, effects)?;
            }
        }
        self.trimmed = upto;
        effects.trimmed = Some(upto);
        self.record_counters(effects);
        self.trim_clock_corrections(effects);
        Ok(Reply::Done)
    }

    /// Stores consumer offsets. With `reset_at`, they are resets that consumers must adopt.
    fn update_consumer_offsets(
        &mut self,
        updates: &[OffsetUpdate],
        reset_at: Option<i64>,
        effects: &mut Effects,
    ) -> Reply {
        let mut stored = updates.is_empty();
        let mut refusal = Refusal::TopicNotExist;
        for update in updates {
            refusal = match self.topics.get(&update.topic) {
                None => Refusal::TopicNotExist,
                Some(topic) if self.topics.queue(&update.topic, update.queue).is_none() => {
                    topic.not_open_error(update.queue)
                }
                Some(_) => {
                    let OffsetUpdate {
                        group,
                        topic,
                        queue,
                        offset,
                    } = update;
                    let pending = self.resets.get(group, topic, *queue);
                    let kept = match (reset_at, pending) {
                        (Some(at_ms), _) => {
                            effects.resets.push((topic.clone(), *queue));
                            effects.pop_ready.insert(topic.clone());
                            let reset = Reset { offset: *offset, at_ms };
                            self.resets.set(group, topic, *queue, reset, effects)
                        }
                        (None, Some(reset)) if reset.offset != *offset => {
                            stored = true;
                            continue;
                        }
                        (None, Some(_)) => {
                            self.resets.remove(group, topic, *queue, effects);
                            true
                        }
                        (None, None) => true,
                    };
                    if kept && self.consumer_offsets.set(group, topic, *queue, *offset, effects) {
                        self.pops
                            .handle_offset_update(group, topic, *queue, *offset, reset_at.is_some(), effects);
                        self.light_state_changed(group, topic, *queue, effects);
                        stored = true;
                    }
                    Refusal::LimitReached("consumer offsets")
                }
            };
        }
        if stored { Reply::Done } else { Reply::Refused(refusal) }
    }

    fn record_counters(&self, effects: &mut Effects) {
        let limit = self.unique_keys.logged_limit;
        let mut out = Encoder::starting(&[limit.map_or(COUNTERS_VERSION, |_| COUNTERS_WITH_LIMIT_VERSION)]);
        out.u32(self.next_topic_id).u64(self.trimmed);
        if let Some(limit) = limit {
            out.u64(limit);
        }
        effects.put(KeyBuilder::new(records::COUNTERS).finish(), out.finish());
    }

    /// Completes an entry. Must be called after all its frames have been applied.
    pub fn end_entry(&mut self, log_index: u64, effects: &mut Effects) {
        if let Some(now_ms) = effects.set_back {
            self.correct_times(now_ms, log_index, effects);
        }
        self.topics.record_ends(log_index, effects);
        self.waiting.paged.end_entry(effects);
    }

    /// Completes loading. Must be called after the last [`State::load`].
    pub fn loaded(&mut self) {
        self.topics.ends_loaded();
        self.waiting.build_indexes();
        self.unique_keys.build_index();
    }

    /// Loads one record into a new state. Records must be loaded in key order, followed by a call to [`State::loaded`].
    /// The caller handles records that do not belong to the state.
    pub fn load(&mut self, key: &[u8], value: &[u8]) -> Result<(), Malformed> {
        let mut rest = Decoder::new(key);
        match rest.u8()? {
            records::COUNTERS => {
                rest.finish()?;
                let mut from = Decoder::new(value);
                let version = from.u8()?;
                self.next_topic_id = from.u32()?;
                self.trimmed = from.u64()?;
                self.unique_keys.logged_limit = match version {
                    COUNTERS_VERSION => None,
                    COUNTERS_WITH_LIMIT_VERSION => Some(from.u64()?),
                    _ => return Err(Malformed),
                };
                from.finish()
            }
            records::TOPIC => self.topics.load_topic(rest, value),
            records::QUEUE => self.topics.load_queue(rest, value),
            records::QUEUE_ENDS => self.topics.load_ends(rest, value),
            records::SEALED => self.topics.load_sealed(rest, value),
            records::INTENT => self.topics.load_intent(rest, value),
            records::CONSUMER_OFFSET => self.consumer_offsets.load(rest, value),
            records::LIGHT_OFFSET => self.consumer_offsets.light.load(rest, value),
            records::LOCK => self.locks.load(rest, value),
            records::POP_QUEUE => self.pops.load_queue(rest, value),
            records::POP_MESSAGE => self.pops.load_message(rest, value),
            records::RESET => self.resets.load(rest, value),
            records::CONSUMER_GROUP => self.coordinator.load_group(rest, value),
            records::CONSUMER => self.coordinator.load_consumer(rest, value),
            records::SUBSCRIPTION => self.coordinator.load_subscription(rest, value),
            records::INGRESSES => rest.finish().and_then(|()| self.forwarded.load_ingresses(value)),
            records::FORWARDED => self.forwarded.load_entry(rest, value),
            records::WAITING => self.waiting.load_message(rest, value),
            records::PAGED_QUEUE => self.waiting.paged.load_queue(rest, value),
            records::PAGED_REMOVAL => self.waiting.paged.load_removal(value),
            records::OUTBOX => self.waiting.load_outbox(rest, value),
            records::RELAYED => self.relayed.load(rest, value),
            records::UNIQUE_KEY => self.unique_keys.load(rest, value),
            records::SET_BACK => rest.finish().and_then(|()| self.load_clock_corrections(value)),
            records::ARCHIVE_END => self.topics.load_archive_end(rest, value),
            records::COMPACTION => self.topics.load_compaction(rest, value),
            records::FREED => rest.finish().and_then(|()| self.load_freed(value)),
            records::RECOVERY => rest.finish().and_then(|()| self.load_recovery(value)),
            _ => Err(Malformed),
        }
    }
}

#[cfg(test)]
#[path = "lib_test.rs"]
mod tests;
