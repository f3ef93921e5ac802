//! Pre-encoded send requests. Each send copies a template and fills in the variable fields.
//!
//! The variable fields have fixed widths, so their offsets never change: ten digits for the request id, thirteen for
//! timestamps, and sixteen hex digits after a fixed prefix for keys. All bodies of a run have the same size.

use std::ops::Range;

use bytes::BytesMut;
use flotilla_api::batch;
use flotilla_api::names::AUTO_CREATE_TOPIC;
use flotilla_api::properties;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::{HeaderEncoding, RemotingCommand};
use flotilla_api::remoting::headers::send::SendMessageHeader;
use flotilla_api::remoting::signature::{self, Signer};

use super::{Body, DueWindow, SendArgs};
use crate::credentials::signer;

/// Added to every request id, so that all ids have ten digits.
pub(crate) const OPAQUE_BASE: i32 = 1_000_000_000;
/// Number of bits in a request id, excluding the base.
pub(crate) const OPAQUE_BITS: u32 = 30;

const OPAQUE_MARK: i32 = OPAQUE_BASE + 987_654_321;
const BORN_MARK: i64 = 9_876_543_210_123;
pub(crate) const KEY_MARK: &str = "FEDCBA9876543210";
const DUE_MARK: i64 = 8_765_432_101_234;
/// Has the same length as a signature.
const SIGNATURE_MARK: &str = "signature-mark-0123456789abc";
const KEY_PREFIX: &str = "7F00000100010001";

/// A pre-encoded send request for one queue.
pub(crate) struct SendTemplate {
    frame: Vec<u8>,
    binary: bool,
    due: Option<DueWindow>,
    opaque_at: usize,
    offsets: FieldOffsets,
    body: Body,
    /// The place of each message's body in the frame.
    bodies: Vec<Range<usize>>,
    signed: Option<SigningTemplate>,
    /// Messages in the request.
    pub(crate) messages: u64,
}

/// Offsets of the variable fields, in the frame or in the signed header fields.
struct FieldOffsets {
    born_at: usize,
    due_at: Option<usize>,
    keys_at: Vec<usize>,
}

/// The data needed to sign each request.
struct SigningTemplate {
    signer: Signer,
    fields: Vec<u8>,
    offsets: FieldOffsets,
    /// The start of the request's body in the frame. It is signed after the fields.
    body_at: usize,
    signature_at: usize,
}

impl FieldOffsets {
    fn find(bytes: &[u8], messages: usize, is_due: bool) -> anyhow::Result<Self> {
        let (born, keys_at) = (
            find_marks(bytes, BORN_MARK.to_string().as_bytes()),
            find_marks(bytes, KEY_MARK.as_bytes()),
        );
        anyhow::ensure!(
            born.len() == 1 && keys_at.len() >= messages,
            "the topic name or tag contains a placeholder of the request template; choose another one"
        );
        let due_at = find_marks(bytes, DUE_MARK.to_string().as_bytes());
        anyhow::ensure!(
            due_at.len() == usize::from(is_due),
            "batched messages cannot be delayed, or the topic name or tag contains a placeholder of the request template"
        );
        Ok(Self {
            born_at: born[0],
            due_at: due_at.first().copied(),
            keys_at,
        })
    }

    fn fill(&self, bytes: &mut [u8], born_ms: u64, due: Option<DueWindow>, key: u64) {
        put_decimal(&mut bytes[self.born_at..self.born_at + 13], born_ms);
        if let Some((due, at)) = due.zip(self.due_at) {
            // Keys are sequential; hash them to spread the due times evenly and out of order.
            let within = key.wrapping_mul(0x9E37_79B9_7F4A_7C15) % due.over_ms;
            put_decimal(&mut bytes[at..at + 13], due.from_ms + within);
        }
        for (i, at) in self.keys_at.iter().enumerate() {
            put_hex(&mut bytes[*at..*at + 16], key + i as u64);
        }
    }
}

pub(crate) fn find_marks(bytes: &[u8], mark: &[u8]) -> Vec<usize> {
    let windows = bytes.windows(mark.len()).enumerate();
    windows
        .filter(|(_, window)| *window == mark)
        .map(|(at, _)| at)
        .collect()
}

impl SendTemplate {
    /// Builds one template per queue.
    pub(crate) fn for_queues(args: &SendArgs, topic: &str, queues: u32) -> anyhow::Result<Vec<SendTemplate>> {
        (0..queues)
            .map(|queue| SendTemplate::new(args, topic, queue, signer()))
            .collect()
    }

    fn new(args: &SendArgs, topic: &str, queue: u32, signer: Option<&Signer>) -> anyhow::Result<SendTemplate> {
        let body = vec![0; args.size];
        let messages = args.batch.max(1);
        let unique_key = format!("{KEY_PREFIX}{KEY_MARK}");
        let mut message_properties = properties::encode([(properties::UNIQUE_KEY, unique_key.as_str())]);
        properties::append(&mut message_properties, properties::WAIT, "true");
        if args.keys {
            properties::append(&mut message_properties, properties::KEYS, &format!("k{KEY_MARK}"));
        }
        if let Some(tag) = &args.tags {
            properties::append(&mut message_properties, properties::TAGS, tag);
        }
        if args.due.is_some() {
            properties::append(
                &mut message_properties,
                properties::TIMER_DELIVER_MS,
                &DUE_MARK.to_string(),
            );
        }
        let mut body_ends = Vec::new();
        let (code, body) = if messages > 1 {
            let mut records = BytesMut::new();
            for _ in 0..messages {
                batch::append(&mut records, 0, &body, &message_properties)?;
                // The properties and their length follow the body.
                body_ends.push(records.len() - message_properties.len() - size_of::<u16>());
            }
            (request::SEND_BATCH_MESSAGE, records.freeze())
        } else {
            body_ends.push(body.len());
            (request::SEND_MESSAGE_V2, body.into())
        };
        let mut command = RemotingCommand::request(code).with_body(body);
        command.opaque = OPAQUE_MARK;
        command.encoding = if args.binary {
            HeaderEncoding::Binary
        } else {
            HeaderEncoding::Json
        };
        SendMessageHeader {
            producer_group: "flotilla_bench",
            topic,
            default_topic: AUTO_CREATE_TOPIC,
            default_topic_queues: 4,
            queue: queue as i32,
            born_timestamp: BORN_MARK,
            properties: Some(&message_properties),
            reconsume_times: Some(0),
            unit_mode: Some(false),
            batch: Some(messages > 1),
            ..SendMessageHeader::default()
        }
        .encode(&mut command.fields, true);
        if let Some(signer) = signer {
            command.fields.push(signature::USER, signer.user());
            command.fields.push(signature::SIGNATURE, SIGNATURE_MARK);
        }
        let mut frame = BytesMut::new();
        command.encode(&mut frame);
        let opaque = match args.binary {
            true => find_marks(&frame, &OPAQUE_MARK.to_be_bytes()),
            false => find_marks(&frame, OPAQUE_MARK.to_string().as_bytes()),
        };
        let signature_at = find_marks(&frame, SIGNATURE_MARK.as_bytes());
        anyhow::ensure!(
            opaque.len() == 1 && signature_at.len() == usize::from(signer.is_some()),
            "the topic name or tag contains a placeholder of the request template; choose another one"
        );
        let body_at = frame.len() - command.body.len();
        let bodies = body_ends.iter().map(|end| body_at + end - args.size..body_at + end);
        let signed = signer.map(|signer| {
            let fields = signature::signed_fields(&command);
            anyhow::Ok(SigningTemplate {
                signer: signer.clone(),
                offsets: FieldOffsets::find(&fields, 1, args.due.is_some())?,
                fields,
                body_at,
                signature_at: signature_at[0],
            })
        });
        Ok(SendTemplate {
            due: args.due,
            opaque_at: opaque[0],
            offsets: FieldOffsets::find(&frame, messages, args.due.is_some())?,
            body: args.body,
            bodies: bodies.collect(),
            signed: signed.transpose()?,
            frame: frame.to_vec(),
            binary: args.binary,
            messages: messages as u64,
        })
    }

    /// Appends a request to `out`. `number` excludes [`OPAQUE_BASE`]; keys count up from `key`.
    pub(crate) fn write(&self, out: &mut Vec<u8>, number: u32, born_ms: u64, key: u64) {
        let start = out.len();
        out.extend_from_slice(&self.frame);
        let frame = &mut out[start..];
        let opaque = OPAQUE_BASE + (number & ((1 << OPAQUE_BITS) - 1)) as i32;
        if self.binary {
            frame[self.opaque_at..self.opaque_at + 4].copy_from_slice(&opaque.to_be_bytes());
        } else {
            put_decimal(&mut frame[self.opaque_at..self.opaque_at + 10], opaque as u64);
        }
        self.offsets.fill(frame, born_ms, self.due, key);
        for body in &self.bodies {
            self.body.fill(&mut frame[body.clone()]);
        }
        if let Some(signed) = &self.signed {
            let mut fields = signed.fields.clone();
            signed.offsets.fill(&mut fields, born_ms, self.due, key);
            let signature = signed.signer.text(&[&fields, &frame[signed.body_at..]]);
            let at = signed.signature_at;
            frame[at..at + signature.len()].copy_from_slice(signature.as_bytes());
        }
    }
}

fn put_decimal(digits: &mut [u8], mut value: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (value % 10) as u8;
        value /= 10;
    }
}

pub(crate) fn put_hex(digits: &mut [u8], mut value: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789ABCDEF"[(value & 15) as usize];
        value >>= 4;
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use flotilla_api::remoting::frame::decode;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: SendArgs,
    }

    fn written(arguments: &[&str]) -> RemotingCommand {
        let args = Line::parse_from(["bench"].iter().chain(arguments)).args;
        let templates = SendTemplate::for_queues(&args, "T", 3).expect("templates");
        let mut out = Vec::new();
        templates[2].write(&mut out, 77, 1_700_000_000_000, 0xABC);
        decode(&mut BytesMut::from(&out[..])).expect("a frame").expect("whole")
    }

    #[test]
    fn filled_template_decodes_as_send_request() {
        for encoding in [&["--size", "100"][..], &["--size", "100", "--binary"]] {
            let command = written(encoding);
            let header = SendMessageHeader::decode(&command.fields, true).expect("a header");
            assert_eq!((command.opaque, command.body.len()), (OPAQUE_BASE + 77, 100));
            assert_eq!(
                (header.queue, header.born_timestamp, header.is_batch()),
                (2, 1_700_000_000_000, false)
            );
            let key = properties::get(header.properties.expect("properties"), properties::UNIQUE_KEY);
            assert_eq!(key, Some("7F000001000100010000000000000ABC"));
        }
    }

    #[test]
    fn each_request_is_signed_individually() {
        let signer = Signer::new("u", "secret");
        for encoding in [
            &["bench"][..],
            &["bench", "--binary", "--due", "5"],
            &["bench", "--batch", "3"],
        ] {
            let args = Line::parse_from(encoding).args;
            let template = SendTemplate::new(&args, "T", 1, Some(&signer)).expect("a template");
            let mut out = Vec::new();
            template.write(&mut out, 77, 1_700_000_000_000, 0xABC);
            let sent = decode(&mut BytesMut::from(&out[..])).expect("a frame").expect("whole");
            let mut signed = sent.clone();
            signer.sign(&mut signed);
            assert_eq!(sent.fields.get("Signature"), signed.fields.get("Signature"));
        }
    }

    #[test]
    fn every_message_has_a_unique_body() {
        let args = Line::parse_from(["bench", "--size", "400", "--body", "json"]).args;
        let mut ids = std::collections::BTreeSet::new();
        for batch in [1, 3] {
            let template = SendTemplate::new(&SendArgs { batch, ..args.clone() }, "T", 0, None).expect("a template");
            let mut out = Vec::new();
            (0..2).for_each(|_| template.write(&mut out, 0, 1_700_000_000_000, 0));
            let mut out = BytesMut::from(&out[..]);
            while let Some(command) = decode(&mut out).expect("a frame") {
                let mut bodies = vec![command.body];
                if batch > 1 {
                    let records = batch::split(&bodies[0]).expect("a batch");
                    bodies = records.into_iter().map(|record| record.body).collect();
                }
                for body in bodies {
                    let order: serde_json::Value = serde_json::from_slice(&body).expect("an order");
                    ids.insert(order["orderId"].to_string());
                }
            }
        }
        assert_eq!(ids.len(), 8);
    }

    #[test]
    fn batch_records_have_unique_keys() {
        let command = written(&["--batch", "3", "--size", "10", "--keys", "--tags", "A"]);
        let records = batch::split(&command.body).expect("a batch");
        let keys: std::collections::BTreeSet<_> = records
            .iter()
            .flat_map(|record| properties::keys(record.properties()))
            .collect();
        assert_eq!((records.len(), keys.len()), (3, 6));
        assert!(
            records
                .iter()
                .all(|record| properties::get(record.properties(), properties::TAGS) == Some("A"))
        );
    }
}
