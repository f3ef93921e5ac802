//! Checks the invariants of the whole state, within each table and across tables.
//!
//! [`State::check_entry`] is cheap, covers only the data that an entry touched, and always runs. Tests also run
//! [`State::check`], which covers everything.

use flotilla_controller::coordinator_slots;
use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;

use super::effects::Effects;
use super::records::QueueId;
use crate::State;

impl State {
    /// Checks the changes made by an entry, after all its frames have been applied.
    pub fn check_entry(&self, log_index: u64, effects: &Effects) -> CheckResult {
        let (trimmed, freed) = (self.trimmed, self.freed);
        let is_retained = trimmed.max(freed) < log_index;
        must_hold!(
            is_retained,
            "log",
            log_index,
            "entry is being applied, but the log is trimmed up to {trimmed} and freed up to {freed}"
        );
        let mut batches = effects.batches.iter().enumerate();
        batches.try_for_each(|(number, batch)| {
            self.topics
                .check_batch(log_index, batch, &effects.batches[number + 1..])
        })
    }

    /// Checks all invariants. `log_index` is the last applied entry.
    pub fn check(&self, log_index: u64) -> CheckResult {
        self.topics.check(self.next_topic_id, self.trimmed)?;
        self.consumer_offsets.check()?;
        self.resets.check()?;
        self.locks.check(log_index)?;
        self.pops.check()?;
        self.coordinator.check()?;
        self.forwarded.check()?;
        self.unique_keys.check()?;
        self.waiting.check()?;
        self.check_queue_ownership()?;
        self.check_consumer_offsets()?;
        self.check_waiting()?;
        self.check_clock_corrections()
    }

    /// Estimates the cost of [`State::check`] as a number of items.
    pub fn weight(&self) -> usize {
        let queues = self.topics.weight() + self.unique_keys.len() + self.waiting.in_memory();
        let groups = self.consumer_offsets.len() + self.resets.len() + self.locks.len() + self.pops.in_flight();
        queues + groups + self.coordinator.len() + self.forwarded.weight()
    }

    /// Checks that tables hold state only for queues that are open here, arriving, or being handed off.
    fn check_queue_ownership(&self) -> CheckResult {
        let offsets = self.consumer_offsets.keys().map(|key| ("consumer offsets", key));
        let resets = self.resets.keys().map(|key| ("resets", key));
        let locks = self.locks.keys().map(|key| ("locks", key));
        let pops = self.pops.keys().map(|key| ("messages in flight", key));
        for (table, (group, topic, queue)) in offsets.chain(resets).chain(locks).chain(pops) {
            let id = self.topics.id(topic).map(|id| QueueId::new(id, queue));
            let kept = id.is_some_and(|id| self.topics.keeps_state_of(id));
            must_hold!(
                kept,
                table,
                (group, topic, queue),
                "state exists for a queue that is not in this Raft group: {id:?}"
            );
        }
        let relayed = self.relayed.queues().map(|id| ("relayed", id));
        let keys = self.unique_keys.queues().map(|id| ("unique keys", id));
        for (table, id) in relayed.chain(keys) {
            must_hold!(
                self.topics.keeps_state_of(id),
                table,
                id,
                "state exists for a queue that is not in this Raft group"
            );
        }
        for (group, _) in self.coordinator.consumer_groups() {
            let slot = coordinator_slots::slot(group);
            let id = self
                .topics
                .id(coordinator_slots::TOPIC)
                .map(|id| QueueId::new(id, slot));
            let kept = id.is_some_and(|id| self.topics.keeps_state_of(id));
            must_hold!(
                kept,
                "consumer groups",
                group,
                "has members, but coordinator slot {slot} is not in this Raft group: {id:?}"
            );
        }
        Ok(())
    }

    /// Checks that each consumer offset equals the target of its pending reset and the first unacknowledged message. An
    /// arriving queue may have only part of this state.
    fn check_consumer_offsets(&self) -> CheckResult {
        for key @ (group, topic, number) in self.resets.keys().chain(self.pops.keys()) {
            let Some((_, queue)) = self.topics.queue(topic, number) else {
                continue;
            };
            let stored = self.consumer_offsets.get(group, topic, number);
            if let Some(reset) = self.resets.get(group, topic, number) {
                let holds = stored.is_none_or(|stored| stored == reset.offset);
                must_hold!(
                    holds,
                    "resets",
                    key,
                    "reset target is {}, but the consumer offset is {stored:?}",
                    reset.offset
                );
            }
            if let Some(popped) = self.pops.get(group, topic, number) {
                let (first, cursor, end) = (popped.committed(), popped.cursor(), queue.max_offset);
                let table = "messages in flight";
                must_hold!(
                    stored == Some(first),
                    table,
                    key,
                    "first unacknowledged offset is {first}, but the consumer offset is {stored:?}"
                );
                must_hold!(
                    cursor <= end,
                    table,
                    key,
                    "pop cursor is {cursor}, but the queue ends at {end}"
                );
            }
        }
        Ok(())
    }

    /// Checks that every waiting message is still in the log and that its topic exists.
    fn check_waiting(&self) -> CheckResult {
        let (first, freed) = (self.waiting.oldest_position(), self.freed());
        let holds = first.is_none_or(|first| first.log_index() > freed);
        must_hold!(
            holds,
            "waiting messages",
            first,
            "message is still waiting, but the log is freed up to {freed}"
        );
        for queue in self.waiting.queues() {
            let topic = self.topics.by_id(queue.topic());
            must_hold!(
                topic.is_some(),
                "waiting messages",
                queue,
                "queue has waiting messages, but its topic does not exist"
            );
        }
        Ok(())
    }

    fn check_clock_corrections(&self) -> CheckResult {
        let grows = self
            .clock_corrections
            .is_sorted_by(|one, next| one.log_index < next.log_index);
        must_hold!(
            grows,
            "clock corrections",
            "all",
            "not sorted by log index: {:?}",
            self.clock_corrections
        );
        let (first, trimmed) = (self.clock_corrections.first(), self.trimmed);
        let holds = first.is_none_or(|first| first.log_index > trimmed);
        must_hold!(
            holds,
            "clock corrections",
            first,
            "still recorded, but the log is trimmed up to {trimmed}"
        );
        Ok(())
    }
}

#[cfg(test)]
#[path = "check_test.rs"]
mod tests;
