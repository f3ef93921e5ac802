//! Applies frames that carry a message: appends it to its queue, stores it as a waiting message, delivers it, or
//! archives it.

use super::append::Append;
use super::effects::{Effects, LogSlot, StoredAt};
use super::forwarded::SequenceStatus;
use super::key_queues;
use super::message_frame::FrameHead;
use super::mirror::DRAIN_SOURCE;
use super::records::QueueId;
use super::reply::{Refusal, Reply};
use super::topics::AcceptedWhen;
use super::unique_keys::{self, UniqueKeyEntry};
use super::waiting::paged::{PagedKey, PagedMessage, PagedRead};
use super::waiting::{self, WaitKind, WaitingId};
use crate::State;

/// Why a message waits, and until when.
struct WaitCondition {
    kind: WaitKind,
    due_ms: i64,
    is_paged: bool,
}

/// Identifies a relayed message, so that it is stored only once.
struct RelayMark {
    /// The Raft group that relayed the message.
    source: u16,
    sequence: u64,
}

impl State {
    /// Applies the message at (log index, slot) according to its head. `cached_topic` is shared by the frames of an
    /// entry and starts as `None`.
    pub fn message(
        &mut self,
        head: Option<FrameHead>,
        append: &Append<'_>,
        (log_index, slot): (u64, u16),
        cached_topic: &mut Option<u32>,
        effects: &mut Effects,
    ) -> Reply {
        let at = LogSlot { log_index, slot };
        if self.intrudes_on_mirror(head, append, *cached_topic) {
            return Reply::Refused(Refusal::Mirrored);
        }
        match head {
            None => self.deduplicate_forwarded(append, at, effects, |state, effects| {
                state.store_once(append, at, cached_topic, effects)
            }),
            Some(FrameHead::Keyed { hash }) => self.deduplicate_forwarded(append, at, effects, |state, effects| {
                let topic = state.topics.get(append.topic);
                // Keys only move to higher queues.
                match topic.is_some_and(|topic| key_queues::queue_of(&topic.config, hash) > append.queue) {
                    true => Reply::Refused(Refusal::KeyMoved),
                    false => state.store_once(append, at, cached_topic, effects),
                }
            }),
            Some(FrameHead::Wait { what: kind, due_ms }) => {
                self.deduplicate_forwarded(append, at, effects, |state, effects| {
                    state.store_waiting(
                        append,
                        at,
                        WaitCondition {
                            kind,
                            due_ms,
                            is_paged: false,
                        },
                        cached_topic,
                        effects,
                    )
                })
            }
            Some(FrameHead::WaitPaged { due_ms }) => {
                let (kind, is_paged) = (WaitKind::Time, true);
                self.deduplicate_forwarded(append, at, effects, |state, effects| {
                    state.store_waiting(
                        append,
                        at,
                        WaitCondition { kind, due_ms, is_paged },
                        cached_topic,
                        effects,
                    )
                })
            }
            Some(FrameHead::PageOut { id }) => self.waiting.page_out(id, append.message, effects),
            Some(FrameHead::PageIn { what, read }) => {
                let position = WaitingId::new(log_index, slot);
                self.waiting.page_in(what, read, position, append.store_time, effects)
            }
            Some(FrameHead::Deliver { id }) => self.deliver(id, append, at, cached_topic, effects),
            Some(FrameHead::DeliverPaged(read)) => self.deliver_paged(read, append, at, cached_topic, effects),
            Some(FrameHead::Relay { source, sequence, uid }) => match self.topics.get(append.topic) {
                // The message belongs to an earlier topic of the same name, or to a topic that has not arrived here
                // yet.
                Some(topic) if topic.uid != uid => Reply::Refused(Refusal::OtherTopic),
                _ => self.relay(append, at, RelayMark { source, sequence }, cached_topic, effects),
            },
            Some(FrameHead::Mirror { uid, offset }) => self.mirror((uid, offset), append, at, cached_topic, effects),
            Some(FrameHead::Carry { id }) => {
                let position = WaitingId::new(log_index, slot);
                self.waiting.carry(id, position, append.store_time, effects)
            }
            Some(FrameHead::Survivor(survivor)) => self.topics.keep_survivor(survivor, append, at, effects),
            Some(FrameHead::Archive(archived)) => self.topics.archive(&archived, append, effects),
        }
    }

    /// Stores a new message from a producer with `store`, unless it is a duplicate of a forwarded message.
    fn deduplicate_forwarded(
        &mut self,
        append: &Append<'_>,
        at: LogSlot,
        effects: &mut Effects,
        store: impl FnOnce(&mut Self, &mut Effects) -> Reply,
    ) -> Reply {
        let Some(mark) = &append.mark else {
            return store(self, effects);
        };
        match self.forwarded.seen(mark) {
            // The messages of a batch share a sequence number, so only a different log position indicates a duplicate.
            SequenceStatus::Stored(stored) if stored.log_slot() != at => {
                return Reply::Repeated(stored);
            }
            SequenceStatus::Forgotten => return Reply::Refused(Refusal::Forgotten),
            SequenceStatus::New | SequenceStatus::Stored(_) => {}
        }
        let reply = store(self, effects);
        if let (
            Reply::Appended {
                queue_offset,
                store_time,
            },
            0,
        ) = (&reply, mark.part)
        {
            let stored = StoredAt {
                log_index: at.log_index,
                slot: at.slot,
                queue_offset: *queue_offset,
                store_time: *store_time,
            };
            self.forwarded.stored(mark, stored, effects);
        }
        reply
    }

    /// Appends a message to its queue, unless the topic deduplicates by unique key and has seen this key.
    fn store_once(
        &mut self,
        append: &Append<'_>,
        at: LogSlot,
        cached_topic: &mut Option<u32>,
        effects: &mut Effects,
    ) -> Reply {
        let remembered = self.topics.unique_keys(append.topic).and_then(|(topic, keys_max)| {
            let hash = unique_keys::hash_of(append.message)?;
            Some((QueueId::new(topic, append.queue), keys_max, hash))
        });
        let known = remembered.and_then(|(queue, _, hash)| self.unique_keys.get(queue, hash));
        if let Some(known) = known {
            return Reply::SameKey(known);
        }
        let reply = self.topics.append(append, at, cached_topic, AcceptedWhen::Now, effects);
        if let (
            Some((queue, keys_max, hash)),
            Reply::Appended {
                queue_offset,
                store_time,
            },
        ) = (remembered, &reply)
        {
            let stored = StoredAt {
                log_index: at.log_index,
                slot: at.slot,
                queue_offset: *queue_offset,
                store_time: *store_time,
            };
            let key = UniqueKeyEntry { hash, group: 0, stored };
            self.unique_keys.insert(queue, key, keys_max, effects);
        }
        reply
    }

    fn store_waiting(
        &mut self,
        append: &Append<'_>,
        at: LogSlot,
        WaitCondition { kind, due_ms, is_paged }: WaitCondition,
        cached_topic: &mut Option<u32>,
        effects: &mut Effects,
    ) -> Reply {
        let queue = match self.topics.resolve_open_queue(append, cached_topic, AcceptedWhen::Now) {
            Ok((queue, ..)) => queue,
            Err(refusal) => return Reply::Refused(refusal),
        };
        let id = WaitingId::new(at.log_index, at.slot);
        let message = waiting::WaitingRecord {
            what: kind,
            checks: 0,
            in_outbox: false,
            due_ms,
            queue,
            place: id,
            since_ms: append.store_time,
        };
        let stored = match is_paged {
            true => {
                let paged = PagedMessage {
                    key: PagedKey { queue, due_ms, id },
                    kind,
                    since_ms: append.store_time,
                    message: append.message,
                };
                self.waiting.paged.insert(&paged, effects);
                Ok(())
            }
            false => self.waiting.insert(id, message, effects),
        };
        match stored {
            // A waiting message has no queue offset yet, so the reply carries its id instead.
            Ok(()) => Reply::Appended {
                queue_offset: id.0 as i64,
                store_time: append.store_time,
            },
            Err(refusal) => Reply::Refused(refusal),
        }
    }

    fn deliver(
        &mut self,
        id: WaitingId,
        append: &Append<'_>,
        at: LogSlot,
        cached_topic: &mut Option<u32>,
        effects: &mut Effects,
    ) -> Reply {
        let topic = self.topics.id(append.topic).unwrap_or_default();
        if let Some(refusal) = self.waiting.undeliverable(id, topic, append.queue) {
            return Reply::Refused(refusal);
        }
        let reply = self
            .topics
            .append(append, at, cached_topic, AcceptedWhen::Before, effects);
        if matches!(reply, Reply::Appended { .. }) {
            self.waiting.remove_delivered(id, effects);
        }
        reply
    }

    fn deliver_paged(
        &mut self,
        read: PagedRead,
        append: &Append<'_>,
        at: LogSlot,
        cached_topic: &mut Option<u32>,
        effects: &mut Effects,
    ) -> Reply {
        let queue = self
            .topics
            .id(append.topic)
            .map(|topic| QueueId::new(topic, append.queue));
        if queue != Some(read.key.queue) || !self.waiting.is_next_paged(read) {
            return Reply::Refused(Refusal::NotWaiting);
        }
        let reply = self
            .topics
            .append(append, at, cached_topic, AcceptedWhen::Before, effects);
        if matches!(reply, Reply::Appended { .. }) {
            let removed = self.waiting.paged.remove(read, at.log_index, effects);
            assert!(removed.is_ok(), "delivered paged message {:?} has no record", read.key);
        }
        reply
    }

    fn relay(
        &mut self,
        append: &Append<'_>,
        at: LogSlot,
        RelayMark { source, sequence }: RelayMark,
        cached_topic: &mut Option<u32>,
        effects: &mut Effects,
    ) -> Reply {
        match self
            .topics
            .resolve_open_queue(append, cached_topic, AcceptedWhen::Before)
        {
            Ok((queue, ..)) if self.relayed.contains(queue, source, sequence) => Reply::Done,
            Ok((queue, ..)) => {
                let reply = self
                    .topics
                    .append(append, at, cached_topic, AcceptedWhen::Before, effects);
                if matches!(reply, Reply::Appended { .. }) {
                    self.relayed.set(queue, source, sequence, effects);
                    if source == DRAIN_SOURCE {
                        self.count_late(queue, effects);
                    }
                }
                reply
            }
            Err(refusal) => Reply::Refused(refusal),
        }
    }
}
