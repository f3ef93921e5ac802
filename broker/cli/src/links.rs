//! Implements `flotilla admin links`, which copies topics from another cluster and takes them over.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::{ArgGroup, Args, ValueEnum};
use flotilla_api::http::{
    Link, LinkCheck, LinkCredentials, LinkSettings, LinkStart, LinkTopicState, PromoteRequest, RevertRequest, Severity,
};
use flotilla_api::limits::LINK_CHECK_TIMEOUT;
use flotilla_client::credentials::Credentials;
use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use serde_json::{Value, json};

use super::admin_client::{AdminClient, parse, path_part};
use super::outcome::OutcomeCheck;
use super::table::{Column, Tables};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a promotion or a revert may take beyond an ordinary request.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(45);
const BAR: &str = "{wide_bar} {human_pos}/{human_len} messages, {eta} left";
const LINKS: &[Column] = &[
    ("link", "name"),
    ("source", "source"),
    ("topics", "patterns"),
    ("read-only", "read_only"),
    ("paused", "paused"),
    ("up", "up"),
    ("error", "error"),
];
const TOPICS: &[Column] = &[
    ("topic", "topic"),
    ("state", "state"),
    ("paused", "paused"),
    ("lag", "lag_messages"),
    ("lag seconds", "lag_seconds"),
    ("skipped", "skipped_messages"),
    ("late", "late_messages"),
    ("pending at source", "pending_at_source"),
    ("error", "error"),
];
const GROUPS: &[Column] = &[
    ("consumer group", "group"),
    ("active", "active"),
    ("members at source", "source_members"),
    ("reason", "reason"),
];
const FINDINGS: &[Column] = &[("severity", "severity"), ("subject", "subject"), ("reason", "reason")];
const LINK: Tables = &[("", LINKS), ("topics", TOPICS), ("consumer_groups", GROUPS)];
/// The options that only `--put` and `--check` take.
const SETTINGS: [&str; 8] = [
    "source",
    "start",
    "read_only",
    "users",
    "tls",
    "source_trust",
    "source_credentials",
    "bytes_per_second",
];

/// List the links that copy topics from other clusters, or show, create, check, promote or delete one.
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("action").requires("link")),
    group(ArgGroup::new("configures").args(["put", "check"]).requires("source")),
    group(ArgGroup::new("selects").args(["put", "check", "promote"])),
    group(ArgGroup::new("forces").args(["promote", "delete"]))
)]
pub(super) struct LinksArgs {
    /// Link name.
    link: Option<String>,
    /// Create the link, or replace all its settings.
    #[arg(long, group = "action")]
    put: bool,
    /// List what a link with these options cannot move, and change nothing. Fails if a finding is an error.
    #[arg(long, group = "action")]
    check: bool,
    /// Name servers of the source, separated by commas or semicolons.
    #[arg(long, value_name = "HOST:PORT", requires = "configures")]
    source: Vec<String>,
    /// Topics to copy or promote, such as 'orders,pay-*'; by default all. Only --put and --check take `*`.
    #[arg(long, value_name = "TOPICS", value_delimiter = ',', requires = "selects")]
    topics: Vec<String>,
    /// Where the copy of each queue begins; by default `first`.
    #[arg(long, value_enum, requires = "configures")]
    start: Option<Start>,
    /// Never change the source: forward no sends and take over no consumer group. For a standby site.
    #[arg(long, requires = "configures")]
    read_only: bool,
    /// Copy users and their rules.
    #[arg(long, requires = "configures")]
    users: bool,
    /// Connect to the source with TLS.
    #[arg(long, requires = "configures")]
    tls: bool,
    /// Trust the source's certificates or authorities in this PEM file, instead of the system's authorities.
    #[arg(long, value_name = "FILE", requires = "tls")]
    source_trust: Option<PathBuf>,
    /// File with USER:PASSWORD of an administrator of the source.
    #[arg(long, value_name = "FILE", requires = "configures")]
    source_credentials: Option<PathBuf>,
    /// Limit on the bytes that the link copies per second.
    #[arg(long, value_name = "N", requires = "configures")]
    bytes_per_second: Option<u64>,
    /// Make this cluster assign the offsets of the topics. What still appears at the source is appended here.
    #[arg(long, group = "action", conflicts_with_all = SETTINGS)]
    promote: bool,
    /// Stop copying.
    #[arg(long, group = "action", conflicts_with_all = SETTINGS)]
    pause: bool,
    /// Continue copying, also after a forced promotion.
    #[arg(long, group = "action", conflicts_with_all = SETTINGS)]
    resume: bool,
    /// Hand a stopped consumer group back to the source, with its offsets.
    #[arg(long, value_name = "GROUP", group = "action", conflicts_with_all = SETTINGS)]
    revert: Option<String>,
    /// Delete the link. Its topics stay.
    #[arg(long, group = "action", conflicts_with_all = SETTINGS)]
    delete: bool,
    /// Promote without the source, or delete the link although messages may be left there.
    #[arg(long, requires = "forces")]
    force: bool,
    /// Wait until the mirror has caught up, and print progress with an estimated time.
    #[arg(long, requires = "link", conflicts_with_all = ["check", "promote", "pause", "revert", "delete"])]
    wait: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Start {
    /// At the first message that the source retains.
    First,
    /// At the lowest offset of the source's consumer groups.
    Consumed,
}

impl LinksArgs {
    pub(super) fn outcome_check(&self) -> OutcomeCheck {
        match (self.check, self.put) {
            (true, _) => nothing_blocks,
            (_, true) => source_responds,
            _ => |_| Ok(()),
        }
    }

    pub(super) fn execute(self, client: &AdminClient) -> anyhow::Result<(Value, Tables)> {
        let Some(name) = &self.link else {
            return Ok((client.get("/v1/links")?, &[("items", LINKS)]));
        };
        let path = format!("/v1/links/{}", path_part(name));
        if self.check {
            let findings = client.post_and_wait(&format!("{path}/check"), &self.settings()?, LINK_CHECK_TIMEOUT)?;
            return Ok((findings, &[("findings", FINDINGS)]));
        }
        let mut response = if self.put {
            client.put(&path, &self.settings()?)?
        } else if self.promote {
            let (topics, force) = (self.topics, self.force);
            client.post_and_wait(
                &format!("{path}/promote"),
                &PromoteRequest { topics, force },
                SWITCH_TIMEOUT,
            )?
        } else if let Some(group) = self.revert {
            client.post_and_wait(&format!("{path}/revert"), &RevertRequest { group }, SWITCH_TIMEOUT)?
        } else if self.pause || self.resume {
            let action = if self.pause { "pause" } else { "resume" };
            client.post(&format!("{path}/{action}"), &json!({}))?
        } else if self.delete {
            client.delete(&format!("{path}?force={}", self.force))?
        } else {
            client.get(&path)?
        };
        if self.wait {
            response = follow(client, &path)?;
        }
        for finding in parse::<Link>(&response)?.findings {
            eprintln!("{}: {}", finding.subject, finding.reason);
        }
        Ok((response, LINK))
    }

    fn settings(&self) -> anyhow::Result<LinkSettings> {
        let credentials = self.source_credentials.as_deref();
        let credentials = credentials.map(|file| Credentials::from_file(file, "--source-credentials"));
        let trust = self.source_trust.as_deref().map(|file| {
            std::fs::read_to_string(file).with_context(|| format!("--source-trust: failed to read {}", file.display()))
        });
        Ok(LinkSettings {
            source: self.source.clone(),
            topics: self.topics.clone(),
            start: match self.start {
                None | Some(Start::First) => LinkStart::First,
                Some(Start::Consumed) => LinkStart::Consumed,
            },
            read_only: self.read_only,
            users: self.users,
            tls: self.tls,
            trust: trust.transpose()?,
            credentials: (credentials.transpose()?)
                .map(|Credentials { user, password }| LinkCredentials { user, password }),
            bytes_per_second: self.bytes_per_second,
        })
    }
}

/// Polls until no topic is a second or more behind, and returns the last response.
fn follow(client: &AdminClient, path: &str) -> anyhow::Result<Value> {
    // Drawn on standard error, and only if that is a terminal.
    let bar = ProgressBar::no_length().with_style(ProgressStyle::with_template(BAR)?);
    let (mut last_error, mut printed_at, mut last_lag) = (None, Instant::now(), u64::MAX);
    loop {
        let response = client.get(path)?;
        let link: Link = parse(&response)?;
        if let Some(topic) = link.topics.iter().find(|topic| topic.state == LinkTopicState::Diverged) {
            bail!(
                "topic {} has diverged: {}",
                topic.topic,
                topic.error.as_deref().unwrap_or_default()
            );
        }
        ensure!(!link.paused, "the link is paused; continue with --resume");
        let lag: Option<u64> = link.topics.iter().map(|topic| topic.lag_messages).sum();
        // Under load the lag is never 0, and it no longer falls.
        let is_steady = lag >= Some(last_lag) && link.topics.iter().all(|topic| topic.lag_seconds == Some(0));
        if link.up && (lag == Some(0) || is_steady) {
            bar.finish_and_clear();
            return Ok(response);
        }
        if let Some(lag) = lag {
            let backlog = bar.length().unwrap_or(0).max(lag);
            bar.set_length(backlog);
            bar.set_position(backlog - lag);
            last_lag = lag;
            if !std::io::stderr().is_terminal() && printed_at.elapsed() >= 10 * POLL_INTERVAL {
                printed_at = Instant::now();
                eprintln!("{lag} messages to copy, about {} left", HumanDuration(bar.eta()));
            }
        }
        let error = link.error.or(link.topics.into_iter().find_map(|topic| topic.error));
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            bar.suspend(|| eprintln!("{error}"));
        }
        last_error = error;
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn nothing_blocks(response: &Value) -> anyhow::Result<()> {
    let LinkCheck { findings } = parse(response)?;
    let errors = findings.iter().filter(|finding| finding.severity == Severity::Error);
    let errors = errors.count();
    ensure!(
        errors == 0,
        "{errors} of the findings are errors; the output gives the reasons"
    );
    Ok(())
}

fn source_responds(response: &Value) -> anyhow::Result<()> {
    match parse::<Link>(response)?.error {
        Some(error) => bail!("the link is stored and keeps trying, but {error}"),
        None => Ok(()),
    }
}
