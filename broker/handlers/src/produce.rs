//! Provides [`produce`], the typed entry point for the sends of gRPC, HTTP, retries, dead letters and the audit log.

use std::sync::Arc;
use std::time::Instant;

use flotilla_api::message_id;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::SendMessageResponse;
use flotilla_base::error::Failure;
use flotilla_cluster::context::new_message::{MessageSource, NewMessage, Produced};
use flotilla_cluster::context::sends::Stored;
use flotilla_cluster::context::{Broker, Origin};
use flotilla_service::leader::send_check::mark_as_new;

use super::{send_batch, send_queue};

/// Selects a queue if the message names none, and returns once a quorum of that queue's Raft group has stored it.
///
/// No attempt to store a copy starts after `deadline`. Other messages have the default forwarding timeout.
pub async fn produce(
    broker: &Arc<Broker>,
    message: NewMessage<'_>,
    origin: &Origin,
    deadline: Option<Instant>,
) -> Result<Produced, Failure> {
    let mut request = message.request();
    let response = match message.source {
        MessageSource::Producer(_) => {
            mark_as_new(&mut request);
            match send_batch::needs_parts(&request) {
                true => Box::pin(send_batch::store_in_parts(broker, request, origin)).await,
                false => Box::pin(send_batch::store(broker, request, origin)).await,
            }
        }
        MessageSource::Copy => Box::pin(send_queue::to_chosen_queue(broker, request, origin, deadline)).await,
    };
    parse_response(&response?)
}

/// Decodes a leader's response to a send. The released peer protocol carries the position only inside the message id.
pub fn parse_response(response: &RemotingCommand) -> Result<Produced, Failure> {
    if response.code != response::SUCCESS {
        return Err(Failure::with_code(
            response.code,
            response.remark.clone().unwrap_or_default(),
        ));
    }
    let malformed = || Failure::Unknown("the leader's response is malformed".to_owned());
    let header = SendMessageResponse::decode(&response.fields).map_err(|_| malformed())?;
    let first_id = header.message_id.split(',').next();
    let (_, position) = first_id.and_then(message_id::decode).ok_or_else(malformed)?;
    Ok(Produced {
        queue: u32::try_from(header.queue).map_err(|_| malformed())?,
        stored: Stored {
            position,
            queue_offset: header.queue_offset,
            generated_key: None,
            recall_handle: header.recall_handle.map(str::to_owned),
        },
    })
}
