//! Adds the messages that a link's source delivered to the in-flight messages.

use super::{InFlight, PopKeys, PopQueue, Pops, queue_record, record};
use crate::effects::Effects;
use crate::limits::POP_IN_FLIGHT_PER_QUEUE_MAX;
use crate::reply::Refusal;

impl PopQueue {
    /// Creates the state of a consumer group that has acknowledged everything before `cursor` except these offsets, which
    /// are due at `now_ms`. Each has its number of deliveries. Offsets from `cursor` on are ignored. Returns `None` if they
    /// repeat, are negative or are too many.
    pub fn with_unacknowledged(cursor: i64, unacknowledged: &[(i64, u32)], now_ms: i64) -> Option<Self> {
        let mut popped = Self::starting_at(cursor);
        for &(offset, attempts) in unacknowledged.iter().filter(|(offset, _)| *offset < cursor) {
            let message = InFlight {
                visible_at: now_ms,
                pop_time: now_ms,
                attempts,
            };
            popped.load(offset, message).ok()?;
        }
        (cursor >= 0 && popped.len() <= POP_IN_FLIGHT_PER_QUEUE_MAX).then_some(popped)
    }

    /// Returns the offsets of the in-flight messages, each with its number of deliveries.
    pub fn unacknowledged(&self) -> impl Iterator<Item = (i64, u32)> {
        self.messages().map(|(offset, message)| (offset, message.attempts))
    }
}

impl Pops {
    /// Replaces the state of a consumer group in a queue. At a limit it keeps none, so that the group receives every
    /// message from its consumer offset on again.
    pub(crate) fn replace(
        &mut self,
        (group, topic, queue): (&str, &str, u32),
        popped: &PopQueue,
        effects: &mut Effects,
    ) {
        let held = self.get(group, topic, queue).map_or(0, PopQueue::len);
        if popped.len() > held + self.room(group) {
            return self.remove(group, topic, queue, effects);
        }
        let topics = self.groups.entry(group.to_owned()).or_default();
        let queues = topics.entry(topic.to_owned()).or_default();
        let before = queues.insert(queue, popped.clone()).unwrap_or_default();
        let keys = PopKeys { group, topic, queue };
        // This happens every few seconds, and a range deletion would slow down later reads.
        for (offset, _) in before.messages().filter(|(offset, _)| popped.get(*offset).is_none()) {
            effects.delete(keys.message(offset));
        }
        before
            .pages()
            .firsts()
            .for_each(|first| effects.delete(keys.page(first)));
        effects.put(keys.queue(), queue_record(popped));
        for (offset, message) in popped.messages() {
            effects.put(keys.message(offset), record(message));
        }
        self.update_count(group, held, popped.len());
    }

    /// Returns the new consumer offset, or `None` if the message is in flight or yet to be delivered anyway. `start` is
    /// the cursor of a consumer group that has not popped here yet.
    pub(crate) fn take_over(
        &mut self,
        (group, topic, queue): (&str, &str, u32),
        start: i64,
        offset: i64,
        message: InFlight,
        effects: &mut Effects,
    ) -> Result<Option<i64>, Refusal> {
        let known = self.get(group, topic, queue);
        let (cursor, held) = known.map_or((start, 0), |known| (known.cursor(), known.len()));
        if !(0..cursor).contains(&offset) || known.is_some_and(|known| known.get(offset).is_some()) {
            return Ok(None);
        }
        if held >= POP_IN_FLIGHT_PER_QUEUE_MAX || self.room(group) == 0 {
            return Err(Refusal::LimitReached("messages in flight"));
        }
        let topics = self.groups.entry(group.to_owned()).or_default();
        let queues = topics.entry(topic.to_owned()).or_default();
        let popped = queues.entry(queue).or_insert_with(|| PopQueue::starting_at(cursor));
        popped
            .load(offset, message)
            .expect("the message is before the cursor and not in flight");
        let keys = PopKeys { group, topic, queue };
        effects.put(keys.queue(), queue_record(popped));
        effects.put(keys.message(offset), record(&message));
        effects.pop_ready.insert(topic.to_owned());
        let committed = popped.committed();
        self.update_count(group, held, held + 1);
        Ok(Some(committed))
    }
}
