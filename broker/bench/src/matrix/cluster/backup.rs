//! Backs up a benchmark cluster to a directory, and restores it from there.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use serde_json::Value;

use super::io::evict_directory;
use super::{COPY_POLL_INTERVAL, LocalCluster, POLL_INTERVAL, REJOIN_TIMEOUT, http_get, http_within};

/// Longer than a node waits for a restore point.
const POINT_TIMEOUT: Duration = Duration::from_secs(60);

fn append(config: &Path, text: &str) -> anyhow::Result<()> {
    let written = File::options()
        .append(true)
        .open(config)
        .and_then(|mut file| file.write_all(text.as_bytes()));
    written.with_context(|| format!("failed to write {}", config.display()))
}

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
        processes.try_for_each(|process| append(&process.config, &text))
    }

    /// Waits until a restore point holds all that was sent.
    pub(crate) fn take_restore_point(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + REJOIN_TIMEOUT;
        loop {
            let response = http_within(POINT_TIMEOUT, self.nodes[0].http, "POST", "/v1/backups", "")?;
            if response.starts_with(b"HTTP/1.1 200") {
                return Ok(());
            }
            anyhow::ensure!(
                Instant::now() < deadline && response.starts_with(b"HTTP/1.1 503"),
                "failed to take a restore point: {}",
                String::from_utf8_lossy(&response)
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns a node's metrics in the Prometheus text format.
    pub(crate) fn metrics(&self, index: usize) -> anyhow::Result<String> {
        Ok(String::from_utf8(http_get(self.nodes[index].http, "/metrics")?)?)
    }

    /// Kills and wipes all processes, configures them to restore the newest point, and evicts the bucket from the page
    /// cache.
    pub(crate) fn prepare_restore(&mut self) -> anyhow::Result<()> {
        let cluster: Value = serde_json::from_slice(&http_get(self.nodes[0].http, "/v1/cluster")?)?;
        let id = cluster["id"].as_str().context("the cluster has no id")?;
        for process in self.controllers.iter_mut().chain(&mut self.nodes) {
            process.kill()?;
            std::fs::remove_dir_all(self.directory.join(&process.name))?;
        }
        for controller in &self.controllers {
            append(&controller.config, &format!("\n[restore]\ncluster_id = \"{id}\"\n"))?;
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
        let deadline = Instant::now() + REJOIN_TIMEOUT;
        loop {
            let body = http_get(self.controllers[0].http, "/v1/restore").unwrap_or_default();
            let status: Value = serde_json::from_slice(&body).unwrap_or_default();
            if status["state"] == "restored" {
                return Ok(());
            }
            anyhow::ensure!(
                Instant::now() < deadline && status["stopped"] != true,
                "the restore did not complete: {status}"
            );
            std::thread::sleep(COPY_POLL_INTERVAL);
        }
    }
}
