//! Gives a benchmark cluster a bucket, and tiers its topics.

use std::time::{Duration, Instant};

use anyhow::Context;
use serde_json::json;

use super::super::slow_bucket::{BUCKET, SlowBucket};
use super::{LocalCluster, NODES, REJOIN_TIMEOUT};
use crate::local::config;

/// The size of log files with a tiered topic. Each is copied to a new replica as a whole, even if most of it is tiered.
const LOG_FILE_MIB: u64 = 16;
/// The size of a log that has only its newest file, with the space that is allocated ahead of it.
pub(in crate::matrix) const EMPTY_LOG_MIB_MAX: f64 = 3.0 * LOG_FILE_MIB as f64;
/// Nodes adapt the size of their log files once a second.
const FILE_SIZE_DELAY: Duration = Duration::from_secs(2);
/// As many as the load generator creates.
const QUEUES: u32 = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl LocalCluster {
    /// Starts a bucket that answers after `delay`, and restarts all processes to use it.
    pub(in crate::matrix) fn use_bucket(&mut self, delay: Duration) -> anyhow::Result<SlowBucket> {
        let bucket = SlowBucket::start(delay)?;
        let storage = format!(
            "\n[storage]\nurl = \"s3://{BUCKET}\"\nendpoint = \"http://{}\"\nobject_bytes_min = 1\n",
            bucket.server.address
        );
        for process in self.controllers.iter_mut().chain(&mut self.nodes) {
            let text = std::fs::read_to_string(config::file_of(&process.data))?;
            anyhow::ensure!(!text.contains("[storage]"), "this row cannot run with --backup");
            process.kill()?;
            std::fs::write(config::file_of(&process.data), text + &storage)?;
        }
        self.start_missing()?;
        self.wait_for_ack()?;
        Ok(bucket)
    }

    /// Creates a tiered topic whose messages stay local until [`Self::tier`], or changes it to that.
    pub(in crate::matrix) fn keep_local(&self, topic: &str) -> anyhow::Result<()> {
        self.put_local_retention(topic, "24h")?;
        std::thread::sleep(FILE_SIZE_DELAY);
        Ok(())
    }

    fn put_local_retention(&self, topic: &str, local: &str) -> anyhow::Result<()> {
        let path = format!("/v1/topics/{topic}");
        let settings = json!({ "queues": QUEUES, "retention": { "local": local } });
        self.api(0).change("PUT", &path, &settings.to_string())
    }

    /// Moves all messages of a topic to the bucket, and waits until every node has removed their log files.
    pub(in crate::matrix) fn tier(&self, topic: &str) -> anyhow::Result<()> {
        // The files of a large log are larger, and a follower keeps the one in which the leader's last file begins.
        let left_mib_max = EMPTY_LOG_MIB_MAX.max(self.log_mib(0)? / 16.0);
        self.upload(topic, left_mib_max).map(drop)
    }

    /// Moves all messages of a topic to the bucket, and waits until no node's log exceeds `left_mib_max`. Returns the
    /// number of messages.
    pub(in crate::matrix) fn upload(&self, topic: &str, left_mib_max: f64) -> anyhow::Result<u64> {
        self.put_local_retention(topic, "1s")?;
        let deadline = Instant::now() + REJOIN_TIMEOUT;
        loop {
            let queues = self.queues(topic)?;
            let mut is_done = queues.iter().all(|queue| queue["local_offset"] == queue["max_offset"]);
            for index in 0..NODES {
                is_done &= self.log_mib(index)? <= left_mib_max;
            }
            if is_done {
                return Ok(queues.iter().filter_map(|queue| queue["max_offset"].as_u64()).sum());
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "the messages did not move to the bucket: {queues:?}"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the size of the log on one node.
    pub(in crate::matrix) fn log_mib(&self, index: usize) -> anyhow::Result<f64> {
        let line = self.metric_line(index, "flotilla_commitlog_bytes")?;
        let bytes = line.rsplit(' ').next().and_then(|value| value.parse::<f64>().ok());
        Ok(bytes.context("the node reports no log size")? / f64::from(1 << 20))
    }
}
