//! Applies the POP commands to the whole state. Each requires the queue to be open here and keeps its consumer offset
//! in sync.

use crate::effects::Effects;
use crate::pop::{Pop, PopAck, PopChange, PopPaging, PopScope};
use crate::reply::{Refusal, Reply};
use crate::{Segment, State};

impl State {
    pub(crate) fn pop(&mut self, pop: &Pop, effects: &mut Effects) -> Result<Reply, Refusal> {
        let queue = self.open_queue(&pop.topic, pop.queue)?;
        if queue.generation != pop.generation {
            return Err(Refusal::StaleGeneration);
        }
        let end = queue.max_offset;
        let stored = self.consumer_offsets.get(&pop.group, &pop.topic, pop.queue);
        if stored.is_none() && self.consumer_offsets.is_full() {
            return Err(Refusal::LimitReached("consumer offsets"));
        }
        let committed = self.pops.pop(pop, stored, end, effects)?;
        // A pop starts at the reset target, which completes the reset.
        self.resets.remove(&pop.group, &pop.topic, pop.queue, effects);
        self.consumer_offsets
            .set(&pop.group, &pop.topic, pop.queue, committed, effects);
        self.light_state_changed(&pop.group, &pop.topic, pop.queue, effects);
        Ok(Reply::Done)
    }

    pub(crate) fn pop_ack(&mut self, ack: &PopAck, effects: &mut Effects) -> Result<Reply, Refusal> {
        self.open_queue(&ack.topic, ack.queue)?;
        if let Some(committed) = self.pops.ack(ack, effects) {
            self.consumer_offsets
                .set(&ack.group, &ack.topic, ack.queue, committed, effects);
            self.light_state_changed(&ack.group, &ack.topic, ack.queue, effects);
        }
        Ok(Reply::Done)
    }

    pub(crate) fn pop_change(&mut self, change: &PopChange, effects: &mut Effects) -> Result<Reply, Refusal> {
        self.open_queue(&change.topic, change.queue)?;
        self.pops.change(change, effects)?;
        self.light_state_changed(&change.group, &change.topic, change.queue, effects);
        Ok(Reply::Done)
    }

    pub(crate) fn pop_suspend(&mut self, change: &PopChange, effects: &mut Effects) -> Result<Reply, Refusal> {
        self.pop_change(change, effects)?;
        self.pops.discount_attempt(change, effects);
        Ok(Reply::Done)
    }

    pub(crate) fn pop_discount(
        &mut self,
        scope: &PopScope,
        pop_time: i64,
        effects: &mut Effects,
    ) -> Result<Reply, Refusal> {
        self.open_queue(&scope.topic, scope.queue)?;
        self.pops.discount_batch(scope, pop_time, effects);
        Ok(Reply::Done)
    }

    pub(crate) fn pop_paging(
        &mut self,
        scope: &PopScope,
        paging: &PopPaging,
        effects: &mut Effects,
    ) -> Result<Reply, Refusal> {
        self.open_queue(&scope.topic, scope.queue)?;
        match paging {
            PopPaging::Out(offsets) => self.pops.page_out(scope, offsets, effects)?,
            PopPaging::In(page) => self.pops.page_in(scope, page, effects)?,
        }
        Ok(Reply::Done)
    }

    fn open_queue(&self, name: &str, number: u32) -> Result<&Segment, Refusal> {
        let topic = self.topics.get(name).ok_or(Refusal::TopicNotExist)?;
        let open = self.topics.queue(name, number);
        open.map(|(_, queue)| queue).ok_or_else(|| topic.not_open_error(number))
    }
}
