//! Routes a change of the redelivery time of a popped message.

use std::sync::Arc;

use flotilla_cluster_view::{Broker, Origin, RoutingKey};
use flotilla_errors::Failure;
use flotilla_leader_requests::forward::{self, Idempotency};
use flotilla_leader_requests::requests::ack::{ChangedHandle, InvisibleChange};
use flotilla_state::PopAck;

use super::ack::check_queue_exists;

/// Extends a message's invisible time, counted from now. Requires the newest handle, which stays valid.
pub async fn extend_invisible_time(broker: &Arc<Broker>, ack: &PopAck, invisible_ms: i64) -> Result<(), Failure> {
    let change = InvisibleChange {
        keeps_handle: true,
        ..InvisibleChange::new(ack, invisible_ms)
    };
    let owned = RoutingKey::Queue(&ack.topic, ack.queue);
    forward::to_owner(broker, owned, &change, &Origin::local(broker), Idempotency::Idempotent)
        .await
        .map(drop)
}

/// Changes a message's invisible time, and gives it a new handle.
pub async fn change(broker: &Arc<Broker>, change: &InvisibleChange, origin: &Origin) -> Result<ChangedHandle, Failure> {
    change.check()?;
    check_queue_exists(broker, &change.topic, change.queue).await?;
    let owned = RoutingKey::Queue(&change.topic, change.queue);
    // Not idempotent: the first attempt replaces the handle, so a second one would be rejected.
    forward::to_owner(broker, owned, change, origin, Idempotency::NonIdempotent).await
}
