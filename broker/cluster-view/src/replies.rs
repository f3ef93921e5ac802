//! Encodes and decodes the replies to calls between nodes ([`super::calls`]).

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::hop;
use flotilla_errors::Failure;
use flotilla_state::Successor;

use super::fields::{put_tagged, put_text, take_text};

/// First byte of a reply to a forwarded request.
mod reply {
    pub const RESPONSE: u8 = 0;
    pub const NOT_LEADER: u8 = 1;
    pub const BUSY: u8 = 2;
    pub const UNAVAILABLE: u8 = 3;
    pub const UNKNOWN: u8 = 4;
    pub const MOVED: u8 = 5;
}

/// Returns the reply to a call that this version does not understand.
pub fn not_understood() -> Bytes {
    encode_reply(&Err(Failure::malformed("not a forwarded request")), None)
}

/// Encodes the outcome of a forwarded request.
pub fn encode_reply(outcome: &Result<RemotingCommand, Failure>, request: Option<&RemotingCommand>) -> Bytes {
    let mut out = BytesMut::new();
    match outcome {
        Ok(response) => return encode_response(reply::RESPONSE, response),
        Err(failure @ Failure::Final { .. }) => match request {
            Some(request) => {
                let response = failure.fill_response(RemotingCommand::response(request, 0));
                return encode_response(reply::RESPONSE, &response);
            }
            None => put_tagged(&mut out, reply::UNKNOWN, failure.to_string()),
        },
        Err(Failure::NotLeader { leader }) => {
            put_tagged(&mut out, reply::NOT_LEADER, leader.as_deref().unwrap_or_default());
        }
        Err(Failure::Moved(successor)) => {
            out.put_u8(reply::MOVED);
            out.put_u32(successor.generation);
            out.put_u16(successor.group);
            out.put_i64(successor.start);
        }
        Err(Failure::Busy(reason)) => put_tagged(&mut out, reply::BUSY, reason),
        Err(Failure::Unavailable(reason)) => put_tagged(&mut out, reply::UNAVAILABLE, reason),
        Err(Failure::Unknown(reason)) => put_tagged(&mut out, reply::UNKNOWN, reason),
    }
    out.freeze()
}

fn encode_response(kind: u8, response: &RemotingCommand) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + hop::encoded_len(response));
    out.put_u8(kind);
    hop::encode(response, &mut out);
    out.freeze()
}

/// Decodes the output of [`encode_reply`].
pub fn decode_reply(mut bytes: Bytes) -> Result<RemotingCommand, Failure> {
    let malformed = || Failure::Unknown("malformed reply from the leader".to_owned());
    let kind = bytes.try_get_u8().map_err(|_| malformed())?;
    if kind == reply::RESPONSE {
        return hop::decode(bytes).ok_or_else(malformed);
    }
    if kind == reply::MOVED {
        return Err(get_successor(&mut bytes).map_or_else(malformed, Failure::Moved));
    }
    let text = String::from_utf8_lossy(&bytes).into_owned();
    Err(match kind {
        reply::NOT_LEADER => Failure::NotLeader {
            leader: Some(text).filter(|leader| !leader.is_empty()),
        },
        reply::BUSY => Failure::Busy(text),
        reply::UNAVAILABLE => Failure::Unavailable(text),
        reply::UNKNOWN => Failure::Unknown(text),
        _ => malformed(),
    })
}

fn get_successor(bytes: &mut Bytes) -> Option<Successor> {
    Some(Successor {
        generation: bytes.try_get_u32().ok()?,
        group: bytes.try_get_u16().ok()?,
        start: bytes.try_get_i64().ok()?,
    })
}

/// First byte of the outcome of a request to a client.
mod outcome {
    pub const ABSENT: u8 = 0;
    pub const SENT: u8 = 1;
    pub const BUSY: u8 = 2;
    pub const TIMED_OUT: u8 = 3;
    // [`super::not_understood`] begins with 4.
    pub const RESPONDED: u8 = 5;
}

/// The outcome of a request to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCallOutcome {
    /// No responding node has such a client, or its connection closed before it responded.
    Absent,
    /// The client has too many outstanding requests.
    Busy,
    /// The request was sent or, for a probe, the client is connected.
    Sent,
    /// The client's response.
    Responded(RemotingCommand),
    /// The client did not respond in time.
    TimedOut,
}

impl ClientCallOutcome {
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Absent => Bytes::from_static(&[outcome::ABSENT]),
            Self::Sent => Bytes::from_static(&[outcome::SENT]),
            Self::Busy => Bytes::from_static(&[outcome::BUSY]),
            Self::TimedOut => Bytes::from_static(&[outcome::TIMED_OUT]),
            Self::Responded(response) => encode_response(outcome::RESPONDED, response),
        }
    }

    pub fn decode(mut response: Bytes) -> Option<Self> {
        Some(match response.try_get_u8().ok()? {
            outcome::ABSENT => Self::Absent,
            outcome::SENT => Self::Sent,
            outcome::BUSY => Self::Busy,
            outcome::TIMED_OUT => Self::TimedOut,
            outcome::RESPONDED => Self::Responded(hop::decode(response)?),
            _ => return None,
        })
    }
}

/// Encodes the outcome of a move step as `kind: 1 | text`, where 0 is done, 1 rejected and 2 unknown.
pub fn encode_step(outcome: &Result<(), Failure>) -> Bytes {
    let (kind, text) = match outcome {
        Ok(()) => (0, String::new()),
        Err(Failure::Final { remark, .. }) => (1, remark.clone()),
        Err(Failure::Unknown(reason)) => (2, reason.clone()),
        Err(failure) => (2, failure.to_string()),
    };
    let mut out = BytesMut::with_capacity(1 + text.len());
    put_tagged(&mut out, kind, text);
    out.freeze()
}

/// Decodes the output of [`encode_step`].
pub fn decode_step(reply: &[u8]) -> Result<(), Failure> {
    let text = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
    match reply.split_first() {
        Some((0, _)) => Ok(()),
        Some((1, reason)) => Err(Failure::refused(text(reason))),
        Some((_, reason)) => Err(Failure::Unknown(text(reason))),
        None => Err(Failure::Unknown("empty reply".to_owned())),
    }
}

/// Encodes a boolean.
pub fn encode_flag(value: bool) -> Bytes {
    Bytes::from_static(if value { &[1] } else { &[0] })
}

/// Encodes a boolean, or `None` for unknown.
pub fn encode_optional_flag(response: Option<bool>) -> Bytes {
    // Version 0.1.0 reads only the first byte, and takes this for true.
    response.map_or(Bytes::from_static(&[1, 0]), encode_flag)
}

/// Decodes the output of [`encode_optional_flag`]. A malformed reply is also `None`.
pub fn decode_optional_flag(response: &[u8]) -> Option<bool> {
    match response {
        [0] => Some(false),
        [1] => Some(true),
        _ => None,
    }
}

/// Returns whether a reply is true.
pub fn is_yes(response: &[u8]) -> bool {
    response.first() == Some(&1)
}

/// Client id and consumer group.
pub type Membership = (String, String);

/// Encodes consumer group members, each as `length: 2 | client | length: 2 | group`.
pub fn encode_members(members: &[Membership]) -> Bytes {
    let mut out = BytesMut::new();
    for (client_id, group) in members {
        put_text(&mut out, client_id);
        put_text(&mut out, group);
    }
    out.freeze()
}

/// Decodes the output of [`encode_members`].
pub fn decode_members(mut bytes: &[u8]) -> Option<Vec<Membership>> {
    let mut members = Vec::new();
    while !bytes.is_empty() {
        let client_id = take_text(&mut bytes)?.to_owned();
        members.push((client_id, take_text(&mut bytes)?.to_owned()));
    }
    Some(members)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn request() -> RemotingCommand {
        let mut request = RemotingCommand::request(310).with_body(Bytes::from_static(b"body"));
        request.opaque = 77;
        request.fields.push("b", "T");
        request
    }

    #[test]
    fn failure_replies_round_trip() {
        let outcomes = [
            Failure::NotLeader { leader: None },
            Failure::NotLeader {
                leader: Some("n3".to_owned()),
            },
            Failure::Busy("full".to_owned()),
            Failure::Unavailable("cut off".to_owned()),
            Failure::Unknown("lost".to_owned()),
            Failure::Moved(Successor {
                generation: 7,
                group: 3,
                start: 1 << 40,
            }),
        ];
        for failure in outcomes {
            let back = decode_reply(encode_reply(&Err(failure.clone()), Some(&request())));
            assert_eq!(back.err(), Some(failure));
        }
        let refused = encode_reply(&Err(Failure::no_topic("T")), Some(&request()));
        let response = decode_reply(refused).unwrap();
        assert_eq!((response.code, response.opaque), (17, 77));
        assert!(decode_reply(Bytes::new()).is_err());
        assert!(matches!(
            decode_reply(Bytes::from_static(&[9])),
            Err(Failure::Unknown(_))
        ));
    }

    #[test]
    fn client_call_outcomes_round_trip() {
        for outcome in [
            ClientCallOutcome::Absent,
            ClientCallOutcome::Sent,
            ClientCallOutcome::Busy,
            ClientCallOutcome::TimedOut,
            ClientCallOutcome::Responded(request()),
        ] {
            assert_eq!(ClientCallOutcome::decode(outcome.encode()), Some(outcome));
        }
        assert_eq!(ClientCallOutcome::decode(not_understood()), None);
        assert_eq!(ClientCallOutcome::decode(Bytes::new()), None);
    }

    #[test]
    fn step_outcomes_round_trip() {
        for outcome in [
            Ok(()),
            Err(Failure::refused("no")),
            Err(Failure::Unknown("who knows".to_owned())),
        ] {
            assert_eq!(decode_step(&encode_step(&outcome)), outcome);
        }
        assert!(matches!(decode_step(&[]), Err(Failure::Unknown(_))));
    }

    #[test]
    fn members_round_trip() {
        let members = ["a", "b"]
            .map(|client_id| (client_id.to_owned(), "G".to_owned()))
            .to_vec();
        let bytes = encode_members(&members);
        assert_eq!(decode_members(&bytes), Some(members));
        assert_eq!(decode_members(&bytes[..bytes.len() - 1]), None);
    }
}
