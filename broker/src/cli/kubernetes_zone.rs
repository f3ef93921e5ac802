//! Finds the zone of a node's pod, if neither Helm nor Kubernetes supplied it.
//!
//! Kubernetes labels pods with their zone only from 1.35 on, and `helm template` and Argo CD cannot look up the machines.
//! The EndpointSlices of the nodes' headless Service have the zones too, and reading them needs no cluster-wide permission.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::Context;
use flotilla_config::Settings;
use flotilla_transport::tls;
use serde_json::Value;
use tracing::{info, warn};
use ureq::Agent;

/// Names a directory with a service account's `token` and the API server's `ca.crt`. The chart sets it.
const ACCOUNT_VARIABLE: &str = "FLOTILLA_KUBERNETES_ACCOUNT";
/// How long the lookup may delay the start. A new pod is listed a moment after its container has started.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Sets the zone if the chart asks for the lookup. A node starts without a zone rather than not at all.
pub(super) fn fill(settings: &mut Settings) {
    let Some(account) = env::var_os(ACCOUNT_VARIABLE).filter(|_| settings.zone().is_empty()) else {
        return;
    };
    let begun = Instant::now();
    loop {
        let slices = endpoint_slices(Path::new(&account), &settings.advertise);
        match slices.and_then(|slices| zone_of(&slices, &settings.machine).context("the pod is not listed")) {
            Ok(zone) => {
                info!(zone, "looked up the zone in Kubernetes");
                settings.zone = zone;
                return;
            }
            Err(error) if begun.elapsed() >= LOOKUP_TIMEOUT => {
                warn!("starting without a zone, because its lookup failed: {error:#}; set the chart's zones.machines");
                return;
            }
            Err(_) => sleep(RETRY_DELAY),
        }
    }
}

/// Lists the EndpointSlices of the Service in `advertise`, which is `POD.SERVICE.NAMESPACE.svc.DOMAIN`.
fn endpoint_slices(account: &Path, advertise: &str) -> anyhow::Result<Value> {
    let mut labels = advertise.split('.').skip(1);
    let names = labels.next().zip(labels.next());
    let (service, namespace) = names.context("`advertise` is not the DNS name of a pod")?;
    let host = env::var("KUBERNETES_SERVICE_HOST").context("KUBERNETES_SERVICE_HOST")?;
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let port = env::var("KUBERNETES_SERVICE_PORT").context("KUBERNETES_SERVICE_PORT")?;
    let token = fs::read_to_string(account.join("token")).context("failed to read the token")?;
    let config = Agent::config_builder().timeout_global(Some(LOOKUP_TIMEOUT)).build();
    let agent = tls::client::http_agent(config, &account.join("ca.crt"), None)?;
    let url = format!(
        "https://{host}:{port}/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices\
         ?labelSelector=kubernetes.io%2Fservice-name%3D{service}"
    );
    let request = agent
        .get(&url)
        .header("Authorization", format!("Bearer {}", token.trim()));
    let mut response = request.call().with_context(|| format!("request to {url} failed"))?;
    Ok(response.body_mut().read_json::<Value>()?)
}

/// Returns the zone of any endpoint on `machine`, which is empty if the machine has none.
fn zone_of(slices: &Value, machine: &str) -> Option<String> {
    let slices = slices["items"].as_array()?.iter();
    let mut endpoints = slices.filter_map(|slice| slice["endpoints"].as_array()).flatten();
    let endpoint = endpoints.find(|endpoint| endpoint["nodeName"].as_str() == Some(machine))?;
    Some(endpoint["zone"].as_str().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn machine_without_a_zone_differs_from_an_unlisted_machine() {
        let endpoints = json!([{ "nodeName": "m1", "zone": "a" }, { "nodeName": "m2" }]);
        let slices = json!({ "items": [{ "endpoints": null }, { "endpoints": endpoints }] });
        assert_eq!(zone_of(&slices, "m1").as_deref(), Some("a"));
        assert_eq!(zone_of(&slices, "m2").as_deref(), Some(""));
        assert_eq!(zone_of(&slices, "m3"), None);
    }
}
