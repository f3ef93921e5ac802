//! Handles PullMessage, UpdateOffset, GetOffset and QueryOffset, which read by offset as remoting consumers do. No
//! official client calls them yet.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::grpc::pull_message_response::Content;
use flotilla_api::grpc::{
    self, Code, GetOffsetRequest, GetOffsetResponse, MessageQueue, PullMessageRequest, PullMessageResponse,
    QueryOffsetPolicy, QueryOffsetRequest, QueryOffsetResponse, UpdateOffsetRequest, UpdateOffsetResponse,
};
use flotilla_api::message::{records, view};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_errors::Failure;
use flotilla_leader_requests::remoting::offsets::bound_code;
use flotilla_leader_requests::requests::offsets::{BoundQuery, OffsetCommit, OffsetKey, OffsetQuery, QueueBound};
use flotilla_leader_requests::requests::pull::{MessageSelector, PullRequest};
use flotilla_leader_requests::requests::pull_result::PullResponse;
use flotilla_request_handlers::request_metrics::{counted, counted_as};
use flotilla_request_handlers::{consumer_offset, offset, offset_commit, pull};
use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::Status;

use super::delivery::to_grpc_message;
use super::error::{GrpcError, GrpcStream, ok};
use super::names::{millis, time_ms};
use super::settings::POLLING_MS_MAX;
use super::unsent::BudgetCharge;
use super::{CallContext, GrpcServer, filter, names, namespaces};

/// A queue that a request names.
struct RequestedQueue {
    topic: String,
    number: u32,
}

impl RequestedQueue {
    fn of(queue: Option<MessageQueue>) -> Result<Self, GrpcError> {
        let queue = queue.unwrap_or_default();
        let topic = names::topic(queue.topic)?;
        match queue.id {
            0.. => Ok(Self {
                topic,
                number: queue.id.unsigned_abs(),
            }),
            _ => Err(GrpcError::new(
                Code::BadRequest,
                "the request must name one queue by its id",
            )),
        }
    }
}

fn check_offset(offset: i64) -> Result<(), GrpcError> {
    match offset {
        0.. => Ok(()),
        _ => Err(GrpcError::new(Code::IllegalOffset, "the offset must not be negative")),
    }
}

/// Handles UpdateOffset.
pub(super) async fn update(call: CallContext, request: UpdateOffsetRequest) -> Result<UpdateOffsetResponse, GrpcError> {
    let queue = RequestedQueue::of(request.message_queue)?;
    let group = names::group(request.group)?;
    check_offset(request.offset)?;
    let commit = OffsetCommit::new(OffsetKey::new(&group, &queue.topic, queue.number), request.offset);
    let (broker, origin) = (&call.server.broker, call.origin());
    counted(
        broker,
        codes::UPDATE_CONSUMER_OFFSET,
        offset_commit::commit(broker, &commit, &origin),
    )
    .await?;
    Ok(UpdateOffsetResponse { status: Some(ok()) })
}

/// Handles GetOffset: returns a consumer group's offset.
pub(super) async fn get(call: CallContext, request: GetOffsetRequest) -> Result<GetOffsetResponse, GrpcError> {
    let queue = RequestedQueue::of(request.message_queue)?;
    let group = names::group(request.group)?;
    let query = OffsetQuery::stored(OffsetKey::new(&group, &queue.topic, queue.number));
    let (broker, origin) = (&call.server.broker, call.origin());
    let code = |stored: &Option<i64>| stored.map_or(response::QUERY_NOT_FOUND, |_| response::SUCCESS);
    let stored = counted_as(
        broker,
        codes::QUERY_CONSUMER_OFFSET,
        consumer_offset::query(broker, query, &origin),
        code,
    )
    .await?;
    let text = || format!("the consumer group {group} has no offset in this queue");
    Ok(GetOffsetResponse {
        status: Some(ok()),
        offset: stored.ok_or_else(|| GrpcError::new(Code::OffsetNotFound, text()))?,
    })
}

/// Handles QueryOffset: returns a queue's first offset, its end, or its offset at a time.
pub(super) async fn query(call: CallContext, request: QueryOffsetRequest) -> Result<QueryOffsetResponse, GrpcError> {
    let policy = request.query_offset_policy();
    let queue = RequestedQueue::of(request.message_queue)?;
    let bound = match (policy, request.timestamp) {
        (QueryOffsetPolicy::Beginning, _) => QueueBound::First,
        (QueryOffsetPolicy::End, _) => QueueBound::End,
        (QueryOffsetPolicy::Timestamp, Some(timestamp)) => QueueBound::FirstSince(time_ms(timestamp)),
        (QueryOffsetPolicy::Timestamp, None) => {
            return Err(GrpcError::new(Code::BadRequest, "the timestamp is missing"));
        }
    };
    let (broker, query) = (&call.server.broker, BoundQuery::new(&queue.topic, queue.number, bound));
    Ok(QueryOffsetResponse {
        status: Some(ok()),
        offset: counted(broker, bound_code(bound), offset::find(broker, query))
            .await?
            .value,
    })
}

/// The response to PullMessage: the status, the messages, and the next offset.
pub(super) struct PullStream {
    status: Option<grpc::Status>,
    /// The next offset to pull from. `None` once it is sent.
    next: Option<i64>,
    found: Option<PulledRecords>,
}

/// Messages that were read for a client.
struct PulledRecords {
    server: Arc<GrpcServer>,
    records: VecDeque<Bytes>,
    /// Removed from the topics of the messages.
    namespace: String,
    _charge: BudgetCharge,
}

impl GrpcStream for PullStream {
    type Response = PullMessageResponse;

    fn refused(_: &Arc<GrpcServer>, status: grpc::Status) -> Self {
        Self {
            status: Some(status),
            next: None,
            found: None,
        }
    }

    fn code(&self) -> i32 {
        self.status.as_ref().map_or(0, |status| status.code)
    }

    fn stream(self) -> BoxStream<'static, Result<PullMessageResponse, Status>> {
        let next = |mut pulled: Self| async move {
            let content = Some(pulled.next().await?);
            Some((Ok(PullMessageResponse { content }), pulled))
        };
        stream::unfold(self, next).boxed()
    }
}

impl PullStream {
    async fn next(&mut self) -> Option<Content> {
        if let Some(status) = self.status.take() {
            return Some(Content::Status(status));
        }
        if let Some(found) = &mut self.found
            && let Some(record) = found.records.pop_front()
        {
            if let Ok(mut message) = to_grpc_message(&found.server, &record).await {
                namespaces::restore_message(&found.namespace, &mut message);
                return Some(Content::Message(message));
            }
            // No capacity to decompress it now, so the client resumes at this message.
            self.next = view(&record).ok().map(|stored| stored.queue_offset);
        }
        self.found = None;
        self.next.take().map(Content::NextOffset)
    }
}

/// Handles PullMessage.
pub(super) async fn pull(call: CallContext, request: PullMessageRequest) -> Result<PullStream, GrpcError> {
    let namespace = namespaces::added_to_queue(request.message_queue.as_ref());
    let queue = RequestedQueue::of(request.message_queue)?;
    let group = names::group(request.group)?;
    check_offset(request.offset)?;
    let (expression_type, expression) = filter::expression(request.filter_expression.as_ref());
    let waits = request.long_polling_timeout.and_then(millis).unwrap_or(0);
    let (broker, origin) = (&call.server.broker, call.origin());
    let messages_max = usize::try_from(request.batch_size).unwrap_or_default();
    let mut wanted = PullRequest::new(&group, &queue.topic, queue.number, request.offset, messages_max);
    wanted.suspend = PullRequest::suspend_for(waits.min(i64::try_from(POLLING_MS_MAX).unwrap_or(i64::MAX)));
    wanted.selector = MessageSelector::filter(&broker.clients.filters, expression_type, expression)?;
    let code = |pulled: &PullResponse| pulled.result.status.code(request.offset);
    let pulled = counted_as(
        broker,
        codes::PULL_MESSAGE,
        pull::pull(broker, &mut wanted, &origin),
        code,
    )
    .await?;
    let status = match code(&pulled) {
        response::SUCCESS => ok(),
        response::PULL_OFFSET_MOVED => {
            GrpcError::new(Code::IllegalOffset, "the queue has no message at this offset").status(&call.caller)
        }
        _ => GrpcError::new(Code::MessageNotFound, "no new message").status(&call.caller),
    };
    let found = (!pulled.body.is_empty()).then(|| split_records(&call, &pulled.body, namespace));
    Ok(PullStream {
        status: Some(status),
        next: Some(pulled.result.next_offset),
        found: found.transpose()?,
    })
}

fn split_records(call: &CallContext, body: &Bytes, namespace: String) -> Result<PulledRecords, GrpcError> {
    let mut start = 0;
    let records = records(body).map(|record| {
        let size = record.map_err(|error| Failure::corrupt(&error))?.size;
        start += size;
        Ok::<_, GrpcError>(body.slice(start - size..start))
    });
    Ok(PulledRecords {
        server: call.server.clone(),
        records: records.collect::<Result<_, _>>()?,
        namespace,
        _charge: call.active.charge(body.len()),
    })
}
