//! Routes each remoting request to its handler by request code, in the same way for every port.
//!
//! A request is served either by the node that received it (routes, heartbeats, committed messages) or, if it writes or
//! needs a fresh read, by the leader of the owning Raft group ([`forward::to_owner`]). Queries that tools send to every
//! node are served for the groups led here. Unknown requests get code 3 and RocketMQ's text. One-way requests get no
//! response. A panic in a handler fails only its own request.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::{Envelope, RemotingCommand};
use flotilla_base::error::{Failure, catch_panic};
use flotilla_base::process::metrics::observe_times;
use flotilla_cluster::context::AsClient;
use flotilla_cluster::context::new_message::{NewMessage, Produced};
use flotilla_cluster::context::{Broker, Origin};
use flotilla_cluster::links::source::GET_TIMER_METRICS;
use flotilla_service::forward::bundle::{Bundle, Bundler, CompletedSend, UnbundledSend};
use flotilla_service::forward::{self, Idempotency};
use flotilla_service::leader::not_applicable;
use flotilla_service::leader::send::is_continuation;
use flotilla_service::leader::send_check::mark_as_new;
use flotilla_state::PopAck;
use futures_util::future::{BoxFuture, OptionFuture};
use tracing::info;

use super::link_gate;
use crate::light::{lmq, lmq_send, tools as lite_tools};
use crate::{
    broker_stats, client_config, client_info, cluster_admin, consumer_list, consumer_offset, consumer_stats,
    end_transaction, group_admin, heartbeat, kv_config, lock, message, offset, offset_commit, pop, produce, progress,
    pull, queue_view, recall, reply, reset_offset, route, runtime_info, send_back, send_batch, send_queue,
    settings_view, topic_admin, users,
};

/// Serves the requests that this process's leaders make as clients.
pub static AS_CLIENT: AsClient = AsClient {
    request: |broker, request| Box::pin(async move { dispatch(broker, request, &Origin::local(broker)).await }),
    produce: |broker, message| {
        Box::pin(async move { produce::produce(broker, message, &Origin::local(broker), None).await })
    },
};

/// Counts received requests, before they are processed.
fn count_requests(broker: &Broker, code: i32, now: Instant, requests: usize) {
    broker
        .clients
        .runtime_stats
        .sample(|| runtime_info::totals(broker), now);
    // Known names only: a closed set of labels.
    let name = request::name(code).unwrap_or("unknown");
    let counter = broker.metrics.requests.with_label_values(&[name]);
    counter.inc_by(requests as u64);
}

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
        count_requests(broker, sent.request.code, sent.begun.into_std(), 1);
    }
    (bundles, alone)
}

/// Serves one request. Returns `None` for a one-way request.
pub async fn handle(broker: &Arc<Broker>, mut request: RemotingCommand, origin: Origin) -> Option<RemotingCommand> {
    mark_as_new(&mut request);
    let started = Instant::now();
    let code = request.code;
    count_requests(broker, code, started, 1);
    let one_way = request.is_one_way();
    let prepared = RemotingCommand::response(&request, response::SUCCESS);

    let outcome = catch_panic(code, dispatch(broker, request, &origin)).await;
    finish_request(broker, code, one_way, started, outcome, || prepared)
}

/// Stores a message of a gRPC or HTTP client, and counts it like a remoting send.
pub async fn handle_produce(
    broker: &Arc<Broker>,
    message: NewMessage<'_>,
    origin: &Origin,
) -> Result<Produced, Failure> {
    let started = Instant::now();
    let code = message.request_code();
    count_requests(broker, code, started, 1);
    let outcome = catch_panic(code, produce::produce(broker, message, origin, None)).await;
    count_produced(broker, started, &outcome);
    outcome
}

/// Like [`handle_started_send`], for a send that did not arrive as a remoting request.
pub async fn resume_produce(broker: &Arc<Broker>, send: UnbundledSend, origin: &Origin) -> Result<Produced, Failure> {
    let (code, started) = (send.request.code, send.begun.into_std());
    let response = catch_panic(code, send.forward(broker, origin)).await;
    let outcome = response.and_then(|response| produce::parse_response(&response));
    count_produced(broker, started, &outcome);
    outcome
}

fn count_produced(broker: &Broker, started: Instant, outcome: &Result<Produced, Failure>) {
    let failure = outcome.as_ref().err();
    count_responses(
        broker,
        failure.map_or(response::SUCCESS, |failure| failure.code_and_remark().0),
        1,
    );
    count_sends(broker, started.elapsed(), outcome.is_ok(), 1);
}

/// Turns an outcome into a response and records its metrics. Returns `None` for a one-way request.
fn finish_request(
    broker: &Broker,
    code: i32,
    one_way: bool,
    started: Instant,
    outcome: Result<RemotingCommand, Failure>,
    prepared: impl FnOnce() -> RemotingCommand,
) -> Option<RemotingCommand> {
    if one_way {
        if let Err(failure) = outcome {
            info!(code, %failure, "one-way request failed");
        }
        return None;
    }
    let response = match outcome {
        Ok(response) => response,
        Err(failure) => failure.fill_response(prepared()),
    };
    count_responses(broker, response.code, 1);
    match code {
        request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
            count_sends(broker, started.elapsed(), response.code == response::SUCCESS, 1);
        }
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE if response.code == response::SUCCESS => {
            broker.metrics.pull_seconds.observe(started.elapsed().as_secs_f64());
        }
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => broker.clients.runtime_stats.record_missed_pull(),
        _ => {}
    }
    Some(response)
}

fn count_responses(broker: &Broker, code: i32, responses: usize) {
    // The protocol's own codes: a closed set as well.
    let mut digits = itoa::Buffer::new();
    let counter = broker.metrics.responses.with_label_values(&[digits.format(code)]);
    counter.inc_by(responses as u64);
}

fn count_sends(broker: &Broker, took: Duration, stored: bool, sends: usize) {
    observe_times(&broker.metrics.send_seconds, took, sends);
    broker.clients.runtime_stats.record_sends(took, stored, sends as u64);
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
                count_responses(broker, failure.code_and_remark().0, 1);
                count_sends(broker, begun.elapsed(), false, 1);
            }
        }
        respond(done);
    };
    let left = bundle.send(broker, done).await;
    if stored > 0 {
        count_responses(broker, response::SUCCESS, stored);
        count_sends(broker, begun.elapsed(), true, stored);
    }
    left
}

/// Completes a send that has already left the bundler, and keeps its order in its lane.
pub async fn handle_started_send(broker: &Arc<Broker>, sent: UnbundledSend, origin: Origin) -> Option<RemotingCommand> {
    let (code, started) = (sent.request.code, sent.begun.into_std());
    let one_way = sent.request.is_one_way();
    let prepared = RemotingCommand::response(&sent.request, response::SUCCESS);
    let outcome = catch_panic(code, sent.forward(broker, &origin)).await;
    finish_request(broker, code, one_way, started, outcome, || prepared)
}

/// Serves a decoded ACK_MESSAGE. Returns `None` for a one-way request.
pub async fn handle_ack(broker: &Arc<Broker>, envelope: Envelope, ack: PopAck) -> Option<RemotingCommand> {
    let (code, started) = (request::ACK_MESSAGE, Instant::now());
    count_requests(broker, code, started, 1);
    let outcome = catch_panic(code, pop::acknowledge(broker, ack)).await;
    let prepared = || envelope.response(response::SUCCESS);
    let outcome = outcome.map(|()| prepared());
    finish_request(broker, code, envelope.is_one_way(), started, outcome, prepared)
}

/// Dispatches a request. All handlers but that of plain sends are boxed, to keep this frequently moved future small.
async fn dispatch(
    broker: &Arc<Broker>,
    mut request: RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    match request.code {
        request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
            if is_continuation(&request) {
                return Err(Failure::malformed(
                    "parts of a batch are internal and must not be sent by clients",
                ));
            }
            send_queue::apply_priority(&broker.directory, &mut request);
            send_queue::apply_light_queue(&broker.directory, &mut request);
            if lmq_send::is_dispatched(&request) {
                return Box::pin(lmq_send::send(broker, request, origin)).await;
            }
            if send_batch::needs_parts(&request) {
                return Box::pin(send_batch::store_in_parts(broker, request, origin)).await;
            }
            match forward::named_queue(&broker.directory, &request) {
                Some(key) => forward::to_owner(broker, key, &request, origin, Idempotency::Deduplicated).await,
                None => Box::pin(send_queue::to_any_queue(broker, request, origin)).await,
            }
        }
        _ => dispatch_other(broker, request, origin).await,
    }
}

fn dispatch_other<'a>(
    broker: &'a Arc<Broker>,
    request: RemotingCommand,
    origin: &'a Origin,
) -> BoxFuture<'a, Result<RemotingCommand, Failure>> {
    Box::pin(async move {
        match request.code {
            _ if lmq::serves(broker, &request) => Box::pin(lmq::serve(broker, &request, origin)).await,
            request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => pull::pull(broker, request, origin).await,
            request::CONSUMER_SEND_MSG_BACK => send_back::send_back(broker, &request, origin).await,

            request::UPDATE_CONSUMER_OFFSET => {
                let updates = origin.connection.as_ref().map(|connection| &connection.offset_updates);
                let _shared = OptionFuture::from(updates.map(|updates| updates.read())).await;
                offset_commit::commit(broker, &request, origin).await
            }
            request::QUERY_CONSUMER_OFFSET => {
                if let Some(connection) = &origin.connection {
                    drop(connection.offset_updates.write().await);
                }
                consumer_offset::route(broker, &request, origin, Idempotency::Idempotent).await
            }
            request::SEARCH_OFFSET_BY_TIMESTAMP
            | request::GET_MAX_OFFSET
            | request::GET_MIN_OFFSET
            | request::GET_EARLIEST_MSG_STORETIME => offset::route(broker, &request, origin).await,
            request::GET_CONSUMER_LIST_BY_GROUP => consumer_list::route(broker, &request, origin).await,
            request::LOCK_BATCH_MQ => lock::route(broker, &request, origin, Idempotency::Idempotent).await,
            request::UNLOCK_BATCH_MQ => lock::route(broker, &request, origin, Idempotency::NonIdempotent).await,

            request::END_TRANSACTION => end_transaction::route(broker, &request, origin).await,
            request::RECALL_MESSAGE => recall::route(broker, &request, origin).await,

            request::UPDATE_AND_CREATE_TOPIC => topic_admin::put(broker, &request).await,
            request::DELETE_TOPIC_IN_BROKER => topic_admin::delete(broker, &request).await,
            request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => group_admin::put(broker, &request).await,
            request::DELETE_SUBSCRIPTIONGROUP => group_admin::delete(broker, &request, origin).await,

            request::HEART_BEAT => heartbeat::heartbeat(broker, &request, origin).await,
            request::UNREGISTER_CLIENT => heartbeat::unregister(broker, &request, origin).await,
            request::CHECK_CLIENT_CONFIG => client_config::check(&broker.clients.filters, &request),
            request::SEND_REPLY_MESSAGE | request::SEND_REPLY_MESSAGE_V2 => {
                reply::reply(broker, &request, origin).await
            }

            request::QUERY_MESSAGE => message::query(broker, &request, origin).await,
            request::VIEW_MESSAGE_BY_ID => message::view(broker, request, origin).await,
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
            request::GET_CONSUMER_CONNECTION_LIST => {
                consumer_stats::consumer_connections(broker, &request, origin).await
            }
            request::GET_PRODUCER_CONNECTION_LIST => consumer_stats::producer_connections(broker, &request).await,
            request::QUERY_TOPIC_CONSUME_BY_WHO => consumer_stats::groups_of_topic(broker, &request, origin).await,
            request::GET_BROKER_RUNTIME_INFO => runtime_info::report(broker, &request),

            request::POP_MESSAGE => pop::pop(broker, request, origin).await,
            request::ACK_MESSAGE => pop::ack(broker, &request, origin).await,
            request::BATCH_ACK_MESSAGE => pop::batch_ack(broker, &request, origin).await,
            request::CHANGE_MESSAGE_INVISIBLETIME => pop::change(broker, &request, origin).await,
            request::NOTIFICATION => pop::notification(broker, &request, origin).await,
            request::POLLING_INFO => pop::polling_info(broker, &request),
            request::PEEK_MESSAGE => pop::peek(broker, &request, origin).await,
            request::QUERY_ASSIGNMENT => pop::query_assignment(broker, &request, origin).await,
            request::SET_MESSAGE_REQUEST_MODE => pop::set_request_mode(broker, &request).await,
            request::GET_ALL_MESSAGE_REQUEST_MODE => Ok(pop::all_request_modes(broker, &request)),

            _ => Box::pin(dispatch_admin(broker, request, origin)).await,
        }
    })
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
