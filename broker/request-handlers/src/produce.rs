//! Provides [`produce`], which stores a send of any protocol, a retry, a dead letter or an audit record.

use std::sync::Arc;
use std::time::Instant;

use flotilla_api::properties;
use flotilla_cluster_view::new_message::{MessageSource, NewMessage, Produced};
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::Failure;
use futures_util::future::BoxFuture;

use super::{recall, send_batch, send_queue};
use crate::light::lmq_send;

/// Selects a queue if the message names none, and returns once a quorum of that queue's Raft group has stored it.
///
/// No attempt to store a copy starts after `deadline`. Other messages have the default forwarding timeout.
pub fn produce<'a>(
    broker: &'a Arc<Broker>,
    message: NewMessage<'a>,
    origin: &'a Origin,
    deadline: Option<Instant>,
) -> BoxFuture<'a, Result<Produced, Failure>> {
    match message.source {
        MessageSource::Copy => Box::pin(send_queue::to_chosen_queue(broker, message, origin, deadline)),
        _ if send_batch::needs_parts(&message) => Box::pin(send_batch::store_in_parts(broker, message, origin)),
        _ => Box::pin(send_queue::store(broker, message, origin)),
    }
}

/// Like [`produce`], with the rules that only remoting clients expect: their choice of a queue yields to the message's priority
/// or light queue, they can dispatch a message to LMQs, and a send can be a recall.
pub async fn produce_for_remoting(
    broker: &Arc<Broker>,
    mut message: NewMessage<'_>,
    origin: &Origin,
) -> Result<Produced, Failure> {
    if let Some(key) = properties::get(message.properties, properties::TIMER_DELETE_KEY) {
        return Box::pin(recall::by_send(broker, message, key, origin)).await;
    }
    message.queue = send_queue::required_queue(&broker.directory, &message);
    match lmq_send::is_dispatched(&message) {
        true => Box::pin(lmq_send::send(broker, message, origin)).await,
        false => produce(broker, message, origin, None).await,
    }
}
