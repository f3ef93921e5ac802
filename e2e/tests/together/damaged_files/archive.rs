//! Archived messages exist only in the state's store. Damage to the stores of a majority loses none of them, and does not
//! stop the Raft group.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_e2e::cluster::{Cluster, Shape};
use flotilla_e2e::{filler, wait};
use serde_json::json;

use super::set_scrub_seconds;

const RAFT_GROUP: &str = "g1";
const KEPT: &str = "kept";
const FILLER: &str = "filler";
/// Messages of [`KEPT`] that are archived at the start.
const ARCHIVED: usize = 40;
/// More than a log file holds.
const FILLER_MIB: usize = 34;
const LIMIT: Duration = Duration::from_secs(90);
const ALL: [usize; 3] = [0, 1, 2];

struct Fixture {
    cluster: Cluster,
    /// Queue offsets and bodies of the acknowledged messages of [`KEPT`].
    sent: Vec<(i64, String)>,
}

fn label(number: usize) -> String {
    format!("kept message {number:04}")
}

impl Fixture {
    /// Three nodes that have archived messages and removed their log file.
    fn start(scrub_seconds: u64) -> Result<Self> {
        let cluster = Shape::of(3).controllers(1).start()?;
        let mut fixture = Self {
            cluster,
            sent: Vec::new(),
        };
        for (topic, time) in [(KEPT, "72h"), (FILLER, "1s")] {
            let settings = json!({ "queues": 1, "groups": [RAFT_GROUP], "retention": { "time": time } });
            fixture
                .cluster
                .http(0)
                .put_ok(&format!("/v1/topics/{topic}"), &settings)?;
        }
        fixture.send(ARCHIVED)?;
        fixture.trim_log(&ALL)?;
        fixture.stop(&ALL)?;
        for node in ALL {
            set_scrub_seconds(&fixture.cluster, node, scrub_seconds)?;
        }
        fixture.cluster.launch_all()?;
        fixture.assert_intact()?;
        Ok(fixture)
    }

    fn send_one(&self, topic: &str, body: &str) -> Result<i64> {
        wait::until("a send succeeds", LIMIT, || {
            self.cluster.client(0)?.send(topic, 0, body).map(Some)
        })
    }

    /// Each message is larger than a block of a table.
    fn send(&mut self, count: usize) -> Result<()> {
        for _ in 0..count {
            let body = label(self.sent.len()) + &"x".repeat(5_000);
            self.sent.push((self.send_one(KEPT, &body)?, body));
        }
        Ok(())
    }

    /// Returns once these nodes have removed all log files that they have now.
    fn trim_log(&self, nodes: &[usize]) -> Result<()> {
        let mut old = Vec::new();
        for node in nodes {
            for entry in fs::read_dir(self.directory(*node).join("commitlog"))? {
                let path = entry?.path();
                if path.is_dir() {
                    old.extend(files(path, "log")?);
                }
            }
        }
        ensure!(old.len() >= nodes.len(), "log files: {old:?}");
        for number in 0..FILLER_MIB {
            self.send_one(FILLER, &filler::text(number, 1 << 20))?;
        }
        wait::until("the old log files are removed", LIMIT, || {
            Ok(old.iter().all(|path| !path.exists()).then_some(()))
        })
    }

    fn directory(&self, node: usize) -> PathBuf {
        self.cluster.replica_directory(node, RAFT_GROUP)
    }

    fn stop(&mut self, nodes: &[usize]) -> Result<()> {
        nodes.iter().try_for_each(|node| self.cluster.terminate(*node))
    }

    /// Flips one bit in the body of an archived message.
    fn flip_bit(&self, node: usize, message: usize) -> Result<()> {
        let (label, mut flipped) = (label(message), 0);
        for table in files(self.directory(node).join("state/live"), "sst")? {
            let bytes = fs::read(&table)?;
            if let Some(at) = bytes.windows(label.len()).position(|window| window == label.as_bytes()) {
                File::options()
                    .write(true)
                    .open(table)?
                    .write_all_at(&[bytes[at] ^ 1], at as u64)?;
                flipped += 1;
            }
        }
        ensure!(flipped > 0, "no table of node {node} has {label}");
        Ok(())
    }

    /// Waits without reading messages, which would find the damage, too.
    fn await_repairs(&self, nodes: &[usize]) -> Result<()> {
        nodes.iter().try_for_each(|node| {
            wait::until(&format!("node {node} repairs its store"), LIMIT, || {
                let metrics = self.cluster.http(*node).metrics()?;
                Ok((metrics.sum("flotilla_states_repaired_total") > 0.0).then_some(()))
            })
        })
    }

    /// The Raft group accepts a send, every node serves every acknowledged message, and the digests are equal.
    fn assert_intact(&mut self) -> Result<()> {
        self.send(1)?;
        for node in ALL {
            let dump = self.cluster.await_dump(node, KEPT, 1, LIMIT)?;
            let served = &dump.0.get(&0).context("queue 0")?.messages;
            for message in &self.sent {
                ensure!(
                    served.contains(message),
                    "node {node} lost or changed offset {}",
                    message.0
                );
            }
        }
        self.cluster.await_alike(LIMIT)
    }
}

fn files(directory: PathBuf, extension: &str) -> Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    Ok(paths)
}

#[test]
fn compactions_that_fail_on_two_nodes_do_not_stop_the_raft_group() -> Result<()> {
    let mut fixture = Fixture::start(0)?;
    fixture.stop(&ALL)?;
    fixture.flip_bit(0, 10)?;
    fixture.flip_bit(1, 20)?;
    // Every stop adds a table, and RocksDB compacts four.
    for _ in 0..4 {
        fixture.cluster.launch_all()?;
        fixture.send(1)?;
        fixture.stop(&ALL)?;
    }
    fixture.cluster.launch_all()?;
    fixture.assert_intact()
}

#[test]
fn scrub_finds_distinct_damage_on_all_three_nodes_and_peers_repair_it() -> Result<()> {
    let mut fixture = Fixture::start(2)?;
    // A compaction must not remove a table while it is changed.
    ALL.iter().try_for_each(|node| fixture.cluster.pause(*node))?;
    for (node, message) in [(0, 10), (1, 11), (2, ARCHIVED - 1)] {
        fixture.flip_bit(node, message)?;
    }
    ALL.iter().try_for_each(|node| fixture.cluster.resume(*node))?;
    fixture.await_repairs(&ALL)?;
    fixture.assert_intact()?;
    fixture.cluster.kill_all()?;
    fixture.cluster.launch_all()?;
    fixture.assert_intact()
}

#[test]
fn damaged_replicas_keep_serving_and_never_overwrite_the_last_intact_copy() -> Result<()> {
    let mut fixture = Fixture::start(0)?;
    fixture.cluster.kill(2)?;
    fixture.send(5)?;
    fixture.trim_log(&[0, 1])?;
    fixture.stop(&[0, 1])?;
    for node in [0, 1] {
        fixture.flip_bit(node, 10)?;
        fixture.cluster.launch(node)?;
    }
    fixture.send(5)?;
    for node in [0, 1] {
        let pulled = fixture
            .cluster
            .client(node)
            .and_then(|mut client| client.pull(KEPT, 0, fixture.sent[10].0));
        ensure!(
            pulled.unwrap_or_default().is_empty(),
            "node {node} served or skipped a damaged message"
        );
    }
    fixture.send(5)?;
    fixture.cluster.launch(2)?;
    fixture.assert_intact()
}

#[test]
fn two_lost_stores_are_restored_from_the_replica_with_the_shortest_log() -> Result<()> {
    let mut fixture = Fixture::start(0)?;
    fixture.cluster.kill(2)?;
    fixture.send(5)?;
    for node in [0, 1] {
        fixture.cluster.kill(node)?;
        fs::remove_dir_all(fixture.directory(node).join("state"))?;
    }
    fixture.cluster.launch_all()?;
    fixture.assert_intact()
}
