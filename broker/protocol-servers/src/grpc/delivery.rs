//! Streams received messages to a client, one at a time.
//!
//! Clients require the status first, then the messages, then the delivery time. Messages that a client does not take,
//! because it disconnected or was cut off, are redelivered soon.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::grpc::{self, Code, Message, ReceiveMessageResponse, receive_message_response::Content};
use flotilla_api::message::{SYS_COMPRESSED, view};
use flotilla_raft_store::blocking;
use flotilla_request_handlers::pop::PoppedMessage;
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::Status;

use super::acknowledge::{self, Attempt};
use super::error::{GrpcStream, ok};
use super::message::{self, Receipt};
use super::unacked::{HELD_MS_MAX, Holder};
use super::unsent::{ActiveCall, BudgetCharge};
use super::{GrpcServer, names, namespaces};

/// Redelivery delay for messages that a client did not take.
const UNTAKEN_MS: i64 = 1_000;
/// The default limit of gRPC libraries on a received message, less 64 KiB for its properties.
const USUAL_INBOUND_LIMIT: usize = (4 << 20) - (64 << 10);
/// HTTP/2's default flow control window. A shorter response is sent whether or not the client reads it.
const INITIAL_WINDOW_BYTES: usize = 65_535;
/// Maximum concurrent decompressions. Each may grow far beyond the bytes that were charged to the budget.
pub(super) const DECOMPRESSIONS_MAX: usize = 2;
/// How many times to wait for capacity. After that, the delivery ends and the message is redelivered.
const CAPACITY_ATTEMPTS: usize = 10;

/// The response stream of one ReceiveMessage call.
pub(super) struct Delivery {
    server: Arc<GrpcServer>,
    broker_name: String,
    /// Removed from the topics of the messages.
    namespace: String,
    messages: VecDeque<PoppedMessage>,
    /// Charges the messages to the response budget.
    charge: Option<BudgetCharge>,
    /// The client on whose behalf their invisible time is renewed.
    holder: Option<Holder>,
    /// The messages written so far, kept until the response is complete.
    written: Vec<PoppedMessage>,
    /// The size of their bodies, which may have been decompressed.
    written_bytes: usize,
    /// The index of the first message that may end every response: it is malformed, or a client or proxy may reject its size.
    /// It is charged, or it would never reach the dead-letter queue.
    stuck: Option<usize>,
    stage: Stage,
}

enum Stage {
    Status(grpc::Status),
    Messages,
    End,
}

impl Delivery {
    /// Creates a delivery. With `holder`, the messages stay invisible to other consumers while that client is alive.
    pub(super) fn new(
        server: Arc<GrpcServer>,
        call: &Arc<ActiveCall>,
        messages: Vec<PoppedMessage>,
        holder: Option<Holder>,
        namespace: String,
    ) -> Self {
        let bytes = messages.iter().map(|received| received.record.len()).sum();
        Self {
            broker_name: server.broker.queue_name(),
            namespace,
            server,
            messages: messages.into(),
            charge: Some(call.charge(bytes)),
            holder,
            written: Vec::new(),
            written_bytes: 0,
            stuck: None,
            stage: Stage::Status(ok()),
        }
    }

    async fn next(&mut self) -> Option<Content> {
        match std::mem::replace(&mut self.stage, Stage::Messages) {
            Stage::Status(status) => Some(Content::Status(status)),
            Stage::Messages => Some(match self.next_message().await {
                Some(message) => Content::Message(message),
                None => {
                    self.stage = Stage::End;
                    self.charge = None;
                    Content::DeliveryTimestamp(names::timestamp(self.server.broker.clock.now_ms()))
                }
            }),
            Stage::End => {
                self.stage = Stage::End;
                // HTTP/2 polls one chunk ahead of flow control. This pause flushes the last chunk, so the next poll waits until
                // the client has made room for it.
                if self.written_bytes > INITIAL_WINDOW_BYTES {
                    tokio::task::yield_now().await;
                }
                self.stuck = self.stuck.and_then(|index| index.checked_sub(self.written.len()));
                self.written = Vec::new();
                None
            }
        }
    }

    async fn next_message(&mut self) -> Option<Message> {
        // Leave it in the queue until it can be written, because the client may disconnect meanwhile.
        let message = to_grpc_message(&self.server, &self.messages.front()?.record).await;
        let is_stuck = match &message {
            Ok(message) => message.body.len() >= USUAL_INBOUND_LIMIT,
            Err(reason) => matches!(reason, Unconverted::Malformed),
        };
        self.stuck = self.stuck.or(is_stuck.then_some(self.written.len()));
        let mut message = message.ok()?;
        let received = self.messages.pop_front()?;
        let valid_ms = match self.holder {
            Some(_) => HELD_MS_MAX,
            None => received.invisible_ms,
        };
        let receipt = Receipt {
            handle: received.handle(&self.broker_name, valid_ms),
            invisible_ms: received.invisible_ms.unsigned_abs(),
        };
        receipt.attach_to(&mut message);
        namespaces::restore_message(&self.namespace, &mut message);
        if let Some(holder) = &self.holder {
            self.server.unacked.hold(holder, &received);
        }
        self.written_bytes += message.body.len();
        self.written.push(PoppedMessage {
            // Its location is enough.
            record: Bytes::new(),
            ..received
        });
        Some(message)
    }
}

impl GrpcStream for Delivery {
    type Response = ReceiveMessageResponse;

    fn refused(server: &Arc<GrpcServer>, status: grpc::Status) -> Self {
        Self {
            server: server.clone(),
            broker_name: String::new(),
            namespace: String::new(),
            messages: VecDeque::new(),
            charge: None,
            holder: None,
            written: Vec::new(),
            written_bytes: 0,
            stuck: None,
            stage: Stage::Status(status),
        }
    }

    fn code(&self) -> i32 {
        match &self.stage {
            Stage::Status(status) => status.code,
            Stage::Messages | Stage::End => Code::Ok.into(),
        }
    }

    fn stream(self) -> BoxStream<'static, Result<ReceiveMessageResponse, Status>> {
        let next = |mut delivery: Self| async move {
            let content = Some(delivery.next().await?);
            Some((Ok(ReceiveMessageResponse { content }), delivery))
        };
        stream::unfold(self, next).boxed()
    }
}

/// Why a stored message cannot be given to a client.
pub(super) enum Unconverted {
    Malformed,
    /// There is no capacity to decompress it now.
    NoCapacity,
}

/// Converts a stored message for clients.
pub(super) async fn to_grpc_message(server: &GrpcServer, record: &Bytes) -> Result<Message, Unconverted> {
    let convert = |record: &Bytes| message::from_record(record).map_err(|_| Unconverted::Malformed);
    if view(record).map_err(|_| Unconverted::Malformed)?.sys_flag & SYS_COMPRESSED == 0 {
        return convert(record);
    }
    for _ in 0..CAPACITY_ATTEMPTS {
        let _turn = server.decompression_slots.acquire().await;
        if let Ok(_room) = server.broker.clients.response_budget.begin_read(None, || false).await {
            let record = record.clone();
            let converted = blocking::spawn(move || convert(&record)).await;
            return converted.unwrap_or(Err(Unconverted::Malformed));
        }
    }
    Err(Unconverted::NoCapacity)
}

impl Drop for Delivery {
    fn drop(&mut self) {
        // A client that disconnects before its response is complete processes none of it.
        let mut untaken = std::mem::take(&mut self.written);
        for received in &untaken {
            self.server.unacked.forget(&received.ack);
        }
        let stuck = self.stuck;
        untaken.extend(std::mem::take(&mut self.messages));
        // Without a runtime the process is going down.
        if let (false, Ok(runtime)) = (untaken.is_empty(), tokio::runtime::Handle::try_current()) {
            let server = self.server.clone();
            let redeliver = move |(index, received)| {
                let attempt = if Some(index) == stuck {
                    Attempt::Charged
                } else {
                    Attempt::Free
                };
                acknowledge::schedule_redelivery(server.clone(), received, UNTAKEN_MS, attempt)
            };
            runtime.spawn(join_all(untaken.into_iter().enumerate().map(redeliver)));
        }
    }
}
