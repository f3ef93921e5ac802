//! Wraps calls to a leader, and their replies, in the bytes that release 0.3.0 uses for each family.
//!
//! | Family | Request | Success | Error |
//! |---|---|---|---|
//! | cutover, light queues | a remoting request with a JSON body | a remoting response | [`super::replies`] |
//! | recovery, backup | JSON | `{"Ok": response}` | `{"Err": "text"}` |
//! | compaction | binary | `0`, then the response | `1`, then text |
//!
//! With `Feature::TypedErrors`, the errors that are text become `0xfe`, followed by the error of the first row. A node
//! reads both forms at any feature level. HTTP operations have always had typed errors, which are HTTP problems.

use std::borrow::Cow;

use bytes::Bytes;
use flotilla_api::remoting::bodies;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_controller::features::Feature;
use flotilla_errors::{Failure, successful};
use flotilla_transport::peer::CallKind;

use super::calls::{ForwardedRequest, PeerCall};
use super::replies::{decode_reply, encode_reply};
use super::{Broker, Origin};

const TYPED_ERROR: u8 = 0xfe;

/// Encodes a call that travels as a remoting request of this node.
pub fn encode_remoting(broker: &Broker, group: u16, request: RemotingCommand) -> (CallKind, Bytes) {
    broker.metrics.forwarded.inc();
    let hosts = Origin::local(broker).hosts;
    let call = PeerCall::Request(ForwardedRequest {
        group,
        waits: false,
        mark: None,
        client: hosts.client,
        store_host: hosts.store_host,
        ingress: &broker.node,
        request: Cow::Owned(request),
    });
    (call.kind(), call.encode())
}

pub fn decode_remoting(reply: Bytes) -> Result<Bytes, Failure> {
    decode_reply(reply).and_then(body_of)
}

/// Returns the body of a successful response.
pub fn body_of(response: RemotingCommand) -> Result<Bytes, Failure> {
    successful(response).map(|response| response.body)
}

/// An envelope whose errors are text in release 0.3.0.
#[derive(Clone, Copy, Debug)]
pub enum TextEnvelope {
    Json,
    Binary,
}

impl TextEnvelope {
    /// Returns the bytes before and after a response.
    fn brackets(self) -> (&'static [u8], &'static [u8]) {
        match self {
            Self::Json => (br#"{"Ok":"#, b"}"),
            Self::Binary => (&[0], b""),
        }
    }

    pub fn encode(self, broker: &Broker, outcome: Result<Bytes, Failure>) -> Bytes {
        self.encode_as(broker.directory.allows(Feature::TypedErrors), outcome)
    }

    fn encode_as(self, is_typed: bool, outcome: Result<Bytes, Failure>) -> Bytes {
        let (before, after) = self.brackets();
        match (outcome, self) {
            (Ok(response), _) => [before, &response, after].concat().into(),
            (Err(failure), _) if is_typed => {
                let reply = encode_reply(&Err(failure), Some(&RemotingCommand::request(0)));
                [&[TYPED_ERROR], &reply[..]].concat().into()
            }
            (Err(failure), Self::Json) => bodies::to_bytes(&Err::<(), _>(failure.to_string())),
            (Err(failure), Self::Binary) => [&[1], failure.to_string().as_bytes()].concat().into(),
        }
    }

    /// An error that is only text is final, because nothing says whether a retry would help.
    pub fn decode(self, reply: Bytes) -> Result<Bytes, Failure> {
        let (before, after) = self.brackets();
        if let Some(response) = reply.strip_prefix(before).and_then(|rest| rest.strip_suffix(after)) {
            return Ok(reply.slice_ref(response));
        }
        match (reply.first(), serde_json::from_slice::<Result<(), String>>(&reply)) {
            (Some(&TYPED_ERROR), _) => decode_remoting(reply.slice(1..)),
            (_, Ok(Err(text))) => Err(Failure::refused(text)),
            // Also the reply of a node that does not know the call.
            (Some(_), _) => Err(Failure::refused(String::from_utf8_lossy(&reply[1..]))),
            (None, _) => Err(Failure::refused("the reply is empty")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::TextEnvelope::{Binary, Json};
    use super::*;

    #[test]
    fn replies_below_level_4_are_those_of_release_0_3_0() {
        let (response, failure) = (Ok(Bytes::from_static(b"[1]")), Err(Failure::refused("no \"g1\"")));
        let replies: [(_, _, &[u8]); 4] = [
            (Json, &response, br#"{"Ok":[1]}"#),
            (Json, &failure, br#"{"Err":"no \"g1\""}"#),
            (Binary, &response, b"\0[1]"),
            (Binary, &failure, b"\x01no \"g1\""),
        ];
        for (envelope, outcome, bytes) in replies {
            assert_eq!(envelope.encode_as(false, outcome.clone()), bytes);
            assert_eq!(envelope.decode(Bytes::from_static(bytes)), *outcome);
        }
    }

    #[test]
    fn typed_errors_keep_their_kind_and_malformed_replies_fail() {
        let leader = Some("n2".to_owned());
        let failures = [
            Failure::NotLeader { leader },
            Failure::Unavailable("later".to_owned()),
            Failure::invalid("never"),
        ];
        for envelope in [Json, Binary] {
            for failure in failures.clone() {
                assert_eq!(
                    envelope.decode(envelope.encode_as(true, Err(failure.clone()))),
                    Err(failure)
                );
            }
            for reply in [
                Bytes::new(),
                Bytes::from_static(&[TYPED_ERROR]),
                super::super::replies::not_understood(),
            ] {
                assert!(envelope.decode(reply).is_err());
            }
        }
    }
}
