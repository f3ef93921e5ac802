//! Handles RecallMessage, which cancels a delayed message.

use flotilla_api::grpc::{Code, MessageType, RecallMessageRequest, RecallMessageResponse};
use flotilla_leader_requests::requests::stored_message::Recall;
use flotilla_request_handlers::recall;
use flotilla_request_handlers::topic_admin::existing_topic;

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
    let recalled = Recall {
        topic: &name,
        handle: &request.recall_handle,
    };
    Ok(RecallMessageResponse {
        status: Some(ok()),
        message_id: recall::recall(broker, &recalled, &call.origin()).await?,
    })
}
