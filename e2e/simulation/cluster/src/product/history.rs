//! The part of the reference model that follows single messages: none is invented, early, stored twice or out of order, and an offset
//! keeps its message. Does no I/O.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use anyhow::{Context as _, Result, ensure};

use super::model::{Kind, LMQ, Message, Outcome, Topic, Write};

/// A message in a queue.
#[derive(Clone, Debug)]
pub struct Stored {
    pub queue: u32,
    pub offset: i64,
    pub body: String,
}

/// Returns a body without its padding.
pub fn label_of(body: &str) -> &str {
    body.split_inclusive('>').next().unwrap_or(body)
}

impl Topic {
    /// Fails if a message that a reader received at `now` was never sent to this topic, or is not due.
    pub fn check_received(&self, body: &str, now: u64) -> Result<()> {
        if !self.knows_sends() {
            return Ok(());
        }
        let (name, label) = (&self.name, label_of(body));
        let write = self.write_of(body);
        let due = write
            .with_context(|| format!("{label} was never sent to {name}"))?
            .value
            .due;
        ensure!(now >= due, "{label} of {name} is {} ms early", due - now);
        Ok(())
    }

    /// Records the offset of a message. Fails if another one had that offset.
    pub fn place(&mut self, stored: &Stored) -> Result<()> {
        let Stored { queue, offset, body } = stored;
        let label = label_of(body);
        // "A survivor that was a replaced leader can hold unacknowledged sends at the offsets of lost messages."
        let may_replace = self
            .write_of(body)
            .is_some_and(|write| write.value.queue.is_none() && write.begin < self.recovered_at);
        match self.places.entry((*queue, *offset)) {
            Entry::Occupied(known) if !may_replace => ensure!(
                known.get() == label,
                "offset {offset} in queue {queue} of {} had {}, and now has {label}",
                self.name,
                known.get()
            ),
            entry => drop(entry.insert_entry(label.to_owned())),
        }
        Ok(())
    }

    /// Fails if the whole contents of the topic hold a message twice, or a send before one that was acknowledged earlier.
    /// The simulated producers never retry.
    pub fn check_sequence(&self, stored: &[Stored]) -> Result<()> {
        let writes = self.messages.iter().map(|write| (write.value.body.as_str(), write));
        let writes: BTreeMap<&str, &Write<Message>> = writes.filter(|_| self.knows_sends()).collect();
        let mut seen = BTreeMap::new();
        // By queue, the send that began last among those before this offset.
        let mut latest: BTreeMap<u32, &Write<Message>> = BTreeMap::new();
        for Stored { queue, offset, body } in stored {
            let Some(&write) = writes.get(body.as_str()) else {
                continue;
            };
            let (label, message) = (label_of(body), &write.value);
            let before = seen.insert(body, (queue, offset));
            ensure!(
                before.is_none() || message.may_repeat,
                "{label} is stored twice: at {before:?} and at {:?}",
                (queue, offset)
            );
            let ahead = latest.entry(*queue).or_insert(write);
            let is_overtaken = matches!(write.outcome, Outcome::Acknowledged(at) if at < ahead.begin);
            ensure!(
                !is_overtaken || message.queue.is_none() || message.may_be_late,
                "{label} is at offset {offset} of queue {queue}, after {}, which was sent later",
                label_of(&ahead.value.body)
            );
            if write.begin > ahead.begin {
                *ahead = write;
            }
        }
        Ok(())
    }

    /// Retries and dead letters are recorded only after they were seen.
    fn knows_sends(&self) -> bool {
        self.kind != Kind::Derived || self.name == LMQ
    }

    fn write_of(&self, body: &str) -> Option<&Write<Message>> {
        self.messages.iter().rev().find(|write| write.value.body == body)
    }
}
