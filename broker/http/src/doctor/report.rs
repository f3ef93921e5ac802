//! Collects what this process reports about itself.

use std::sync::{Arc, OnceLock};

use flotilla_api::http::ProcessReport;
use flotilla_cluster_view::Broker;
use flotilla_config::load::to_toml;
use flotilla_config::{ControllerSettings, Flush, Settings, TlsMode};
use flotilla_process::clock::ClockVerdict;
use flotilla_process::open_files;
use futures_util::future::BoxFuture;

use super::disk;
use crate::problem::Problem;
use crate::{BrokerCell, metrics};

/// The source of a process's reports.
#[derive(Debug)]
pub struct Reporter {
    settings: Settings,
    /// The effective configuration, as TOML.
    configuration: String,
    /// Stays unset in a controller that runs inside `standalone`, whose nodes report the clock and metrics.
    broker: BrokerCell,
}

impl Reporter {
    pub(super) fn of_node(broker: &Arc<Broker>) -> Self {
        Self {
            settings: broker.settings.clone(),
            configuration: to_toml(&broker.settings),
            broker: Arc::new(OnceLock::from(broker.clone())),
        }
    }

    /// `ingress` holds the settings with which the controller serves clients.
    pub fn of_controller(own: &ControllerSettings, ingress: Settings, broker: BrokerCell) -> Self {
        Self {
            settings: Settings {
                machine: own.machine.clone(),
                ..ingress
            },
            configuration: to_toml(own),
            broker,
        }
    }

    /// Returns a [`ProcessReport`]. Its settings and metrics are empty unless `details` is set.
    pub fn report_as_json(&self, details: bool) -> BoxFuture<'_, String> {
        Box::pin(async move {
            let mut report = self.facts().await;
            if details {
                report.settings = without_credentials(&self.configuration);
                if let Some(broker) = self.broker.get() {
                    let metrics = metrics::collect(broker.clone()).await;
                    let failure = |problem: Problem| format!("# {}\n", problem.document.detail.unwrap_or_default());
                    report.metrics = metrics.unwrap_or_else(failure);
                }
            }
            serde_json::to_string(&report).expect("a report has only plain values")
        })
    }

    async fn facts(&self) -> ProcessReport {
        let (settings, policy, broker) = (&self.settings, &self.settings.policy, self.broker.get());
        let mut disk = disk::measure(settings.data.clone(), policy.disk_used_percent_max).await;
        let replicas = broker.map(|broker| broker.replicas.all()).unwrap_or_default();
        disk.archive_bytes = replicas.iter().map(|replica| replica.state.archive_bytes()).sum();
        ProcessReport {
            machine: settings.machine_name(),
            requires_authentication: settings.auth.enabled,
            requires_client_tls: settings.tls.mode == TlsMode::Enforcing,
            requires_peer_tls: settings.tls.peers == TlsMode::Enforcing,
            flushes_async: settings.log.flush == Flush::Async,
            home_address: settings.home_address.clone(),
            retention_ms: policy.retention_ms(),
            retention_bytes: policy.retention_bytes,
            backup_interval_ms: settings.backup.interval().as_millis() as u64,
            clock_agrees: broker.is_none_or(|broker| broker.clock.verdict() == ClockVerdict::Correct),
            open_files_max: open_files::limit(),
            open_files_needed: open_files::needed_for(policy.connections_max),
            disk,
            ..ProcessReport::default()
        }
    }
}

/// Replaces each URL that has a user, a query or a fragment. Settings hold other secrets only as the names of files.
fn without_credentials(toml: &str) -> String {
    let redact = |line: &str| match line.split_once(" = ") {
        Some((key, url)) if url.contains("://") && url.contains(['@', '?', '#']) => format!("{key} = \"REMOVED\"\n"),
        _ => format!("{line}\n"),
    };
    toml.lines().map(redact).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_that_may_hold_credentials_are_removed() {
        for url in [
            "https://ann:secret@grafana/",
            "https://grafana/?user=ann@corp&token=secret",
        ] {
            assert_eq!(without_credentials(&format!("a = '{url}'\n")), "a = \"REMOVED\"\n");
        }
        let plain = "[storage]\nurl = \"s3://bucket/prefix\"\n";
        assert_eq!(without_credentials(plain), plain);
    }
}
