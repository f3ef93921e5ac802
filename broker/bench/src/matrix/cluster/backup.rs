//! Backs up a benchmark cluster to a directory, and restores it from there.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

use super::io::evict_directory;
use super::{COPY_POLL_INTERVAL, LocalCluster, POLL_INTERVAL, REJOIN_TIMEOUT};
use crate::local::wait::poll;

/// Longer than a node waits for a restore point.
const POINT_TIMEOUT: Duration = Duration::from_secs(60);

impl LocalCluster {
    fn bucket(&self) -> PathBuf {
        self.directory.join("bucket")
    }

    /// Enables backup in the configuration files. The interval is short, so that every run includes restore points.
    pub(super) fn configure_backup(&self) -> anyhow::Result<()> {
        std::fs::create_dir_all(self.bucket())?;
        let text = format!(
            "\n[storage]\nurl = \"file://{}\"\n\n[backup]\nenabled = true\ninterval = \"1s\"\n",
            self.bucket().canonicalize()?.display()
        );
        let mut processes = self.controllers.iter().chain(&self.nodes);
        processes.try_for_each(|process| process.edit_config(|config| config + &text))
    }

    /// Waits until a restore point holds all that was sent.
    pub(crate) fn take_restore_point(&self) -> anyhow::Result<()> {
        let request = || self.api(0).call_within(POINT_TIMEOUT, "POST", "/v1/backups", "");
        let response = poll(REJOIN_TIMEOUT, POLL_INTERVAL, request, |response| {
            response.status != 503
        })?;
        anyhow::ensure!(response.status == 200, "failed to take a restore point: {response:?}");
        Ok(())
    }

    /// Returns a node's metrics in the Prometheus text format.
    pub(crate) fn metrics(&self, index: usize) -> anyhow::Result<String> {
        self.api(index).get_text("/metrics")
    }

    /// Returns the line of the first series of a metric with labels.
    pub(super) fn metric_line(&self, index: usize, name: &str) -> anyhow::Result<String> {
        let (metrics, prefix) = (self.metrics(index)?, format!("{name}{{"));
        let line = metrics.lines().find(|line| line.starts_with(&prefix));
        Ok(line.with_context(|| format!("the node reports no {name}"))?.to_owned())
    }

    /// Kills and wipes all processes, configures them to restore the newest point, and evicts the bucket from the page
    /// cache.
    pub(crate) fn prepare_restore(&mut self) -> anyhow::Result<()> {
        let cluster: Value = self.api(0).get("/v1/cluster")?;
        let id = cluster["id"].as_str().context("the cluster has no id")?;
        for process in self.controllers.iter_mut().chain(&mut self.nodes) {
            process.kill()?;
            process.wipe()?;
        }
        for controller in &self.controllers {
            controller.edit_config(|config| config + &format!("\n[restore]\ncluster_id = \"{id}\"\n"))?;
        }
        self.sync_file_system()?;
        evict_directory(&self.bucket())
    }

    /// Completes earlier writes and deletions, for which the first fsync of a measurement would otherwise wait.
    pub(crate) fn sync_file_system(&self) -> anyhow::Result<()> {
        rustix::fs::syncfs(File::open(&self.directory)?).context("failed to sync the file system")
    }

    /// Waits until the download of a restore is complete.
    pub(crate) fn wait_until_restored(&self) -> anyhow::Result<()> {
        let read = || Ok(self.controllers[0].api.get::<Value>("/v1/restore").unwrap_or_default());
        let has_ended = |status: &Value| status["state"] == "restored" || status["stopped"] == true;
        let status = poll(REJOIN_TIMEOUT, COPY_POLL_INTERVAL, read, has_ended)?;
        anyhow::ensure!(status["state"] == "restored", "the restore did not complete: {status}");
        Ok(())
    }
}
