//! Handles RecallMessage, which cancels a delayed message.

use flotilla_api::grpc::{Code, MessageType, RecallMessageRequest, RecallMessageResponse};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::RecallMessageHeader;
use flotilla_handlers::recall;
use flotilla_handlers::topic_admin::existing_topic;

use super::error::{GrpcError, ok};
use super::{CallContext, names, routes};

/// Handles RecallMessage.
pub(super) async fn recall(
    call: CallContext,
    request: RecallMessageRequest,
) -> Result<RecallMessageResponse, GrpcError> {
    let name = names::topic(request.topic)?;
    let broker = &call.server.broker;
    let topic = existing_topic(broker, &name).await?;
    if !routes::accepted_types(&topic.config).contains(&MessageType::Delay) {
        let text = format!("topic {name} does not accept delayed messages");
        return Err(GrpcError::new(Code::MessagePropertyConflictWithType, text));
    }
    let mut command = RemotingCommand::request(codes::RECALL_MESSAGE);
    let header = RecallMessageHeader {
        producer_group: Some(&name),
        topic: &name,
        recall_handle: &request.recall_handle,
    };
    header.encode(&mut command.fields);
    let response = recall::route(broker, &command, &call.origin()).await?;
    GrpcError::check_response(&response)?;
    Ok(RecallMessageResponse {
        status: Some(ok()),
        message_id: response.fields.get("msgId").unwrap_or_default().to_owned(),
    })
}
