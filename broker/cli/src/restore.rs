//! Implements `flotilla restore`, which follows the restore of a cluster and finishes it.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Subcommand;
use flotilla_api::http::{Restore, RestoreState};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use ureq::http::StatusCode;

use super::admin_client::{AdminClient, ResponseError, is_unreachable, parse};
use super::session::{Session, Verb, example};
use super::table::Tables;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long `--wait` allows for the process to start or restart.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(60);
const BAR: &str = "{wide_bar} {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left";
const TABLES: Tables = &[(
    "",
    &[
        ("state", "state"),
        ("of cluster", "cluster_id"),
        ("point", "point"),
        ("bytes", "bytes"),
        ("downloaded", "bytes_done"),
    ],
)];

#[derive(Debug, Subcommand)]
pub enum RestoreVerb {
    /// Show the restore that created this cluster. On a terminal, follows the download with a progress bar. Fails if the
    /// download has stopped, for example at a damaged object.
    #[command(alias = "describe", after_help = example("restore status --wait"))]
    Status {
        /// Wait until the cluster serves clients, also without a terminal.
        #[arg(long)]
        wait: bool,
    },
    /// Finish the restore, which resumes retention. Messages older than their retention time are then deleted.
    #[command(after_help = example("restore finish"))]
    Finish {
        /// Finish although tiered messages are missing from the bucket.
        #[arg(long)]
        force: bool,
        /// First wait until the download has ended.
        #[arg(long)]
        wait: bool,
    },
}

impl Verb for RestoreVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        let (Self::Status { wait } | Self::Finish { wait, .. }) = self;
        let is_watched = std::io::stdout().is_terminal() && matches!(self, Self::Status { .. });
        let mut response = match wait || is_watched {
            true => follow(client, wait)?,
            false => client.get("/v1/restore")?,
        };
        let restore: Restore = parse(&response)?;
        match (self, restore.error) {
            (Self::Finish { force, .. }, _) if force || !restore.stopped => {
                let query = if force { "?force=true" } else { "" };
                response = client.post(&format!("/v1/restore/finish{query}"), &json!({}))?;
            }
            (_, Some(error)) if !restore.stopped => eprintln!("{error}"),
            (_, None) if restore.state == RestoreState::Restored => {
                eprintln!("retention is suspended; check the data, then run `flotilla restore finish`");
            }
            _ => {}
        }
        session.print(&response, TABLES)?;
        not_stopped(&response)
    }
}

/// Polls until the download has ended or stopped, and returns the last response. With `awaits_start`, a process that is
/// not serving yet is no error: the command is run right after the cluster was started.
fn follow(client: &AdminClient, awaits_start: bool) -> anyhow::Result<Value> {
    // Drawn on standard error, and only if that is a terminal.
    let bar = ProgressBar::no_length().with_style(ProgressStyle::with_template(BAR)?);
    let mut last_error = None;
    let mut last_response = Instant::now();
    loop {
        let response = match client.get("/v1/restore") {
            Err(error) if awaits_start && is_starting(&error) && last_response.elapsed() < UNAVAILABLE_MAX => {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            response => response?,
        };
        last_response = Instant::now();
        let restore: Restore = parse(&response)?;
        if restore.state != RestoreState::Downloading || restore.stopped {
            bar.finish_and_clear();
            return Ok(response);
        }
        let is_first = bar.length().is_none();
        bar.set_length(restore.bytes);
        bar.set_position(restore.bytes_done);
        if is_first {
            // What was downloaded before this command started says nothing about the rate.
            bar.reset_eta();
        }
        if let Some(error) = restore.error.as_ref().filter(|_| restore.error != last_error) {
            bar.suspend(|| eprintln!("{error}"));
        }
        last_error = restore.error;
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns whether the process does not listen yet, or has no metadata yet.
fn is_starting(error: &anyhow::Error) -> bool {
    let status = error.downcast_ref::<ResponseError>().map(|error| error.status);
    is_unreachable(error) || status == Some(StatusCode::SERVICE_UNAVAILABLE)
}

/// Fails if the download has stopped.
fn not_stopped(response: &Value) -> anyhow::Result<()> {
    match parse::<Restore>(response)? {
        Restore {
            error: Some(error),
            stopped: true,
            ..
        } => bail!("the restore has stopped: {error}"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_server::respond;

    #[test]
    fn follow_retries_on_503_and_fails_on_404() {
        let restored = Restore {
            state: RestoreState::Restored,
            ..Restore::default()
        };
        let body = serde_json::to_string(&restored).unwrap();
        let (address, server) = respond(&["503 Service Unavailable", "200 OK", "404 Not Found"], body);
        let client = AdminClient::new(&address, None).unwrap();
        assert_eq!(follow(&client, true).unwrap()["state"], "restored");
        assert!(follow(&client, true).unwrap_err().to_string().starts_with("404"));
        server.join().unwrap();
    }
}
