//! The [administrative requests](crate::requests::admin), and the calls between nodes that have request codes of their own.

use bytes::Bytes;
use flotilla_api::limits::QUERY_MESSAGES_MAX;
use flotilla_api::remoting::bodies;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::admin::{DeleteGroupHeader, StatsHeader};
use flotilla_api::remoting::headers::consumer::{
    ConsumeStatsHeader, ConsumerGroupHeader, GroupHeader, ResetOffsetHeader,
};
use flotilla_api::remoting::headers::query::{QueryIndexHeader, QueryMessageHeader, TAG_INDEX};
use flotilla_api::remoting::headers::topic::TopicHeader;
use flotilla_errors::{Failure, successful};
use serde::Serialize;

use super::{RemotingForm, malformed_response};
use crate::requests::admin::{
    FoundMessages, GroupCall, KeyQuery, RelayRequest, ResetCall, SourceCopy, UNIQUE_KEY_MESSAGES_MAX,
};
use crate::requests::light::{LightAction, LightRequest, LightResponse};

/// Request codes between nodes. The router does not serve them, so clients cannot send them.
pub const RELAY: i32 = 90_001;
pub const LIGHT: i32 = 90_010;
pub const CUTOVER: i32 = 90_052;
pub const COPY: i32 = 90_053;

/// Fields that turn a reset into [`ResetCall::Track`] or [`ResetCall::TakeTurn`]. A response that means true repeats them.
const REPEATED: &str = "repeatedReset";
const TURN_OF: &str = "resetTurnOf";
const REQUEST_NUMBER: &str = "requestNumber";
const IS_EXECUTED: &str = "isExecuted";

/// The field of a response to QUERY_MESSAGE which says that tiered messages were not searched.
const PARTIAL_FIELD: &str = "flotillaPartial";

/// Builds a request with a JSON body.
pub fn json_request(code: i32, body: &impl Serialize) -> RemotingCommand {
    RemotingCommand::request(code).with_body(bodies::to_bytes(body))
}

/// Builds the request for another node's part of a statistic.
pub fn stats_request(header: StatsHeader<'_>) -> RemotingCommand {
    let mut request = RemotingCommand::request(codes::VIEW_BROKER_STATS_DATA);
    header.encode(&mut request.fields);
    request
}

/// Returns `None` for a request of another kind.
pub fn decode_group_call(request: &RemotingCommand) -> Result<Option<GroupCall<'_>>, Failure> {
    let fields = &request.fields;
    Ok(Some(match request.code {
        codes::GET_CONSUMER_LIST_BY_GROUP => GroupCall::ClientIds(ConsumerGroupHeader::decode(fields)?.consumer_group),
        codes::GET_CONSUMER_CONNECTION_LIST => {
            GroupCall::Connections(ConsumerGroupHeader::decode(fields)?.consumer_group)
        }
        codes::GET_CONSUME_STATS => {
            let header = ConsumeStatsHeader::decode(fields)?;
            GroupCall::Progress {
                consumer_group: header.consumer_group,
                topics: header.topic_list.unwrap_or_default(),
            }
        }
        codes::QUERY_TOPICS_BY_CONSUMER => GroupCall::Topics(GroupHeader::decode(fields)?.consumer_group),
        codes::QUERY_TOPIC_CONSUME_BY_WHO => GroupCall::GroupsOfTopic(TopicHeader::decode(fields)?.topic),
        codes::DELETE_SUBSCRIPTIONGROUP => {
            let header = DeleteGroupHeader::decode(fields)?;
            GroupCall::Delete {
                consumer_group: header.consumer_group,
                clean_offsets: header.clean_offset.unwrap_or_default(),
            }
        }
        _ => return Ok(None),
    }))
}

impl RemotingForm for GroupCall<'_> {
    type Response = Bytes;

    fn encode(&self) -> RemotingCommand {
        let of_group = |code, name| RemotingCommand::request(code).with_field("consumerGroup", name);
        match *self {
            Self::ClientIds(name) => of_group(codes::GET_CONSUMER_LIST_BY_GROUP, name),
            Self::Connections(name) => of_group(codes::GET_CONSUMER_CONNECTION_LIST, name),
            Self::Progress { consumer_group, topics } => {
                of_group(codes::GET_CONSUME_STATS, consumer_group).with_field("topicList", topics)
            }
            Self::Topics(name) => RemotingCommand::request(codes::QUERY_TOPICS_BY_CONSUMER).with_field("group", name),
            Self::GroupsOfTopic(topic) => {
                RemotingCommand::request(codes::QUERY_TOPIC_CONSUME_BY_WHO).with_field("topic", topic)
            }
            Self::Delete {
                consumer_group,
                clean_offsets,
            } => {
                let (mut request, clean_offset) = (
                    RemotingCommand::request(codes::DELETE_SUBSCRIPTIONGROUP),
                    Some(clean_offsets),
                );
                DeleteGroupHeader {
                    consumer_group,
                    clean_offset,
                }
                .encode(&mut request.fields);
                request
            }
        }
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<Bytes, Failure> {
        Ok(successful(response)?.body)
    }
}

/// Decodes an INVOKE_BROKER_TO_RESET_OFFSET of another node.
pub fn decode_reset(request: &RemotingCommand) -> Result<ResetCall<'_>, Failure> {
    let fields = &request.fields;
    if let Some((id, number)) = fields.i64(REPEATED).zip(fields.i64(REQUEST_NUMBER)) {
        return Ok(ResetCall::Track {
            id,
            number,
            is_executed: fields.contains(IS_EXECUTED),
        });
    }
    if let Some(client_id) = fields.get(TURN_OF) {
        return Ok(ResetCall::TakeTurn(client_id));
    }
    let ResetOffsetHeader {
        consumer_group,
        topic,
        queue,
        offset,
        ..
    } = ResetOffsetHeader::decode(fields)?;
    let exact = (queue.and_then(|queue| u32::try_from(queue).ok())).zip(offset.filter(|offset| *offset >= 0));
    let (queue, offset) =
        exact.ok_or_else(|| Failure::malformed("a forwarded reset must name a queue and an offset"))?;
    Ok(ResetCall::Store {
        consumer_group,
        topic,
        queue,
        offset,
    })
}

impl RemotingForm for ResetCall<'_> {
    type Response = bool;

    fn encode(&self) -> RemotingCommand {
        let mut request = RemotingCommand::request(codes::INVOKE_BROKER_TO_RESET_OFFSET);
        match *self {
            Self::Store {
                consumer_group,
                topic,
                queue,
                offset,
            } => {
                let header = ResetOffsetHeader {
                    topic,
                    consumer_group,
                    timestamp: 0,
                    force: true,
                    queue: i32::try_from(queue).ok(),
                    offset: Some(offset),
                };
                header.encode(&mut request.fields);
            }
            Self::Track {
                id,
                number,
                is_executed,
            } => {
                request.fields.push(REPEATED, id);
                request.fields.push(REQUEST_NUMBER, number);
                request.fields.push_some(IS_EXECUTED, is_executed.then_some(true));
            }
            Self::TakeTurn(client_id) => request.fields.push(TURN_OF, client_id),
        }
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<bool, Failure> {
        let response = successful(response)?;
        Ok(flag_of(self).is_none_or(|flag| response.fields.contains(flag)))
    }
}

pub fn encode_reset(envelope: Envelope, call: &ResetCall<'_>, is_true: bool) -> RemotingCommand {
    let mut response = envelope.response(response::SUCCESS);
    if let Some(flag) = flag_of(call).filter(|_| is_true) {
        response.fields.push(flag, true);
    }
    response
}

fn flag_of(call: &ResetCall<'_>) -> Option<&'static str> {
    match call {
        ResetCall::Store { .. } => None,
        ResetCall::Track { .. } => Some(REPEATED),
        ResetCall::TakeTurn(_) => Some(TURN_OF),
    }
}

pub fn decode_key_query(request: &RemotingCommand) -> Result<KeyQuery<'_>, Failure> {
    let header = QueryMessageHeader::decode(&request.fields)?;
    let is_unique = header.unique_key == Some(true);
    Ok(KeyQuery {
        topic: header.topic,
        key: header.key,
        by_tag: !is_unique && QueryIndexHeader::decode(&request.fields)?.index_type == Some(TAG_INDEX),
        stored: header.begin_timestamp..=header.end_timestamp,
        messages_max: match is_unique {
            true => UNIQUE_KEY_MESSAGES_MAX,
            false => usize::try_from(header.max_messages)
                .unwrap_or_default()
                .clamp(1, QUERY_MESSAGES_MAX),
        },
    })
}

impl RemotingForm for KeyQuery<'_> {
    type Response = FoundMessages;

    fn encode(&self) -> RemotingCommand {
        let header = QueryMessageHeader {
            topic: self.topic,
            key: self.key,
            max_messages: i32::try_from(self.messages_max).unwrap_or(i32::MAX),
            begin_timestamp: *self.stored.start(),
            end_timestamp: *self.stored.end(),
            unique_key: None,
        };
        let mut request = RemotingCommand::request(codes::QUERY_MESSAGE);
        header.encode(&mut request.fields);
        QueryIndexHeader {
            index_type: self.by_tag.then_some(TAG_INDEX),
        }
        .encode(&mut request.fields);
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<FoundMessages, Failure> {
        let response = successful(response)?;
        Ok(FoundMessages {
            is_partial: response.fields.contains(PARTIAL_FIELD),
            body: response.body,
        })
    }
}

pub fn encode_found(envelope: Envelope, found: FoundMessages) -> RemotingCommand {
    let mut response = envelope.response(response::SUCCESS).with_body(found.body);
    response
        .fields
        .push_some(PARTIAL_FIELD, found.is_partial.then_some(true));
    response
}

fn field<T: std::str::FromStr>(request: &RemotingCommand, name: &str) -> Result<T, Failure> {
    let value = request.fields.get(name).and_then(|text| text.parse().ok());
    value.ok_or_else(|| Failure::malformed(name))
}

fn topic(request: &RemotingCommand) -> Result<&str, Failure> {
    request.fields.get("topic").ok_or_else(|| Failure::malformed("topic"))
}

pub fn decode_relay(request: &RemotingCommand) -> Result<RelayRequest<'_>, Failure> {
    Ok(RelayRequest {
        topic: topic(request)?,
        queue: field(request, "queueId")?,
        uid: field(request, "uid")?,
        source: field(request, "source")?,
        first: field(request, "first")?,
        messages: &request.body,
    })
}

impl RemotingForm for RelayRequest<'_> {
    type Response = ();

    fn encode(&self) -> RemotingCommand {
        RemotingCommand::request(RELAY)
            .with_field("topic", self.topic)
            .with_field("queueId", self.queue)
            .with_field("uid", self.uid.to_string())
            .with_field("source", self.source)
            .with_field("first", self.first.to_string())
            .with_body(self.messages.clone())
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<(), Failure> {
        successful(response).map(drop)
    }
}

pub fn decode_copy(request: &RemotingCommand) -> Result<SourceCopy<'_>, Failure> {
    Ok(SourceCopy {
        topic: topic(request)?,
        cursor: field(request, "source")?,
        messages: &request.body,
    })
}

impl RemotingForm for SourceCopy<'_> {
    type Response = u64;

    fn encode(&self) -> RemotingCommand {
        RemotingCommand::request(COPY)
            .with_field("topic", self.topic)
            .with_field("source", self.cursor)
            .with_body(self.messages.clone())
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<u64, Failure> {
        bodies::from_bytes(&successful(response)?.body).map_err(malformed_response)
    }
}

impl RemotingForm for LightRequest {
    type Response = LightResponse;

    fn encode(&self) -> RemotingCommand {
        json_request(LIGHT, self)
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<LightResponse, Failure> {
        match self.action {
            LightAction::Pop { .. } => super::pop::decode_response(response).map(LightResponse::Pop),
            _ => Ok(LightResponse::Json(successful(response)?.body)),
        }
    }
}

pub fn encode_light(envelope: Envelope, response: LightResponse) -> RemotingCommand {
    match response {
        LightResponse::Pop(popped) => super::pop::encode_response(envelope, popped),
        LightResponse::Json(body) => envelope.response(response::SUCCESS).with_body(body),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn group_calls_round_trip() {
        for call in [
            GroupCall::ClientIds("G"),
            GroupCall::Connections("G"),
            GroupCall::Progress {
                consumer_group: "G",
                topics: "T;U",
            },
            GroupCall::Topics("G"),
            GroupCall::GroupsOfTopic("T"),
            GroupCall::Delete {
                consumer_group: "G",
                clean_offsets: true,
            },
        ] {
            assert_eq!(decode_group_call(&call.encode()), Ok(Some(call)));
        }
    }

    #[test]
    fn reset_calls_and_their_responses_round_trip() {
        let store = ResetCall::Store {
            consumer_group: "G",
            topic: "T",
            queue: 1,
            offset: 2,
        };
        let track = |is_executed| ResetCall::Track {
            id: -1,
            number: 2,
            is_executed,
        };
        let turn = ResetCall::TakeTurn("c");
        for (call, is_true) in [
            (store, true),
            (track(false), true),
            (track(true), false),
            (turn, true),
            (turn, false),
        ] {
            assert_eq!(decode_reset(&call.encode()), Ok(call));
            assert_eq!(
                call.decode_response(encode_reset(Envelope::of(0), &call, is_true)),
                Ok(is_true)
            );
        }
    }

    #[test]
    fn requests_about_messages_round_trip() {
        let messages = &Bytes::from_static(b"body");
        for by_tag in [false, true] {
            let query = KeyQuery {
                topic: "T",
                key: "k",
                by_tag,
                stored: 1..=2,
                messages_max: UNIQUE_KEY_MESSAGES_MAX,
            };
            assert_eq!(decode_key_query(&query.encode()), Ok(query.clone()));
            let found = FoundMessages {
                body: messages.clone(),
                is_partial: by_tag,
            };
            assert_eq!(
                query.decode_response(encode_found(Envelope::of(0), found.clone())),
                Ok(found)
            );
        }
        let relay = RelayRequest {
            topic: "T",
            queue: 1,
            uid: u64::MAX,
            source: 3,
            first: 4,
            messages,
        };
        assert_eq!(decode_relay(&relay.encode()), Ok(relay));
        let copy = SourceCopy {
            topic: "T",
            cursor: 3,
            messages,
        };
        assert_eq!(decode_copy(&copy.encode()), Ok(copy));
    }
}
