//! Builds the log filter from the value of `--log`.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;

/// openraft logs every heartbeat at `info` and opens spans for every entry at `debug`, where h2 logs every frame. So a
/// filter reaches them only if it names them.
const LIBRARIES: &str = "openraft=warn,openraft::core::heartbeat=error,h2=warn";

/// The log targets of release 0.3.0, and what release 0.4.0 called them.
const MOVED_IN_0_4: &[(&str, &str)] = &[
    ("flotilla_broker::base", "flotilla_base"),
    ("flotilla_broker::cluster", "flotilla_cluster"),
    ("flotilla_broker::cluster::replica", "flotilla_replica"),
    ("flotilla_broker::service", "flotilla_service"),
    ("flotilla_broker::service::handlers", "flotilla_handlers"),
    ("flotilla_broker::tasks", "flotilla_tasks"),
    ("flotilla_broker::frontend", "flotilla_ingress"),
    ("flotilla_broker::frontend::http", "flotilla_http"),
    ("flotilla_broker::frontend::http::console", "flotilla_console"),
    ("flotilla_broker::app", "flotilla_broker"),
    ("flotilla_broker::app::node", "flotilla_node"),
    ("flotilla_broker::app::cli", "flotilla_cli"),
];

/// The log targets of release 0.4.0, and what they are called now.
const MOVED_IN_0_5: &[(&str, &str)] = &[
    ("flotilla_base::api_settings", "flotilla_conversions::api_settings"),
    ("flotilla_base::backup", "flotilla_bucket::backup"),
    ("flotilla_base::config", "flotilla_config"),
    ("flotilla_base::error", "flotilla_errors"),
    ("flotilla_base::peer", "flotilla_transport::peer"),
    ("flotilla_base::process", "flotilla_process"),
    ("flotilla_base::storage", "flotilla_bucket::storage"),
    ("flotilla_base::tls", "flotilla_transport::tls"),
    ("flotilla_cluster::access", "flotilla_access"),
    ("flotilla_cluster::clients", "flotilla_connected_clients"),
    ("flotilla_cluster::context", "flotilla_cluster_view"),
    ("flotilla_cluster::links", "flotilla_cluster_view::links"),
    ("flotilla_handlers", "flotilla_request_handlers"),
    ("flotilla_ingress", "flotilla_protocol_servers"),
    ("flotilla_service", "flotilla_leader_requests"),
];

/// Parses a filter in `RUST_LOG` syntax.
pub fn parse(filter: &str) -> Result<EnvFilter, ParseError> {
    let filter = with_moved(MOVED_IN_0_5, &with_moved(MOVED_IN_0_4, filter));
    EnvFilter::try_new(format!("{LIBRARIES},{filter}"))
}

/// Repeats the directives of a filter for the targets that they have moved to.
fn with_moved(moves: &[(&str, &str)], filter: &str) -> String {
    // A later directive replaces an earlier one for the same target, so the more specific old targets go last.
    let mut directives: Vec<&str> = filter.split(',').collect();
    directives.sort_by_key(|directive| directive.matches("::").count());
    let moved = directives.into_iter().flat_map(|directive| {
        let (target, level) = directive.split_at(directive.find('=').unwrap_or(directive.len()));
        moves.iter().filter_map(move |(old, new)| {
            let is_parent =
                old.starts_with(target) && old.split("::").next().is_some_and(|name| target.starts_with(name));
            let module = target.strip_prefix(old).or(is_parent.then_some(""))?;
            Some(format!("{new}{module}{level},"))
        })
    });
    moved.collect::<String>() + filter
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled, span_enabled};
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    fn with_filter(filter: &str, check: impl FnOnce()) {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(parse(filter).unwrap()), check);
    }

    /// One test, because tracing's maximum level is global.
    #[test]
    fn debug_filter_enables_named_crates_but_not_openraft() {
        with_filter("debug", || {
            assert!(enabled!(target: "flotilla_tasks::waiting", Level::DEBUG));
            assert!(!span_enabled!(target: "openraft::core", Level::DEBUG));
            assert!(!enabled!(target: "h2::codec", Level::DEBUG));
        });
        with_filter("openraft=debug", || {
            assert!(span_enabled!(target: "openraft::core", Level::DEBUG));
        });
        with_filter("flotilla_broker::tasks=warn,flotilla_broker=debug,info", || {
            assert!(enabled!(target: "flotilla_node::events", Level::DEBUG));
            assert!(!enabled!(target: "flotilla_tasks::waiting", Level::INFO));
            assert!(!enabled!(target: "flotilla_store::kv", Level::DEBUG));
        });
        with_filter(
            "flotilla_base::peer::link=debug,flotilla_cluster=debug,flotilla_cluster::context=warn",
            || {
                assert!(enabled!(target: "flotilla_transport::peer::link", Level::DEBUG));
                assert!(!enabled!(target: "flotilla_transport::tls", Level::DEBUG));
                assert!(enabled!(target: "flotilla_access::audit", Level::DEBUG));
                assert!(!enabled!(target: "flotilla_cluster_view::directory", Level::INFO));
            },
        );
        with_filter("flotilla_broker::service=debug,flotilla_ingress=debug", || {
            assert!(enabled!(target: "flotilla_leader_requests::forward", Level::DEBUG));
            assert!(enabled!(target: "flotilla_request_handlers::pull", Level::DEBUG));
            assert!(enabled!(target: "flotilla_protocol_servers::grpc", Level::DEBUG));
        });
        with_filter("flotilla_broker::cluster::replica::cold=debug", || {
            assert!(enabled!(target: "flotilla_replica::cold", Level::DEBUG));
            assert!(!enabled!(target: "flotilla_replica::quorum", Level::DEBUG));
        });
    }
}
