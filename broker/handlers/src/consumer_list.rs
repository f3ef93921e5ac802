//! Forwards GET_CONSUMER_LIST_BY_GROUP to the consumer group's coordinator.

use std::sync::Arc;

use flotilla_api::remoting::bodies::ConsumerList;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::ConsumerGroupHeader;
use flotilla_base::error::Failure;
use flotilla_cluster::context::{Broker, Origin};

use crate::leaders;

/// Forwards the request to the consumer group's coordinator.
pub async fn route(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let group = ConsumerGroupHeader::decode(&request.fields)?.consumer_group;
    leaders::to_coordinator(broker, group, request, origin).await
}

/// Returns the client ids of a consumer group, or an empty list if it has no members.
pub async fn client_ids(broker: &Arc<Broker>, consumer_group: &str, origin: &Origin) -> Result<Vec<String>, Failure> {
    let mut request = RemotingCommand::request(codes::GET_CONSUMER_LIST_BY_GROUP);
    ConsumerGroupHeader { consumer_group }.encode(&mut request.fields);
    match route(broker, &request, origin).await {
        Ok(response) if response.code == response::SUCCESS => Ok(ConsumerList::from_bytes(&response.body)?.client_ids),
        Ok(_) | Err(Failure::Final { .. }) => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}
