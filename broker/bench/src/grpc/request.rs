//! A `SendMessage` request template. It is re-encoded once per millisecond; each send copies it and fills in ids,
//! keys and bodies.

use anyhow::ensure;
use bytes::Bytes;
use flotilla_api::grpc::{
    Encoding, HEAD_BYTES, Message, MessageType, Resource, SendMessageRequest, SystemProperties, Timestamp, framed,
};

use crate::template::{KEY_MARK, find_marks, put_hex};
use crate::{Body, SendArgs};

#[derive(Clone)]
pub(super) struct RequestTemplate {
    request: SendMessageRequest,
    born_ms: u64,
    /// The encoded request, including the gRPC length prefix.
    bytes: Bytes,
    keys_at: Vec<usize>,
    /// Placeholders per message: the id, plus the key if there is one.
    keys_each: usize,
    body: Body,
    body_bytes: usize,
}

impl RequestTemplate {
    pub(super) fn new(args: &SendArgs) -> anyhow::Result<Self> {
        let message = Message {
            topic: Some(Resource {
                name: args.target.topic.clone(),
                ..Resource::default()
            }),
            system_properties: Some(SystemProperties {
                tag: args.tags.clone(),
                keys: args.keys.then(|| KEY_MARK.to_owned()).into_iter().collect(),
                message_id: format!("01{:016X}{KEY_MARK}", std::process::id()),
                body_encoding: Encoding::Identity.into(),
                message_type: MessageType::Normal.into(),
                born_host: "bench".to_owned(),
                ..SystemProperties::default()
            }),
            body: Bytes::from(vec![0; args.size]),
            ..Message::default()
        };
        let messages = vec![message; args.batch.max(1)];
        let mut request = Self {
            request: SendMessageRequest { messages },
            born_ms: 0,
            bytes: Bytes::new(),
            keys_at: Vec::new(),
            keys_each: 1 + usize::from(args.keys),
            body: args.body,
            body_bytes: args.size,
        };
        request.encode(crate::measure::now_ms())?;
        ensure!(
            request.keys_at.len() as u64 == request.messages() * request.keys_each as u64,
            "the topic name or tag contains a placeholder of the request template; choose another one"
        );
        Ok(request)
    }

    pub(super) fn messages(&self) -> u64 {
        self.request.messages.len() as u64
    }

    fn encode(&mut self, born_ms: u64) -> anyhow::Result<()> {
        let born = Timestamp {
            seconds: (born_ms / 1000) as i64,
            nanos: (born_ms % 1000 * 1_000_000) as i32,
        };
        let messages = self.request.messages.iter_mut();
        let systems = messages.filter_map(|message| message.system_properties.as_mut());
        systems.for_each(|system| system.born_timestamp = Some(born));
        let bytes = framed(&self.request);
        // Only the timestamp changes, and its encoded length rarely does.
        if bytes.len() != self.bytes.len() {
            self.keys_at = find_marks(&bytes, KEY_MARK.as_bytes());
        }
        (self.born_ms, self.bytes) = (born_ms, bytes);
        Ok(())
    }

    /// Appends a request to `out`. Keys count up from `key`.
    pub(super) fn write(&mut self, out: &mut Vec<u8>, born_ms: u64, key: u64) -> anyhow::Result<()> {
        if born_ms != self.born_ms {
            self.encode(born_ms)?;
        }
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        for (offsets, message) in self.keys_at.chunks(self.keys_each).zip(0..) {
            for at in offsets {
                put_hex(&mut out[start + at..][..KEY_MARK.len()], key.wrapping_add(message));
            }
        }
        // All messages have the same length, and the body is their last field.
        let messages = &mut out[start + HEAD_BYTES..];
        let length = messages.len() / self.request.messages.len();
        for message in messages.chunks_mut(length) {
            self.body.fill(&mut message[length - self.body_bytes..]);
        }
        Ok(())
    }
}
