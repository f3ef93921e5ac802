//! Builds the log filter from the value of `--log`.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;

/// openraft logs every heartbeat at `info` and opens spans for every entry at `debug`, where h2 logs every frame. So a
/// filter reaches them only if it names them.
const LIBRARIES: &str = "openraft=warn,openraft::core::heartbeat=error,h2=warn";

/// The log targets of release 0.3.0, and what they are called now.
const MOVED: [(&str, &str); 12] = [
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

/// Parses a filter in `RUST_LOG` syntax.
pub fn parse(filter: &str) -> Result<EnvFilter, ParseError> {
    // A later directive replaces an earlier one for the same target, so the more specific old targets go last.
    let mut directives: Vec<&str> = filter.split(',').collect();
    directives.sort_by_key(|directive| directive.matches("::").count());
    let moved: String = directives.into_iter().flat_map(moved_directives).collect();
    EnvFilter::try_new(format!("{LIBRARIES},{moved}{filter}"))
}

/// Repeats a directive for the crates that its target has moved to, each with a trailing comma.
fn moved_directives(directive: &str) -> impl Iterator<Item = String> {
    let (target, level) = directive.split_at(directive.find('=').unwrap_or(directive.len()));
    MOVED
        .iter()
        .filter_map(move |(old, new)| match target.strip_prefix(old) {
            Some(module) => Some(format!("{new}{module}{level},")),
            None => {
                (target.starts_with("flotilla_broker") && old.starts_with(target)).then(|| format!("{new}{level},"))
            }
        })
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
        with_filter("flotilla_broker::cluster::replica::cold=debug", || {
            assert!(enabled!(target: "flotilla_replica::cold", Level::DEBUG));
            assert!(!enabled!(target: "flotilla_replica::quorum", Level::DEBUG));
        });
    }
}
