//! Fails the Helm jobs of releases 0.1.0 and 0.2.0 once the cluster no longer accepts their binaries.
//!
//! `helm rollback` runs only what was stored with its target revision. All that those revisions do before they replace
//! the pods is to run `flotilla admin scale`. It does not look at the feature level, so only an error from a node can
//! stop it. Later releases check for themselves: `--check-version`.
//!
//! To leave other uses of the old CLI alone, a request must match the jobs in all that a node can see: their HTTP
//! library, the fully qualified name of the chart's Service, and a sequence of requests that only `admin scale` sends.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use flotilla_cluster_view::Broker;

use super::limits::ClientAddress;
use super::problem::Problem;

/// The `User-Agent` of both releases.
const USER_AGENT: &str = "ureq/3.5.1";
/// The highest feature level that release 0.2.0 supports.
const LEVEL_MAX: u32 = 2;

/// Returns an error for a request of such a job, if its release cannot join the cluster.
pub fn check(broker: &Broker, path: &str, request: &Parts) -> Result<(), Problem> {
    let Some(ConnectInfo(client)) = request.extensions.get::<ConnectInfo<ClientAddress>>() else {
        return Ok(());
    };
    if !(is_like_job(&broker.settings.advertise, &request.headers) && is_scale(path, &client.has_listed_nodes)) {
        return Ok(());
    }
    let level = broker.metadata.read(|metadata| metadata.cluster.feature_level);
    if level <= LEVEL_MAX {
        return Ok(());
    }
    let detail = format!(
        "cannot roll back to release 0.2.0 or older: the upgrade is finished, and its pods would not start at feature \
         level {level}. Stay on this release, or restore a backup. If this request is not from a job of the Helm \
         chart, use a newer CLI or a shorter name of the Service"
    );
    Err(Problem::new(StatusCode::CONFLICT, detail))
}

/// `admin scale` lists the nodes and then the Raft groups, on one connection and before it changes anything.
fn is_scale(path: &str, has_listed_nodes: &AtomicBool) -> bool {
    has_listed_nodes.swap(path == "/v1/nodes", Ordering::Relaxed) && path == "/v1/groups"
}

/// `advertise` is this node's host, which the chart sets to `POD.SERVICE-node.NAMESPACE.svc.DOMAIN`.
fn is_like_job(advertise: &str, headers: &HeaderMap) -> bool {
    let has = |name: header::HeaderName, wanted: &str| headers.get(name).is_some_and(|value| value == wanted);
    let service = advertise.split_once('.').and_then(|(_, rest)| rest.split_once('.'));
    let service = service.and_then(|(headless, domain)| Some((headless.strip_suffix("-node")?, domain)));
    has(header::USER_AGENT, USER_AGENT)
        && service.is_some_and(|(service, domain)| has(header::HOST, &format!("{service}.{domain}:9880")))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn only_the_jobs_of_the_old_chart_match() {
        let matches = |advertise: &str, agent: &'static str, host: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::USER_AGENT, HeaderValue::from_static(agent));
            headers.insert(header::HOST, HeaderValue::from_static(host));
            is_like_job(advertise, &headers)
        };
        let (pod, service) = (
            "mq-node-1.mq-node.shop.svc.cluster.local",
            "mq.shop.svc.cluster.local:9880",
        );
        assert!(matches(pod, USER_AGENT, service));
        assert!(!matches(pod, "flotilla/0.3.0", service));
        assert!(!matches(pod, USER_AGENT, "mq.shop:9880"));
        assert!(!matches("n1.example.com", USER_AGENT, "example.com:9880"));
        assert!(!matches("", USER_AGENT, service));
    }

    #[test]
    fn only_the_requests_of_admin_scale_match() {
        let count = |paths: &[&str]| {
            let connection = AtomicBool::default();
            paths.iter().filter(|path| is_scale(path, &connection)).count()
        };
        assert_eq!(count(&["/v1/nodes", "/v1/groups", "/v1/nodes", "/v1/groups"]), 2);
        assert_eq!(count(&["/v1/groups", "/v1/nodes", "/v1/cluster", "/v1/groups"]), 0);
    }
}
