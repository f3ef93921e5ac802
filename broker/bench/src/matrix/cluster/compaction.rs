//! Creates compacted topics in a benchmark cluster, and looks up their keys.

use std::time::Duration;

use serde_json::{Value, json};

use super::{LocalCluster, REJOIN_TIMEOUT};
use crate::local::wait::poll;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl LocalCluster {
    /// Creates a compacted topic with this lag.
    pub(in crate::matrix) fn create_compacted(&self, topic: &str, queues: u32, lag: &str) -> anyhow::Result<()> {
        self.create_topic(topic, &json!({ "queues": queues, "compaction": { "lag": lag } }))
    }

    /// Waits until compaction has passed every message.
    pub(in crate::matrix) fn wait_until_compacted(&self) -> anyhow::Result<()> {
        let read = || self.metric_line(self.leader()?, "flotilla_compaction_pending_messages");
        let pending = poll(REJOIN_TIMEOUT, POLL_INTERVAL, read, |line| line.ends_with(" 0"))?;
        anyhow::ensure!(pending.ends_with(" 0"), "compaction does not finish: {pending}");
        Ok(())
    }

    /// Looks up a key at a node, and fails unless it has a value.
    pub(in crate::matrix) fn look_up(&self, index: usize, topic: &str, key: &str) -> anyhow::Result<()> {
        let message: Value = self.api(index).get(&format!("/v1/topics/{topic}/keys/{key}"))?;
        anyhow::ensure!(message["keys"][0] == key, "the lookup of {key} returned {message}");
        Ok(())
    }
}
