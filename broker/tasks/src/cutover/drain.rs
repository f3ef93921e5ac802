//! Promotes the queues of draining topics on their leaders, and then appends what still appears at the source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::message;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::links::message::SourceMessage;
use flotilla_cluster_view::links::source::{PULL_GROUP, Pulled, Source};
use flotilla_controller::link::{Link, LinkPhase, LinkedTopic, SourceQueue};
use flotilla_controller::recovery::OFFSET_GAP_DEFAULT;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::cutover::{append_once, propose_step, sends};
use flotilla_replica::Replica;
use flotilla_state::cutover::{CutoverStep, LATE_SOURCE};
use flotilla_state::mirror::DRAIN_SOURCE;
use flotilla_store::machine::LinkedQueue;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::run_all;
use crate::links::divergence::{Comparison, compare, compare_appended};
use crate::links::pull::pull_at;

/// How long a promotion holds back sends while the mirror catches up. Sends are retried for longer than this.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// Pulls per queue and round, so that a long backlog does not starve other queues.
const PULLS_MAX: usize = 256;

/// A queue of a draining topic that this node leads.
struct DrainingQueue {
    replica: Arc<Replica>,
    link: Arc<Link>,
    linked: Arc<LinkedTopic>,
    topic: String,
    queue: u32,
    source_queue: SourceQueue,
}

/// Promotes the queues that are still mirrored.
pub(super) async fn promote_queues(broker: &Broker) -> Vec<String> {
    let queues = draining_queues(broker, false);
    let promotions: Vec<_> = queues.iter().map(|queue| queue.promote(broker)).collect();
    let mut errors = Vec::new();
    for (outcome, DrainingQueue { topic, queue, .. }) in run_all(promotions).await.into_iter().zip(&queues) {
        match outcome {
            Ok(()) => info!(%topic, queue, "promoted queue"),
            Err(failure) => errors.push(format!("failed to promote queue {queue} of {topic}: {failure}")),
        }
    }
    errors
}

/// Copies late messages to the promoted queues.
pub(super) async fn drain_queues(broker: &Arc<Broker>) {
    let mut queues = draining_queues(broker, true);
    queues
        .retain(|queue| !queue.link.paused && !queue.linked.paused && is_drained(broker, &queue.topic, &queue.linked));
    let drains: Vec<_> = queues.iter().map(|queue| queue.drain(broker)).collect();
    let outcomes = run_all(drains).await;
    let mut errors = broker.cutover.drain_errors.lock();
    let before: BTreeMap<(String, u32), String> = std::mem::take(&mut *errors);
    for (outcome, DrainingQueue { topic, queue, .. }) in outcomes.into_iter().zip(&queues) {
        let Err(failure) = outcome else { continue };
        let key = (topic.clone(), *queue);
        if !before.contains_key(&key) {
            warn!(%topic, queue, %failure, "failed to drain queue; retrying");
        }
        errors.insert(key, format!("failed to drain queue {queue}: {failure}"));
    }
}

/// Returns false for a compacted topic after a failover, where a late message would replace a newer value of its key.
pub(super) fn is_drained(broker: &Broker, topic: &str, linked: &LinkedTopic) -> bool {
    let topic = broker.directory.topic(topic);
    !linked.forced || topic.is_some_and(|topic| topic.config.accepts_late_messages())
}

/// Fails unless the source queue continues what was mirrored and drained up to `end`. The messages of another topic with the same
/// name would be drained only from that offset on.
pub(super) async fn check_origin(
    broker: &Arc<Broker>,
    source: &Source,
    queue: (&str, u32),
    from: &SourceQueue,
    end: i64,
    has_drained: bool,
) -> Result<(), Failure> {
    let source_end = source.max_offset(queue.0, from).await?;
    let comparison = match has_drained {
        true => compare_appended(broker, source, queue, from, end, source_end).await?,
        false => compare(broker, source, queue, from, end, source_end).await?,
    };
    match comparison {
        Comparison::Continues => Ok(()),
        Comparison::Undecided => Err(Failure::Unavailable(format!("{from} does not serve offset {end} yet"))),
        Comparison::Diverged(reason) => Err(Failure::refused(format!(
            "{reason}. Consume the topic at the source, and then delete the link by force"
        ))),
    }
}

fn draining_queues(broker: &Broker, promoted: bool) -> Vec<DrainingQueue> {
    let topics: Vec<(String, Arc<Link>, Arc<LinkedTopic>)> = broker.metadata.read(|metadata| {
        let linked = metadata.linked_topics.iter();
        linked
            .filter(|(_, linked)| linked.phase == LinkPhase::Draining)
            .filter_map(|(name, linked)| {
                Some((name.clone(), metadata.links.get(&linked.link)?.clone(), linked.clone()))
            })
            .collect()
    });
    let mut queues = Vec::new();
    for replica in broker.replicas.leading() {
        for (topic, link, linked) in &topics {
            for queue in replica.state.queues_of(topic) {
                let state = replica.state.linked_queue(topic, queue);
                if state.is_some_and(|state| state.next_to_drain.is_some() == promoted)
                    && let Some(source_queue) = linked.queues.get(queue as usize)
                {
                    queues.push(DrainingQueue {
                        replica: replica.clone(),
                        link: link.clone(),
                        linked: linked.clone(),
                        topic: topic.clone(),
                        queue,
                        source_queue: source_queue.clone(),
                    });
                }
            }
        }
    }
    queues
}

impl DrainingQueue {
    fn state(&self) -> Result<LinkedQueue, Failure> {
        let state = self.replica.state.linked_queue(&self.topic, self.queue);
        state.ok_or_else(|| Failure::not_open(&self.topic, self.queue))
    }

    async fn promote(&self, broker: &Broker) -> Result<(), Failure> {
        let uid = self.state()?.uid;
        let forwarded_end = broker.cutover.forward_lock(uid, self.queue).lock_owned().await;
        let gap = if self.linked.forced {
            OFFSET_GAP_DEFAULT.cast_signed()
        } else {
            let behind = |_| Err(Failure::Unavailable("the mirror is behind the source".to_owned()));
            let caught_up = timeout(HOLD_MAX, self.wait_for_mirror(broker, *forwarded_end)).await;
            caught_up.unwrap_or_else(behind)?;
            0
        };
        propose_step(
            &self.replica,
            &self.topic,
            uid,
            self.queue,
            CutoverStep::Promote { gap },
        )
        .await
    }

    /// Waits until the mirror has what the source has now. A source may acknowledge a send before a pull returns it, so
    /// the forwarded messages are awaited by their offset.
    async fn wait_for_mirror(&self, broker: &Broker, forwarded_end: i64) -> Result<(), Failure> {
        let at = self.state()?.max_offset;
        let pulled = self.pull(broker, at).await?;
        let end = match pulled.messages.is_empty() {
            true => forwarded_end,
            false => forwarded_end.max(pulled.max),
        };
        // Polls for at most `HOLD_MAX`. Only `ParkedPulls` and `PopWaits` report an append to this queue, and consumers
        // can fill both tables, which would block the promotion. The interval is short because sends are held meanwhile.
        while self.state()?.max_offset < end {
            sleep(Duration::from_millis(2)).await;
        }
        Ok(())
    }

    async fn drain(&self, broker: &Arc<Broker>) -> Result<(), Failure> {
        let mut next = self.state()?.next_to_drain.unwrap_or_default();
        for pulls in 0..PULLS_MAX {
            let pulled = self.pull(broker, next).await?;
            if pulled.next <= next {
                break;
            }
            // The later pulls of a round follow at once.
            if pulls == 0 {
                let (source, queue) = (broker.links.source(&self.link)?, (self.topic.as_str(), self.queue));
                let late = (self.replica.state).with(|state| state.relay_cursor(&self.topic, self.queue, LATE_SOURCE));
                check_origin(broker, &source, queue, &self.source_queue, next, late.is_some()).await?;
            }
            if let Some(first) = pulled.messages.first()
                && self.is_own(broker, first).await?
            {
                return Err(Failure::refused(
                    "the source now mirrors this topic from here; delete this link by force",
                ));
            }
            let to = (self.topic.as_str(), self.queue);
            let appended = append_once(broker, &self.replica, to, DRAIN_SOURCE, &pulled.messages).await?;
            let late = &broker.metrics.link_late_messages;
            late.with_label_values(&[self.link.name.as_str()]).inc_by(appended);
            next = pulled.next;
        }
        Ok(())
    }

    /// Returns whether the source has copied a message from this queue, as it does after a failback that left this link in
    /// place. Draining would then pass each message around forever. Only a mirror keeps both offset and store time.
    async fn is_own(&self, broker: &Arc<Broker>, theirs: &SourceMessage) -> Result<bool, Failure> {
        if theirs.offset >= self.state()?.max_offset {
            return Ok(false);
        }
        let read = sends::read(broker, (self.topic.as_str(), self.queue), theirs.offset, 1, None).await?;
        let theirs = theirs.view()?;
        let ours = message::view(&read.body).ok();
        Ok(ours.is_some_and(|ours| {
            ours.queue_offset == theirs.queue_offset
                && ours.store_timestamp == theirs.store_timestamp
                && ours.properties == theirs.properties
                && ours.body == theirs.body
        }))
    }

    async fn pull(&self, broker: &Broker, offset: i64) -> Result<Pulled, Failure> {
        let pull = pull_at(PULL_GROUP, &self.topic, &self.source_queue, offset);
        let source = broker.links.source(&self.link)?;
        Ok(source.pull(pull).await?)
    }
}
