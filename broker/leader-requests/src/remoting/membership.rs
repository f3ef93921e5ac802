//! HEART_BEAT and UNREGISTER_CLIENT.

use flotilla_api::remoting::bodies::HeartbeatData;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::consumer::HeartbeatResponse;
use flotilla_api::remoting::headers::consumer::UnregisterClientHeader;
use flotilla_errors::{Failure, successful};

use super::RemotingForm;
use crate::requests::membership::{Heartbeat, Unregister};

pub fn decode_heartbeat(request: &RemotingCommand) -> Result<Heartbeat, Failure> {
    Ok(Heartbeat {
        data: HeartbeatData::from_bytes(&request.body)?,
        language: request.language,
        version: request.version,
    })
}

impl RemotingForm for Heartbeat {
    type Response = ();

    fn encode(&self) -> RemotingCommand {
        let mut request = RemotingCommand::request(codes::HEART_BEAT).with_body(self.data.to_bytes());
        (request.language, request.version) = (self.language, self.version);
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<(), Failure> {
        successful(response).map(drop)
    }
}

/// Builds the heartbeat response. Fingerprints of version 2 heartbeats are not stored, so clients are made to send
/// their subscriptions every time.
pub fn heartbeat_response(envelope: Envelope) -> RemotingCommand {
    let mut response = envelope.response(response::SUCCESS);
    let header = HeartbeatResponse {
        supports_heartbeat_v2: Some(true),
        subscription_changed: Some(true),
    };
    header.encode(&mut response.fields);
    response
}

pub fn decode_unregister(request: &RemotingCommand) -> Result<Unregister, Failure> {
    let header = UnregisterClientHeader::decode(&request.fields)?;
    let named = |group: Option<&str>| group.filter(|group| !group.is_empty()).map(str::to_owned);
    Ok(Unregister {
        client_id: header.client_id.to_owned(),
        producer_group: named(header.producer_group),
        consumer_group: named(header.consumer_group),
    })
}

impl RemotingForm for Unregister {
    type Response = ();

    fn encode(&self) -> RemotingCommand {
        let header = UnregisterClientHeader {
            client_id: &self.client_id,
            producer_group: self.producer_group.as_deref(),
            consumer_group: self.consumer_group.as_deref(),
        };
        let mut request = RemotingCommand::request(codes::UNREGISTER_CLIENT);
        header.encode(&mut request.fields);
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<(), Failure> {
        successful(response).map(drop)
    }
}
