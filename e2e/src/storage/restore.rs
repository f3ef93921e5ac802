//! Takes restore points, and starts clusters from them.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::{Environment, with};
use crate::cluster::{Cluster, Shape};
use crate::http::Http;
use crate::process::READY;
use crate::wait;

const BACKED_UP: Duration = Duration::from_secs(30);

/// A restore point.
#[derive(Clone, Debug)]
pub struct RestorePoint {
    pub cluster_id: String,
    /// What `restore.point` is set to: at first its id.
    pub point: String,
    /// Its time in RFC 3339 format.
    pub time: String,
    pub bytes: u64,
}

impl RestorePoint {
    /// Takes a restore point that holds everything acknowledged so far.
    pub fn take(http: &Http) -> Result<Self> {
        let backup = wait::until("a restore point", BACKED_UP, || {
            let (status, backup) = http.post("/v1/backups", &json!({}))?;
            ensure!(status < 300, "{status} {backup}");
            Ok(Some(backup))
        })?;
        let text = |value: &Value| value.as_str().map(str::to_owned).with_context(|| backup.to_string());
        Ok(Self {
            cluster_id: text(&http.get_ok("/v1/cluster")?["id"])?,
            point: text(&backup["id"])?,
            time: text(&backup["time"])?,
            bytes: backup["bytes"].as_u64().context("bytes")?,
        })
    }

    /// Returns the same restore point, selected by another value of `restore.point`.
    pub fn selected_by(&self, point: &str) -> Self {
        Self {
            point: point.to_owned(),
            ..self.clone()
        }
    }

    /// Configures an empty cluster that restores this point from `storage`. Launches nothing.
    pub fn configure(&self, shape: Shape, storage: Environment) -> Result<Cluster> {
        let settings = [
            ("FLOTILLA_RESTORE_CLUSTER_ID", self.cluster_id.as_str()),
            ("FLOTILLA_RESTORE_POINT", self.point.as_str()),
        ];
        shape.configure(with(storage, &settings))
    }

    /// Restores this point into a new cluster, and returns it once it serves clients.
    pub fn restore(&self, shape: Shape, storage: Environment) -> Result<Cluster> {
        let mut cluster = self.configure(shape, storage)?;
        cluster.launch_stopped()?;
        await_restored(&mut cluster)?;
        Ok(cluster)
    }
}

/// Waits until the first controller's `GET /v1/restore` satisfies `is_reached`, and returns that response.
pub fn await_status(cluster: &Cluster, what: &str, is_reached: impl Fn(&Value) -> bool) -> Result<Value> {
    wait::until(what, READY, || {
        let status = cluster.controllers()[0].http().get_ok("/v1/restore")?;
        ensure!(is_reached(&status), "{status}");
        Ok(Some(status))
    })
}

/// Waits until the download is complete and all processes are ready.
pub fn await_restored(cluster: &mut Cluster) -> Result<()> {
    let status = await_status(cluster, "the cluster is restored", |status| {
        status["state"] == "restored"
    })?;
    ensure!(
        status["bytes_done"] == status["bytes"] && status["error"].is_null(),
        "{status}"
    );
    cluster.await_whole()
}
