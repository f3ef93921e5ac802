//! Retained data costs neither memory nor restart time, and its expiry does not make apply read the disk.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use flotilla_e2e::client::send_request;
use flotilla_e2e::cluster::Shape;
use flotilla_e2e::settings::sized;
use flotilla_e2e::{moves, progress, wait};
use flotilla_raft_store::commit_log::{CommitLog, LogOptions, Record, RecordKind};
use flotilla_raft_store::disk::files::FileDisk;
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::log_id::LogId;
use serde_json::json;

use super::{NODE_MEMORY, ensure_within_memory, report, resident_mib, restart_ms};
use crate::alone;

/// Where a log file's header has the identity of its Raft group.
const IDENTITY_AT: usize = 12;

/// Extends a closed log with empty entries, which stand in for days of traffic. Returns the last index.
fn extend_log(directory: &Path, entries: u64) -> Result<u64> {
    let files = std::fs::read_dir(directory.join("files-0"))?;
    let mut paths = files.filter_map(|file| Some(file.ok()?.path()));
    let path = paths.find(|path| path.extension().is_some_and(|extension| extension == "log"));
    let mut header = [0; IDENTITY_AT + GroupIdentity::BYTES];
    File::open(path.context("no log file")?)?.read_exact(&mut header)?;
    let identity = GroupIdentity::from_bytes(header[IDENTITY_AT..].try_into()?);
    tokio::runtime::Runtime::new()?.block_on(async {
        let log = CommitLog::open(FileDisk::default(), directory, identity, LogOptions::default(), None).await?;
        let last = log.last().context("an empty log")?;
        for first in (last.index + 1..entries).step_by(50_000) {
            let indexes = first..entries.min(first + 50_000);
            let blank = |index| Record::new(LogId::new(last.term, index), RecordKind::Blank, Bytes::new());
            log.append(indexes.clone().map(blank).collect(), Box::new(drop))?;
            log.wait_flushed(indexes.end - 1).await?;
        }
        log.close().await;
        Ok(entries - 1)
    })
}

#[test]
fn log_entries_cost_neither_memory_nor_restart_time() -> Result<()> {
    let _alone = alone();
    let mut cluster = Shape::of(1).start()?;
    cluster.limit_memory(NODE_MEMORY)?;
    // The message keeps the whole log from being trimmed.
    cluster.http(0).create_topic("first", 1)?;
    cluster.client(0)?.send("first", 0, "kept")?;
    let (few, mut figures) = (sized(60_000, 1_000_000), Vec::new());
    for entries in [few, 10 * few] {
        cluster.terminate(0)?;
        let last = extend_log(&cluster.replica_directory(0, "g1").join("commitlog"), entries)?;
        cluster.launch(0)?;
        wait::until("the entries are applied", Duration::from_secs(900), || {
            Ok((cluster.http(0).metrics()?.sum("flotilla_raft_applied_index") as u64 > last).then_some(()))
        })?;
        let restart = restart_ms(&mut cluster, 0)?;
        figures.push((resident_mib(&cluster, 0)?, restart));
        ensure!(cluster.client(0)?.pull("first", 0, 0)? == [(0, "kept".to_owned())]);
        let log = &cluster.http(0).get_ok("/v1/groups/g1")?["commitlog"];
        ensure!(log["min_offset"] == 0, "the log was trimmed: {log}");
    }
    let sizes = format!("with {few} and {} log entries", 10 * few);
    report(&format!("memory {sizes}"), "MiB", (figures[0].0, figures[1].0), 1.2);
    report(&format!("restart {sizes}"), "ms", (figures[0].1, figures[1].1), 1.2);
    ensure_within_memory(&cluster)
}

#[test]
fn an_expiry_over_thousands_of_queues_searches_no_index_in_apply() -> Result<()> {
    let _alone = alone();
    let mut cluster = Shape::of(3).controllers(1).steady_leaders().start()?;
    let queues = sized(1_000, 4_000);
    moves::topic_in(&cluster.http(0), "wide", queues, "g1")?;
    let sends = (0..2 * queues).map(|number| send_request("wide", (number % queues).into(), "old"));
    cluster.client(0)?.call_all_ok(sends)?;
    // The restarts empty the block caches.
    cluster.limit_memory(NODE_MEMORY)?;
    let brief = json!({ "retention": { "time": "1s" } });
    cluster.http(0).update_topic("wide", &brief)?;
    wait::until("all queues are empty", Duration::from_secs(60), || {
        let document = cluster.http(0).get_ok("/v1/topics/wide/queues")?;
        let mut all = document["queues"].as_array().context("queues")?.iter();
        Ok(all.all(|queue| queue["min_offset"] == 2).then_some(()))
    })?;
    cluster.await_alike(Duration::from_secs(60))?;
    for node in 0..3 {
        let searches = cluster
            .http(node)
            .metrics()?
            .get("flotilla_apply_index_searches_total", &[]);
        ensure!(searches == Some(0.0), "{searches:?} searches at node {node}");
    }
    progress::line(format!(
        "scale: expiry over {queues} queues: no index search in apply at any node"
    ));
    ensure_within_memory(&cluster)
}
