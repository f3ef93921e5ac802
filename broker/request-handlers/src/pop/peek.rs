//! Routes PEEK_MESSAGE, which returns the messages that a pop would get without delivering them.

use std::sync::Arc;

use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::Failure;
use flotilla_leader_requests::remoting;
use flotilla_leader_requests::requests::pop::PopResponse;

use crate::leaders;

/// Handles PEEK_MESSAGE at the ingress node. Tries the owners in turn until one has messages.
pub async fn peek(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let pop_request = remoting::pop::decode_peek(request)?;
    pop_request.check(broker).await?;
    for group in super::owners(&broker.directory, &pop_request, None) {
        let response = leaders::to_group(broker, group, request, origin).await?;
        if response.code == response::SUCCESS {
            return Ok(response);
        }
    }
    Ok(remoting::pop::encode_response(request.envelope(), PopResponse::Empty))
}
