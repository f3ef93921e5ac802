//! Tracks delayed messages that are *paged out*: they exist only as records on disk, ordered by queue and due time, and
//! need neither memory nor the log.
//!
//! The leader decides which messages are paged out, and pages them in again shortly before they are due. From then on
//! they are ordinary waiting messages. One that is already due goes straight to its queue, which saves a copy in the log.
//! If its queue has moved, it stays on disk while it is in the outbox ([`PagedDispatch`]). Memory holds only a count per queue.
//!
//! Apply never reads these records. A command that removes one names the entry as of which the leader has read it
//! ([`PagedRead`]). The latest removals are part of the state, so apply can tell whether the record still exists. Each
//! record is therefore removed once, even if a recall races with a page-in, or a proposal is repeated.
//!
//! ```text
//! paged message  key   | prefix: 1 | queue id: 8 | due time, sign bit inverted: 8 | id: 8 |
//!                value | version: 1 | wait kind: 1 | time of sending: 8 | message in wire form |
//! paged queue    key   | prefix: 1 | queue id: 8 |
//!                value | version: 1 | messages: 8 | latest time of sending: 8 |
//! paged removal  key   | prefix: 1 | number of the removal, modulo PAGED_REMOVALS_MAX: 2 |
//!                value | version: 1 | number: 8 | log index: 8 | id: 8 |
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;

use super::{WaitKind, WaitingId};
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::Effects;
use crate::limits::{OUTBOX_MESSAGES_MAX, PAGED_REMOVALS_MAX};
use crate::records::{self, KeyBuilder, QueueId, after_prefix};
use crate::reply::Refusal;

/// Version of all three records.
pub(crate) const VERSION: u8 = 1;
const TABLE: &str = "paged messages";
const SIGN_BIT: u64 = 1 << 63;

/// Identifies the record of a paged message. Sorts like the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PagedKey {
    pub queue: QueueId,
    /// The due time, in milliseconds since the Unix epoch.
    pub due_ms: i64,
    pub id: WaitingId,
}

impl PagedKey {
    /// Returns the key that sorts before all messages of a queue that are due at or after `due_ms`.
    pub const fn first(queue: QueueId, due_ms: i64) -> Self {
        let id = WaitingId(0);
        Self { queue, due_ms, id }
    }

    /// Returns this key and all later ones of its queue.
    pub fn onwards(self) -> RangeInclusive<Self> {
        let (due_ms, id) = (i64::MAX, WaitingId::MAX);
        self..=Self { due_ms, id, ..self }
    }

    /// Returns the key of the record.
    pub fn encode(&self) -> Vec<u8> {
        let key = KeyBuilder::new(records::PAGED_MESSAGE).u64(self.queue.0);
        key.u64(self.due_ms as u64 ^ SIGN_BIT).u64(self.id.0).finish()
    }
}

/// The record of a paged message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PagedMessage<'a> {
    pub key: PagedKey,
    pub kind: WaitKind,
    /// When it was sent or last copied, by the leader's clock.
    pub since_ms: i64,
    /// The message in wire form.
    pub message: &'a [u8],
}

impl<'a> PagedMessage<'a> {
    /// Decodes a record.
    pub fn decode(key: &[u8], value: &'a [u8]) -> Result<Self, Malformed> {
        let (mut key, mut value) = (Decoder::new(key), Decoder::new(value));
        if key.u8()? != records::PAGED_MESSAGE || value.u8()? != VERSION {
            return Err(Malformed);
        }
        let paged = Self {
            key: PagedKey {
                queue: QueueId(key.u64()?),
                due_ms: (key.u64()? ^ SIGN_BIT) as i64,
                id: WaitingId(key.u64()?),
            },
            kind: WaitKind::from_byte(value.u8()?)?,
            since_ms: value.i64()?,
            message: value.rest(),
        };
        key.finish().map(|()| paged)
    }
}

/// The leader's statement that a record existed after the entry `log_index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PagedRead {
    pub key: PagedKey,
    pub log_index: u64,
}

impl PagedRead {
    pub(crate) const ENCODED_BYTES: usize = 32;

    pub(crate) fn to_bytes(self) -> [[u8; 8]; 4] {
        let PagedKey { queue, due_ms, id } = self.key;
        [queue.0, due_ms as u64, id.0, self.log_index].map(u64::to_be_bytes)
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let key = PagedKey {
            queue: QueueId(from.u64()?),
            due_ms: from.i64()?,
            id: WaitingId(from.u64()?),
        };
        let log_index = from.u64()?;
        Ok(Self { key, log_index })
    }
}

/// Puts paged messages into the empty outbox of their queue, up to the first that is not the next to be delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PagedDispatch {
    pub queue: QueueId,
    /// Keys of that queue, in ascending order.
    pub keys: Vec<PagedKey>,
    /// Their records existed after this entry, as in [`PagedRead`].
    pub log_index: u64,
}

impl PagedDispatch {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.u64(self.queue.0).u64(self.log_index);
        encode_keys(out, &self.keys);
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let (queue, log_index) = (QueueId(from.u64()?), from.u64()?);
        let keys = decode_keys(from, queue)?;
        Ok(Self { queue, keys, log_index })
    }
}

/// Encodes the keys of an outbox, without their queue.
pub(super) fn encode_keys(out: &mut Encoder, keys: &[PagedKey]) {
    out.list(keys, |out, key| {
        out.i64(key.due_ms).u64(key.id.0);
    });
}

pub(super) fn decode_keys(from: &mut Decoder<'_>, queue: QueueId) -> Result<Vec<PagedKey>, Malformed> {
    let keys = from.list(OUTBOX_MESSAGES_MAX, |from| {
        let (due_ms, id) = (from.i64()?, WaitingId(from.u64()?));
        Ok(PagedKey { queue, due_ms, id })
    })?;
    // A repeated key would be relayed and removed twice.
    keys.is_sorted_by(|key, next| key < next)
        .then_some(keys)
        .ok_or(Malformed)
}

/// A change to paged messages that carries no message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PagedChange {
    /// A delayed message is recalled.
    Recall(PagedRead),
    /// No message of the queue was sent after `now_ms` any more: those from a wrong clock have been paged in.
    TimesCorrected { queue: QueueId, now_ms: i64 },
}

impl PagedChange {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        match self {
            Self::Recall(read) => {
                out.u8(1);
                for field in read.to_bytes() {
                    out.u64(u64::from_be_bytes(field));
                }
            }
            Self::TimesCorrected { queue, now_ms } => {
                out.u8(2).u64(queue.0).i64(*now_ms);
            }
        }
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        match from.u8()? {
            1 => PagedRead::decode(from).map(Self::Recall),
            2 => Ok(Self::TimesCorrected {
                queue: QueueId(from.u64()?),
                now_ms: from.i64()?,
            }),
            _ => Err(Malformed),
        }
    }
}

/// The paged messages of one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PagedQueue {
    pub messages: u64,
    /// No [`PagedMessage::since_ms`] is later than this.
    pub latest_since_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Removal {
    number: u64,
    log_index: u64,
    id: WaitingId,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PagedTable {
    queues: BTreeMap<QueueId, PagedQueue>,
    messages: u64,
    /// The last [`PAGED_REMOVALS_MAX`] removals, oldest first.
    removals: VecDeque<Removal>,
    /// The entry of the latest removal of each message in `removals`.
    removed_in: BTreeMap<WaitingId, u64>,
}

impl PagedTable {
    /// Returns the number of paged messages.
    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// Returns the paged messages of a queue, if it has any.
    pub fn queue(&self, queue: QueueId) -> Option<PagedQueue> {
        self.queues.get(&queue).copied()
    }

    /// Returns the queues that have paged messages.
    pub fn queues(&self) -> impl Iterator<Item = (QueueId, PagedQueue)> {
        self.queues.iter().map(|(queue, paged)| (*queue, *paged))
    }

    /// Returns the queues of a topic that have paged messages.
    pub fn queues_of(&self, topic: u32) -> Vec<QueueId> {
        let queues = self
            .queues
            .range(QueueId::new(topic, 0)..=QueueId::new(topic, u32::MAX));
        queues.map(|(queue, _)| *queue).collect()
    }

    pub(crate) fn insert(&mut self, paged: &PagedMessage<'_>, effects: &mut Effects) {
        let PagedMessage { key, since_ms, .. } = *paged;
        let queue = self.queues.entry(key.queue).or_insert(PagedQueue {
            messages: 0,
            latest_since_ms: since_ms,
        });
        queue.messages += 1;
        queue.latest_since_ms = queue.latest_since_ms.max(since_ms);
        self.messages += 1;
        let value = [
            &[VERSION, paged.kind.to_byte()][..],
            &since_ms.to_be_bytes(),
            paged.message,
        ];
        effects.put(key.encode(), value.concat());
        let first = effects.paged.entry(key.queue).or_default();
        *first = Some(first.map_or(key.due_ms, |first| first.min(key.due_ms)));
    }

    /// Returns whether a record is known not to have been deleted since the leader read it.
    pub(super) fn is_current(&self, read: PagedRead) -> bool {
        let oldest = self
            .removals
            .front()
            .filter(|_| self.removals.len() == PAGED_REMOVALS_MAX);
        let forgotten_to = oldest.map_or(0, |oldest| oldest.log_index);
        let changed_in = self.removed_in.get(&read.key.id).copied().unwrap_or(forgotten_to);
        changed_in <= read.log_index && self.queues.contains_key(&read.key.queue)
    }

    /// Deletes a record in the entry `log_index`, unless it may have been deleted since the leader read it.
    pub(crate) fn remove(&mut self, read: PagedRead, log_index: u64, effects: &mut Effects) -> Result<(), Refusal> {
        let PagedKey { queue, id, .. } = read.key;
        let is_current = self.is_current(read);
        let paged = self.queues.get_mut(&queue).filter(|_| is_current);
        let paged = paged.ok_or(Refusal::NotWaiting)?;
        paged.messages -= 1;
        if paged.messages == 0 {
            self.queues.remove(&queue);
        }
        self.messages -= 1;
        effects.delete(read.key.encode());
        effects.paged.entry(queue).or_default();
        self.record_removal(id, log_index, effects);
        Ok(())
    }

    fn record_removal(&mut self, id: WaitingId, log_index: u64, effects: &mut Effects) {
        let number = self.removals.back().map_or(0, |last| last.number + 1);
        if self.removals.len() == PAGED_REMOVALS_MAX
            && let Some(oldest) = self.removals.pop_front()
            && self.removed_in.get(&oldest.id) == Some(&oldest.log_index)
        {
            self.removed_in.remove(&oldest.id);
        }
        self.removals.push_back(Removal { number, log_index, id });
        self.removed_in.insert(id, log_index);
        let mut out = Encoder::starting(&[VERSION]);
        out.u64(number).u64(log_index).u64(id.0);
        let key = KeyBuilder::new(records::PAGED_REMOVAL).u16((number % PAGED_REMOVALS_MAX as u64) as u16);
        effects.put(key.finish(), out.finish());
    }

    /// See [`PagedChange::TimesCorrected`].
    pub(super) fn correct_times(&mut self, queue: QueueId, now_ms: i64, effects: &mut Effects) {
        if let Some(paged) = self.queues.get_mut(&queue) {
            paged.latest_since_ms = paged.latest_since_ms.min(now_ms);
            effects.paged.entry(queue).or_default();
        }
    }

    pub(super) fn remove_topic(&mut self, topic: u32, effects: &mut Effects) {
        let queues = self.queues_of(topic);
        if !queues.is_empty() {
            let from = KeyBuilder::new(records::PAGED_MESSAGE).u32(topic).finish();
            effects.delete_range(from.clone(), after_prefix(from));
        }
        for queue in queues {
            self.messages -= self.queues.remove(&queue).map_or(0, |paged| paged.messages);
            effects.paged.entry(queue).or_default();
        }
    }

    /// Writes the record of each queue that an entry has changed.
    pub(crate) fn end_entry(&self, effects: &mut Effects) {
        for queue in effects.paged.keys().copied().collect::<Vec<_>>() {
            let key = KeyBuilder::new(records::PAGED_QUEUE).u64(queue.0).finish();
            match self.queue(queue) {
                Some(paged) => {
                    let mut out = Encoder::starting(&[VERSION]);
                    out.u64(paged.messages).i64(paged.latest_since_ms);
                    effects.put(key, out.finish());
                }
                None => effects.delete(key),
            }
            effects.waiting = true;
        }
    }

    pub(crate) fn load_queue(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let (queue, mut from) = (QueueId(key.u64()?), Decoder::new(value));
        key.finish()?;
        if from.u8()? != VERSION {
            return Err(Malformed);
        }
        let paged = PagedQueue {
            messages: from.u64()?,
            latest_since_ms: from.i64()?,
        };
        self.messages = self.messages.checked_add(paged.messages).ok_or(Malformed)?;
        self.queues.insert(queue, paged);
        from.finish()
    }

    pub(crate) fn load_removal(&mut self, value: &[u8]) -> Result<(), Malformed> {
        let mut from = Decoder::new(value);
        if from.u8()? != VERSION {
            return Err(Malformed);
        }
        self.removals.push_back(Removal {
            number: from.u64()?,
            log_index: from.u64()?,
            id: WaitingId(from.u64()?),
        });
        from.finish()
    }

    pub(super) fn build_indexes(&mut self) {
        self.removals.make_contiguous().sort_unstable();
        let removals = self.removals.iter();
        self.removed_in
            .extend(removals.map(|removal| (removal.id, removal.log_index)));
    }

    pub(super) fn check(&self) -> CheckResult {
        let found: u64 = self.queues.values().map(|paged| paged.messages).sum();
        let counted = self.messages;
        must_hold!(
            counted == found,
            TABLE,
            "all",
            "cached count is {counted}, actual count is {found}"
        );
        let empty = self.queues().find(|(_, paged)| paged.messages == 0);
        must_hold!(empty.is_none(), TABLE, empty, "has a record without messages");
        let ends = self.removals.front().zip(self.removals.back());
        let span = ends.map_or(0, |(first, last)| last.number - first.number + 1);
        let removals = self.removals.len();
        must_hold!(
            span == removals as u64 && removals <= PAGED_REMOVALS_MAX,
            TABLE,
            "removals",
            "{removals} removals span {span} numbers"
        );
        Ok(())
    }
}
