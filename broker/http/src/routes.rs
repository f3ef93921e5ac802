//! Builds the router and the table of all API operations, and serves those on the local process.

mod access;
mod messaging;
mod operations;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{Extensions, StatusCode, header};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use flotilla_cluster_view::Broker;
use flotilla_controller::metadata::RaftGroup;
use flotilla_process::clock::ClockVerdict;
use flotilla_replica::Replicas;
use schemars::SchemaGenerator;
use serde_json::{Value, json};

use super::admission::ErrorPageRenderer;
use super::problem::Problem;
use super::route_table::{RouteTable, about};
use super::{BrokerCell, HTTP_BODY_BYTES_MAX, admission, audit, limits, metrics, openapi};

/// Builds the router for the API and the console's `pages`, with their middleware and fallbacks.
pub fn router(broker_cell: BrokerCell, pages: Router<BrokerCell>, error_page: ErrorPageRenderer) -> Router {
    table()
        .router
        .merge(pages)
        .fallback(|| async { Problem::not_found("unknown path; see /openapi.json") })
        .method_not_allowed_fallback(|| async {
            Problem::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "method not allowed for this path; see /openapi.json",
            )
        })
        .layer(DefaultBodyLimit::max(HTTP_BODY_BYTES_MAX))
        .layer(middleware::from_fn_with_state(
            limits::large_body_permits(),
            limits::limit_large_bodies,
        ))
        .layer(middleware::from_fn_with_state(
            (broker_cell.clone(), error_page),
            admission::admit,
        ))
        .layer(middleware::from_fn_with_state(broker_cell.clone(), audit::record))
        .with_state(broker_cell)
}

/// Returns the table of all operations.
pub fn table() -> RouteTable {
    let areas = [
        process,
        operations::nodes_and_groups,
        operations::queue_moves,
        operations::bucket,
        messaging::topics_and_queues,
        messaging::consumers,
        messaging::messages_in_topics,
        super::keys::routes,
        super::light_queues::routes,
        access::users_and_rules,
        operations::restore_points,
        super::links::routes,
        super::cutover::routes,
    ];
    areas.into_iter().fold(RouteTable::default(), |table, area| area(table))
}

/// `GET /openapi.json`.
async fn serve_openapi() -> Response {
    static TEXT: LazyLock<String> = LazyLock::new(|| document().to_string());
    ([(header::CONTENT_TYPE, "application/json")], TEXT.as_str()).into_response()
}

pub fn document() -> Value {
    openapi::document(table())
}

/// Registers the operations on the local process.
fn process(table: RouteTable) -> RouteTable {
    table
        .raw(
            "/healthz",
            about(
                "healthz",
                "Liveness check. A second line reports if the machine's clock is wrong",
                &[(200, "plain text")],
            ),
            plain_text,
            false,
            get(healthz),
        )
        .raw(
            "/readyz",
            about(
                "readyz",
                "Readiness check: the process has caught up and reaches a quorum, so it can take over from one that stops. \
                 Otherwise the response gives the reason",
                &[(200, "plain text"), (503, "plain text")],
            ),
            plain_text,
            false,
            get(readyz),
        )
        .raw(
            "/metrics",
            about(
                "metrics",
                "Get metrics in the Prometheus text format",
                &[(200, "plain text")],
            ),
            plain_text,
            true,
            get(scrape),
        )
        .raw(
            "/openapi.json",
            about("openapi", "Get this OpenAPI document", &[(200, "OpenAPI")]),
            |_| Some(json!({ "application/json": { "schema": { "type": "object" } } })),
            false,
            get(serve_openapi),
        )
}

fn plain_text(_: &mut SchemaGenerator) -> Option<Value> {
    Some(json!({ "text/plain": { "schema": { "type": "string" } } }))
}

/// Serves the liveness check. A wrong clock is reported on a second line but does not fail it: a restart would not
/// help.
async fn healthz(State(broker_cell): State<BrokerCell>) -> String {
    match broker_cell.get().map(|broker| broker.clock.verdict()) {
        Some(ClockVerdict::Wrong(ahead_ms)) => format!("ok\nthe clock of this machine is wrong by {ahead_ms} ms\n"),
        _ => "ok\n".to_owned(),
    }
}

/// Serves the readiness check: the process can serve clients and take over from one that stops. See `readiness.rs`.
async fn readyz(State(broker_cell): State<BrokerCell>, extensions: Extensions) -> Response {
    let not_ready = |broker: &Arc<Broker>| {
        let here = broker.peers.node(&broker.node);
        // A controller is not a node, so it has no entry in the peer table.
        match here.and_then(|node| node.info) {
            Some(info) if info.leaving => Some("it is about to stop".to_owned()),
            Some(info) if !info.ready => Some("the process is starting".to_owned()),
            _ => broker.condition.not_ready(),
        }
    };
    let reason = broker_cell
        .get()
        .map_or_else(|| Some(admission::startup_reason(&extensions)), not_ready);
    let replicas = broker_cell.get().map(|broker| &*broker.replicas);
    let (status, mut text) = match reason {
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
        None if replicas.is_some_and(Replicas::needs_newer_release) => {
            (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".to_owned())
        }
        None => (StatusCode::OK, "ready\n".to_owned()),
    };
    for (number, reason) in replicas.map(Replicas::stopped).unwrap_or_default() {
        text += &format!("the replica of {} is stopped: {reason}\n", RaftGroup::name_of(number));
    }
    (status, text).into_response()
}

async fn scrape(State(broker_cell): State<BrokerCell>) -> Result<Response, Problem> {
    let text = metrics::collect(broker_cell.get().ok_or_else(Problem::starting)?.clone()).await?;
    Ok(([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], text).into_response())
}
