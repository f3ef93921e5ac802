//! The reference model: what clients and operators were told, and what a site must therefore hold. Does no I/O.
//!
//! Messages, settings and acknowledgements are all [`Write`]s. An operation that may lose data turns the outcome of the
//! affected writes into *unknown*, and nothing else relaxes a check. Times are in milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::history::{Stored, label_of};

/// The light queue to which producers dispatch messages of several topics.
pub const LMQ: &str = "%LMQ%all";
/// The retention of an expiring topic.
pub const EXPIRES_AFTER_MS: u64 = 15_000;
/// How far the clocks of two nodes may differ.
pub const CLOCKS_APART_MS: u64 = 4_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It had taken effect at this time.
    Acknowledged(u64),
    /// It may take effect at any time, or never.
    Unknown,
    Refused,
}

#[derive(Clone, Debug)]
pub struct Write<T> {
    pub value: T,
    pub begin: u64,
    pub outcome: Outcome,
}

impl<T> Write<T> {
    /// Returns a write that has no response yet.
    pub fn pending(value: T, begin: u64) -> Self {
        Self {
            value,
            begin,
            outcome: Outcome::Unknown,
        }
    }

    fn is_acknowledged(&self) -> bool {
        matches!(self.outcome, Outcome::Acknowledged(_))
    }

    fn forgive(&mut self, since: u64) {
        if matches!(self.outcome, Outcome::Acknowledged(at) if at >= since) {
            self.outcome = Outcome::Unknown;
        }
    }
}

/// Returns the values that a register may have after these writes. `None` is the value before the first.
fn possible<'a, T>(writes: &[&'a Write<T>]) -> Vec<Option<&'a T>> {
    let acknowledged = writes.iter().filter(|write| write.is_acknowledged());
    let last_begin = acknowledged.map(|write| write.begin).max();
    let standing = writes.iter().filter(|write| match write.outcome {
        Outcome::Acknowledged(at) => Some(at) >= last_begin,
        Outcome::Unknown => true,
        Outcome::Refused => false,
    });
    let initial = last_begin.is_none().then_some(None);
    standing.map(|write| Some(&write.value)).chain(initial).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Plain,
    Fifo,
    Compacted,
    Lite,
    Priority,
    Expiring,
    /// An LMQ, a retry topic or a dead-letter topic, to which nobody sends directly.
    Derived,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// Unique within a run.
    pub body: String,
    /// Its key in a compacted topic.
    pub key: Option<String>,
    pub is_tombstone: bool,
    /// Known if it was stored there at once.
    pub queue: Option<u32>,
    /// If it waits before it is appended to its queue: the earliest and the latest time for that.
    pub due: u64,
    pub queued_by: u64,
    /// Whether an operation may have undone the record of its delivery to the queue, so that it is delivered again.
    pub may_repeat: bool,
    /// Whether a link may have appended it after newer messages.
    pub may_be_late: bool,
}

impl Message {
    pub fn new(body: String) -> Self {
        Self {
            body,
            ..Self::default()
        }
    }
}

/// One incarnation of a topic.
#[derive(Clone, Debug)]
pub struct Topic {
    pub name: String,
    pub kind: Kind,
    pub is_tiered: bool,
    pub queues: u32,
    /// Since when it must exist. `None` before its creation is acknowledged, and once its deletion is requested.
    pub exists_since: Option<u64>,
    /// By JSON pointer into the topic's description.
    pub settings: BTreeMap<&'static str, Vec<Write<Value>>>,
    pub messages: Vec<Write<Message>>,
    /// The bodies that each consumer group has received.
    pub delivered: BTreeMap<&'static str, BTreeSet<String>>,
    /// The acknowledgements of POP consumers: consumer group, offset and body.
    pub acks: Vec<Write<(&'static str, i64, String)>>,
    /// When the failing consumer last received each body, and its resets to the beginning, each with its number of queues.
    pub last_received: BTreeMap<String, u64>,
    pub resets: Vec<Write<u32>>,
    /// The offsets that the pull consumer has committed, by queue.
    pub commits: BTreeMap<u32, Vec<Write<i64>>>,
    /// The label of the message that was seen in each queue at each offset.
    pub places: BTreeMap<(u32, i64), String>,
    /// When one of its Raft groups was last recovered.
    pub recovered_at: u64,
    /// The bodies that the standby site had before its failover, and that a recovery or a restore had lost at the main site.
    pub only_at_standby: BTreeSet<String>,
}

/// What a site returns for a topic.
#[derive(Debug, Default)]
pub struct TopicReading {
    pub description: Value,
    /// In the order of each queue.
    pub messages: Vec<Stored>,
}

impl TopicReading {
    pub fn bodies(&self) -> BTreeSet<&str> {
        self.messages.iter().map(|stored| stored.body.as_str()).collect()
    }
}

impl Topic {
    pub fn new(name: String, kind: Kind, queues: u32) -> Self {
        Self {
            name,
            kind,
            is_tiered: false,
            queues,
            exists_since: (kind == Kind::Derived).then_some(0),
            settings: BTreeMap::new(),
            messages: Vec::new(),
            delivered: BTreeMap::new(),
            acks: Vec::new(),
            last_received: BTreeMap::new(),
            resets: Vec::new(),
            commits: BTreeMap::new(),
            places: BTreeMap::new(),
            recovered_at: 0,
            only_at_standby: BTreeSet::new(),
        }
    }

    /// Returns whether a request for its settings may still take effect.
    pub fn has_pending_change(&self) -> bool {
        let mut writes = self.settings.values().flatten();
        writes.any(|write| write.outcome == Outcome::Unknown)
    }

    /// Returns whether the latest offset commit in one of its queues may still take effect.
    pub fn has_pending_commit(&self) -> bool {
        let mut latest = self.commits.values().filter_map(|commits| commits.last());
        latest.any(|commit| commit.outcome == Outcome::Unknown)
    }

    pub fn forgive_messages(&mut self, since: u64) {
        for write in &mut self.messages {
            write.forgive(since);
            write.value.may_repeat |= write.value.queued_by > since;
        }
    }

    /// Forgives what a Raft group with these queues may have lost: all that it logged in this period. That includes waiting
    /// messages that were due by its end, because they may have come from another Raft group.
    pub fn forgive_queues(&mut self, queues: &[u32], lost: Range<u64>) {
        self.recovered_at = lost.end;
        let messages = self.messages.iter_mut();
        for write in messages.filter(|write| write.value.queue.is_none_or(|queue| queues.contains(&queue))) {
            let was_due = write.value.queued_by > lost.start && write.value.due <= lost.end;
            write.value.may_repeat |= was_due;
            write.forgive(if was_due { 0 } else { lost.start });
        }
    }

    /// Returns whether an acknowledged message is still waiting at `now`.
    pub fn has_waiting(&self, now: u64) -> bool {
        let mut acknowledged = self.messages.iter().filter(|write| write.is_acknowledged());
        self.exists_since.is_some() && acknowledged.any(|write| write.value.due > now)
    }

    /// Forgives all that need not have taken effect before that time, for a reading of a copy.
    pub fn cut_off(&mut self, time: u64) {
        let may_repeat: Vec<bool> = self.messages.iter().map(|write| write.value.may_repeat).collect();
        self.rewind(time);
        for (write, may_repeat) in self.messages.iter_mut().zip(may_repeat) {
            write.value.may_repeat = may_repeat;
            if write.value.queued_by >= time {
                write.forgive(0);
            }
        }
    }

    pub fn forgive_acks(&mut self, since: u64) {
        self.acks.iter_mut().for_each(|write| write.forgive(since));
        self.resets.iter_mut().for_each(|write| write.forgive(since));
        self.commits
            .values_mut()
            .flatten()
            .for_each(|write| write.forgive(since));
    }

    pub fn forgive_limits(&mut self, since: u64) {
        let limits = self
            .settings
            .iter_mut()
            .filter(|(pointer, _)| ["/retention/time", "/retention/bytes"].contains(pointer));
        limits
            .flat_map(|(_, writes)| writes)
            .for_each(|write| write.forgive(since));
    }

    /// Forgives all that happened since that time, as a restore undoes it.
    pub fn rewind(&mut self, since: u64) {
        self.exists_since
            .take_if(|created| *created >= since && self.kind != Kind::Derived);
        let settings = self.settings.values_mut().flatten();
        settings.for_each(|write| write.forgive(since));
        // A queue that was added since then starts at offset 0 if it is added again.
        let counts = self.settings.get("/queues").into_iter().flatten();
        let counts = counts.filter(|write| write.is_acknowledged());
        if let Some(kept) = counts.filter_map(|write| write.value.as_u64()).max() {
            self.places.retain(|(queue, _), _| u64::from(*queue) < kept);
        }
        self.forgive_messages(since);
        self.forgive_acks(since);
    }

    /// Returns the bodies that must be readable at `now`, unless the topic is compacted.
    pub fn required(&self, now: u64) -> impl Iterator<Item = &str> {
        let is_kept = move |write: &Write<Message>| match self.kind {
            Kind::Compacted => false,
            Kind::Expiring => now + CLOCKS_APART_MS < write.begin + EXPIRES_AFTER_MS,
            Kind::Plain | Kind::Fifo | Kind::Lite | Kind::Priority | Kind::Derived => true,
        };
        let writes = self.messages.iter();
        let required = writes.filter(move |write| write.is_acknowledged() && is_kept(write));
        required.map(|write| write.value.body.as_str())
    }

    /// Fails unless a reading that ended at `now` agrees with the writes.
    pub fn check(&self, reading: &TopicReading, now: u64) -> Result<()> {
        for (pointer, writes) in &self.settings {
            let found = reading.description.pointer(pointer).unwrap_or(&Value::Null);
            let values = possible(&Vec::from_iter(writes)).into_iter();
            let values: Vec<&Value> = values.map(|value| value.unwrap_or(&Value::Null)).collect();
            ensure!(values.contains(&found), "{pointer} is {found}, not one of {values:?}");
        }
        let stored = reading.bodies();
        let lost: Vec<&str> = self.required(now).filter(|body| !stored.contains(body)).collect();
        let (count, first) = (lost.len(), lost.first().map(|body| label_of(body)));
        ensure!(count == 0, "{count} acknowledged messages are lost, such as {first:?}");
        let mut refused = self.messages.iter().filter(|write| write.outcome == Outcome::Refused);
        let refused = refused.find(|write| stored.contains(write.value.body.as_str()));
        ensure!(refused.is_none(), "a refused message is stored: {refused:?}");
        self.check_keys(&reading.messages)
    }

    pub fn lacks_acknowledged(&self, reading: &TopicReading) -> bool {
        let mut acknowledged = self.messages.iter().filter(|write| write.is_acknowledged());
        let stored = reading.bodies();
        acknowledged.any(|write| !stored.contains(write.value.body.as_str()))
    }

    /// Fails if the pull consumer's offset in a queue is below what it has committed.
    pub fn check_offset(&self, queue: u32, found: i64) -> Result<()> {
        let commits = Vec::from_iter(self.commits.get(&queue).into_iter().flatten());
        let lowest = possible(&commits).into_iter().min().flatten();
        ensure!(
            Some(&found) >= lowest,
            "the offset in queue {queue} of {} went back from {lowest:?} to {found}",
            self.name
        );
        Ok(())
    }

    fn check_keys(&self, stored: &[Stored]) -> Result<()> {
        let mut by_key: BTreeMap<&str, Vec<&Write<Message>>> = BTreeMap::new();
        for write in &self.messages {
            if let Some(key) = &write.value.key {
                by_key.entry(key).or_default().push(write);
            }
        }
        for (key, writes) in by_key {
            let of_key = |stored: &Stored| writes.iter().find(|write| write.value.body == stored.body);
            let latest = stored.iter().rev().find_map(of_key).map(|write| &write.value);
            let value = |message: Option<&Message>| message.filter(|it| !it.is_tombstone).map(|it| it.body.clone());
            let values: Vec<Option<String>> = possible(&writes).into_iter().map(value).collect();
            let found = value(latest);
            ensure!(values.contains(&found), "{key} is {found:?}, not one of {values:?}");
        }
        Ok(())
    }

    /// Records a delivery to a POP consumer whose request began at `begin`. Fails if it was acknowledged before.
    pub fn pop(&mut self, group: &'static str, offset: i64, body: &str, begin: u64) -> Result<()> {
        self.delivered.entry(group).or_default().insert(body.to_owned());
        let earlier = self.acks.iter().find(|ack| {
            (ack.value.0, ack.value.1, ack.value.2.as_str()) == (group, offset, body)
                && matches!(ack.outcome, Outcome::Acknowledged(at) if at < begin)
        });
        ensure!(earlier.is_none(), "{} delivered again: {earlier:?}", self.name);
        Ok(())
    }

    /// Fails unless the failing consumer has received every message that must be readable, since the last reset of all queues.
    pub fn check_received_since_reset(&self, now: u64) -> Result<()> {
        let mut resets = self.resets.iter();
        let reset = resets.rfind(|reset| reset.is_acknowledged() && reset.value >= self.queues);
        let since = reset.map_or(0, |reset| reset.begin);
        let skipped = self
            .required(now)
            .find(|body| self.last_received.get(*body) < Some(&since));
        let skipped = skipped.map(label_of);
        ensure!(
            skipped.is_none(),
            "{skipped:?} of {} was not received since {since}",
            self.name
        );
        Ok(())
    }

    /// Fails unless a consumer group has received every message that must be readable.
    pub fn check_delivered(&self, group: &str, now: u64) -> Result<()> {
        let delivered = self.delivered.get(group);
        let mut required = self.required(now);
        let skipped = required.find(|body| delivered.is_none_or(|delivered| !delivered.contains(*body)));
        ensure!(skipped.is_none(), "{group} never received {skipped:?} of {}", self.name);
        Ok(())
    }
}
