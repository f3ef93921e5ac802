//! Implements `flotilla storage`, which shows the state of the bucket, tests it from every process, or adopts
//! the directory of another cluster.

use std::time::Duration;

use anyhow::bail;
use clap::Subcommand;
use flotilla_api::http::StorageCheck;
use serde_json::{Value, json};

use super::admin_client::parse;
use super::session::{Session, Verb, example};
use super::table::Tables;

/// Extra time for a check, which waits for a bucket that does not respond.
const CHECK_WAIT: Duration = Duration::from_secs(15);

const STATE: Tables = &[(
    "",
    &[
        ("url", "url"),
        ("cluster id", "cluster_id"),
        ("state", "state"),
        ("tiered bytes", "tiered_bytes"),
        ("backup bytes", "backup_bytes"),
        ("pending bytes", "pending_bytes"),
        ("error", "error"),
    ],
)];
const ADOPTED: Tables = &[("", &[("adopted", "cluster_id")])];
const RESULTS: Tables = &[
    ("nodes", &[("node", "node"), ("ok", "ok"), ("error", "error")]),
    (
        "controllers",
        &[("controller", "node"), ("ok", "ok"), ("error", "error")],
    ),
];

#[derive(Debug, Subcommand)]
pub enum StorageVerb {
    /// Show the state of the bucket.
    #[command(alias = "describe", after_help = example("storage status"))]
    Status,
    /// Make every node and controller write, read, list and delete an object. Fails if one of them cannot.
    #[command(after_help = example("storage check"))]
    Check,
    /// In a restored cluster: take over the tiered messages of the original cluster. That cluster and its later restore
    /// points can no longer be used.
    #[command(after_help = example("storage adopt 3f2a9c0d5e7b4a1c8d6e0f9b2a4c6e81"))]
    Adopt {
        /// Id of the original cluster.
        cluster_id: String,
        /// Adopt although that cluster has written to the bucket recently.
        #[arg(long)]
        force: bool,
    },
}

impl Verb for StorageVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        match self {
            Self::Status => session.print(&client.get("/v1/storage")?, STATE),
            Self::Check => {
                let response = client.post_and_wait("/v1/storage/check", &json!({}), CHECK_WAIT)?;
                session.print(&response, RESULTS)?;
                all_passed(&response)
            }
            Self::Adopt { cluster_id, force } => {
                let path = format!("/v1/storage/adopt{}", if force { "?force=true" } else { "" });
                let adopted = client.post_and_wait(&path, &json!({ "cluster_id": cluster_id }), CHECK_WAIT)?;
                session.print(&adopted, ADOPTED)
            }
        }
    }
}

/// Fails unless every process passed the check.
fn all_passed(response: &Value) -> anyhow::Result<()> {
    let StorageCheck { nodes, controllers } = parse(response)?;
    let failed: Vec<_> = nodes.iter().chain(&controllers).filter(|result| !result.ok).collect();
    let Some(first) = failed.first() else {
        return Ok(());
    };
    bail!(
        "the check failed on {} of {} processes; {}: {}",
        failed.len(),
        nodes.len() + controllers.len(),
        first.node,
        first.error.as_deref().unwrap_or_default()
    )
}
