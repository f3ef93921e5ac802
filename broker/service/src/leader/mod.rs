//! Serves requests at the leader of a Raft group, with one module per request family. Requests from this node and from
//! other nodes arrive through [`crate::forward`], or as [typed calls](flotilla_cluster::context::leader_call).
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
pub mod pull_request;
pub mod pull_result;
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

use std::sync::Arc;

use flotilla_api::remoting::bodies;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_base::error::{Failure, catch_panic};
use flotilla_cluster::context::{Broker, Origin};
use flotilla_replica::Replica;
use futures_util::future::BoxFuture;
use serde::Serialize;

/// Serves a request on the node that leads the Raft group, or fails with `NotLeader`.
///
/// The future of a send is small and stays inline; all others are boxed.
pub async fn serve(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    match request.code {
        request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
            send::send(broker, replica, request, origin).await
        }
        _ => serve_other(broker, replica, request, origin).await,
    }
}

/// Like [`serve`], for a request forwarded by another node. With `waits`, the request may long-poll here.
pub async fn serve_forwarded(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    request: &RemotingCommand,
    origin: &Origin,
    waits: bool,
) -> Result<RemotingCommand, Failure> {
    let code = request.code;
    match code {
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE if waits => {
            catch_panic(code, Box::pin(pull::long_poll(broker, replica, request, origin))).await
        }
        request::NOTIFICATION if waits => {
            catch_panic(code, Box::pin(pop::notification::wait(broker, replica, request))).await
        }
        _ => catch_panic(code, serve(broker, replica, request, origin)).await,
    }
}

fn serve_other<'a>(
    broker: &'a Arc<Broker>,
    replica: &'a Arc<Replica>,
    request: &'a RemotingCommand,
    origin: &'a Origin,
) -> BoxFuture<'a, Result<RemotingCommand, Failure>> {
    Box::pin(async move {
        let topic = request
            .fields
            .get("topic")
            .and_then(|name| broker.directory.topic(name));
        offset::check_not_replaced(replica, topic.as_deref())?;
        match request.code {
            request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => pull::linearizable(broker, replica, request).await,
            request::QUERY_CONSUMER_OFFSET => consumer_offset::query(replica, request).await,
            request::VIEW_MESSAGE_BY_ID => {
                replica.group.read_index().await?;
                message::view_by_id(replica, request).await
            }
            request::UPDATE_CONSUMER_OFFSET => consumer_offset::update(replica, request).await,
            request::SEARCH_OFFSET_BY_TIMESTAMP => offset::by_timestamp(replica, request).await,
            request::GET_MAX_OFFSET => offset::max(replica, request).await,
            request::GET_MIN_OFFSET => offset::min(replica, request).await,
            request::GET_EARLIEST_MSG_STORETIME => offset::earliest_store_time(replica, request).await,
            request::GET_CONSUMER_LIST_BY_GROUP => members::list(replica, request).await,
            request::LOCK_BATCH_MQ => lock::lock(broker, replica, request).await,
            request::UNLOCK_BATCH_MQ => lock::unlock(replica, request).await,
            request::END_TRANSACTION => end_transaction::end(broker, replica, request, origin).await,
            request::RESUME_CHECK_HALF_MESSAGE => undecided::resume(broker, replica, request).await,
            request::RECALL_MESSAGE => recall::recall(broker, replica, request).await,
            relay::CODE => relay::store(broker, replica, request).await,
            cutover::CALL_CODE => cutover::serve(broker, replica, request).await,
            cutover::COPY_CODE => cutover::copy(broker, replica, request).await,
            light::protocol::CODE => Box::pin(light::serve(broker, replica, request)).await,
            request::HEART_BEAT => heartbeat::join(broker, replica, request, origin).await,
            request::UNREGISTER_CLIENT => heartbeat::leave(replica, request).await,
            request::DELETE_SUBSCRIPTIONGROUP => progress::delete_group(replica, request).await,
            request::INVOKE_BROKER_TO_RESET_OFFSET if request.fields.contains(reset_offset::REPEATED) => {
                reset_offset::track_repeats(broker, request, origin)
            }
            request::INVOKE_BROKER_TO_RESET_OFFSET if request.fields.contains(reset_offset::TURN_OF) => {
                Ok(reset_offset::grant_turn(broker, request))
            }
            request::INVOKE_BROKER_TO_RESET_OFFSET => reset_offset::reset(replica, request).await,
            request::GET_CONSUMER_CONNECTION_LIST => members::confirm_online(&broker.clients, replica, request).await,
            request::POP_MESSAGE => pop::deliver::pop(broker, replica, request).await,
            request::ACK_MESSAGE => pop::ack::ack(broker, replica, request).await,
            request::BATCH_ACK_MESSAGE => pop::ack::batch_ack(broker, replica, request).await,
            request::CHANGE_MESSAGE_INVISIBLETIME => pop::change::change(broker, replica, request).await,
            request::NOTIFICATION => pop::notification::check(replica, request),
            request::PEEK_MESSAGE => pop::peek::peek(broker, replica, request).await,
            request::CLONE_GROUP_OFFSET => progress::clone_offsets(replica, request).await,
            request::QUERY_CONSUME_QUEUE => queue_view::list(replica, request).await,
            request::GET_TOPIC_STATS_INFO => topic_stats::stats(broker, replica, request).await,
            request::GET_CONSUME_STATS => progress::consume_stats(broker, replica, request).await,
            request::QUERY_TOPIC_CONSUME_BY_WHO => progress::groups_of_topic(replica, request).await,
            request::QUERY_TOPICS_BY_CONSUMER => progress::consumed_topics(replica, request).await,
            request::QUERY_CONSUME_TIME_SPAN => progress::time_spans(broker, replica, request).await,
            request::QUERY_MESSAGE => message::query(broker, replica, request).await,
            code => Err(not_applicable::failure(code)),
        }
    })
}

/// Builds a Raft group's part of a response that the ingress node aggregates.
pub fn partial_response(request: &RemotingCommand, body: &impl Serialize) -> RemotingCommand {
    RemotingCommand::response(request, response::SUCCESS).with_body(bodies::to_bytes(body))
}
