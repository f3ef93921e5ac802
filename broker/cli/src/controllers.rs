//! Implements the verbs of `flotilla controller` that call a running cluster.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Subcommand;
use flotilla_api::http::Controllers;
use serde_json::{Value, json};

use super::admin_client::{AdminClient, parse, path_part};
use super::columns::CONTROLLERS;
use super::session::{Session, Verb, example};

pub(super) const LIST_PATH: &str = "/v1/controllers";
/// Interval between progress checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this time, a removal is reported as held up.
const SLOW_AFTER: Duration = Duration::from_secs(15);

#[derive(Debug, Subcommand)]
pub enum ControllerVerb {
    /// List the controllers. A new controller joins by itself when it starts.
    #[command(after_help = example("controller list"))]
    List,
    /// Remove a controller. If it is running, stop it only when it is no longer listed.
    #[command(visible_alias = "delete", after_help = example("controller remove c3 --wait"))]
    Remove {
        /// Controller name.
        controller: String,
        /// Wait until the controller has left.
        #[arg(long)]
        wait: bool,
    },
    /// Cancel the removal of a controller, or let a removed controller join again.
    #[command(after_help = example("controller admit c3"))]
    Admit {
        /// Controller name.
        controller: String,
    },
}

impl Verb for ControllerVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        let shown = match self {
            Self::List => client.get(LIST_PATH)?,
            Self::Admit { controller } => admit(client, &controller)?,
            Self::Remove {
                controller,
                wait: false,
            } => remove(client, &controller)?,
            Self::Remove { controller, wait: true } => {
                wait_until_gone(client, &controller, remove(client, &controller)?)?
            }
        };
        match parse::<Controllers>(&shown)?.removed.is_empty() {
            true => session.print(&shown, &[("items", CONTROLLERS)]),
            false => session.print(&shown, &[("items", CONTROLLERS), ("", &[("removed", "removed")])]),
        }
    }
}

pub(super) fn controller_path(name: &str) -> String {
    format!("{LIST_PATH}/{}", path_part(name))
}

pub(super) fn remove(client: &AdminClient, name: &str) -> anyhow::Result<Value> {
    client.delete(&controller_path(name))
}

pub(super) fn admit(client: &AdminClient, name: &str) -> anyhow::Result<Value> {
    client.post(&format!("{}/admit", controller_path(name)), &json!({}))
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
                "{name} leaves once most of the remaining controllers respond; start them, or cancel with \
                 `flotilla controller admit {name}`"
            );
        }
        sleep(POLL_INTERVAL);
        shown = client.get(LIST_PATH)?;
    }
}
