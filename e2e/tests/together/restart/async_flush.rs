//! With `log.flush = "async"` a power loss costs the log's tail. No replica may keep the effects of the lost entries.
//!
//! The tests imitate the power loss by putting back an earlier copy of a dead node's log.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::wait;
use serde_json::json;

const RAFT_GROUP: &str = "g1";
const TOPICS: [&str; 2] = ["orders", "salaries"];
const RECOVERED_WITHIN: Duration = Duration::from_secs(60);

/// An acknowledged message: topic, queue offset and body.
type Acked = (&'static str, i64, String);

fn log_directory(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.replica_directory(node, RAFT_GROUP).join("commitlog")
}

fn copy_directory(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.folder().join(format!("log-copy-{node}"))
}

fn copy_all(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_all(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Starts a cluster in which every replica has applied messages that [`lose_tail`] removes. Returns the messages before them.
fn start() -> Result<(Cluster, Vec<Acked>)> {
    let mut cluster = Cluster::start(3)?;
    for topic in TOPICS {
        let settings = json!({ "queues": 1, "groups": [RAFT_GROUP] });
        cluster.http(0).put_ok(&format!("/v1/topics/{topic}"), &settings)?;
    }
    let kept = send(&cluster, 0, "orders", "before", 3)?;
    cluster.await_alike(RECOVERED_WITHIN)?;
    cluster.kill_all()?;
    for node in 0..3 {
        copy_all(&log_directory(&cluster, node), &copy_directory(&cluster, node))?;
        cluster.edit_config(node, |text| text.replace("[log]\n", "[log]\nflush = \"async\"\n"))?;
        cluster.launch(node)?;
    }
    cluster.await_whole()?;
    send(&cluster, 0, "orders", "lost", 20)?;
    cluster.await_alike(RECOVERED_WITHIN)?;
    Ok((cluster, kept))
}

fn lose_tail(cluster: &Cluster, node: usize) -> Result<()> {
    let (log, copy) = (log_directory(cluster, node), copy_directory(cluster, node));
    // A vote is always fsynced.
    fs::copy(log.join("vote"), copy.join("vote"))?;
    fs::remove_dir_all(&log)?;
    Ok(fs::rename(copy, log)?)
}

fn send(cluster: &Cluster, node: usize, topic: &'static str, what: &str, count: usize) -> Result<Vec<Acked>> {
    let send_one = |number| {
        let body = format!("{topic} {what} {number}");
        let offset = wait::until("a send is acknowledged", RECOVERED_WITHIN, || {
            cluster.client(node)?.send(topic, 0, &body).map(Some)
        })?;
        Ok((topic, offset, body))
    };
    (0..count).map(send_one).collect()
}

/// Every node serves each kept message at its offset, and none that was lost or belongs to the other topic.
fn check(cluster: &Cluster, kept: &[Acked]) -> Result<()> {
    for node in 0..3 {
        let mut served = Vec::new();
        for topic in TOPICS {
            let dump = cluster.client(node)?.dump(topic, 1)?;
            for (offset, body) in dump.0.into_values().flat_map(|queue| queue.messages) {
                ensure!(
                    body.starts_with(topic) && !body.contains("lost"),
                    "node {node} serves {body:?} in {topic}"
                );
                served.push((topic, offset, body));
            }
        }
        let missing = kept.iter().find(|acked| !served.contains(acked));
        ensure!(missing.is_none(), "node {node} does not serve {missing:?}");
    }
    cluster.await_alike(RECOVERED_WITHIN)
}

#[test]
fn paused_replica_discards_entries_lost_by_the_quorum_before_leading() -> Result<()> {
    let (mut cluster, mut kept) = start()?;
    cluster.pause(2)?;
    for node in [0, 1] {
        cluster.kill(node)?;
        lose_tail(&cluster, node)?;
    }
    for node in [0, 1] {
        cluster.launch(node)?;
    }
    kept.extend(send(&cluster, 0, "salaries", "after", 30)?);
    cluster.resume(2)?;
    cluster.transfer_leadership(RAFT_GROUP, 2, RECOVERED_WITHIN)?;
    for topic in TOPICS {
        kept.extend(send(&cluster, 2, topic, "last", 1)?);
    }
    check(&cluster, &kept)
}

#[test]
fn a_raft_group_recovers_when_every_state_is_ahead_of_its_log() -> Result<()> {
    let (mut cluster, mut kept) = start()?;
    for node in 0..3 {
        // A graceful stop flushes RocksDB.
        cluster.terminate(node)?;
        lose_tail(&cluster, node)?;
    }
    cluster.launch_all()?;
    kept.extend(send(&cluster, 0, "salaries", "after", 30)?);
    cluster.await_whole()?;
    check(&cluster, &kept)
}
