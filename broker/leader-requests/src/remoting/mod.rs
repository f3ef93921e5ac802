//! Converts [requests](crate::requests) and their responses to and from remoting commands.
//!
//! The remoting server uses this for its clients. Nodes use it for each other, because all releases forward a request in this form.
//! An older node passes the leader's response on to its client unchanged, so a response always has the envelope of its request.

pub mod ack;
pub mod admin;
pub mod membership;
pub mod offsets;
pub mod pop;
pub mod pull;
pub mod send;
pub mod stored_message;

use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_errors::Failure;
use flotilla_state::light;

/// A Flotilla extension. In an offset commit, it ends the reset to this offset and does nothing if there is none. In a
/// pull, it marks an internal read that ignores resets.
const IS_NOTICED: &str = "resetIsNoticed";

/// A request that can be sent to another node.
pub trait RemotingForm {
    type Response: Send + 'static;

    fn encode(&self) -> RemotingCommand;

    /// Decodes the other node's response, which may report a failure.
    fn decode_response(&self, response: RemotingCommand) -> Result<Self::Response, Failure>;
}

/// Queue locks and some queries of admin tools have no other form. Their response is passed on even if it reports a failure.
impl RemotingForm for RemotingCommand {
    type Response = Self;

    fn encode(&self) -> Self {
        self.clone()
    }

    fn decode_response(&self, response: Self) -> Result<Self, Failure> {
        Ok(response)
    }
}

/// Moves the light queue of a scoped group into its own field, in a request whose header was encoded with `group`.
fn split_group(request: &mut RemotingCommand, group: &str) {
    if let (consumer_group, Some(name)) = light::split(group) {
        request.fields.set("consumerGroup", consumer_group);
        request.fields.set(LIGHT_QUEUE, name);
    }
}

/// The leader may have executed a request whose response cannot be decoded.
fn malformed_response(error: impl std::fmt::Display) -> Failure {
    Failure::Unknown(format!("the leader's response is malformed: {error}"))
}
