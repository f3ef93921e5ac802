//! Serves PEEK_MESSAGE, which returns the messages that a pop would get without delivering them.

use std::sync::Arc;

use bytes::BytesMut;
use flotilla_api::limits::PULL_BYTES_MAX;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::Broker;
use flotilla_errors::Failure;
use flotilla_replica::Replica;

use super::candidates::candidates;
use super::choose::{SelectionLimits, choose};
use crate::remoting;
use crate::requests::pop::PopResponse;

pub async fn peek(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    request: &RemotingCommand,
) -> Result<RemotingCommand, Failure> {
    let pop_request = remoting::pop::decode_peek(request)?;
    replica.group.read_index().await?;
    let now = broker.clock.now_ms();
    let queues: Vec<u32> = replica
        .state
        .with(|state| candidates(state, &pop_request, now).collect());
    let _reading = broker.clients.response_budget.begin_read(None, || false).await?;
    let (mut body, mut messages, mut rest) = (BytesMut::new(), 0, 0);
    for queue in queues {
        if messages >= pop_request.messages_max || body.len() >= PULL_BYTES_MAX {
            break;
        }
        let limits = SelectionLimits {
            messages: pop_request.messages_max - messages,
            bytes: PULL_BYTES_MAX - body.len(),
        };
        if let Some(selection) = choose(broker, replica, &pop_request, queue, None, now, limits).await? {
            messages += selection.delivered.len();
            rest += selection.rest;
            body.extend_from_slice(&selection.body);
        }
    }
    if messages == 0 {
        return Ok(remoting::pop::encode_response(request.envelope(), PopResponse::Empty));
    }
    Ok(remoting::pop::encode_peeked(
        request.envelope(),
        now,
        rest,
        body.freeze(),
    ))
}
