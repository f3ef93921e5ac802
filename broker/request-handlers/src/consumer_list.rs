//! Forwards GET_CONSUMER_LIST_BY_GROUP to the consumer group's coordinator.

use std::sync::Arc;

use flotilla_api::remoting::bodies::ConsumerList;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::ConsumerGroupHeader;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::Failure;
use flotilla_leader_requests::requests::admin::GroupCall;

use crate::leaders;

/// Forwards the request to the consumer group's coordinator.
pub async fn route(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let group = ConsumerGroupHeader::decode(&request.fields)?.consumer_group;
    let body = leaders::to_coordinator(broker, group, &GroupCall::ClientIds(group), origin).await?;
    Ok(RemotingCommand::response(request, response::SUCCESS).with_body(body))
}

/// Returns the client ids of a consumer group, or an empty list if it has no members.
pub async fn client_ids(broker: &Arc<Broker>, consumer_group: &str, origin: &Origin) -> Result<Vec<String>, Failure> {
    match leaders::to_coordinator(broker, consumer_group, &GroupCall::ClientIds(consumer_group), origin).await {
        Ok(body) => Ok(ConsumerList::from_bytes(&body)?.client_ids),
        Err(Failure::Final { .. }) => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}
