//! Runs a Prometheus server on loopback, and the Java workload whose metrics are read in it.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use serde::Deserialize;
use serde_json::json;

use crate::admin::at;
use crate::client_process::{ClientProcess, Dialogue};
use crate::http::Http;
use crate::java::Java;
use crate::ports::Reserved;

/// The values of a query's result. A key is the series' label values, in the order of their names, joined by spaces.
pub type Values = BTreeMap<String, f64>;

/// A running server. Dropping it kills the process.
pub struct Prometheus {
    http: Http,
    _process: ClientProcess,
    _ports: Reserved,
}

#[derive(Deserialize)]
struct Sample {
    metric: BTreeMap<String, String>,
    /// The time and the value.
    value: (f64, String),
}

impl Prometheus {
    /// Starts a server that scrapes these loopback ports every 5 s, and keeps its files in `home`.
    pub fn start(home: &Path, targets: &[u16]) -> Result<Self> {
        let mut ports = Reserved::default();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.node()?.http));
        let targets: Vec<String> = targets.iter().copied().map(at).collect();
        let job = json!({ "job_name": "brokers", "scrape_interval": "5s", "static_configs": [{ "targets": targets }] });
        fs::create_dir_all(home)?;
        // JSON is valid YAML.
        let configuration = json!({ "scrape_configs": [job] });
        fs::write(home.join("prometheus.yml"), configuration.to_string())?;
        let mut command = Command::new("prometheus");
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.arg(format!("--web.listen-address={address}")).current_dir(home);
        let mut process = ClientProcess::spawn(&mut command, &home.join("log"), drop)?;
        let http = Http::new(address);
        process.await_start(|| http.get_ok("/-/ready").is_ok())?;
        Ok(Self {
            http,
            _process: process,
            _ports: ports,
        })
    }

    /// Evaluates a PromQL query whose result is an instant vector.
    pub fn query(&self, query: &str) -> Result<Values> {
        let escaped: Vec<String> = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let response = self.http.get_ok(&format!("/api/v1/query?query={}", escaped.concat()));
        let response = response.with_context(|| query.to_owned())?;
        let mut values = Values::new();
        for sample in Vec::<Sample>::deserialize(&response["data"]["result"])? {
            let labels: Vec<String> = sample.metric.into_values().collect();
            values.insert(labels.join(" "), sample.value.1.parse()?);
        }
        Ok(values)
    }
}

/// Starts the program `MetricsWorkload` of `e2e/clients/java`. Its clients stay connected until the result is dropped.
pub fn start_workload(java: &Java, home: &Path, name_servers: String) -> Result<Dialogue> {
    let properties = [
        ("namesrv", name_servers),
        // A consumer finds its retry topic only with a new route and a rebalance.
        ("routes.ms", "5000".to_owned()),
        ("rocketmq.client.rebalance.waitInterval", "5000".to_owned()),
    ];
    let mut command = java.command("MetricsWorkload", home, &properties)?;
    Dialogue::spawn(&mut command, &home.join("stderr"))
}
