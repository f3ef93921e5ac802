//! Serves the web console: server-rendered pages at `/` and under `/console`.
//!
//! Pages get their data from the functions of the HTTP API. They work without JavaScript, which only refreshes them.
//! All assets are embedded, and the content security policy forbids loading others. User-supplied text is escaped
//! (`text.rs`). Lists are paginated, so no page grows with the cluster.

mod actions;
mod advice;
mod assets;
#[cfg(test)]
mod audit_test;
mod backup;
mod body;
mod chart;
mod cluster_links;
mod consumers;
mod consumption;
mod dead_letters;
mod doctor;
mod groups;
mod history_charts;
mod humanize;
mod labels;
mod layout;
mod light_queues;
mod links;
mod list;
mod messages;
mod move_tables;
mod moves;
mod node;
mod nodes;
mod overview;
mod placement;
mod relative_urls;
mod segment_bar;
mod settings;
mod text;
mod topics;
mod trace;
mod users;
mod waiting;

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::request::Parts;
use axum::middleware;
use axum::response::{Redirect, Response};
use axum::routing::{MethodRouter, get};
use flotilla_cluster_view::Broker;
use flotilla_http::BrokerCell;
use flotilla_http::input::RequestInput;
use flotilla_http::local_metadata::read_fresh;
use flotilla_http::problem::Problem;
use futures_util::future::BoxFuture;
use layout::PageResult;
use relative_urls::make_urls_relative;

/// Returns all that a process serves on its HTTP port: the API and the console.
pub fn router_with_api(broker_cell: BrokerCell) -> Router {
    flotilla_http::router(broker_cell, pages(), problem).layer(middleware::from_fn(make_urls_relative))
}

/// Returns the routes of all pages.
fn pages() -> Router<BrokerCell> {
    let overview = || get(|| async { Redirect::permanent("/") });
    Router::new()
        .route("/", page(overview::show))
        .route("/console", overview())
        .route("/console/", overview())
        .route("/console/nodes", page(nodes::list))
        .route("/console/nodes/{node}", page(node::one))
        .route("/console/groups", page(groups::list))
        .route("/console/groups/{group}", page(groups::one))
        .route("/console/topics", page(topics::list))
        .route("/console/topics/{topic}", page(topics::one))
        .route("/console/topics/{topic}/waiting", page(waiting::list))
        .route("/console/topics/{topic}/light-queues", page(light_queues::list))
        .route("/console/consumers", page(consumers::list))
        .route("/console/consumers/{group}", page(consumers::one))
        .route("/console/consumers/{group}/dead-letters", page(dead_letters::list))
        .route("/console/messages", page(messages::show))
        .route("/console/moves", page(moves::list))
        .route("/console/backup", page(backup::show))
        .route("/console/links", page(cluster_links::show))
        .route("/console/users", page(users::list))
        .route("/console/users/{user}", page(users::one))
        .route("/console/doctor", page(doctor::show))
        .route("/console/settings", page(settings::show))
        .route("/console/style.css", get(assets::style))
        .route("/console/script.js", get(assets::script))
        .route("/console/icon.svg", get(assets::icon))
        .merge(actions::router())
        .route("/console/{*other}", page(not_found))
}

/// Routes a read-only page. The page reflects every acknowledged change, or is marked as stale.
fn page<I, F>(show: impl FnOnce(Arc<Broker>, I) -> F + Clone + Send + Sync + 'static) -> MethodRouter<BrokerCell>
where
    I: RequestInput,
    F: Future<Output = PageResult> + Send + 'static,
{
    page_route(Arc::new(move |broker_cell, mut parts| {
        let show = show.clone();
        Box::pin(async move {
            let input = I::read(&mut parts, &Ok(Bytes::new())).await?;
            let broker = broker_cell.get().ok_or_else(Problem::starting)?;
            read_fresh(broker, show(broker.clone(), input)).await
        })
    }))
}

/// Reads the input of a page and builds it. Its types are erased, so that axum's routing is compiled only once.
type PageHandler = Arc<dyn Fn(BrokerCell, Parts) -> BoxFuture<'static, PageResult> + Send + Sync>;

fn page_route(show: PageHandler) -> MethodRouter<BrokerCell> {
    get(move |State(broker_cell): State<BrokerCell>, parts: Parts| async move {
        let shown = show(broker_cell.clone(), parts).await;
        layout::respond(broker_cell.get(), shown)
    })
}

/// Renders an error page without cluster information.
fn problem(problem: Problem) -> Response {
    layout::respond(None, Err(problem))
}

async fn not_found(_: Arc<Broker>, (): ()) -> PageResult {
    Err(Problem::not_found("This page does not exist."))
}

/// Returns the URL of the page for a named object.
fn page_url(section: &str, name: &str) -> String {
    format!("/console/{section}/{}", encoded(name))
}

/// Percent-encodes a name for use in a URL.
fn encoded(name: &str) -> impl std::fmt::Display + '_ {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC)
}
