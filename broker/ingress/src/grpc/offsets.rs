//! Handles PullMessage, UpdateOffset, GetOffset and QueryOffset, which read by offset as remoting consumers do. No
//! official client calls them yet.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_api::grpc::{
    self, Code, GetOffsetRequest, GetOffsetResponse, MessageQueue, PullMessageRequest, PullMessageResponse,
    QueryOffsetPolicy, QueryOffsetRequest, QueryOffsetResponse, UpdateOffsetRequest, UpdateOffsetResponse,
    pull_message_response::Content,
};
use flotilla_api::limits::PULL_MESSAGES_MAX;
use flotilla_api::message::{records, view};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::offset::{
    OffsetResponse, QueryConsumerOffsetHeader, QueueHeader, SearchOffsetHeader, UpdateConsumerOffsetHeader,
};
use flotilla_api::remoting::headers::pull::{
    PullMessageHeader, PullMessageResponse as PullMessageResponseHeader, SYS_SUBSCRIPTION, SYS_SUSPEND,
};
use flotilla_base::error::Failure;
use flotilla_handlers::router;
use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::Status;

use super::delivery::to_grpc_message;
use super::error::{GrpcError, GrpcStream, ok};
use super::names::{self, millis, time_ms};
use super::settings::POLLING_MS_MAX;
use super::unsent::BudgetCharge;
use super::{CallContext, GrpcServer, filter, namespaces};

/// A queue that a request names.
struct RequestedQueue {
    topic: String,
    number: i32,
}

impl RequestedQueue {
    fn of(queue: Option<MessageQueue>) -> Result<Self, GrpcError> {
        let queue = queue.unwrap_or_default();
        let topic = names::topic(queue.topic)?;
        match queue.id {
            0.. => Ok(Self {
                topic,
                number: queue.id,
            }),
            _ => Err(GrpcError::new(
                Code::BadRequest,
                "the request must name one queue by its id",
            )),
        }
    }
}

async fn dispatch(call: &CallContext, request: RemotingCommand) -> Result<RemotingCommand, GrpcError> {
    let response = router::handle(&call.server.broker, request, call.origin()).await;
    Ok(response.ok_or_else(|| Failure::Unknown("no response".to_owned()))?)
}

fn offset_in(response: &RemotingCommand) -> Result<i64, GrpcError> {
    GrpcError::check_response(response)?;
    Ok(OffsetResponse::decode(&response.fields).map_err(Failure::from)?.offset)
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
    let mut command = RemotingCommand::request(codes::UPDATE_CONSUMER_OFFSET);
    let header = UpdateConsumerOffsetHeader {
        consumer_group: &group,
        topic: &queue.topic,
        queue: queue.number,
        commit_offset: request.offset,
    };
    header.encode(&mut command.fields);
    GrpcError::check_response(&dispatch(&call, command).await?)?;
    Ok(UpdateOffsetResponse { status: Some(ok()) })
}

/// Handles GetOffset: returns a consumer group's offset.
pub(super) async fn get(call: CallContext, request: GetOffsetRequest) -> Result<GetOffsetResponse, GrpcError> {
    let queue = RequestedQueue::of(request.message_queue)?;
    let group = names::group(request.group)?;
    let mut command = RemotingCommand::request(codes::QUERY_CONSUMER_OFFSET);
    let header = QueryConsumerOffsetHeader {
        consumer_group: &group,
        topic: &queue.topic,
        queue: queue.number,
        set_zero_if_not_found: Some(false),
    };
    header.encode(&mut command.fields);
    let response = dispatch(&call, command).await?;
    if response.code == response::QUERY_NOT_FOUND {
        let text = format!("the consumer group {group} has no offset in this queue");
        return Err(GrpcError::new(Code::OffsetNotFound, text));
    }
    Ok(GetOffsetResponse {
        status: Some(ok()),
        offset: offset_in(&response)?,
    })
}

/// Handles QueryOffset: returns a queue's first offset, its end, or its offset at a time.
pub(super) async fn query(call: CallContext, request: QueryOffsetRequest) -> Result<QueryOffsetResponse, GrpcError> {
    let policy = request.query_offset_policy();
    let queue = RequestedQueue::of(request.message_queue)?;
    let code = match policy {
        QueryOffsetPolicy::Beginning => codes::GET_MIN_OFFSET,
        QueryOffsetPolicy::End => codes::GET_MAX_OFFSET,
        QueryOffsetPolicy::Timestamp => codes::SEARCH_OFFSET_BY_TIMESTAMP,
    };
    let mut command = RemotingCommand::request(code);
    match (policy, request.timestamp) {
        (QueryOffsetPolicy::Timestamp, None) => {
            return Err(GrpcError::new(Code::BadRequest, "the timestamp is missing"));
        }
        (QueryOffsetPolicy::Timestamp, Some(timestamp)) => SearchOffsetHeader {
            topic: &queue.topic,
            queue: queue.number,
            timestamp: time_ms(timestamp),
            boundary: None,
        }
        .encode(&mut command.fields),
        _ => QueueHeader {
            topic: &queue.topic,
            queue: queue.number,
            committed: None,
        }
        .encode(&mut command.fields),
    }
    Ok(QueryOffsetResponse {
        status: Some(ok()),
        offset: offset_in(&dispatch(&call, command).await?)?,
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
    let waits = waits.min(i64::try_from(POLLING_MS_MAX).unwrap_or(i64::MAX));
    let mut command = RemotingCommand::request(codes::PULL_MESSAGE);
    let header = PullMessageHeader {
        consumer_group: &group,
        topic: &queue.topic,
        queue: queue.number,
        queue_offset: request.offset,
        max_messages: request.batch_size.clamp(1, PULL_MESSAGES_MAX as i32),
        sys_flag: if waits > 0 {
            SYS_SUBSCRIPTION | SYS_SUSPEND
        } else {
            SYS_SUBSCRIPTION
        },
        commit_offset: 0,
        suspend_timeout_millis: waits,
        subscription: Some(expression),
        subscription_version: 0,
        expression_type,
        max_message_bytes: None,
        request_source: None,
    };
    header.encode(&mut command.fields);
    let response = dispatch(&call, command).await?;
    let status = match response.code {
        response::SUCCESS => ok(),
        response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY => {
            GrpcError::new(Code::MessageNotFound, "no new message").status(&call.caller)
        }
        response::PULL_OFFSET_MOVED => {
            GrpcError::new(Code::IllegalOffset, "the queue has no message at this offset").status(&call.caller)
        }
        code => return Err(Failure::with_code(code, response.remark.unwrap_or_default()).into()),
    };
    let header = PullMessageResponseHeader::decode(&response.fields).map_err(Failure::from)?;
    let found = (response.code == response::SUCCESS).then(|| split_records(&call, &response.body, namespace));
    Ok(PullStream {
        status: Some(status),
        next: Some(header.next_begin_offset),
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
