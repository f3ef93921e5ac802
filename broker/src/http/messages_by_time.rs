//! The messages of all queues of a topic in the order of their store times: from a time on, or the newest first.
//!
//! Queues are merged message by message. Of a queue only the place and the time of its next message are kept, so a
//! search holds its answer and a few bodies, however many queues there are.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::http::{Message, Messages, Queue};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::answer::Read;
use super::leader_part::messages::ANSWER_BYTES_MAX;
use super::problem::Problem;
use super::topics;
use crate::cluster::Broker;
use crate::handlers::offset;

/// Most queues that are looked at, the busiest ones.
const QUEUES_MAX: usize = 256;
/// Queues that are read at once: each read holds a whole body.
const QUEUES_AT_A_TIME: usize = 4;
/// How long queues are looked at, and then how long they are merged. Without a leader each read takes seconds.
const STEP_TIME_MAX: Duration = Duration::from_secs(5);

/// Which messages come first.
#[derive(Clone, Copy)]
pub enum Order {
    /// The oldest that were stored at this time or later, in milliseconds since 1970.
    Since(i64),
    NewestFirst,
}

/// What a search found.
pub struct Merged {
    pub messages: Vec<Message>,
    /// More messages follow in the queues that were looked at.
    pub has_more: bool,
    /// Queues with messages that were not looked at.
    pub queues_left_out: usize,
}

/// The next message of a queue. The least comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    rank: i64,
    /// Where its queue is in [`Search::queues`].
    place: usize,
    offset: i64,
}

struct Search<'a> {
    broker: &'a Arc<Broker>,
    topic: &'a str,
    order: Order,
    queues: Vec<Queue>,
}

/// Up to `max` messages of a topic, or of one of its queues; fewer if they are large.
pub async fn find(
    broker: &Arc<Broker>,
    topic: &str,
    only: Option<u32>,
    order: Order,
    max: usize,
) -> Result<Read<Merged>, Problem> {
    let Read { value, mut stale } = topics::queues(broker, topic).await?;
    let mut queues = value.queues;
    if let Some(only) = only {
        queues.retain(|queue| queue.queue == only);
        if queues.is_empty() {
            return Err(Problem::not_found(format!("queue {only} of {topic} does not exist")));
        }
    }
    queues.retain(|queue| queue.max_offset > queue.min_offset);
    let filled = queues.len();
    // Queues without a leader come last: they would use up the time of the others.
    queues.sort_by_key(|queue| (queue.leader.is_none(), Reverse(queue.rate.map(|rate| rate.messages))));
    queues.truncate(QUEUES_MAX);
    let search = Search {
        broker,
        topic,
        order,
        queues,
    };

    let (mut heads, mut looked_at) = (BTreeSet::<Head>::new(), 0);
    let deadline = Instant::now() + STEP_TIME_MAX;
    while looked_at < search.queues.len() && Instant::now() < deadline {
        let end = search.queues.len().min(looked_at + QUEUES_AT_A_TIME);
        for first in join_all((looked_at..end).map(|place| search.first(place))).await {
            let first = first?;
            stale |= first.stale;
            heads.extend(first.value);
        }
        looked_at = end;
    }

    let (mut messages, mut bytes) = (Vec::new(), 0);
    let deadline = Instant::now() + STEP_TIME_MAX;
    while messages.len() < max && bytes < ANSWER_BYTES_MAX && Instant::now() < deadline {
        let Some(head) = heads.pop_first() else { break };
        let found = search.message(head.place, head.offset).await?;
        let next = search.head(head.place, search.after(head.offset)).await?;
        stale |= found.stale || next.stale;
        bytes += found.value.as_ref().map_or(0, |message| message.body_base64.len());
        // Retention may have removed it meanwhile.
        messages.extend(found.value.filter(|message| message.offset == head.offset));
        heads.extend(next.value);
    }
    let value = Merged {
        messages,
        has_more: !heads.is_empty(),
        queues_left_out: filled - looked_at,
    };
    Ok(Read { value, stale })
}

impl Search<'_> {
    async fn first(&self, place: usize) -> Result<Read<Option<Head>>, Problem> {
        let queue = &self.queues[place];
        let first = match self.order {
            Order::Since(ms) => offset::at_time(self.broker, self.topic, queue.queue, ms.max(0)).await?,
            Order::NewestFirst => queue.max_offset - 1,
        };
        self.head(place, first).await
    }

    fn after(&self, offset: i64) -> i64 {
        match self.order {
            Order::Since(_) => offset + 1,
            Order::NewestFirst => offset - 1,
        }
    }

    async fn head(&self, place: usize, offset: i64) -> Result<Read<Option<Head>>, Problem> {
        let found = self.message(place, offset).await?;
        Ok(found.map(|message| {
            let message = message?;
            let rank = match self.order {
                Order::Since(_) => message.stored_at,
                // Retention has removed the rest of the queue.
                Order::NewestFirst if message.offset > offset => return None,
                Order::NewestFirst => -message.stored_at,
            };
            Some(Head {
                rank,
                place,
                offset: message.offset,
            })
        }))
    }

    /// The message at an offset, or the next retained message.
    async fn message(&self, place: usize, offset: i64) -> Result<Read<Option<Message>>, Problem> {
        let queue = &self.queues[place];
        if !(queue.min_offset..queue.max_offset).contains(&offset) {
            return Ok(Read::fresh(None));
        }
        let found = topics::from_place(self.broker, self.topic, queue.queue, offset, Some(1)).await?;
        Ok(found.map(|found| match found {
            Messages::List(list) => list.items.into_iter().next(),
            Messages::One(message) => Some(message),
        }))
    }
}
