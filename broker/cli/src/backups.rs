//! Implements `flotilla backup`. Its verb `scan` reads the bucket without a cluster.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Subcommand};
use flotilla_api::http::BackupQuery;
use flotilla_api::limits::BACKUP_WAIT_MAX;
use flotilla_bucket::backup::{BackupReader, PointPage};
use flotilla_bucket::storage::Bucket;
use flotilla_config::load::{is_controller_config, load_unfinished, read_text};
use flotilla_config::{ControllerSettings, Overrides, Settings, StorageSettings};
use flotilla_controller::protocol::cluster_id_bytes;
use flotilla_process::metrics::Metrics;
use serde_json::{Value, json};

use super::admin_client::query;
use super::session::{Session, Verb, example};
use super::table::{self, Column, Output};
use super::{run_client, stdout};

const POINTS: &[Column] = &[
    ("id", "id"),
    ("time", "time"),
    ("bytes", "bytes"),
    ("feature level", "feature_level"),
];
const GROUPS: &[Column] = &[("group", "group"), ("index", "index")];
const POINTS_OF_CLUSTERS: &[Column] = &[
    ("cluster id", "cluster_id"),
    ("cluster", "cluster"),
    ("id", "id"),
    ("time", "time"),
    ("bytes", "bytes"),
    ("feature level", "feature_level"),
];

#[derive(Debug, Args)]
pub struct PointSelection {
    /// List only restore points before this id or RFC 3339 time.
    #[arg(long, value_name = "POINT")]
    before: Option<String>,
    /// Maximum number of restore points per cluster, up to 1000; 100 by default.
    #[arg(long, value_name = "N")]
    max: Option<u32>,
}

impl PointSelection {
    fn into_query(self) -> BackupQuery {
        BackupQuery {
            before: self.before,
            max: self.max,
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum BackupVerb {
    /// Take a restore point, and wait until it is in the bucket.
    #[command(after_help = example("backup create"))]
    Create,
    /// List the cluster's restore points, newest first.
    #[command(after_help = example("backup list --max 10"))]
    List(PointSelection),
}

impl Verb for BackupVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        match self {
            Self::Create => {
                let response = client.post_and_wait("/v1/backups", &json!({}), BACKUP_WAIT_MAX)?;
                session.print(&response, &[("", POINTS), ("groups", GROUPS)])
            }
            Self::List(selection) => {
                let query = query(&selection.into_query())?;
                session.print(&client.get(&format!("/v1/backups?{query}"))?, &[("items", POINTS)])
            }
        }
    }
}

/// List the clusters in a bucket and their restore points, newest first. Needs no running cluster.
#[derive(Debug, Args)]
pub struct BackupScanArgs {
    /// Configuration file of a node or a controller, or one with only the `storage` table. Variables such as
    /// FLOTILLA_STORAGE_URL are read too.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    selection: PointSelection,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

impl BackupScanArgs {
    pub fn run(self) -> anyhow::Result<()> {
        let storage = self.storage()?;
        let page = PointPage::new(&self.selection.into_query()).map_err(|fault| anyhow::anyhow!("--{fault}"))?;
        let (items, truncated) = run_client(list_clusters(&storage, page))?;
        if self.output == Output::Json {
            return stdout::print(&format!("{:#}\n", json!({ "items": items, "truncated": truncated })));
        }
        if truncated {
            eprintln!("there are older restore points; list them with --before");
        }
        stdout::print(&table::render(&items, POINTS_OF_CLUSTERS))
    }

    fn storage(&self) -> anyhow::Result<StorageSettings> {
        let (file, none) = (self.config.as_deref(), Overrides::default());
        let text = match file {
            Some(file) => read_text(file).with_context(|| file.display().to_string())?,
            None => String::new(),
        };
        Ok(match is_controller_config(&text) {
            true => load_unfinished::<ControllerSettings>(file, &none)?.storage,
            false => load_unfinished::<Settings>(file, &none)?.storage,
        })
    }
}

/// Returns a page of restore points of every cluster, and whether one has more.
async fn list_clusters(storage: &StorageSettings, page: PointPage) -> anyhow::Result<(Vec<Value>, bool)> {
    let bucket = Bucket::open(storage, &Metrics::new());
    let bucket =
        bucket.context("no storage is configured; set `storage.url` in --config FILE, or FLOTILLA_STORAGE_URL")?;
    let (mut items, mut truncated) = (Vec::new(), false);
    for cluster_id in bucket.list_directories("").await? {
        if cluster_id_bytes(&cluster_id).is_none() {
            continue;
        }
        let points = page.read(&BackupReader::new(bucket.clone(), &cluster_id)).await?;
        truncated |= points.truncated;
        for manifest in points.items {
            let mut item = serde_json::to_value(manifest.summary())?;
            item["cluster_id"] = json!(cluster_id);
            item["cluster"] = json!(manifest.cluster);
            items.push(item);
        }
    }
    Ok((items, truncated))
}
