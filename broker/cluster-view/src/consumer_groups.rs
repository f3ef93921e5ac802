//! Creates the subscription group and retry topic of a consumer group when its first member appears.
//!
//! The controllers create both, and consumption does not wait for them: a group without a record uses the defaults.
//! Missing records are requested in batches in the background. A failed request is repeated on the next heartbeat.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_api::names;
use flotilla_controller::state::Command;
use flotilla_controller::subscription_group::SubscriptionGroupConfig;
use flotilla_controller::topic::TopicConfig;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_transport::peer::controllers::ControllerError;
use futures_util::future::join_all;
use tokio::time::timeout;
use tracing::debug;

use super::new_groups::{NewGroup, NewGroupReceiver};
use super::{Broker, topic_changes};

/// Maximum groups per batch.
const BATCH_MAX: usize = 256;
/// How long a heartbeat waits for its groups' retry topics, which the client queries next.
const RETRY_TOPIC_WAIT_MAX: Duration = Duration::from_millis(500);
/// Heartbeats do not wait for this long after the controllers could not be reached.
const NO_WAIT_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// Creates a consumer group's record if it is missing. A consumer in clustering mode also needs a retry topic.
pub async fn ensure_exists(broker: &Broker, group: &str, with_retry_topic: bool) {
    ensure_all_exist(broker, &[(group, with_retry_topic)]).await;
}

/// Like [`ensure_exists`] for several groups, each with whether it needs a retry topic. Waits for them together.
pub async fn ensure_all_exist(broker: &Broker, groups: &[(&str, bool)]) {
    let mut awaited: Vec<String> = groups
        .iter()
        .filter_map(|(group, with_retry_topic)| request_creation(broker, group, *with_retry_topic))
        .collect();
    if awaited.is_empty() {
        return;
    }
    let failed_at = *broker.consumer_groups.failed_at.lock();
    let recently_failed = failed_at.is_some_and(|at| at.elapsed() < NO_WAIT_AFTER_FAILURE);
    if recently_failed {
        return;
    }
    let mut epochs = broker.metadata.subscribe();
    let created = async {
        loop {
            // Not inside `wait_for`, which holds the epoch's lock and so would block every metadata change.
            awaited.retain(|retry_topic| broker.directory.topic(retry_topic).is_none());
            if awaited.is_empty() || epochs.changed().await.is_err() {
                return;
            }
        }
    };
    // On a timeout the client queries them again later.
    let _ = timeout(RETRY_TOPIC_WAIT_MAX, created).await;
}

/// Queues a consumer group whose records are missing. Returns its retry topic if the caller should wait for that.
fn request_creation(broker: &Broker, group: &str, with_retry_topic: bool) -> Option<String> {
    let retry_topic = names::retry_topic(group);
    let complete = broker.metadata.read(|metadata| {
        metadata.subscription_groups.contains_key(group)
            && (!with_retry_topic || metadata.topics.contains_key(&retry_topic))
    });
    if complete {
        return None;
    }
    let appeared = NewGroup {
        group: group.to_owned(),
        with_retry_topic,
    };
    let queued = broker.consumer_groups.appeared.try_send(appeared).is_ok();
    (queued && with_retry_topic).then_some(retry_topic)
}

/// Creates the records of queued groups.
impl Task<Broker> for NewGroupReceiver {
    const SCHEDULE: Schedule = Schedule::every(Duration::ZERO, "group-creation").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        let mut batch = Vec::new();
        if self.0.recv_many(&mut batch, BATCH_MAX).await == 0 {
            return Ok(Next::Never);
        }
        // Not a failure of the task: it retries nothing, and the next heartbeat queues these groups again.
        let created = create_records(broker, &batch).await;
        if let Err(error) = &created {
            debug!(%error, groups = batch.len(), "failed to create consumer group records");
        }
        *broker.consumer_groups.failed_at.lock() = created.err().map(|_| Instant::now());
        Ok(Next::NOW)
    }
}

async fn create_records(broker: &Arc<Broker>, appeared: &[NewGroup]) -> Result<(), ControllerError> {
    let missing: BTreeSet<&str> = broker.metadata.read(|metadata| {
        appeared
            .iter()
            .map(|appeared| appeared.group.as_str())
            .filter(|group| !metadata.subscription_groups.contains_key(*group))
            .collect()
    });
    if !missing.is_empty() {
        let command = Command::PutSubscriptionGroups {
            configs: missing.into_iter().map(SubscriptionGroupConfig::new).collect(),
            if_absent: true,
        };
        broker.controllers.propose(command).await?;
    }
    let mut topics: Vec<TopicConfig> = appeared
        .iter()
        .filter(|appeared| appeared.with_retry_topic)
        .filter_map(|appeared| {
            let topic = names::retry_topic(&appeared.group);
            let queues = broker
                .directory
                .subscription_group(&appeared.group)
                .map_or(1, |group| group.retry_queues);
            broker
                .directory
                .topic(&topic)
                .is_none()
                .then(|| TopicConfig::new(topic, queues.max(1)))
        })
        .collect();
    topics.dedup();
    let created = topics.into_iter().map(|config| topic_changes::create(broker, config));
    for created in join_all(created).await {
        created?;
    }
    Ok(())
}
