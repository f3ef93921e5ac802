//! Counts requests and responses. Those of gRPC and HTTP are counted under the codes of their remoting equivalents.

use std::time::{Duration, Instant};

use flotilla_api::remoting::codes::{request, response};
use flotilla_cluster_view::Broker;
use flotilla_errors::{Failure, catch_panic};
use flotilla_process::metrics::observe_times;

use crate::runtime_info;

/// Counts a request and its outcome. A panic fails only this request.
pub async fn counted<T>(
    broker: &Broker,
    code: i32,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    counted_as(broker, code, work, |_| response::SUCCESS).await
}

/// Like [`counted`], for a response that has one of several codes.
pub async fn counted_as<T>(
    broker: &Broker,
    code: i32,
    work: impl Future<Output = Result<T, Failure>>,
    response_code: impl FnOnce(&T) -> i32,
) -> Result<T, Failure> {
    let started = Instant::now();
    count_requests(broker, code, started, 1);
    let outcome = catch_panic(code, work).await;
    count_responses(
        broker,
        code,
        started.elapsed(),
        outcome.as_ref().map_or_else(failure_code, response_code),
        1,
    );
    outcome
}

pub(crate) fn failure_code(failure: &Failure) -> i32 {
    failure.kind().row().remoting
}

/// Counts received requests, before they are processed.
pub(crate) fn count_requests(broker: &Broker, code: i32, now: Instant, requests: usize) {
    broker
        .clients
        .runtime_stats
        .sample(|| runtime_info::totals(broker), now);
    // Known names only: a closed set of labels.
    let name = request::name(code).unwrap_or("unknown");
    let counter = broker.metrics.requests.with_label_values(&[name]);
    counter.inc_by(requests as u64);
}

/// Counts responses with `response_code` to requests with `code`.
pub(crate) fn count_responses(broker: &Broker, code: i32, took: Duration, response_code: i32, responses: usize) {
    // The protocol's own codes: a closed set as well.
    let mut digits = itoa::Buffer::new();
    let counter = broker
        .metrics
        .responses
        .with_label_values(&[digits.format(response_code)]);
    counter.inc_by(responses as u64);
    let is_success = response_code == response::SUCCESS;
    match code {
        request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => {
            observe_times(&broker.metrics.send_seconds, took, responses);
            broker
                .clients
                .runtime_stats
                .record_sends(took, is_success, responses as u64);
        }
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE if is_success => {
            broker.metrics.pull_seconds.observe(took.as_secs_f64())
        }
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => broker.clients.runtime_stats.record_missed_pull(),
        _ => {}
    }
}
