//! Implements `flotilla doctor`, which says whether a cluster is fit for production, and collects data for a bug report.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use flotilla_api::http::{Cluster, Diagnosis, FindingKind};
use flotilla_api::text::escape_controls;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::admin_client::{AdminClient, node_path, parse};
use super::controllers::controller_path;
use super::session::Connection;
use super::stdout;

const PATH: &str = "/v1/doctor";
/// What a bundle has besides the report of each process. None of these responses holds a secret or a message.
const BUNDLED: [&str; 5] = [PATH, "/v1/topics", "/v1/consumer-groups", "/v1/moves", "/v1/links"];
/// Likewise, but missing in a cluster that has no storage, or was never restored.
const OPTIONAL: [&str; 2] = ["/v1/storage", "/v1/restore"];

/// Check whether a cluster is fit for production. Prints each finding with its risk and remedy, and fails if there is one.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Leave out findings of these kinds, such as zones,backup, because you accept their risk.
    #[arg(long, value_name = "KINDS", value_delimiter = ',', value_parser = parse_kind)]
    ignore: Vec<FindingKind>,
    /// Instead, write the findings and the settings, status and metrics of all processes to this JSON file, for a bug
    /// report. It has no secrets and no messages. `-` is standard output.
    #[arg(long, value_name = "FILE", conflicts_with = "ignore")]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

fn parse_kind(text: &str) -> Result<FindingKind, String> {
    match FindingKind::deserialize(Value::from(text)) {
        Ok(FindingKind::Other) | Err(_) => Err("expected the first word of a finding, such as `zones`".to_owned()),
        Ok(kind) => Ok(kind),
    }
}

impl DoctorArgs {
    pub fn run(self) -> anyhow::Result<()> {
        let session = self.connection.open()?;
        if let Some(file) = &self.bundle {
            return write_bundle(&session.client, file);
        }
        let response = session.client.get_if_exists(PATH)?;
        let mut response = response.context("the node has no production checks; upgrade it to 0.5.0 or later")?;
        let all = parse::<Diagnosis>(&response)?.findings.len();
        let findings = response["findings"]
            .as_array_mut()
            .context("unexpected response format")?;
        // As JSON, so that a kind of a later release keeps its name.
        findings.retain(|finding| !self.ignore.iter().any(|kind| finding["kind"] == json!(kind)));
        let (count, mut lines) = (findings.len(), findings.iter().map(line).collect::<String>());
        match (count, all) {
            (0, 0) => lines += "the cluster is fit for production\n",
            (0, ignored) => lines += &format!("no findings other than {ignored} ignored\n"),
            _ => {}
        }
        // Prints the JSON, or only the warning about a stale response.
        session.print(&response, &[])?;
        if !session.as_json {
            stdout::print(&lines)?;
        }
        ensure!(count == 0, "the cluster is not fit for production; findings: {count}");
        Ok(())
    }
}

fn line(finding: &Value) -> String {
    let [kind, message, risk, remedy] =
        ["kind", "message", "risk", "remedy"].map(|field| escape_controls(finding[field].as_str().unwrap_or_default()));
    format!("{kind}: {message} Risk: {risk} Remedy: {remedy}\n")
}

/// Writes the responses by their paths. A request that fails is recorded too, because the cluster may be broken.
fn write_bundle(client: &AdminClient, file: &Path) -> anyhow::Result<()> {
    let summary = client.get("/v1/cluster")?;
    let Cluster { nodes, controllers, .. } = parse(&summary)?;
    let processes = (nodes.iter().map(|node| node_path(&node.node)))
        .chain(controllers.iter().map(|one| controller_path(&one.node)));
    let paths = (BUNDLED.into_iter().chain(OPTIONAL).map(str::to_owned))
        .chain(processes.map(|process| format!("{process}/report")));
    let mut bundle = Map::from_iter([("/v1/cluster".to_owned(), summary)]);
    for path in paths {
        let response = match OPTIONAL.contains(&path.as_str()) {
            true => client.get_if_exists(&path).map(Option::unwrap_or_default),
            false => client.get(&path),
        };
        let response = response.unwrap_or_else(|error| {
            let error = format!("{error:#}");
            eprintln!("warning: the bundle lacks {path}: {}", escape_controls(&error));
            json!({ "error": error })
        });
        bundle.insert(path, response);
    }
    let text = format!("{:#}\n", Value::Object(bundle));
    if file.as_os_str() == "-" {
        return stdout::print(&text);
    }
    std::fs::write(file, text).with_context(|| format!("failed to write {}", file.display()))?;
    stdout::print(&format!(
        "wrote {}; it names your topics, consumer groups and addresses, so read it before you share it\n",
        file.display()
    ))
}
