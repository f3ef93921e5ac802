//! Serves HTTP: health checks, metrics and the admin API. `flotilla-console` adds its pages.
//!
//! Any node serves requests for the whole cluster. All operations are registered in one table (`routes.rs`) with their
//! descriptions and handlers, whose signatures give their types; `/openapi.json` and the manual are generated from it.
//! Writes and reads that must be fresh run on the leader, locally or one hop away (`execute.rs`, `leader_handlers`). If
//! no leader is reachable, reads are served from the local copy with `"stale": true`, and writes report their
//! `"outcome"`. `/healthz`, `/readyz` and `/metrics` never contact another process.
//!
//! Connections, idle time, body size, list length and operation time are all bounded.

pub mod admission;
pub mod audit;
pub mod backups;
mod certificates;
pub mod cluster;
pub mod consumer_groups;
mod controllers;
mod cutover;
pub mod dead_letters;
pub mod doctor;
mod execute;
mod field_names;
pub mod group_changes;
pub mod history;
pub mod input;
pub mod keys;
mod leader_handlers;
pub mod light_queues;
mod limits;
pub mod links;
pub mod load;
pub mod local_metadata;
pub mod messages;
pub mod messages_by_key;
pub mod messages_by_time;
pub mod metrics;
pub mod moves;
pub mod nodes;
pub mod offset_reset;
mod old_chart;
pub mod openapi;
pub mod origin;
mod pop;
pub mod problem;
pub mod raft_groups;
pub mod recovery;
pub mod response;
pub mod restore;
mod route_table;
mod routes;
mod schema;
pub mod storage;
pub mod topics;
pub mod upgrade;
pub mod users;
pub mod waiting;

use std::sync::{Arc, OnceLock};

use axum::Router;
use flotilla_cluster_view::Broker;
use flotilla_process::health::ProcessHealth;
use flotilla_transport::tls::WithTls;
use futures_util::future::BoxFuture;
pub use history::serve as serve_history;
pub use leader_handlers::serve_forwarded;
pub use load::gather as gather_loads;
pub use pop::HANDLE_FORMAT;
pub use restore::status as restore_status;
pub use routes::{document as openapi, router};
pub use storage::{serve_pending_uploads, serve_storage_check};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tracing::warn;

/// The broker of a process. It is unset while the process is starting.
pub type BrokerCell = Arc<OnceLock<Arc<Broker>>>;

/// Maximum request body size: the largest message in Base64, with its properties.
pub const HTTP_BODY_BYTES_MAX: usize = 24 << 20;
/// Maximum number of items in a list.
pub const LIST_ITEMS_MAX: usize = 10_000;
/// Maximum number of series of a metric that is labelled by topic and group.
pub const LABELLED_SERIES_MAX: usize = 10_000;

/// Serves `router` until `stop` becomes true. Until the broker is set, requests are rejected with the reason in `startup`.
pub fn serve(
    WithTls { socket: listener, tls }: WithTls<TcpListener>,
    router: Router,
    startup: Arc<ProcessHealth>,
    mut stop: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let stopped = async move {
            // A dropped sender also means shutdown.
            let _ = stop.wait_for(|stop| *stop).await;
        };
        let service = router
            .layer(axum::Extension(startup))
            .into_make_service_with_connect_info::<limits::ClientAddress>();
        if let Err(error) = axum::serve(limits::LimitedListener::new(listener, tls), service)
            .with_graceful_shutdown(stopped)
            .await
        {
            warn!(%error, "HTTP server failed");
        }
    })
}
