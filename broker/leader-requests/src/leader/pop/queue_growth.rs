//! Keeps the messages of an ordering key in order when added queues move the key (`broker/state/src/key_queues.rs`).
//!
//! An old queue is *fenced* once its Raft group has applied the growth: from then on apply refuses the keys that left it.
//! Producers use a key's new queue only after that ([`queue_for_key`]). An ordered consumer group starts an added queue only
//! after it has consumed each older queue up to an end offset read behind the fence ([`GrowthGate`]).
//!
//! Any such offset is safe, and a later one only makes consumers wait longer. So the offsets are cached but not replicated.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::{Broker, RoutingKey};
use flotilla_controller::metadata::Topic;
use flotilla_errors::Failure;
use flotilla_replica::{Replica, propose};
use flotilla_state::key_queues::Growth;
use flotilla_state::{Command, Pop, PopBasis, State, key_queues};
use futures_util::{StreamExt, TryStreamExt, future, stream};
use tokio::time::{Instant, timeout_at};

use crate::leader::offset;
use crate::queue_offsets;
use crate::requests::offsets::{OffsetKey, OffsetQuery, QueueBound};

/// Concurrent offset requests of one check.
const REQUESTS_MAX: usize = 32;
/// Maximum cached end offsets. The cache is cleared when it is full.
const CACHED_ENDS_MAX: usize = 65_536;

/// Returns the queue for the ordering key with this hash. Waits until the queues that the key has left are fenced, so
/// that a node with stale metadata cannot store a later message there.
pub async fn queue_for_key(broker: &Arc<Broker>, topic: &Topic, hash: i32) -> Result<u32, Failure> {
    let name = &topic.config.name;
    let mut left = Vec::new();
    let queue = key_queues::trace(&topic.config, hash, |queue, growth| left.push((queue, growth)));
    for (old, growth) in left {
        // Applied state is committed, so any replica can confirm the fence, even without a leader.
        let is_fenced = |state: &State| {
            let here = state.topics.get(name).filter(|here| here.uid == topic.id);
            here.is_some_and(|here| here.config.queues >= growth.to && here.queue(old).is_some())
        };
        let replica = broker.replica_of(RoutingKey::Queue(name, old));
        if !replica.is_some_and(|replica| replica.state.with(is_fenced)) {
            fenced_end(broker, topic, old, growth).await?;
        }
    }
    Ok(queue)
}

/// Returns an offset after which an old queue has no message of a key that `growth` moved.
async fn fenced_end(broker: &Arc<Broker>, topic: &Topic, queue: u32, growth: Growth) -> Result<i64, Failure> {
    let key = (topic.id, queue, growth.to);
    if let Some(end) = broker.directory.fenced_ends.lock().get(&key) {
        return Ok(*end);
    }
    let end = queue_offsets::bound(broker, &topic.config.name, queue, QueueBound::EndAfterGrowth(growth.to)).await?;
    let mut ends = broker.directory.fenced_ends.lock();
    if ends.len() >= CACHED_ENDS_MAX {
        ends.clear();
    }
    Ok(*ends.entry(key).or_insert(end))
}

/// Decides, for one request, which queues an ordered consumer group must not start yet.
pub struct GrowthGate<'a> {
    broker: &'a Arc<Broker>,
    replica: &'a Replica,
    consumer_group: &'a str,
    deadline: Instant,
    /// The last check, by topic id. All queues of a growth share its result.
    checked: Option<((u64, Growth), bool)>,
}

impl<'a> GrowthGate<'a> {
    /// Creates a gate. A queue stays blocked if other Raft groups do not respond within `timeout`.
    pub fn new(broker: &'a Arc<Broker>, replica: &'a Replica, consumer_group: &'a str, timeout: Duration) -> Self {
        Self {
            broker,
            replica,
            consumer_group,
            deadline: Instant::now() + timeout,
            checked: None,
        }
    }

    pub async fn is_blocked(&mut self, name: &str, queue: u32) -> bool {
        let Self {
            broker,
            replica,
            consumer_group,
            deadline,
            ..
        } = *self;
        let Some((id, growth)) = replica
            .state
            .with(|state| unstarted(state, consumer_group, name, queue))
        else {
            return false;
        };
        // This node would report offset 0 for a queue that its metadata lacks.
        let topic = broker.directory.topic(name);
        let Some(topic) = topic.filter(|topic| topic.id == id && topic.config.queues >= growth.from) else {
            return true;
        };
        // If even the added queue has expired messages, a new consumer group has nothing to wait for. It may start at the
        // end, so holding it would skip what arrives meanwhile.
        let is_new = replica.state.consumer_offset(consumer_group, name, queue).is_none();
        if is_new && offset::bounds(replica, name, queue).0 > 0 {
            let first = queue_offsets::bound(broker, name, queue, QueueBound::First);
            if matches!(timeout_at(deadline, first).await, Ok(Ok(1..))) {
                return false;
            }
        }
        let is_held = match self.checked {
            Some((checked, is_held)) if checked == (id, growth) => is_held,
            _ => {
                let consumed = Box::pin(has_consumed_backlog(broker, consumer_group, &topic, growth));
                !matches!(timeout_at(deadline, consumed).await, Ok(Ok(true)))
            }
        };
        self.checked = Some(((id, growth), is_held));
        if is_held && is_new {
            // Without an offset, the consumer group would start at the end once a message of this queue has expired. If this
            // fails, the next request stores it.
            let _ = timeout_at(deadline, store_first_offset(replica, consumer_group, name, queue)).await;
        }
        is_held
    }
}

/// Logs an empty pop, which sets the consumer offset to 0 only if there is none.
async fn store_first_offset(replica: &Replica, consumer_group: &str, name: &str, queue: u32) -> Result<(), Failure> {
    let now = replica.clock.now_ms();
    let pop = Pop {
        group: consumer_group.to_owned(),
        topic: name.to_owned(),
        queue,
        generation: offset::open_generation(replica, name, queue)?,
        basis: PopBasis::Nothing,
        after: 0,
        again: Vec::new(),
        fresh: Vec::new(),
        gone: Vec::new(),
        pop_time: now,
        visible_at: now + 1,
        attempt: None,
        from_first: false,
    };
    propose::one(replica, &Command::Pop(pop)).await.map(drop)
}

/// Returns the topic's id and the growth that added a queue, if the consumer group is still before its first message.
/// That is true again after an offset reset to the beginning, so a replay is in order too.
fn unstarted(state: &State, consumer_group: &str, name: &str, queue: u32) -> Option<(u64, Growth)> {
    let topic = state.topics.get(name)?;
    let growth = key_queues::growths(&topic.config).find(|growth| (growth.from..growth.to).contains(&queue))?;
    let popped = state.pops.get(consumer_group, name, queue).map(|pops| pops.cursor());
    let next = popped.or_else(|| state.consumer_offsets.get(consumer_group, name, queue));
    // In a priority topic the added queues are the most urgent ones.
    (next.unwrap_or(0) == 0 && !topic.config.has_priorities()).then_some((topic.uid, growth))
}

async fn has_consumed_backlog(
    broker: &Arc<Broker>,
    consumer_group: &str,
    topic: &Topic,
    growth: Growth,
) -> Result<bool, Failure> {
    // Read all ends first, so that they are as early as possible.
    let ends = stream::iter(0..growth.from).map(|queue| fenced_end(broker, topic, queue, growth));
    let ends: Vec<i64> = ends.buffered(REQUESTS_MAX).try_collect().await?;
    let consumed = stream::iter((0..).zip(ends)).map(|(queue, end)| async move {
        if end == 0 {
            return true;
        }
        let query = OffsetQuery {
            key: OffsetKey::new(consumer_group, &topic.config.name, queue),
            may_start_at_zero: true,
        };
        match queue_offsets::consumer_offset(broker, query).await {
            Ok(Some(next)) => next >= end,
            // Without a consumer offset, a backlog that has expired counts as consumed.
            _ => {
                let first = queue_offsets::bound(broker, &topic.config.name, queue, QueueBound::First);
                first.await.is_ok_and(|first| first >= end)
            }
        }
    });
    Ok(consumed.buffer_unordered(REQUESTS_MAX).all(future::ready).await)
}
