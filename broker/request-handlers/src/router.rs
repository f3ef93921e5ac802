//! Routes each remoting request to its handler by request code, in the same way for every port.
//!
//! A request is served either by the node that received it (routes, heartbeats, committed messages) or, if it writes or
//! needs a fresh read, by the leader of the owning Raft group (`forward::to_owner`). Queries that tools send to every
//! node are served for the groups led here. Unknown requests get code 3 and RocketMQ's text. One-way requests get no
//! response. A panic in a handler fails only its own request.

use std::sync::Arc;
use std::time::Instant;

use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_cluster_view::links::source::GET_TIMER_METRICS;
use flotilla_cluster_view::new_message::{NewMessage, Produced};
use flotilla_cluster_view::sends::Stored;
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::{Failure, catch_panic};
use flotilla_leader_requests::bundle::{Bundle, Bundler, CompletedSend, UnbundledSend};
use flotilla_leader_requests::forward::Idempotency;
use flotilla_leader_requests::leader::not_applicable;
use flotilla_leader_requests::remoting::{self, ack, membership, offsets, stored_message};
use flotilla_leader_requests::requests::stored_message::ViewMessage;
use flotilla_state::PopAck;
use futures_util::future::{BoxFuture, OptionFuture};
use tracing::info;

use super::link_gate;
use crate::light::tools as lite_tools;
use crate::request_metrics::{count_requests, count_responses, counted, failure_code};
use crate::{
    broker_stats, client_config, client_info, cluster_admin, consumer_list, consumer_offset, consumer_stats,
    end_transaction, group_admin, heartbeat, kv_config, lock, message, offset, offset_commit, pop, produce, progress,
    pull, queue_view, recall, reply, reset_offset, route, runtime_info, send_back, settings_view, topic_admin, users,
};

/// Returns the bundles and the sends that go individually. Counts both, because they bypass [`handle`].
pub fn finish_bundles<T>(broker: &Broker, bundler: Bundler<T>) -> (Vec<Bundle<T>>, Vec<(UnbundledSend, T)>) {
    let (bundles, alone) = bundler.finish();
    for bundle in &bundles {
        for code in [request::SEND_MESSAGE, request::SEND_MESSAGE_V2] {
            let requests = bundle.envelopes().filter(|envelope| envelope.code == code).count();
            if requests > 0 {
                count_requests(broker, code, bundle.begun().into_std(), requests);
            }
        }
    }
    for (sent, _) in &alone {
        count_requests(broker, sent.envelope.code, sent.begun.into_std(), 1);
    }
    (bundles, alone)
}

/// Serves one request. Returns `None` for a one-way request.
pub async fn handle(broker: &Arc<Broker>, request: RemotingCommand, origin: Origin) -> Option<RemotingCommand> {
    let (envelope, started) = (request.envelope(), Instant::now());
    count_requests(broker, envelope.code, started, 1);
    let outcome = catch_panic(envelope.code, dispatch(broker, request, &origin)).await;
    finish_request(broker, envelope, started, outcome)
}

/// Stores a message of a gRPC or HTTP client, and counts it like a remoting send.
pub async fn handle_produce(
    broker: &Arc<Broker>,
    message: NewMessage<'_>,
    origin: &Origin,
) -> Result<Produced, Failure> {
    let code = remoting::send::request_code(message.is_batch);
    counted(broker, code, produce::produce(broker, message, origin, None)).await
}

/// Like [`handle_started_send`], for a send that did not arrive as a remoting request.
pub async fn resume_produce(broker: &Arc<Broker>, send: UnbundledSend, origin: &Origin) -> Result<Stored, Failure> {
    let (code, begun) = (send.envelope.code, send.begun);
    let outcome = send.forward(broker, origin, |_, outcome| outcome).await;
    let response_code = outcome.as_ref().map_or_else(failure_code, |_| response::SUCCESS);
    count_responses(broker, code, begun.elapsed(), response_code, 1);
    outcome
}

/// Turns an outcome into a response and records its metrics. Returns `None` for a one-way request.
fn finish_request(
    broker: &Broker,
    envelope: Envelope,
    started: Instant,
    outcome: Result<RemotingCommand, Failure>,
) -> Option<RemotingCommand> {
    if envelope.is_one_way() {
        if let Err(failure) = outcome {
            info!(code = envelope.code, %failure, "one-way request failed");
        }
        return None;
    }
    let response = outcome.unwrap_or_else(|failure| failure.fill_response(envelope.response(response::SUCCESS)));
    count_responses(broker, envelope.code, started.elapsed(), response.code, 1);
    Some(response)
}

/// Stores a bundle, and calls `respond` for each completed send that expects a response. Returns the sends that must
/// continue individually through [`handle_started_send`]. The leader isolates each send from panics in the others.
pub async fn handle_bundle<T>(
    broker: &Arc<Broker>,
    bundle: Bundle<T>,
    mut respond: impl FnMut(CompletedSend<'_, T>),
) -> Vec<(UnbundledSend, T)> {
    let (begun, mut stored) = (bundle.begun(), 0);
    let done = |done: CompletedSend<'_, T>| {
        match (&done.outcome, done.envelope.is_one_way()) {
            (Ok(_), true) => return,
            (Err(failure), true) => return info!(code = done.envelope.code, %failure, "one-way request failed"),
            (Ok(_), false) => stored += 1,
            (Err(failure), false) => {
                count_responses(broker, done.envelope.code, begun.elapsed(), failure_code(failure), 1)
            }
        }
        respond(done);
    };
    let left = bundle.send(broker, done).await;
    if stored > 0 {
        count_responses(
            broker,
            request::SEND_MESSAGE_V2,
            begun.elapsed(),
            response::SUCCESS,
            stored,
        );
    }
    left
}

/// Completes a send that has already left the bundler, and keeps its order in its lane.
pub async fn handle_started_send(broker: &Arc<Broker>, sent: UnbundledSend, origin: Origin) -> Option<RemotingCommand> {
    let (envelope, started) = (sent.envelope, sent.begun.into_std());
    let outcome = sent.forward(broker, &origin, |message, outcome| {
        outcome.map(|stored| remoting::send::encode_response(envelope, origin.hosts.store_host, message, &stored))
    });
    finish_request(broker, envelope, started, outcome.await)
}

/// Serves a decoded ACK_MESSAGE. Returns `None` for a one-way request.
pub async fn handle_ack(broker: &Arc<Broker>, envelope: Envelope, ack: PopAck) -> Option<RemotingCommand> {
    let (code, started) = (request::ACK_MESSAGE, Instant::now());
    count_requests(broker, code, started, 1);
    let outcome = catch_panic(code, pop::acknowledge(broker, ack)).await;
    finish_request(
        broker,
        envelope,
        started,
        outcome.map(|()| envelope.response(response::SUCCESS)),
    )
}

/// Decodes the request of a producer or consumer, calls its handler and encodes the response. Passes other requests on.
fn dispatch<'a>(
    broker: &'a Arc<Broker>,
    request: RemotingCommand,
    origin: &'a Origin,
) -> BoxFuture<'a, Result<RemotingCommand, Failure>> {
    let (envelope, filters) = (request.envelope(), &broker.clients.filters);
    let success = move |()| envelope.response(response::SUCCESS);
    Box::pin(async move {
        Ok(match request.code {
            request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
                let message = remoting::send::decode(&request)?;
                let Produced { queue, stored } = produce::produce_for_remoting(broker, message, origin).await?;
                remoting::send::encode_response(envelope, origin.hosts.store_host, &message.to_queue(queue), &stored)
            }
            request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => {
                let mut pull = remoting::pull::decode(&request, filters)?;
                // A long poll keeps only its decoded form.
                drop(request);
                let pulled = pull::pull(broker, &mut pull, origin).await?;
                remoting::pull::encode_response(envelope, &pull, pulled)
            }
            request::POP_MESSAGE => {
                let pop = remoting::pop::decode(&request, filters, broker.clock.now_ms())?;
                drop(request);
                remoting::pop::encode_response(envelope, pop::pop(broker, pop, origin).await?)
            }
            request::NOTIFICATION => {
                let pop = remoting::pop::decode_notification(&request, broker.clock.now_ms())?;
                remoting::pop::encode_notification(envelope, pop::notification(broker, pop, origin).await?)
            }
            request::ACK_MESSAGE => success(pop::acknowledge(broker, ack::decode_ack(&request)?).await?),
            request::BATCH_ACK_MESSAGE => {
                success(pop::batch_ack(broker, ack::decode_batch(&request.body)?, origin).await?)
            }
            request::CHANGE_MESSAGE_INVISIBLETIME => {
                let change = ack::decode_change(&request)?;
                ack::encode_changed(envelope, &change, pop::change(broker, &change, origin).await?)
            }
            request::UPDATE_CONSUMER_OFFSET => {
                let updates = origin.connection.as_ref().map(|connection| &connection.offset_updates);
                let _shared = OptionFuture::from(updates.map(|updates| updates.read())).await;
                let commit = offsets::decode_commit(&request)?;
                offsets::encode_commit(envelope, offset_commit::commit(broker, &commit, origin).await?)
            }
            request::QUERY_CONSUMER_OFFSET => {
                if let Some(connection) = &origin.connection {
                    drop(connection.offset_updates.write().await);
                }
                let query = offsets::decode_query(&request)?;
                offsets::encode_offset(envelope, consumer_offset::query(broker, query, origin).await?)
            }
            request::GET_MIN_OFFSET
            | request::GET_MAX_OFFSET
            | request::SEARCH_OFFSET_BY_TIMESTAMP
            | request::GET_EARLIEST_MSG_STORETIME => {
                offsets::encode_bound(envelope, offset::find(broker, offsets::decode_bound(&request)?).await?)
            }
            request::HEART_BEAT => {
                heartbeat::heartbeat(broker, membership::decode_heartbeat(&request)?, origin).await?;
                membership::heartbeat_response(envelope)
            }
            request::UNREGISTER_CLIENT => {
                success(heartbeat::unregister(broker, membership::decode_unregister(&request)?, origin).await?)
            }
            request::END_TRANSACTION => {
                success(end_transaction::end(broker, &stored_message::decode_end(&request)?, origin).await?)
            }
            request::RECALL_MESSAGE => {
                let recall = stored_message::decode_recall(&request)?;
                stored_message::recall_response(envelope, &recall::recall(broker, &recall, origin).await?)
            }
            request::VIEW_MESSAGE_BY_ID => {
                // A tool may also ask for a delayed or half message.
                let view = ViewMessage {
                    or_waiting: true,
                    ..stored_message::decode_view(&request)?
                };
                success(()).with_body(message::view(broker, &view, origin).await?)
            }
            _ => Box::pin(dispatch_untyped(broker, request, origin)).await?,
        })
    })
}

/// Dispatches the requests that only remoting has, and whose handlers read and write its frames.
async fn dispatch_untyped(
    broker: &Arc<Broker>,
    request: RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    match request.code {
        request::CONSUMER_SEND_MSG_BACK => send_back::send_back(broker, &request, origin).await,
        request::GET_CONSUMER_LIST_BY_GROUP => consumer_list::route(broker, &request, origin).await,
        request::LOCK_BATCH_MQ => lock::route(broker, &request, origin, Idempotency::Idempotent).await,
        request::UNLOCK_BATCH_MQ => lock::route(broker, &request, origin, Idempotency::NonIdempotent).await,

        request::UPDATE_AND_CREATE_TOPIC => topic_admin::put(broker, &request).await,
        request::DELETE_TOPIC_IN_BROKER => topic_admin::delete(broker, &request).await,
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => group_admin::put(broker, &request).await,
        request::DELETE_SUBSCRIPTIONGROUP => group_admin::delete(broker, &request, origin).await,

        request::CHECK_CLIENT_CONFIG => client_config::check(&broker.clients.filters, &request),
        request::SEND_REPLY_MESSAGE | request::SEND_REPLY_MESSAGE_V2 => reply::reply(broker, &request, origin).await,

        request::QUERY_MESSAGE => message::query(broker, &request, origin).await,
        request::GET_TOPIC_STATS_INFO => topic_admin::stats(broker, &request, origin).await,
        request::GET_CONSUME_STATS => consumer_stats::consume_stats(broker, &request, origin).await,

        request::GET_ROUTEINFO_BY_TOPIC => route::topic_route(broker, &request, origin).await,
        request::GET_BROKER_CLUSTER_INFO => route::cluster_info(broker, &request, origin),
        request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER => topic_admin::all_topics(&broker.metadata, &request),
        request::GET_SYSTEM_TOPIC_LIST_FROM_NS => route::system_topics_of_cluster(broker, &request, origin),
        request::GET_SYSTEM_TOPIC_LIST_FROM_BROKER => topic_admin::system_topics(broker, &request),
        request::DELETE_TOPIC_IN_NAMESRV => cluster_admin::no_op(&request),

        request::GET_TOPIC_CONFIG => topic_admin::topic_config(broker, &request).await,
        request::GET_ALL_TOPIC_CONFIG => topic_admin::all_topic_configs(&broker.directory, &request),
        request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG => group_admin::all_groups(&broker.metadata, &request),
        request::GET_SUBSCRIPTIONGROUP_CONFIG => group_admin::group_config(&broker.directory, &request),
        request::GET_CONSUMER_CONNECTION_LIST => consumer_stats::consumer_connections(broker, &request, origin).await,
        request::GET_PRODUCER_CONNECTION_LIST => consumer_stats::producer_connections(broker, &request).await,
        request::QUERY_TOPIC_CONSUME_BY_WHO => consumer_stats::groups_of_topic(broker, &request, origin).await,
        request::GET_BROKER_RUNTIME_INFO => runtime_info::report(broker, &request),

        request::POLLING_INFO => pop::polling_info(broker, &request),
        request::PEEK_MESSAGE => pop::peek(broker, &request, origin).await,
        request::QUERY_ASSIGNMENT => pop::query_assignment(broker, &request, origin).await,
        request::SET_MESSAGE_REQUEST_MODE => pop::set_request_mode(broker, &request).await,
        request::GET_ALL_MESSAGE_REQUEST_MODE => Ok(pop::all_request_modes(broker, &request)),

        _ => Box::pin(dispatch_admin(broker, request, origin)).await,
    }
}

/// Dispatches the requests that only admin tools send.
async fn dispatch_admin(
    broker: &Arc<Broker>,
    request: RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    match request.code {
        request::GET_CONSUMER_RUNNING_INFO => client_info::running_info(broker, &request).await,
        request::CONSUME_MESSAGE_DIRECTLY => client_info::consume_directly(broker, &request, origin).await,
        request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS => client_info::consumer_status(broker, &request, origin).await,
        request::INVOKE_BROKER_TO_RESET_OFFSET => reset_offset::reset(broker, &request, origin).await,
        request::RESUME_CHECK_HALF_MESSAGE => end_transaction::resume(broker, &request, origin).await,
        request::CLONE_GROUP_OFFSET => progress::clone_offsets(broker, &request, origin).await,
        request::QUERY_CONSUME_TIME_SPAN => progress::time_spans(broker, &request, origin).await,
        request::GET_BROKER_CONSUME_STATS => progress::broker_consume_stats(broker, &request).await,
        request::GET_ALL_CONSUMER_OFFSET => progress::all_offsets(&broker.replicas, &request).await,
        GET_TIMER_METRICS => link_gate::timer_metrics(broker, &request).await,
        request::QUERY_TOPICS_BY_CONSUMER => progress::topics_of_group(broker, &request, origin).await,
        request::QUERY_SUBSCRIPTION_BY_CONSUMER => progress::subscription(broker, &request, origin).await,
        request::QUERY_CONSUME_QUEUE => queue_view::route(broker, &request, origin).await,
        request::VIEW_BROKER_STATS_DATA => broker_stats::view(broker, &request).await,
        request::GET_ALL_PRODUCER_INFO => consumer_stats::all_producers(broker, &request),
        request::UPDATE_AND_CREATE_TOPIC_LIST => topic_admin::put_list(broker, &request).await,
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => group_admin::put_list(broker, &request).await,
        request::DELETE_TOPIC_IN_BROKER_LIST => topic_admin::delete_list(broker, &request).await,
        request::DELETE_SUBSCRIPTION_GROUP_LIST => group_admin::delete_list(broker, &request, origin).await,
        request::GET_TOPICS_BY_CLUSTER => topic_admin::topics_of_cluster(broker, &request),
        request::GET_UNIT_TOPIC_LIST
        | request::GET_HAS_UNIT_SUB_TOPIC_LIST
        | request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST => topic_admin::no_unit_topics(&request),
        request::UPDATE_AND_CREATE_STATIC_TOPIC => topic_admin::put_static(broker, &request).await,
        request::GET_BROKER_LITE_INFO..=request::TRIGGER_LITE_DISPATCH => lite_tools::serve(broker, &request).await,
        request::PUT_KV_CONFIG => kv_config::put(broker, &request).await,
        request::GET_KV_CONFIG => kv_config::get(broker, &request).await,
        request::DELETE_KV_CONFIG => kv_config::delete(broker, &request).await,
        request::GET_KVLIST_BY_NAMESPACE => kv_config::list(broker, &request).await,
        request::AUTH_CREATE_USER => users::create_user(broker, &request).await,
        request::AUTH_UPDATE_USER => users::update_user(broker, &request).await,
        request::AUTH_DELETE_USER => users::delete_user(broker, &request).await,
        request::AUTH_GET_USER => users::get_user(broker, &request).await,
        request::AUTH_LIST_USER => users::list_users(broker, &request).await,
        request::AUTH_CREATE_ACL | request::AUTH_UPDATE_ACL => users::put_acl(broker, &request).await,
        request::AUTH_DELETE_ACL => users::delete_acl(broker, &request).await,
        request::AUTH_GET_ACL => users::get_acl(broker, &request).await,
        request::AUTH_LIST_ACL => users::list_acls(broker, &request).await,
        request::GET_BROKER_CONFIG => settings_view::broker_config(broker, &request),
        request::GET_NAMESRV_CONFIG => settings_view::name_server_config(broker, &request),
        // Topics and offsets are removed with their owners, and retention runs continuously.
        request::CLEAN_EXPIRED_CONSUMEQUEUE | request::CLEAN_UNUSED_TOPIC | request::DELETE_EXPIRED_COMMITLOG => {
            cluster_admin::no_op(&request)
        }
        code => Err(not_applicable::failure(code)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A request's future is moved when it begins: what it may need later is on the heap.
    #[test]
    fn request_future_is_at_most_2_kib() {
        fn size<A, B, C, F>(_: impl Fn(A, B, C) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = size::<&'static Arc<Broker>, _, _, _>(handle);
        assert!(bytes <= 2_048, "{bytes} bytes");
    }
}
