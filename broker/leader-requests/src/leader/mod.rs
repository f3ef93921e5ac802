//! Serves requests at the leader of a Raft group, with one module per request family. Requests from this node and from
//! other nodes arrive through [`crate::forward`], or as [typed calls](flotilla_cluster_view::leader_call).
//!
//! Responses come from the applied state after a ReadIndex, or from the reply to a proposed command. Committed messages
//! never change, so any replica serves them to its own node's clients.

pub mod consumer_offset;
pub mod cutover;
pub mod end_transaction;
pub mod heartbeat;
pub mod latest_value;
pub mod light;
pub mod light_scope;
pub mod lock;
pub mod members;
pub mod message;
pub mod not_applicable;
pub mod offset;
pub mod pop;
pub mod progress;
pub mod pull;
pub mod pull_route;
mod pull_scan;
mod queue_view;
pub mod recall;
pub mod relay;
pub mod reset_offset;
pub mod send;
pub mod send_check;
pub mod send_frames;
pub mod send_kind;
pub mod send_properties;
pub mod stale_position;
mod tag_query;
pub mod topic_stats;
pub mod undecided;
pub mod waiting_message;

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::remoting::bodies;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pop::NotificationResponse;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::{Failure, catch_panic};
use flotilla_replica::Replica;
use flotilla_state::PopAck;
use futures_util::future::BoxFuture;
use serde::Serialize;

use crate::forward::LeaderRequest;
use crate::remoting;
use crate::requests::ack::{AckBatch, InvisibleChange};
use crate::requests::admin::{GroupCall, KeyQuery, RelayRequest, ResetCall, SourceCopy};
use crate::requests::light::LightRequest;
use crate::requests::membership::{Heartbeat, Unregister};
use crate::requests::offsets::{BoundQuery, OffsetCommit, OffsetQuery};
use crate::requests::pop::{Notification, PopRequest};
use crate::requests::pull::PullRequest;
use crate::requests::send::SendRequest;
use crate::requests::stored_message::{EndTransaction, Recall, ViewMessage};

/// Implements [`LeaderRequest`] with two expressions: the topic of the request, if it names one, and the future that serves it.
macro_rules! leader_requests {
    ($(|$broker:ident, $replica:ident, $origin:pat_param, $request:ident: $kind:ty| $topic:expr => $served:expr;)*) => {$(
        impl LeaderRequest for $kind {
            fn serve<'a>(
                &'a self,
                $broker: &'a Arc<Broker>,
                $replica: &'a Arc<Replica>,
                $origin: &'a Origin,
            ) -> BoxFuture<'a, Result<Self::Response, Failure>> {
                let $request = self;
                Box::pin(async move {
                    let topic: Option<&str> = $topic;
                    let topic = topic.and_then(|name| $broker.directory.topic(name));
                    offset::check_not_replaced($replica, topic.as_deref())?;
                    $served.await
                })
            }
        }
    )*};
}

leader_requests! {
    // The topic of a send is checked with its other properties.
    |broker, replica, origin, send: SendRequest<'_>| None => send::send(broker, replica, send, origin);
    |broker, replica, _, pull: PullRequest| Some(&pull.topic) => pull::linearizable(broker, replica, pull);
    |broker, replica, _, pop: PopRequest| Some(&pop.topic) => pop::deliver::pop(broker, replica, pop);
    |broker, replica, _, probe: Notification<'_>| Some(&probe.pop.topic) =>
        ready(Ok(pop::notification::is_ready(replica, probe.pop, replica.clock.now_ms())));
    |broker, replica, _, ack: PopAck| Some(&ack.topic) => pop::ack::ack(broker, replica, ack.clone());
    |broker, replica, _, batch: AckBatch| None => pop::ack::batch_ack(broker, replica, batch.acks.clone());
    |broker, replica, _, change: InvisibleChange| Some(&change.topic) => pop::change::change(broker, replica, change);
    |broker, replica, _, query: BoundQuery<'_>| Some(query.topic) => offset::find(replica, query);
    |broker, replica, _, query: OffsetQuery<'_>| Some(query.key.topic) => consumer_offset::query(replica, query);
    |broker, replica, _, commit: OffsetCommit<'_>| Some(commit.key.topic) => consumer_offset::update(replica, commit);
    |broker, replica, origin, join: Heartbeat| None => heartbeat::join(broker, replica, join, origin);
    |broker, replica, _, leave: Unregister| None => heartbeat::leave(replica, leave);
    |broker, replica, origin, end: EndTransaction<'_>| end.topic => end_transaction::end(broker, replica, end, origin);
    |broker, replica, _, recall: Recall<'_>| Some(recall.topic) => recall::recall(broker, replica, recall);
    |broker, replica, _, view: ViewMessage| None => async {
        replica.group.read_index().await?;
        message::view_by_id(replica, view).await
    };
    |broker, replica, _, call: GroupCall<'_>| call.topic() => progress::serve(broker, replica, call);
    |broker, replica, origin, call: ResetCall<'_>| call.topic() => reset_offset::serve(broker, replica, call, origin);
    |broker, replica, _, query: KeyQuery<'_>| Some(query.topic) => message::query(broker, replica, query);
    |broker, replica, _, relay: RelayRequest<'_>| Some(relay.topic) => relay::store(broker, replica, relay);
    |broker, replica, _, copy: SourceCopy<'_>| Some(copy.topic) => cutover::copy(broker, replica, copy);
    |broker, replica, _, request: LightRequest| None => light::serve(broker, replica, request.clone());
    |broker, replica, _, request: RemotingCommand| request.fields.get("topic") => serve_untyped(broker, replica, request);
}

/// Decodes and serves a request that another node has forwarded. With `waits`, it may long-poll here.
pub fn serve_forwarded<'a>(
    broker: &'a Arc<Broker>,
    replica: &'a Arc<Replica>,
    request: &'a RemotingCommand,
    origin: &'a Origin,
    waits: bool,
) -> BoxFuture<'a, Result<RemotingCommand, Failure>> {
    use crate::remoting::{ack, admin, membership, offsets, stored_message};
    let (envelope, filters) = (request.envelope(), &broker.clients.filters);
    let success = move |()| envelope.response(response::SUCCESS);
    Box::pin(catch_panic(request.code, async move {
        Ok(match request.code {
            request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
                let send = remoting::send::decode_forwarded(request)?;
                let stored = send.serve(broker, replica, origin).await?;
                remoting::send::encode_response(envelope, origin.hosts.store_host, &send.message, &stored)
            }
            request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => {
                let pull = remoting::pull::decode(request, filters)?;
                let pulled = match waits {
                    true => Box::pin(pull::long_poll(broker, replica, &pull, origin)).await?,
                    false => pull.serve(broker, replica, origin).await?,
                };
                remoting::pull::encode_response(envelope, &pull, pulled)
            }
            request::POP_MESSAGE => {
                let pop = remoting::pop::decode(request, filters, broker.clock.now_ms())?;
                remoting::pop::encode_response(envelope, pop.serve(broker, replica, origin).await?)
            }
            request::NOTIFICATION => {
                let pop = &remoting::pop::decode_notification(request, broker.clock.now_ms())?;
                let probe = Notification {
                    pop,
                    timeout: Duration::ZERO,
                };
                let response = match waits {
                    true => Box::pin(pop::notification::wait(broker, replica, pop)).await,
                    false => NotificationResponse {
                        has_message: probe.serve(broker, replica, origin).await?,
                        polling_full: false,
                    },
                };
                remoting::pop::encode_notification(envelope, response)
            }
            request::ACK_MESSAGE => success(ack::decode_ack(request)?.serve(broker, replica, origin).await?),
            request::BATCH_ACK_MESSAGE => {
                success(ack::decode_batch(&request.body)?.serve(broker, replica, origin).await?)
            }
            request::CHANGE_MESSAGE_INVISIBLETIME => {
                let change = ack::decode_change(request)?;
                ack::encode_changed(envelope, &change, change.serve(broker, replica, origin).await?)
            }
            request::GET_MIN_OFFSET
            | request::GET_MAX_OFFSET
            | request::SEARCH_OFFSET_BY_TIMESTAMP
            | request::GET_EARLIEST_MSG_STORETIME => offsets::encode_bound(
                envelope,
                offsets::decode_bound(request)?.serve(broker, replica, origin).await?,
            ),
            request::QUERY_CONSUMER_OFFSET => offsets::encode_offset(
                envelope,
                offsets::decode_query(request)?.serve(broker, replica, origin).await?,
            ),
            request::UPDATE_CONSUMER_OFFSET => offsets::encode_commit(
                envelope,
                offsets::decode_forwarded_commit(request)?
                    .serve(broker, replica, origin)
                    .await?,
            ),
            request::HEART_BEAT => {
                let mut join = membership::decode_heartbeat(request)?;
                heartbeat::validate(&mut join.data)?;
                join.serve(broker, replica, origin).await?;
                membership::heartbeat_response(envelope)
            }
            request::UNREGISTER_CLIENT => success(
                membership::decode_unregister(request)?
                    .serve(broker, replica, origin)
                    .await?,
            ),
            request::END_TRANSACTION => success(
                stored_message::decode_end(request)?
                    .serve(broker, replica, origin)
                    .await?,
            ),
            request::RECALL_MESSAGE => {
                let recall = stored_message::decode_recall(request)?;
                stored_message::recall_response(envelope, &recall.serve(broker, replica, origin).await?)
            }
            request::VIEW_MESSAGE_BY_ID => success(()).with_body(
                stored_message::decode_view(request)?
                    .serve(broker, replica, origin)
                    .await?,
            ),
            request::INVOKE_BROKER_TO_RESET_OFFSET => {
                let call = admin::decode_reset(request)?;
                admin::encode_reset(envelope, &call, call.serve(broker, replica, origin).await?)
            }
            request::QUERY_MESSAGE => admin::encode_found(
                envelope,
                admin::decode_key_query(request)?.serve(broker, replica, origin).await?,
            ),
            admin::RELAY => success(admin::decode_relay(request)?.serve(broker, replica, origin).await?),
            admin::COPY => partial_response(
                request,
                &admin::decode_copy(request)?.serve(broker, replica, origin).await?,
            ),
            admin::CUTOVER => success(())
                .with_body(Box::pin(cutover::serve(broker, replica, bodies::from_bytes(&request.body)?)).await?),
            admin::LIGHT => {
                let call: LightRequest = bodies::from_bytes(&request.body)?;
                admin::encode_light(envelope, call.serve(broker, replica, origin).await?)
            }
            _ => match admin::decode_group_call(request)? {
                Some(call) => success(()).with_body(call.serve(broker, replica, origin).await?),
                None => request.serve(broker, replica, origin).await?,
            },
        })
    }))
}

/// Serves the requests that only remoting clients send, and that their node forwards as they are.
async fn serve_untyped(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    request: &RemotingCommand,
) -> Result<RemotingCommand, Failure> {
    match request.code {
        request::LOCK_BATCH_MQ => lock::lock(broker, replica, request).await,
        request::UNLOCK_BATCH_MQ => lock::unlock(replica, request).await,
        request::RESUME_CHECK_HALF_MESSAGE => undecided::resume(broker, replica, request).await,
        request::PEEK_MESSAGE => pop::peek::peek(broker, replica, request).await,
        request::CLONE_GROUP_OFFSET => progress::clone_offsets(replica, request).await,
        request::QUERY_CONSUME_QUEUE => queue_view::list(replica, request).await,
        request::GET_TOPIC_STATS_INFO => topic_stats::stats(broker, replica, request).await,
        request::QUERY_CONSUME_TIME_SPAN => progress::time_spans(broker, replica, request).await,
        code => Err(not_applicable::failure(code)),
    }
}

/// Builds a Raft group's part of a response that the ingress node aggregates.
pub fn partial_response(request: &RemotingCommand, body: &impl Serialize) -> RemotingCommand {
    RemotingCommand::response(request, response::SUCCESS).with_body(bodies::to_bytes(body))
}
