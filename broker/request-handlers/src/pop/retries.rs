//! Finds the retries that pulling members left in `%RETRY%<group>`, for gRPC and HTTP consumers, which do not subscribe
//! to it.
//!
//! Waiting receives poll for them: most consumer groups never have any, and a second long poll per receive would double
//! the cost.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flotilla_api::message::{self, MessageError, MessageView};
use flotilla_api::names;
use flotilla_cluster_view::retry_checks::CHECK_INTERVAL;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_controller::features::Feature;
use flotilla_leader_requests::leader::pop::notification::is_ready;
use flotilla_leader_requests::requests::pop::PopRequest;
use tokio::time::{Instant, sleep};

use super::notification::any_owner_has_message;
use crate::retry_properties;

/// Returns whether the retry topic may hold a message for a consumer of `topic`.
pub(super) async fn may_be_due(broker: &Arc<Broker>, consumer_group: &str, topic: &str, origin: &Origin) -> bool {
    if topic.starts_with(names::RETRY_PREFIX)
        || !broker.directory.allows(Feature::MixedConsumers)
        || broker.retry_checks.is_paused(consumer_group, topic, Instant::now())
    {
        return false;
    }
    let Ok(pop_request) = PopRequest::any(consumer_group, &names::retry_topic(consumer_group), -1) else {
        return false;
    };
    let mut has_remote_owner = false;
    for owner in broker.directory.open_groups_of(&pop_request.topic) {
        match broker.replicas.get(owner).filter(|replica| replica.is_caught_up()) {
            // An election for the retry topic must not delay the topic's own messages.
            _ if broker.leaderships.of(owner).leader.is_none() => {}
            Some(replica) if is_ready(&replica, &pop_request, broker.clock.now_ms()) => return true,
            Some(_) => {}
            None => has_remote_owner = true,
        }
    }
    if !has_remote_owner {
        return false;
    }
    let is_due = Box::pin(any_owner_has_message(broker, &pop_request, origin)).await;
    if !is_due {
        broker.retry_checks.pause(consumer_group, topic, Instant::now());
    }
    is_due
}

/// Returns once [`may_be_due`] holds.
pub(super) async fn wait(broker: &Arc<Broker>, consumer_group: &str, topic: &str, origin: &Origin) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if may_be_due(broker, consumer_group, topic, origin).await {
            return;
        }
    }
}

/// Re-encodes a retry under its original topic, without the delay and the other properties that the send-back added.
pub(super) fn as_original(record: &[u8], topic: &str) -> Result<Bytes, MessageError> {
    let stored = message::view(record)?;
    let properties = retry_properties::resent(stored.properties);
    let original = MessageView {
        properties: &properties,
        ..stored
    };
    let mut out = BytesMut::with_capacity(record.len());
    message::encode_under(&original, topic, &mut out)?;
    Ok(out.freeze())
}
