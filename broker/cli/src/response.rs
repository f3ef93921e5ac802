//! Prints a response of the HTTP API.

use serde_json::Value;

use super::stdout;
use super::table::{self, Tables};

/// Prints the tables of a response, and on standard error the caveats that they do not show.
pub(super) fn print_tables(response: &Value, tables: Tables) -> anyhow::Result<()> {
    // Print the token without a heading, so that scripts can use the line as is.
    if let Some(token) = response["token"].as_str() {
        stdout::print(&format!("{token}\n"))?;
    }
    if response["stale"] == true {
        eprintln!("a leader is unreachable, so its data may be stale or missing");
    }
    for problem in response["problems"].as_array().into_iter().flatten() {
        eprintln!("{}", problem.as_str().unwrap_or_default());
    }
    for warning in response["warnings"].as_array().into_iter().flatten() {
        if let Some((message, remedy)) = warning["message"].as_str().zip(warning["remedy"].as_str()) {
            eprintln!("warning: {message} {remedy}");
        }
    }
    let mut groups = response["items"].as_array().into_iter().flatten().chain([response]);
    if groups.any(|group| group["quorum_lost"] == true) {
        eprintln!(
            "quorum lost: start the nodes that are down, or run `flotilla cluster recover` if their data is lost"
        );
    }
    if response["subscriptions_differ"] == true {
        eprintln!(
            "warning: the members have different subscriptions, so some queues are not consumed or messages are skipped; \
             give all members the same subscriptions, or use one consumer group for each"
        );
    }
    for client_id in response["shared_client_ids"].as_array().into_iter().flatten() {
        eprintln!(
            "warning: several processes have the client id {client_id}, so they consume the same messages; give each its own \
             instanceName"
        );
    }
    if response["broadcasting"] == true {
        eprintln!("the group broadcasts: each member stores its own offsets, so their progress and lag are not shown");
    }
    if response["truncated"] == true {
        eprintln!("the list is incomplete: there are more results than one response holds");
    }
    if let Some(pinned) = response["pinned"].as_u64() {
        eprintln!("{pinned} queues stay in the Raft group, because they are pinned to no other open group");
    }
    for (key, columns) in tables {
        stdout::print(&table::render(&rows(response, key), columns))?;
    }
    Ok(())
}

fn rows(response: &Value, key: &str) -> Vec<Value> {
    match key {
        "" => vec![response.clone()],
        key => match &response[key] {
            Value::Array(items) => items.clone(),
            Value::Null => Vec::new(),
            one => vec![one.clone()],
        },
    }
}
