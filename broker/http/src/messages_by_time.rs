//! Lists the messages of all queues of a topic by store time: ascending from a given time, or newest first.
//!
//! This is a k-way merge that keeps only the offset and time of each queue's next message, so a search holds its result
//! and a few bodies in memory, however many queues there are.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::http::{Message, Messages, Queue};
use flotilla_cluster_view::Broker;
use flotilla_leader_requests::queue_offsets;
use flotilla_leader_requests::requests::offsets::QueueBound;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::leader_handlers::messages::RESPONSE_BYTES_MAX;
use super::problem::Problem;
use super::response::ReadResult;
use super::topics;

/// Maximum number of queues searched, busiest first.
const QUEUES_MAX: usize = 256;
/// Number of queues read concurrently. Each read holds a whole body.
const CONCURRENT_READS_MAX: usize = 4;
/// Time limit for each of the two phases: seeking in the queues, and merging. Without a leader, each read takes
/// seconds.
const PHASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The order of the results.
#[derive(Clone, Copy)]
pub enum TimeOrder {
    /// Oldest first, starting at this store time in Unix milliseconds.
    Since(i64),
    NewestFirst,
}

/// The result of a search.
pub struct MergedMessages {
    pub messages: Vec<Message>,
    /// The searched queues have more messages.
    pub has_more: bool,
    /// Number of non-empty queues that were not searched.
    pub queues_skipped: usize,
}

/// The next message of a queue. The smallest is merged first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct QueueHead {
    rank: i64,
    /// Index into [`TimeSearch::queues`].
    queue_index: usize,
    offset: i64,
}

struct TimeSearch<'a> {
    broker: &'a Arc<Broker>,
    topic: &'a str,
    order: TimeOrder,
    queues: Vec<Queue>,
}

/// Returns up to `max` messages of a topic or of one of its queues, or fewer if they are large.
pub async fn find(
    broker: &Arc<Broker>,
    topic: &str,
    only: Option<u32>,
    order: TimeOrder,
    max: usize,
) -> Result<ReadResult<MergedMessages>, Problem> {
    let ReadResult { value, mut stale } = topics::queues(broker, topic).await?;
    let mut queues = value.queues;
    if let Some(only) = only {
        queues.retain(|queue| queue.queue == only);
        if queues.is_empty() {
            return Err(Problem::not_found(format!("queue {only} of {topic} does not exist")));
        }
    }
    queues.retain(|queue| queue.messages > 0);
    let filled = queues.len();
    // Queues without a leader come last, because they would use up the time limit.
    queues.sort_by_key(|queue| {
        (
            queue.leader.is_none(),
            Reverse(queue.rate.map(|rate| (rate.messages, rate.messages_per_hour))),
        )
    });
    queues.truncate(QUEUES_MAX);
    let search = TimeSearch {
        broker,
        topic,
        order,
        queues,
    };

    let (mut heads, mut searched) = (BTreeSet::<QueueHead>::new(), 0);
    let deadline = Instant::now() + PHASE_TIMEOUT;
    while searched < search.queues.len() && Instant::now() < deadline {
        let end = search.queues.len().min(searched + CONCURRENT_READS_MAX);
        for first in join_all((searched..end).map(|queue_index| search.first(queue_index))).await {
            let first = first?;
            stale |= first.stale;
            heads.extend(first.value);
        }
        searched = end;
    }

    let (mut messages, mut bytes) = (Vec::new(), 0);
    let deadline = Instant::now() + PHASE_TIMEOUT;
    while messages.len() < max && bytes < RESPONSE_BYTES_MAX && Instant::now() < deadline {
        let Some(head) = heads.pop_first() else { break };
        let found = search.message(head.queue_index, head.offset).await?;
        let next = search
            .head(head.queue_index, search.after(head.queue_index, head.offset))
            .await?;
        stale |= found.stale || next.stale;
        bytes += found.value.as_ref().map_or(0, |message| message.body_base64.len());
        // Retention may have removed it meanwhile.
        messages.extend(found.value.filter(|message| message.offset == head.offset));
        heads.extend(next.value);
    }
    let value = MergedMessages {
        messages,
        has_more: !heads.is_empty(),
        queues_skipped: filled - searched,
    };
    Ok(ReadResult { value, stale })
}

impl TimeSearch<'_> {
    async fn first(&self, queue_index: usize) -> Result<ReadResult<Option<QueueHead>>, Problem> {
        let queue = &self.queues[queue_index];
        let first = match self.order {
            TimeOrder::Since(ms) => {
                queue_offsets::bound(self.broker, self.topic, queue.queue, QueueBound::FirstSince(ms.max(0))).await?
            }
            TimeOrder::NewestFirst => self.after(queue_index, queue.max_offset),
        };
        self.head(queue_index, first).await
    }

    fn after(&self, queue_index: usize, offset: i64) -> i64 {
        match self.order {
            TimeOrder::Since(_) => offset + 1,
            TimeOrder::NewestFirst => topics::gaps_of(&self.queues[queue_index]).at_or_before(offset - 1),
        }
    }

    async fn head(&self, queue_index: usize, offset: i64) -> Result<ReadResult<Option<QueueHead>>, Problem> {
        let mut found = self.message(queue_index, offset).await?;
        if matches!(self.order, TimeOrder::NewestFirst) && found.value.as_ref().is_some_and(|next| next.offset > offset)
        {
            found = self.last_before(queue_index, offset).await?;
        }
        Ok(found.map(|message| {
            let message = message?;
            let rank = match self.order {
                TimeOrder::Since(_) => message.stored_at,
                TimeOrder::NewestFirst => -message.stored_at,
            };
            Some(QueueHead {
                rank,
                queue_index,
                offset: message.offset,
            })
        }))
    }

    /// Finds the last message before an offset that compaction or retention has removed, by bisection.
    async fn last_before(&self, queue_index: usize, mut end: i64) -> Result<ReadResult<Option<Message>>, Problem> {
        let (mut start, mut last) = (self.queues[queue_index].min_offset, ReadResult::fresh(None));
        while start < end {
            let middle = start + (end - start) / 2;
            let found = self.message(queue_index, middle).await?;
            match found.value.as_ref().map(|next| next.offset).filter(|next| *next < end) {
                Some(next) => (start, last) = (next + 1, found),
                None => end = middle,
            }
        }
        Ok(last)
    }

    /// Reads the message at an offset, or the next retained message.
    async fn message(&self, queue_index: usize, offset: i64) -> Result<ReadResult<Option<Message>>, Problem> {
        let queue = &self.queues[queue_index];
        if !(queue.min_offset..queue.max_offset).contains(&offset) {
            return Ok(ReadResult::fresh(None));
        }
        let found = topics::read_from_offset(self.broker, self.topic, queue.queue, offset, Some(1)).await?;
        Ok(found.map(|found| match found {
            Messages::List(list) => list.items.into_iter().next(),
            Messages::One(message) => Some(message),
        }))
    }
}
