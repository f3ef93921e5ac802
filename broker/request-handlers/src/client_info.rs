//! Relays requests from admin tools to clients: report runtime state (307), report offsets (223) and consume one
//! message (309). The client's response is returned to the tool, whichever node the client is connected to.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::message_id;
use flotilla_api::remoting::bodies::ConsumerStatus;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::{ConsumeDirectlyHeader, ConsumerStatusHeader, RunningInfoHeader};
use flotilla_cluster_view::envelopes::body_of;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::Failure;
use flotilla_leader_requests::members::client_calls;
use flotilla_leader_requests::requests::stored_message::ViewMessage;
use futures_util::stream::{self, StreamExt};

use super::{consumer_list, message};

/// How long a client may take to report its runtime state or to consume a message.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may take to report its offsets.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// Members queried concurrently.
const CONCURRENT_MEMBERS_MAX: usize = 32;

/// Handles GET_CONSUMER_RUNNING_INFO, including the client's stack traces if requested.
pub async fn running_info(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = RunningInfoHeader::decode(&request.fields)?;
    let mut client_request = RemotingCommand::request(request.code);
    header.encode(&mut client_request.fields);
    call(broker, request, header.consumer_group, header.client_id, client_request).await
}

/// Handles CONSUME_MESSAGE_DIRECTLY: looks up the message by its offset message id and sends it to the client.
pub async fn consume_directly(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = ConsumeDirectlyHeader::decode(&request.fields)?;
    let client_id = header.client_id.filter(|client_id| !client_id.is_empty());
    let client_id = client_id.ok_or_else(|| Failure::malformed("clientId is missing"))?;
    let view = ViewMessage {
        position: position_to_consume(request)?,
        or_waiting: false,
    };
    let found = message::view(broker, &view, origin).await?;
    let mut client_request = RemotingCommand::request(request.code).with_body(found);
    ConsumeDirectlyHeader {
        broker_name: Some(&broker.queue_name()),
        ..header
    }
    .encode(&mut client_request.fields);
    client_request.fields.push("topicSysFlag", 0);
    client_request.fields.push("groupSysFlag", 0);
    call(broker, request, header.consumer_group, client_id, client_request).await
}

/// Returns the position of the message that a CONSUME_MESSAGE_DIRECTLY request names.
pub fn position_to_consume(request: &RemotingCommand) -> Result<i64, Failure> {
    let message_id = ConsumeDirectlyHeader::decode(&request.fields)?
        .message_id
        .unwrap_or_default();
    let position = message_id::decode(message_id).map(|(_, position)| position);
    position.ok_or_else(|| {
        let remark = format!("{message_id:?} is not an offset message id");
        Failure::refused(remark)
    })
}

async fn call(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    consumer_group: &str,
    client_id: &str,
    client_request: RemotingCommand,
) -> Result<RemotingCommand, Failure> {
    let client_response =
        client_calls::call_client(broker, consumer_group, client_id, client_request, RESPONSE_TIMEOUT).await?;
    let mut response = RemotingCommand::response(request, client_response.code).with_body(client_response.body);
    response.remark = client_response.remark;
    response.fields = client_response.fields;
    Ok(response)
}

/// Handles INVOKE_BROKER_TO_GET_CONSUMER_STATUS: collects the local offsets of one or all members of a consumer group.
pub async fn consumer_status(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = ConsumerStatusHeader::decode(&request.fields)?;
    let group = header.consumer_group;
    let one = header.client.filter(|client_id| !client_id.is_empty());
    let members = consumer_list::client_ids(broker, group, origin).await?;
    let selected = members
        .into_iter()
        .filter(|client_id| one.is_none_or(|one| one == client_id));
    let responses: Vec<_> = stream::iter(selected)
        .map(|client_id| async move {
            let mut client_request = RemotingCommand::request(codes::GET_CONSUMER_STATUS_FROM_CLIENT);
            header.encode(&mut client_request.fields);
            let client_response =
                client_calls::call_client(broker, group, &client_id, client_request, STATUS_TIMEOUT).await;
            (client_id, client_response)
        })
        .buffered(CONCURRENT_MEMBERS_MAX)
        .collect()
        .await;
    let mut status = ConsumerStatus::default();
    let mut failed = None;
    for (client_id, client_response) in responses {
        match client_response.and_then(body_of) {
            Ok(body) => {
                if let Some(queues) = ConsumerStatus::queues_of_client(&body) {
                    status.consumers.insert(client_id, queues.to_owned());
                }
            }
            Err(failure) => failed = Some(failure),
        }
    }
    match failed {
        Some(failure) if status.consumers.is_empty() => Err(failure),
        None if status.consumers.is_empty() => {
            let remark = format!("No Any Consumer online in the consumer group: [{group}]");
            Err(Failure::refused(remark))
        }
        _ => Ok(RemotingCommand::response(request, response::SUCCESS).with_body(status.to_bytes())),
    }
}
