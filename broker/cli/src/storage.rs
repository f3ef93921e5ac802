//! Implements `flotilla admin storage`, which shows the state of the bucket, tests it from every process, or adopts
//! the directory of another cluster.

use std::time::Duration;

use anyhow::bail;
use flotilla_api::http::StorageCheck;
use serde_json::{Value, json};

use super::admin_client::{AdminClient, parse};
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

pub(super) fn storage(
    client: &AdminClient,
    check: bool,
    adopt: Option<String>,
    force: bool,
) -> anyhow::Result<(Value, Tables)> {
    if let Some(cluster_id) = adopt {
        let path = format!("/v1/storage/adopt{}", if force { "?force=true" } else { "" });
        let adopted = client.post_and_wait(&path, &json!({ "cluster_id": cluster_id }), CHECK_WAIT)?;
        return Ok((adopted, ADOPTED));
    }
    Ok(match check {
        true => (
            client.post_and_wait("/v1/storage/check", &json!({}), CHECK_WAIT)?,
            RESULTS,
        ),
        false => (client.get("/v1/storage")?, STATE),
    })
}

/// Fails unless every process passed the check.
pub(super) fn all_passed(response: &Value) -> anyhow::Result<()> {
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
