//! Applies the commands that commit, roll back, recall, check, dispatch, reschedule or page waiting messages.

use super::paged::{PagedChange, PagedDispatch, PagedKey, PagedMessage, PagedRead};
use super::{CHECKS_MAX, Outbox, WaitKind, WaitingId, WaitingRecord, WaitingTable};
use crate::codec::{Decoder, Encoder, Malformed};
use crate::effects::Effects;
use crate::limits::{CHECKS_PER_COMMAND_MAX, OUTBOX_MESSAGES_MAX};
use crate::records::QueueId;
use crate::reply::{Refusal, Reply};

/// A change to waiting messages. Rejected if the message is not in the state that the change expects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitingChange {
    /// The producer committed a half message: it is delivered when due.
    Commit {
        id: WaitingId,
        /// The due time, in milliseconds since the Unix epoch.
        due_ms: i64,
    },
    /// The producer rolled a half message back.
    RollBack { id: WaitingId },
    /// A delayed message is recalled.
    Recall { id: WaitingId },
    /// Transaction checks are being sent for half messages. Messages that are no longer waiting are skipped.
    Checked {
        ids: Vec<WaitingId>,
        /// The time of the next check, in milliseconds since the Unix epoch.
        next_ms: i64,
        /// Whether a producer was reached. Only then does the check count towards the limit.
        counted: bool,
    },
    /// Puts messages into an empty outbox, in order. Messages that are no longer waiting are skipped.
    Dispatch { queue: QueueId, ids: Vec<WaitingId> },
    /// Empties an outbox whose messages are stored in the queue.
    Settle {
        queue: QueueId,
        /// The sequence number of the outbox's first message.
        first: u64,
    },
}

/// The transaction checks of a half message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckCount {
    pub id: WaitingId,
    /// The number of checks that were sent.
    pub checks: u8,
    /// The time of the next check, in milliseconds since the Unix epoch.
    pub next_ms: i64,
    /// Whether no more checks are sent.
    pub is_parked: bool,
}

impl CheckCount {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.u64(self.id.0)
            .u8(self.checks)
            .i64(self.next_ms)
            .bool(self.is_parked);
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            id: WaitingId(from.u64()?),
            checks: from.u8()?,
            next_ms: from.i64()?,
            is_parked: from.bool()?,
        })
    }
}

/// Corrected timestamps for a waiting message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueCorrection {
    pub id: WaitingId,
    /// The due time, in milliseconds since the Unix epoch.
    pub due_ms: i64,
    /// When the message was written to its current log position.
    pub since_ms: i64,
}

impl DueCorrection {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.u64(self.id.0).i64(self.due_ms).i64(self.since_ms);
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            id: WaitingId(from.u64()?),
            due_ms: from.i64()?,
            since_ms: from.i64()?,
        })
    }
}

impl WaitingChange {
    pub(crate) fn encode(&self, out: &mut Encoder) {
        let ids = |out: &mut Encoder, ids: &[WaitingId]| {
            out.list(ids, |out, id| {
                out.u64(id.0);
            });
        };
        match self {
            Self::Commit { id, due_ms } => {
                out.u8(1).u64(id.0).i64(*due_ms);
            }
            Self::RollBack { id } => {
                out.u8(2).u64(id.0);
            }
            Self::Recall { id } => {
                out.u8(3).u64(id.0);
            }
            Self::Checked {
                ids: checked,
                next_ms,
                counted,
            } => {
                out.u8(4).i64(*next_ms).bool(*counted);
                ids(out, checked);
            }
            Self::Dispatch { queue, ids: dispatched } => {
                out.u8(5).u64(queue.0);
                ids(out, dispatched);
            }
            Self::Settle { queue, first } => {
                out.u8(6).u64(queue.0).u64(*first);
            }
        }
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let ids = |from: &mut Decoder<'_>, max| from.list(max, |from| Ok(WaitingId(from.u64()?)));
        Ok(match from.u8()? {
            1 => Self::Commit {
                id: WaitingId(from.u64()?),
                due_ms: from.i64()?,
            },
            2 => Self::RollBack {
                id: WaitingId(from.u64()?),
            },
            3 => Self::Recall {
                id: WaitingId(from.u64()?),
            },
            4 => Self::Checked {
                next_ms: from.i64()?,
                counted: from.bool()?,
                ids: ids(from, CHECKS_PER_COMMAND_MAX)?,
            },
            5 => Self::Dispatch {
                queue: QueueId(from.u64()?),
                ids: ids(from, OUTBOX_MESSAGES_MAX)?,
            },
            6 => Self::Settle {
                queue: QueueId(from.u64()?),
                first: from.u64()?,
            },
            _ => return Err(Malformed),
        })
    }
}

impl WaitingTable {
    pub(crate) fn change(&mut self, change: WaitingChange, log_index: u64, effects: &mut Effects) -> Reply {
        let changed = match change {
            WaitingChange::Commit { id, due_ms } => {
                self.update(id, WaitKind::is_undecided, effects, |message| WaitingRecord {
                    what: WaitKind::Committed,
                    due_ms,
                    ..message
                })
            }
            WaitingChange::RollBack { id } => self.cancel(id, WaitKind::is_undecided, effects),
            WaitingChange::Recall { id } => self.cancel(id, |what| what == WaitKind::Time, effects),
            WaitingChange::Checked { ids, next_ms, counted } => {
                for id in ids {
                    // Messages that are no longer waiting need no check.
                    let is_half = |what| what == WaitKind::Half;
                    let _ = self.update(id, is_half, effects, |message| after_check(message, next_ms, counted));
                }
                Ok(())
            }
            WaitingChange::Dispatch { queue, ids } => self.dispatch(queue, ids, effects),
            WaitingChange::Settle { queue, first } => self.settle(queue, first, log_index, effects),
        };
        changed.map_or_else(Reply::Refused, |()| Reply::Done)
    }

    pub(crate) fn set_checks(&mut self, counts: &[CheckCount], effects: &mut Effects) -> Reply {
        let mut reply = Reply::Refused(Refusal::NotWaiting);
        for count in counts {
            let counted = |message| WaitingRecord {
                checks: count.checks,
                what: if count.is_parked {
                    WaitKind::Parked
                } else {
                    WaitKind::Half
                },
                due_ms: count.next_ms,
                ..message
            };
            if self.update(count.id, WaitKind::is_undecided, effects, counted).is_ok() {
                reply = Reply::Done;
            }
        }
        reply
    }

    pub(crate) fn change_paged(&mut self, change: PagedChange, log_index: u64, effects: &mut Effects) -> Reply {
        match change {
            PagedChange::Recall(read) => {
                let removed = self.remove_paged(read, log_index, effects);
                removed.map_or_else(Reply::Refused, |()| Reply::Done)
            }
            PagedChange::TimesCorrected { queue, now_ms } => {
                self.paged.correct_times(queue, now_ms, effects);
                Reply::Done
            }
        }
    }

    pub(crate) fn dispatch_paged(&mut self, dispatch: PagedDispatch, effects: &mut Effects) -> Reply {
        let PagedDispatch { queue, keys, log_index } = dispatch;
        if self.has_outbox(queue) {
            return Reply::Refused(Refusal::OutboxInUse);
        }
        let is_next = |key: &PagedKey| self.is_next_paged(PagedRead { key: *key, log_index });
        let dispatched: Vec<PagedKey> = keys.into_iter().take_while(is_next).collect();
        if !dispatched.is_empty() {
            self.outbox_of(queue).paged = dispatched;
            self.record_outbox(queue, effects);
        }
        Reply::Done
    }

    /// Deletes the record of a paged message, unless it is in an outbox.
    fn remove_paged(&mut self, read: PagedRead, log_index: u64, effects: &mut Effects) -> Result<(), Refusal> {
        let outbox = self.outboxes.get(&read.key.queue);
        if outbox.is_some_and(|outbox| outbox.paged.contains(&read.key)) {
            return Err(Refusal::NotWaiting);
        }
        self.paged.remove(read, log_index, effects)
    }

    pub(crate) fn set_due(&mut self, due: DueCorrection, effects: &mut Effects) -> Reply {
        let DueCorrection { id, due_ms, since_ms } = due;
        let set = self.update(
            id,
            |_| true,
            effects,
            |message| WaitingRecord {
                due_ms,
                since_ms,
                ..message
            },
        );
        set.map_or_else(Reply::Refused, |()| Reply::Done)
    }

    /// Moves a deliverable message to disk. `message` is its wire form.
    pub(crate) fn page_out(&mut self, id: WaitingId, message: &[u8], effects: &mut Effects) -> Reply {
        let Ok(record) = self.get_matching(id, WaitKind::is_deliverable) else {
            return Reply::Refused(Refusal::NotWaiting);
        };
        let WaitingRecord { queue, due_ms, .. } = record;
        let paged = PagedMessage {
            key: PagedKey { queue, due_ms, id },
            kind: record.what,
            since_ms: record.since_ms,
            message,
        };
        self.remove(id, effects);
        self.paged.insert(&paged, effects);
        Reply::Done
    }

    /// Moves a paged message to memory. The frame at `place` carries it.
    ///
    /// Only the leader limits this: later messages in memory wait for this one, so a rejection would stop them too.
    pub(crate) fn page_in(
        &mut self,
        what: WaitKind,
        read: PagedRead,
        place: WaitingId,
        since_ms: i64,
        effects: &mut Effects,
    ) -> Reply {
        let PagedKey { queue, due_ms, id } = read.key;
        if !what.is_deliverable() || self.get(id).is_some() {
            return Reply::Refused(Refusal::NotWaiting);
        }
        if let Err(refusal) = self.remove_paged(read, place.log_index(), effects) {
            return Reply::Refused(refusal);
        }
        let record = WaitingRecord {
            what,
            checks: 0,
            in_outbox: false,
            due_ms,
            queue,
            place,
            since_ms,
        };
        self.put(id, record, effects);
        Reply::Done
    }

    fn update(
        &mut self,
        id: WaitingId,
        is_expected: impl FnOnce(WaitKind) -> bool,
        effects: &mut Effects,
        change: impl FnOnce(WaitingRecord) -> WaitingRecord,
    ) -> Result<(), Refusal> {
        let message = self.get_matching(id, is_expected)?;
        self.put(id, change(message), effects);
        Ok(())
    }

    fn cancel(
        &mut self,
        id: WaitingId,
        is_expected: impl FnOnce(WaitKind) -> bool,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        self.get_matching(id, is_expected)?;
        self.remove(id, effects);
        Ok(())
    }

    fn get_matching(
        &self,
        id: WaitingId,
        is_expected: impl FnOnce(WaitKind) -> bool,
    ) -> Result<WaitingRecord, Refusal> {
        let message = self.get(id).copied();
        let message = message.filter(|message| !message.in_outbox && is_expected(message.what));
        message.ok_or(Refusal::NotWaiting)
    }

    fn dispatch(&mut self, queue: QueueId, ids: Vec<WaitingId>, effects: &mut Effects) -> Result<(), Refusal> {
        if self.has_outbox(queue) {
            return Err(Refusal::OutboxInUse);
        }
        let mut dispatched = Vec::with_capacity(ids.len());
        for id in ids {
            if let Ok(message) = self.get_matching(id, WaitKind::is_deliverable)
                && message.queue == queue
            {
                let message = WaitingRecord {
                    in_outbox: true,
                    ..message
                };
                self.put(id, message, effects);
                dispatched.push(id);
            }
        }
        if dispatched.is_empty() {
            return Ok(());
        }
        self.outbox_of(queue).ids = dispatched;
        self.record_outbox(queue, effects);
        Ok(())
    }

    fn outbox_of(&mut self, queue: QueueId) -> &mut Outbox {
        self.outboxes.entry(queue).or_insert(Outbox {
            first: self.first_sequence,
            ..Outbox::default()
        })
    }

    fn settle(&mut self, queue: QueueId, first: u64, log_index: u64, effects: &mut Effects) -> Result<(), Refusal> {
        let outbox = self.outboxes.get_mut(&queue).filter(|outbox| outbox.first == first);
        let outbox = outbox.ok_or(Refusal::NotWaiting)?;
        let (ids, paged) = (std::mem::take(&mut outbox.ids), std::mem::take(&mut outbox.paged));
        outbox.first += (ids.len() + paged.len()) as u64;
        for id in ids {
            self.remove(id, effects);
        }
        for key in paged {
            // Nothing else removes a message that is in an outbox, so its record exists as of this entry.
            let removed = self.paged.remove(PagedRead { key, log_index }, log_index, effects);
            assert!(removed.is_ok(), "relayed paged message {key:?} has no record");
        }
        self.record_outbox(queue, effects);
        Ok(())
    }
}

fn after_check(message: WaitingRecord, next_ms: i64, counted: bool) -> WaitingRecord {
    let checks = message.checks.saturating_add(u8::from(counted));
    WaitingRecord {
        checks,
        what: if checks >= CHECKS_MAX {
            WaitKind::Parked
        } else {
            WaitKind::Half
        },
        due_ms: next_ms,
        ..message
    }
}
