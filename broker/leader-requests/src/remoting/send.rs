//! SEND_MESSAGE, SEND_MESSAGE_V2 and SEND_BATCH_MESSAGE.

use std::net::SocketAddrV4;

use flotilla_api::light::LIGHT_QUEUE;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_api::remoting::headers::send::{SendMessageHeader, SendMessageResponse};
use flotilla_api::{message_id, names, properties};
use flotilla_cluster_view::addressed_message::AddressedMessage;
use flotilla_cluster_view::new_message::{MessageSource, NewMessage};
use flotilla_cluster_view::sends::Stored;
use flotilla_errors::{Failure, successful};

use super::{RemotingForm, malformed_response};
use crate::requests::send::{SendOptions, SendRequest};

/// The region that responses and stored messages name.
pub const REGION: &str = "DefaultRegion";
/// Fields that nodes add to a send. [`SendOptions`] describes them.
const BATCH_CONTINUATION: &str = "batchGoesOn";
const KEY_HASH: &str = "keyHash";
/// The retry limit sent by clients older than this version (3.4.9) is ignored.
const VERSION_WITH_LIMIT: i32 = 121;

fn header(request: &RemotingCommand) -> Result<SendMessageHeader<'_>, Failure> {
    Ok(SendMessageHeader::decode(
        &request.fields,
        request.code != codes::SEND_MESSAGE,
    )?)
}

fn key_hash(request: &RemotingCommand) -> Option<i32> {
    request.fields.i64(KEY_HASH).and_then(|hash| i32::try_from(hash).ok())
}

/// Returns the retry limit in a consumer's request, unless its client is too old to mean it.
pub fn retry_limit(client_version: i32, requested: Option<i32>) -> Option<i32> {
    requested.filter(|_| client_version >= VERSION_WITH_LIMIT)
}

/// Decodes a client's send.
pub fn decode(request: &RemotingCommand) -> Result<NewMessage<'_>, Failure> {
    if request.fields.contains(BATCH_CONTINUATION) {
        return Err(Failure::malformed(
            "parts of a batch are internal and must not be sent by clients",
        ));
    }
    let header = header(request)?;
    // The client must name the template topic.
    let may_create = header.default_topic == names::AUTO_CREATE_TOPIC;
    Ok(NewMessage {
        source: MessageSource::Producer(header.producer_group),
        topic: header.topic,
        queue: u32::try_from(header.queue).ok(),
        sys_flag: header.sys_flag,
        flag: header.flag,
        reconsume_times: header.reconsume_times.unwrap_or_default(),
        retry_limit: retry_limit(request.version, header.max_reconsume_times),
        born_timestamp: header.born_timestamp,
        properties: header.properties.unwrap_or_default(),
        body: &request.body,
        is_batch: header.is_batch(),
        is_continuation: false,
        key_hash: key_hash(request),
        auto_create_queues: may_create.then(|| u32::try_from(header.default_topic_queues).unwrap_or_default()),
        needs_lite_topic: request.fields.contains(LIGHT_QUEUE),
    })
}

/// Decodes a send that another node has forwarded.
pub fn decode_forwarded(request: &RemotingCommand) -> Result<SendRequest<'_>, Failure> {
    let header = header(request)?;
    let message = AddressedMessage::of(&header, &request.body);
    Ok(SendRequest {
        message: message.ok_or_else(|| Failure::invalid("a forwarded send must name its queue"))?,
        body: &request.body,
        options: SendOptions {
            is_batch: header.is_batch(),
            is_continuation: request.fields.contains(BATCH_CONTINUATION),
            key_hash: key_hash(request),
        },
    })
}

impl RemotingForm for SendRequest<'_> {
    type Response = Stored;

    fn encode(&self) -> RemotingCommand {
        let Self { message, options, .. } = self;
        let header = SendMessageHeader {
            producer_group: message.producer_group,
            topic: message.topic,
            queue: i32::try_from(message.queue).unwrap_or(i32::MAX),
            sys_flag: message.sys_flag,
            flag: message.flag,
            reconsume_times: Some(message.reconsume_times),
            born_timestamp: message.born_timestamp,
            properties: Some(message.properties),
            batch: options.is_batch.then_some(true),
            ..SendMessageHeader::default()
        };
        let mut request = RemotingCommand::request(request_code(options.is_batch)).with_body(self.body.clone());
        header.encode(&mut request.fields, true);
        request
            .fields
            .push_some(BATCH_CONTINUATION, options.is_continuation.then_some(true));
        request.fields.push_some(KEY_HASH, options.key_hash);
        request
    }

    fn decode_response(&self, response: RemotingCommand) -> Result<Stored, Failure> {
        let response = successful(response)?;
        let header = SendMessageResponse::decode(&response.fields).map_err(malformed_response)?;
        // Only the message ids carry the positions.
        let position = |id| message_id::decode(id).map(|(_, position)| position);
        let mut positions = (header.message_id.split(',')).map(|id| position(id).ok_or_else(|| malformed_response(id)));
        let own_key = properties::get(self.message.properties, properties::UNIQUE_KEY);
        Ok(Stored {
            position: positions.next().expect("a split has at least one part")?,
            later_positions: positions.collect::<Result<_, _>>()?,
            queue_offset: header.queue_offset,
            generated_key: header
                .transaction_id
                .filter(|key| Some(*key) != own_key)
                .map(str::to_owned),
            recall_handle: header.recall_handle.map(str::to_owned),
        })
    }
}

/// Returns the code under which a send is forwarded, and under which one of another protocol is counted.
pub fn request_code(is_batch: bool) -> i32 {
    match is_batch {
        true => codes::SEND_BATCH_MESSAGE,
        false => codes::SEND_MESSAGE_V2,
    }
}

pub fn encode_response(
    envelope: Envelope,
    store_host: SocketAddrV4,
    message: &AddressedMessage<'_>,
    stored: &Stored,
) -> RemotingCommand {
    let mut response = envelope.response(response::SUCCESS);
    response_header(&mut String::new(), store_host, message, stored).encode(&mut response.fields);
    response
}

/// Builds the header of the response, using `ids` as the buffer for its message ids.
pub fn response_header<'a>(
    ids: &'a mut String,
    store_host: SocketAddrV4,
    message: &AddressedMessage<'a>,
    stored: &'a Stored,
) -> SendMessageResponse<'a> {
    ids.clear();
    message_id::append(ids, store_host.into(), stored.position);
    for position in &stored.later_positions {
        ids.push(',');
        message_id::append(ids, store_host.into(), *position);
    }
    SendMessageResponse {
        message_id: ids,
        queue: i32::try_from(message.queue).unwrap_or(i32::MAX),
        queue_offset: stored.queue_offset,
        transaction_id: message.unique_key(stored.generated_key.as_deref()),
        batch_unique_id: None,
        recall_handle: stored.recall_handle.as_deref(),
        region: Some(REGION),
        trace_on: Some(true),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    static BODY: Bytes = Bytes::from_static(b"body");

    fn send(properties: &str, options: SendOptions) -> SendRequest<'_> {
        let message = NewMessage {
            sys_flag: 2,
            flag: -1,
            reconsume_times: 4,
            ..NewMessage::new(MessageSource::Producer("P"), "T", properties, &BODY, 5)
        };
        SendRequest {
            options,
            ..SendRequest::new(&message, 3)
        }
    }

    #[test]
    fn forwarded_send_has_the_fields_of_release_0_4_0() {
        let options = SendOptions {
            is_batch: true,
            is_continuation: true,
            key_hash: Some(-7),
        };
        let request = send("k\u{1}v", options).encode();
        let fields: Vec<_> = request
            .fields
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        assert_eq!(
            (request.code, fields.join(" ").as_str()),
            (
                320,
                "a=P b=T c= d=0 e=3 f=2 g=5 h=-1 i=k\u{1}v j=4 m=true batchGoesOn=true keyHash=-7"
            )
        );
        for sent in [send("", options), send("k\u{1}v", SendOptions::default())] {
            assert_eq!(decode_forwarded(&sent.encode()), Ok(sent));
        }
    }

    #[test]
    fn client_cannot_continue_a_batch_or_send_a_copy() {
        let mut request = send("", SendOptions::default()).encode();
        request.fields.set("a", names::CLIENT_INNER_PRODUCER);
        assert_ne!(decode(&request).unwrap().producer_group(), names::CLIENT_INNER_PRODUCER);
        assert!(decode(&request.with_field(BATCH_CONTINUATION, "true")).is_err());
    }

    #[test]
    fn response_carries_all_positions_and_a_generated_key() {
        let batch = Stored {
            position: 9,
            later_positions: vec![10, 11],
            queue_offset: 2,
            ..Stored::default()
        };
        let delayed = Stored {
            generated_key: Some("K".to_owned()),
            recall_handle: Some("H".to_owned()),
            ..Stored::default()
        };
        for (properties, stored) in [("UNIQ_KEY\u{1}own", batch), ("", delayed)] {
            let sent = send(properties, SendOptions::default());
            let host = "10.0.0.1:10911".parse().unwrap();
            let mut response = encode_response(Envelope::of(310), host, &sent.message, &stored);
            assert_eq!(sent.decode_response(response.clone()), Ok(stored));
            response.fields.set("msgId", "short");
            assert!(sent.decode_response(response).unwrap_err().is_unknown());
        }
    }

    #[test]
    fn consumer_retry_limit_applies_only_for_newer_client_versions() {
        assert_eq!(retry_limit(479, None), None);
        assert_eq!(retry_limit(479, Some(2)), Some(2));
        assert_eq!(retry_limit(120, Some(2)), None);
    }
}
