//! A minimal send-only HTTP/2 client. A library client would use more CPU time than the server under test.
//!
//! Response headers are not parsed: the status of a send is in the response message.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;

use anyhow::{Context, bail};
use flotilla_api::grpc::{Code, HEAD_BYTES, SERVICE};
use prost::Message;

use super::request::RequestTemplate;
use crate::caller::metadata;
use crate::closed_loop::{ClientProtocol, Completion};
use crate::credentials::signer;
use crate::measure::DISCONNECTED;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
/// Protocol defaults, in effect until the server's settings override them.
const FRAME_BYTES_MAX: usize = 16 * 1024;
const DEFAULT_WINDOW: i64 = 65_535;
/// Flow-control window for responses.
const RECEIVE_WINDOW: u32 = 1 << 30;
const STREAM_MAX: u32 = (1 << 31) - 1;
/// The first index after HPACK's static table.
const FIRST_DYNAMIC_INDEX: u8 = 62;

mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
}

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const MAX_CONCURRENT_STREAMS: u16 = 3;
const INITIAL_WINDOW_SIZE: u16 = 4;

/// The prefix common to all responses.
#[derive(Message)]
struct ResponsePrefix {
    #[prost(message, optional, tag = "1")]
    status: Option<ResponseStatus>,
}

#[derive(Message)]
struct ResponseStatus {
    #[prost(int32, tag = "1")]
    code: i32,
}

pub(super) struct Http2Client {
    request: RequestTemplate,
    /// The literal headers, until they have been sent once. Later requests send their HPACK indexes.
    headers: Option<Vec<u8>>,
    indexes: Vec<u8>,
    next_stream: u32,
    /// Maximum number of concurrent streams. Zero before the server's SETTINGS and after GOAWAY.
    streams_max: usize,
    streams: HashMap<u32, Http2Stream>,
    /// Streams blocked by flow control, oldest first.
    blocked: VecDeque<u32>,
    window: i64,
    stream_window: i64,
    /// Response bytes received since the last WINDOW_UPDATE.
    received_bytes: u32,
    scratch: Vec<u8>,
}

struct Http2Stream {
    slot: u32,
    window: i64,
    unsent: VecDeque<u8>,
    response: Vec<u8>,
}

/// The header of an HTTP/2 frame, without its length.
struct FrameHeader {
    kind: u8,
    flags: u8,
    /// The stream id, or 0 for the connection.
    id: u32,
}

impl Http2Client {
    pub(super) fn new(request: RequestTemplate, number: usize, address: SocketAddr) -> Self {
        let client_id = format!("bench-{}-{number}", std::process::id());
        let target = [
            (":authority", address.to_string()),
            (":path", format!("{SERVICE}SendMessage")),
        ];
        let fields = [&target[..], &metadata(&client_id, signer())].concat();
        // POST and http, from the static table.
        let (mut headers, mut indexes) = (vec![0x83, 0x86], vec![0x83, 0x86]);
        for ((name, value), newer) in fields.iter().zip((0..fields.len() as u8).rev()) {
            // A literal with incremental indexing.
            headers.push(0x40);
            put_text(&mut headers, name);
            put_text(&mut headers, value);
            indexes.push(0x80 | (FIRST_DYNAMIC_INDEX + newer));
        }
        Self {
            request,
            headers: Some(headers),
            indexes,
            next_stream: 1,
            streams_max: 0,
            streams: HashMap::new(),
            blocked: VecDeque::new(),
            window: DEFAULT_WINDOW,
            stream_window: DEFAULT_WINDOW,
            received_bytes: 0,
            scratch: Vec::new(),
        }
    }

    fn handle_settings(&mut self, payload: &[u8], out: &mut Vec<u8>) {
        if self.next_stream == 1 {
            self.streams_max = usize::MAX;
        }
        for &[high, low, ref value @ ..] in payload.as_chunks::<6>().0 {
            let value = u32::from_be_bytes(*value);
            match u16::from_be_bytes([high, low]) {
                MAX_CONCURRENT_STREAMS => self.streams_max = value as usize,
                INITIAL_WINDOW_SIZE => {
                    let more = i64::from(value) - self.stream_window;
                    self.streams.values_mut().for_each(|stream| stream.window += more);
                    self.stream_window += more;
                }
                _ => {}
            }
        }
        put_frame(out, kind::SETTINGS, ACK, 0, &[]);
    }

    fn send_blocked(&mut self, out: &mut Vec<u8>) {
        self.blocked.retain(|id| {
            self.streams.get_mut(id).is_some_and(|stream| {
                let unsent = stream.unsent.make_contiguous();
                let sent = put_data(out, *id, unsent, [&mut self.window, &mut stream.window]);
                stream.unsent.drain(..sent);
                !stream.unsent.is_empty()
            })
        });
    }

    fn handle_frame(
        &mut self,
        FrameHeader { kind, flags, id }: FrameHeader,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        match kind {
            kind::DATA if flags & PADDED != 0 => bail!("padded DATA frames are not supported"),
            kind::DATA => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.response.extend_from_slice(payload);
                }
                self.received_bytes += payload.len() as u32;
                if self.received_bytes > RECEIVE_WINDOW / 2 {
                    let taken = std::mem::take(&mut self.received_bytes);
                    put_frame(out, kind::WINDOW_UPDATE, 0, 0, &taken.to_be_bytes());
                }
            }
            kind::SETTINGS if flags & ACK == 0 => self.handle_settings(payload, out),
            kind::PING if flags & ACK == 0 => put_frame(out, kind::PING, ACK, 0, payload),
            kind::GOAWAY => self.streams_max = 0,
            kind::WINDOW_UPDATE => {
                let more = payload.first_chunk().context("truncated WINDOW_UPDATE frame")?;
                let more = i64::from(u32::from_be_bytes(*more) & STREAM_MAX);
                match self.streams.get_mut(&id) {
                    Some(stream) => stream.window += more,
                    None if id == 0 => self.window += more,
                    None => {}
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl ClientProtocol for Http2Client {
    fn write_preface(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(PREFACE);
        let window = [&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &RECEIVE_WINDOW.to_be_bytes()].concat();
        put_frame(out, kind::SETTINGS, 0, 0, &window);
        put_frame(out, kind::WINDOW_UPDATE, 0, 0, &RECEIVE_WINDOW.to_be_bytes());
    }

    fn has_capacity(&self) -> bool {
        self.streams.len() < self.streams_max
    }

    fn send(&mut self, out: &mut Vec<u8>, slot: u32, born_ms: u64, key: u64) -> anyhow::Result<()> {
        let id = self.next_stream;
        anyhow::ensure!(id <= STREAM_MAX, "connection ran out of stream ids");
        self.next_stream += 2;
        let first = self.headers.take();
        put_frame(
            out,
            kind::HEADERS,
            END_HEADERS,
            id,
            first.as_ref().unwrap_or(&self.indexes),
        );
        self.scratch.clear();
        self.request.write(&mut self.scratch, born_ms, key)?;
        let mut window = self.stream_window;
        // Older requests go first: the server may wait for a complete request before it extends the window.
        let sent = match self.blocked.is_empty() {
            true => put_data(out, id, &self.scratch, [&mut self.window, &mut window]),
            false => 0,
        };
        if sent < self.scratch.len() {
            self.blocked.push_back(id);
        }
        let stream = Http2Stream {
            slot,
            window,
            unsent: self.scratch[sent..].to_vec().into(),
            response: Vec::new(),
        };
        self.streams.insert(id, stream);
        Ok(())
    }

    fn receive(&mut self, input: &[u8], out: &mut Vec<u8>, responses: &mut Vec<Completion>) -> anyhow::Result<usize> {
        let mut rest = input;
        while let Some((&[a, b, c, kind, flags, ref id @ ..], behind)) = rest.split_first_chunk::<FRAME_HEAD_BYTES>()
            && let Some((payload, behind)) = behind.split_at_checked(u32::from_be_bytes([0, a, b, c]) as usize)
        {
            rest = behind;
            let id = u32::from_be_bytes(*id) & STREAM_MAX;
            self.handle_frame(FrameHeader { kind, flags, id }, payload, out)?;
            let ends = matches!(kind, kind::DATA | kind::HEADERS) && flags & END_STREAM != 0;
            if (ends || kind == kind::RST_STREAM)
                && let Some(stream) = self.streams.remove(&id)
            {
                let failure = error_code(&stream.response);
                let slot = stream.slot;
                responses.push(Completion { slot, failure });
            }
        }
        self.send_blocked(out);
        Ok(input.len() - rest.len())
    }
}

/// Returns the status code of a response, or `None` on success.
fn error_code(response: &[u8]) -> Option<i32> {
    let response = response
        .get(HEAD_BYTES..)
        .and_then(|bytes| ResponsePrefix::decode(bytes).ok());
    let code = response.and_then(|response| response.status).map(|status| status.code);
    Some(code.unwrap_or(DISCONNECTED)).filter(|code| *code != i32::from(Code::Ok))
}

/// Appends as much of a request's remaining bytes as both windows allow. Returns the number of bytes appended.
fn put_data(out: &mut Vec<u8>, id: u32, bytes: &[u8], windows: [&mut i64; 2]) -> usize {
    let allowed = (*windows[0]).min(*windows[1]).clamp(0, bytes.len() as i64);
    windows.into_iter().for_each(|window| *window -= allowed);
    let mut left = bytes.len();
    for frame in bytes[..allowed as usize].chunks(FRAME_BYTES_MAX) {
        left -= frame.len();
        put_frame(out, kind::DATA, if left == 0 { END_STREAM } else { 0 }, id, frame);
    }
    allowed as usize
}

fn put_frame(out: &mut Vec<u8>, kind: u8, flags: u8, id: u32, payload: &[u8]) {
    out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&id.to_be_bytes());
    out.extend_from_slice(payload);
}

/// Appends an HPACK string literal without Huffman coding.
fn put_text(out: &mut Vec<u8>, text: &str) {
    match text.len().checked_sub(0x7f) {
        None => out.push(text.len() as u8),
        Some(rest) => {
            out.push(0x7f);
            prost::encoding::encode_varint(rest as u64, out);
        }
    }
    out.extend_from_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::{Bytes, BytesMut};
    use clap::Parser;
    use flotilla_api::grpc::{self, SendMessageRequest, SendMessageResponse};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::SendArgs;
    use crate::caller::read_message;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: SendArgs,
    }

    /// Serves one connection with a library's HTTP/2, and refuses every second request. Returns the ids of all messages.
    async fn serve(listener: TcpListener, body_bytes: usize) -> Vec<String> {
        let (socket, _) = listener.accept().await.unwrap();
        let mut connection = h2::server::Builder::new();
        let connection = connection.max_concurrent_streams(3).handshake::<_, Bytes>(socket);
        let mut connection = connection.await.unwrap();
        let mut calls = tokio::task::JoinSet::new();
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            assert!(request.uri().path().ends_with("/SendMessage"));
            assert_eq!(request.headers()["x-mq-language"], "RUST");
            let code = [Code::Ok, Code::TooManyRequests][calls.len() % 2].into();
            calls.spawn(async move {
                let (mut body, mut rest) = (request.into_body(), BytesMut::new());
                let request: SendMessageRequest = read_message(&mut body, &mut rest).await.ok()??;
                let response = SendMessageResponse {
                    status: Some(grpc::Status {
                        code,
                        message: "text".to_owned(),
                    }),
                    entries: Vec::new(),
                };
                let mut stream = respond.send_response(http::Response::new(()), false).ok()?;
                stream.send_data(flotilla_api::grpc::framed(&response), true).ok()?;
                Some(request.messages)
            });
        }
        let messages = calls.join_all().await.into_iter().flatten().flatten();
        let mut bodies = BTreeSet::new();
        let ids = messages.map(|message| {
            let system = message.system_properties.unwrap();
            assert_eq!(message.body.len(), body_bytes);
            assert!(bodies.insert(message.body), "a body was repeated");
            assert!(system.message_id.ends_with(&system.keys[0]));
            system.message_id
        });
        ids.collect()
    }

    /// Requests of two messages each, longer than the server's flow-control windows.
    fn long_requests() -> SendArgs {
        let line =
            "bench --grpc --connections 1 --window 8 --size 50000 --batch 2 --keys --quiet --warmup 0 --duration 1";
        Line::parse_from(line.split(' ')).args
    }

    /// Sends `requests` over one connection and waits for all responses.
    async fn exchange(address: SocketAddr, requests: u32) -> Vec<Completion> {
        let mut wire = Http2Client::new(RequestTemplate::new(&long_requests()).unwrap(), 0, address);
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let (mut output, mut input, mut responses) = (Vec::new(), Vec::new(), Vec::new());
        let mut slots = 0..requests;
        wire.write_preface(&mut output);
        while responses.len() < requests as usize {
            while wire.has_capacity()
                && let Some(slot) = slots.next()
            {
                wire.send(&mut output, slot, 0, 2 * u64::from(slot)).unwrap();
            }
            socket.write_all(&std::mem::take(&mut output)).await.unwrap();
            assert_ne!(socket.read_buf(&mut input).await.unwrap(), 0, "the server closed");
            let consumed = wire.receive(&input, &mut output, &mut responses).unwrap();
            input.drain(..consumed);
        }
        responses
    }

    #[tokio::test]
    async fn server_accepts_requests_larger_than_flow_control_window() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (responses, ids) = tokio::join!(exchange(address, 40), serve(listener, 50_000));
        let failures: Vec<i32> = responses.iter().filter_map(|response| response.failure).collect();
        assert_eq!(failures, [i32::from(Code::TooManyRequests); 20]);
        assert_eq!((ids.len(), ids.iter().collect::<BTreeSet<_>>().len()), (80, 80));
    }

    #[tokio::test]
    #[ignore = "a time bound: make soak"]
    async fn a_run_of_one_second_counts_responses_and_rejections_in_real_time() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let args = long_requests();
        let request = RequestTemplate::new(&args).unwrap();
        let wire = |number, address| Http2Client::new(request.clone(), number, address);
        let addresses = [address];
        let (report, ids) = tokio::join!(
            crate::closed_loop::drive(&args, &addresses, wire),
            serve(listener, 50_000)
        );
        let report = report.unwrap();
        assert!(report.messages > 0 && report.messages <= ids.len() as u64 / 2 + 2);
        assert_eq!(report.errors.len(), 1, "{:?}", report.errors);
        assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len());
    }
}
