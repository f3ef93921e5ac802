//! Implements `flotilla link`, which copies topics from another cluster and takes them over.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand, ValueEnum};
use flotilla_api::http::{
    Link, LinkCheck, LinkCredentials, LinkSettings, LinkStart, LinkTopicState, PromoteRequest, RevertRequest, Severity,
};
use flotilla_api::limits::LINK_CHECK_TIMEOUT;
use flotilla_client::credentials::Credentials;
use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use serde_json::{Value, json};

use super::admin_client::{AdminClient, parse};
use super::resource::{PutMode, Resource};
use super::session::{Session, Verb, example};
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

#[derive(Debug, Subcommand)]
pub enum LinkVerb {
    /// List what a link with these options cannot move, and change nothing. Fails if a finding is an error.
    #[command(after_help = example("link check old --source rocketmq:9876"))]
    Check {
        /// Link name.
        link: String,
        #[command(flatten)]
        options: LinkOptions,
    },
    /// Create a link, which starts to copy topics from its source.
    #[command(after_help = example("link create old --source rocketmq:9876 --topics 'orders,pay-*'"))]
    Create {
        #[command(flatten)]
        change: LinkChange,
        /// If the link exists, leave it as it is.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// List the links.
    #[command(after_help = example("link list"))]
    List,
    /// Show a link with its topics and consumer groups.
    #[command(after_help = example("link describe old"))]
    Describe {
        /// Link name.
        link: String,
    },
    /// Replace all settings of a link. An option that is not repeated returns to its default.
    #[command(after_help = example("link update old --source rocketmq:9876 --bytes-per-second 50000000"))]
    Update(LinkChange),
    /// Wait until the mirror has caught up, and print progress with an estimated time.
    #[command(after_help = example("link wait old"))]
    Wait {
        /// Link name.
        link: String,
    },
    /// Make this cluster assign the offsets of the topics. What still appears at the source is appended here.
    #[command(after_help = example("link promote old"))]
    Promote {
        /// Link name.
        link: String,
        /// Topics to promote, separated by commas; by default all.
        #[arg(long, value_name = "TOPICS", value_delimiter = ',')]
        topics: Vec<String>,
        /// Promote without the source.
        #[arg(long)]
        force: bool,
    },
    /// Stop copying.
    #[command(after_help = example("link pause old"))]
    Pause {
        /// Link name.
        link: String,
    },
    /// Continue copying, also after a forced promotion.
    #[command(after_help = example("link resume old"))]
    Resume {
        /// Link name.
        link: String,
        /// Wait until the mirror has caught up.
        #[arg(long)]
        wait: bool,
    },
    /// Hand a stopped consumer group back to the source, with its offsets.
    #[command(after_help = example("link revert old billing"))]
    Revert {
        /// Link name.
        link: String,
        /// Consumer group name.
        consumer_group: String,
    },
    /// Delete a link. Its topics stay.
    #[command(after_help = example("link delete old"))]
    Delete {
        /// Link name.
        link: String,
        /// Delete the link although messages may be left at the source.
        #[arg(long)]
        force: bool,
    },
    #[command(skip)]
    Upsert(LinkChange),
}

#[derive(Debug, Args)]
pub struct LinkChange {
    /// Link name.
    pub(super) link: String,
    #[command(flatten)]
    pub(super) options: LinkOptions,
    /// Wait until the mirror has caught up.
    #[arg(long)]
    pub(super) wait: bool,
}

#[derive(Debug, Args)]
pub struct LinkOptions {
    /// Name servers of the source, separated by commas or semicolons.
    #[arg(long, value_name = "HOST:PORT", required = true)]
    source: Vec<String>,
    /// Topics to copy, such as 'orders,pay-*'; by default all.
    #[arg(long, value_name = "TOPICS", value_delimiter = ',')]
    pub(super) topics: Vec<String>,
    /// Where the copy of each queue begins; by default `first`.
    #[arg(long, value_enum)]
    start: Option<Start>,
    /// Never change the source: forward no sends and take over no consumer group. For a standby site.
    #[arg(long)]
    read_only: bool,
    /// Copy users and their rules.
    #[arg(long)]
    users: bool,
    /// Connect to the source with TLS.
    #[arg(long)]
    tls: bool,
    /// Trust the source's certificates or authorities in this PEM file, instead of the system's authorities.
    #[arg(long, value_name = "FILE", requires = "tls")]
    source_trust: Option<PathBuf>,
    /// File with USER:PASSWORD of an administrator of the source.
    #[arg(long, value_name = "FILE")]
    source_credentials: Option<PathBuf>,
    /// Limit on the bytes that the link copies per second.
    #[arg(long, value_name = "N")]
    bytes_per_second: Option<u64>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Start {
    /// At the first message that the source retains.
    First,
    /// At the lowest offset of the source's consumer groups.
    Consumed,
}

impl Verb for LinkVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        let path = |link| Resource::new("link", link).path;
        let response = match self {
            Self::List => return session.print(&client.get("/v1/links")?, &[("items", LINKS)]),
            Self::Check { link, options } => {
                let path = format!("{}/check", path(link));
                let findings = client.post_and_wait(&path, &options.settings()?, LINK_CHECK_TIMEOUT)?;
                session.print(&findings, &[("findings", FINDINGS)])?;
                return nothing_blocks(&findings);
            }
            Self::Create { change, if_not_exists } => return change.run(session, PutMode::create(if_not_exists)),
            Self::Update(change) => return change.run(session, PutMode::Update),
            Self::Upsert(change) => return change.run(session, PutMode::Upsert),
            Self::Describe { link } => client.get(&path(link))?,
            Self::Wait { link } => follow(client, &path(link))?,
            Self::Promote { link, topics, force } => {
                let path = format!("{}/promote", path(link));
                client.post_and_wait(&path, &PromoteRequest { topics, force }, SWITCH_TIMEOUT)?
            }
            Self::Pause { link } => client.post(&format!("{}/pause", path(link)), &json!({}))?,
            Self::Resume { link, wait } => {
                let path = path(link);
                let response = client.post(&format!("{path}/resume"), &json!({}))?;
                if wait { follow(client, &path)? } else { response }
            }
            Self::Revert { link, consumer_group } => {
                let request = RevertRequest { group: consumer_group };
                client.post_and_wait(&format!("{}/revert", path(link)), &request, SWITCH_TIMEOUT)?
            }
            Self::Delete { link, force } => client.delete(&format!("{}?force={force}", path(link)))?,
        };
        print_link(session, &response)
    }
}

impl LinkChange {
    fn run(self, session: &Session, mode: PutMode) -> anyhow::Result<()> {
        let (client, link) = (&session.client, Resource::new("link", self.link));
        let settings = self.options.settings()?;
        let mut response = link.put(client, mode, || client.put(&link.path, &settings))?;
        if self.wait {
            response = follow(client, &link.path)?;
        }
        print_link(session, &response)?;
        source_responds(&response)
    }
}

fn print_link(session: &Session, response: &Value) -> anyhow::Result<()> {
    for finding in parse::<Link>(response)?.findings {
        eprintln!("{}: {}", finding.subject, finding.reason);
    }
    session.print(response, LINK)
}

impl LinkOptions {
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
        ensure!(!link.paused, "the link is paused; continue with `flotilla link resume`");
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
