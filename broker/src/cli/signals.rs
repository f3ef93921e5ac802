//! Handles the signals of a process that serves.

use std::future::pending;
use std::io::IsTerminal;
use std::path::Path;

use anyhow::Context;
use flotilla_process::volume::ClaimWatcher;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

/// Keeps SIGHUP from ending the process. Certificate renewal hooks and logrotate send it, and systemd takes death by SIGHUP
/// for a clean exit, after which it does not restart the unit.
fn ignore_hangup() -> anyhow::Result<()> {
    // A trial that was started from a terminal ends with it, instead of keeping its ports unnoticed.
    if std::io::stdin().is_terminal() {
        return Ok(());
    }
    let mut hangup = signal(SignalKind::hangup()).context("failed to install SIGHUP handler")?;
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            info!(
                "ignoring SIGHUP: certificates and keys are reloaded when they change, and other settings need a restart"
            );
        }
    });
    Ok(())
}

/// Shutdown signals: SIGTERM and SIGINT.
pub(super) struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
    claims: Option<ClaimWatcher>,
}

impl ShutdownSignals {
    pub(super) fn listen() -> anyhow::Result<Self> {
        ignore_hangup()?;
        let terminate = signal(SignalKind::terminate()).context("failed to install SIGTERM handler")?;
        let interrupt = signal(SignalKind::interrupt()).context("failed to install SIGINT handler")?;
        Ok(Self {
            terminate,
            interrupt,
            claims: None,
        })
    }

    /// From now on, treats another process's claim on the data directory as a further signal. When a terminating pod is
    /// force-deleted, Kubernetes starts its successor without killing it any sooner.
    pub(super) fn watch_claims(&mut self, directory: &Path) {
        self.claims = Some(ClaimWatcher::watch(directory));
    }

    /// Waits for the next signal.
    pub(super) async fn next(&mut self) {
        let claims = self.claims.as_ref();
        let claimed = async {
            match claims {
                Some(claims) => claims.wait().await,
                None => pending().await,
            }
        };
        let received = tokio::select! {
            received = self.terminate.recv() => received,
            received = self.interrupt.recv() => received,
            () = claimed => Some(()),
        };
        if received.is_none() {
            pending::<()>().await;
        }
    }
}
