//! Stores the start offsets of a new consumer group in all queues of a topic when it subscribes. Otherwise each queue
//! would start at the first pop that reaches it, and skip the messages in between.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_controller::features::Feature;
use flotilla_errors::Failure;
use flotilla_state::State;
use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::warn;

use crate::forward::{self, Idempotency};
use crate::requests::pop::PopRequest;

/// Tasks of this process that store start offsets.
static TASKS: Semaphore = Semaphore::const_new(4_096);
const ATTEMPTS_MAX: usize = 60;
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// Runs in a task that outlives the client and retries through elections. Queues that have a consumer offset keep it. If the
/// task cannot start or gives up, the first pop of a queue stores its offset.
pub fn store_start_offsets(
    broker: &Arc<Broker>,
    consumer_group: &str,
    topic: &str,
    subscribed_ms: i64,
) -> Option<JoinHandle<()>> {
    // The subscribers of a lite topic have an offset per light queue, and none in its queues.
    let is_lite = broker
        .directory
        .topic(topic)
        .is_some_and(|topic| topic.config.is_lite());
    if is_lite || !broker.directory.allows(Feature::MixedConsumers) {
        return None;
    }
    let permit = TASKS.try_acquire().ok()?;
    let (broker, consumer_group, topic) = (Arc::clone(broker), consumer_group.to_owned(), topic.to_owned());
    Some(tokio::spawn(async move {
        let _permit = permit;
        for attempt in 1..=ATTEMPTS_MAX {
            match store(&broker, &consumer_group, &topic, subscribed_ms).await {
                Ok(()) => return,
                Err(_) if attempt < ATTEMPTS_MAX => sleep(RETRY_BACKOFF).await,
                Err(failure) => warn!(
                    consumer_group,
                    topic,
                    %failure,
                    "failed to store start offsets; the consumer group may skip messages sent before its first receive"
                ),
            }
        }
    }))
}

async fn store(broker: &Arc<Broker>, consumer_group: &str, topic: &str, subscribed_ms: i64) -> Result<(), Failure> {
    let has_all_offsets = |state: &State| {
        state.topics.get(topic).is_some_and(|known| {
            known
                .queues()
                .all(|(queue, _)| state.consumer_offsets.get(consumer_group, topic, queue).is_some())
        })
    };
    let mut owners = broker.directory.open_groups_of(topic);
    owners.retain(|owner| {
        broker
            .replicas
            .get(*owner)
            .is_none_or(|replica| !replica.state.with(has_all_offsets))
    });
    let request = PopRequest {
        from_first: false,
        subscribed_ms: Some(subscribed_ms),
        start_only: true,
        ..PopRequest::any(consumer_group, topic, -1)?
    };
    let origin = Origin::local(broker);
    let store = |owner| {
        forward::to_owner(
            broker,
            RoutingKey::Group(owner),
            &request,
            &origin,
            Idempotency::Idempotent,
        )
    };
    let responses = join_all(owners.into_iter().map(store)).await;
    responses.into_iter().try_for_each(|response| response.map(drop))
}
