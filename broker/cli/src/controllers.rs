//! Implements `flotilla admin controllers`.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;
use flotilla_api::http::Controllers;
use serde_json::{Value, json};

use super::admin_client::{AdminClient, parse, path_part};
use super::columns::CONTROLLERS;
use super::table::Tables;

pub(super) const LIST_PATH: &str = "/v1/controllers";
/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this time, a removal is reported as held up.
const SLOW_AFTER: Duration = Duration::from_secs(15);

/// List the controllers, remove one, or let a removed one join again. A new controller joins by itself when it starts.
#[derive(Debug, Args)]
pub struct ControllersArgs {
    /// Controller to remove or admit.
    #[arg(requires = "change")]
    controller: Option<String>,
    /// Remove the controller. If it is running, stop it only when it is no longer listed.
    #[arg(long, group = "change", requires = "controller")]
    remove: bool,
    /// Wait until the controller has left.
    #[arg(long, requires = "controller", conflicts_with = "admit")]
    wait: bool,
    /// Cancel the removal of the controller, or let the removed controller join again.
    #[arg(long, group = "change", requires = "controller")]
    admit: bool,
}

impl ControllersArgs {
    pub(super) fn execute(self, client: &AdminClient) -> anyhow::Result<(Value, Tables)> {
        let shown = match &self.controller {
            None => client.get(LIST_PATH)?,
            Some(name) if self.admit => admit(client, name)?,
            Some(name) if self.wait => wait_until_gone(client, name, remove(client, name)?)?,
            Some(name) => remove(client, name)?,
        };
        let tables: Tables = match parse::<Controllers>(&shown)?.removed.is_empty() {
            true => &[("items", CONTROLLERS)],
            false => &[("items", CONTROLLERS), ("", &[("removed", "removed")])],
        };
        Ok((shown, tables))
    }
}

pub(super) fn remove(client: &AdminClient, name: &str) -> anyhow::Result<Value> {
    client.delete(&format!("{LIST_PATH}/{}", path_part(name)))
}

pub(super) fn admit(client: &AdminClient, name: &str) -> anyhow::Result<Value> {
    client.post(&format!("{LIST_PATH}/{}/admit", path_part(name)), &json!({}))
}

fn wait_until_gone(client: &AdminClient, name: &str, mut shown: Value) -> anyhow::Result<Value> {
    let mut slow_at = Some(Instant::now() + SLOW_AFTER);
    loop {
        let listed: Controllers = parse(&shown)?;
        let Some(controller) = listed.items.iter().find(|controller| controller.node == name) else {
            return Ok(shown);
        };
        // A node behind a load balancer that reaches no leader may not know of the removal yet.
        ensure!(
            controller.leaving || listed.stale,
            "removal cancelled: {name} was admitted again"
        );
        if slow_at.take_if(|at| Instant::now() >= *at).is_some() {
            eprintln!(
                "{name} leaves once most of the remaining controllers respond; start them, or cancel with --admit"
            );
        }
        sleep(POLL_INTERVAL);
        shown = client.get(LIST_PATH)?;
    }
}
