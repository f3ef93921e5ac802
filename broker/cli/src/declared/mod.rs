//! Implements `flotilla cluster apply` and `export`, which keep topics, consumer groups and users in a file.

mod cluster;
mod fields;
pub mod file;
mod item;
mod plan;
mod yaml;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use flotilla_api::names::DLQ_PREFIX;
use flotilla_api::text::decode;
use flotilla_client::credentials::Credentials;
use item::{Declared, Fields, Kind};
use plan::{Change, Warnings};
use serde::Serialize;
use serde_json::json;

use super::admin_client::AdminClient;
use super::health::duration;
use super::stdout;
use super::users::new_password;

/// Maximum size of a file.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Delay between attempts under `--wait`.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Create and update the topics, consumer groups and users that a file declares. If the file has an error, nothing is
/// changed.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// YAML or JSON file with the lists topics, consumer_groups and users, or `-` for standard input.
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Print the changes without making them.
    #[arg(long)]
    dry_run: bool,
    /// Also delete what is missing from a list that the file has, including messages and consumer offsets.
    #[arg(long)]
    prune: bool,
    /// Retry for up to this long, such as 10m, while the cluster cannot be read or changed.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "0s")]
    wait: Duration,
}

/// The errors of a file, which no retry removes.
#[derive(Debug, thiserror::Error)]
#[error("nothing was changed, because the file has errors:\n{0}")]
struct InvalidFile(String);

impl ApplyArgs {
    pub(super) fn run(&self, client: &AdminClient, as_json: bool) -> anyhow::Result<()> {
        let text = read_text(&self.file).with_context(|| format!("failed to read {}", self.file.display()))?;
        let started = Instant::now();
        loop {
            match self.attempt(client, &text, as_json) {
                Err(error) if !error.is::<InvalidFile>() && started.elapsed() < self.wait => {
                    eprintln!("retrying: {error:#}");
                    sleep(RETRY_DELAY);
                }
                outcome => return outcome,
            }
        }
    }

    fn attempt(&self, client: &AdminClient, text: &str, as_json: bool) -> anyhow::Result<()> {
        let (declared, changes, mut warnings) = self.plan(client, text)?;
        for (done, change) in changes.iter().enumerate() {
            if !self.dry_run {
                let item = declared[&change.kind].get(&change.name);
                let reported = cluster::execute(client, change, item.and_then(|item| item.password.as_deref())).with_context(|| {
                    let (kind, name, all) = (change.kind, &change.name, changes.len());
                    format!("failed to change {kind} {name} after {done} of {all} changes; apply the file again to continue")
                })?;
                warnings.insert((change.kind, change.name.clone()), reported);
            }
            if !as_json {
                stdout::print(&change.to_string())?;
            }
        }
        for ((kind, name), of_item) in &warnings {
            for warning in of_item {
                eprintln!("warning: {kind} {name}: {warning}");
            }
        }
        stdout::print(&match changes.len() {
            _ if as_json => format!("{:#}\n", json!({ "dry_run": self.dry_run, "changes": changes })),
            0 => "no changes\n".to_owned(),
            count if self.dry_run => format!("changes to make: {count} (dry run)\n"),
            count => format!("changes made: {count}\n"),
        })
    }

    fn plan(&self, client: &AdminClient, text: &str) -> anyhow::Result<(Declared, Vec<Change>, Warnings)> {
        let name = self.file.display();
        let (declared, mut errors) = file::read(text, &|field, reference| self.password(field, reference));
        let (mut changes, mut warnings) = (Vec::new(), Warnings::new());
        match cluster::read_for(client, &declared) {
            Ok(mut present) => {
                present.caller = Credentials::given()?.map(|credentials| credentials.user);
                // An item with an invalid name would look undeclared.
                let (planned, conflicts) = plan::plan(&declared, &present, self.prune && errors.is_empty());
                warnings = plan::warnings(&declared, &present, &planned);
                changes = planned;
                errors.extend(conflicts);
            }
            Err(error) if errors.is_empty() => return Err(error),
            // The errors of the file are useful without a cluster.
            Err(_) => {}
        }
        if errors.is_empty() {
            return Ok((declared, changes, warnings));
        }
        errors.sort();
        let lines = errors.iter().map(|error| match error.line {
            0 => format!("{name}: {}", error.text),
            line => format!("{name}:{line}: {}", error.text),
        });
        Err(InvalidFile(lines.collect::<Vec<_>>().join("\n")).into())
    }

    /// Reads a password. A relative path starts at the directory of the file that names it.
    fn password(&self, field: &str, reference: &str) -> Result<String, String> {
        if field == "password_env" {
            return std::env::var(reference).map_err(|_| format!("the environment variable {reference} is not set"));
        }
        let directory = self.file.parent().unwrap_or(Path::new(""));
        let password = new_password(Some(directory.join(reference)));
        Ok(password.map_err(|error| format!("{error:#}"))?.unwrap_or_default())
    }
}

fn read_text(path: &Path) -> anyhow::Result<String> {
    let source: Box<dyn Read> = match path.as_os_str() == "-" {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path)?),
    };
    let mut bytes = Vec::new();
    let length = source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(
        length as u64 <= FILE_BYTES_MAX,
        "it is larger than {} MiB; split it",
        FILE_BYTES_MAX >> 20
    );
    Ok(decode(&bytes)?)
}

/// An item as it is written, with its name first.
#[derive(Serialize)]
struct Exported<'a> {
    name: &'a str,
    #[serde(flatten)]
    fields: &'a Fields,
}

impl Exported<'_> {
    /// Returns whether this is a dead-letter topic without a retention of its own, as the cluster creates them.
    fn is_plain_dead_letter_topic(&self) -> bool {
        self.name.starts_with(DLQ_PREFIX) && self.fields.get("retention") == Some(&json!({}))
    }
}

/// Prints a cluster's items as a file for `apply`.
pub(super) fn export(client: &AdminClient, as_json: bool) -> anyhow::Result<()> {
    let present = cluster::read(client, Kind::ALL)?;
    let lists = present.items.iter().map(|(kind, items)| {
        let items = items.iter().map(|(name, fields)| Exported { name, fields });
        let items = items.filter(|item| *kind != Kind::Topic || !item.is_plain_dead_letter_topic());
        (kind.list(), items.collect::<Vec<_>>())
    });
    let lists: BTreeMap<_, _> = lists.collect();
    stdout::print(&match as_json {
        true => serde_json::to_string_pretty(&lists)? + "\n",
        false => serde_saphyr::to_string(&lists)?,
    })
}
