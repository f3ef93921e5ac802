//! Runs an official producer at full speed beside a push consumer, using the `BulkSends` program of `e2e/clients/java`.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::client_process::Dialogue;
use crate::java::Java;
use crate::ledger::Ledger;
use crate::wait;

/// Dropping it kills the process.
pub struct BulkSends(Dialogue);

impl BulkSends {
    pub fn start(java: &Java, home: &Path, properties: &[(&str, String)]) -> Result<Self> {
        let mut command = java.command("BulkSends", home, properties)?;
        Dialogue::spawn(&mut command, &home.join("bulk-sends.stderr")).map(Self)
    }

    /// Waits until `more` additional sends are acknowledged.
    pub fn await_more_acks(&self, more: u64, limit: Duration) -> Result<()> {
        let wanted = Ledger::request(&self.0)?.acknowledged + more;
        wait::until(&format!("{wanted} acknowledged sends"), limit, || {
            Ok((Ledger::request(&self.0)?.acknowledged >= wanted).then_some(()))
        })
    }

    /// Stops the producer, and waits until every send has an outcome and every acknowledged message is consumed. Returns the
    /// number of those messages.
    pub fn finish(self, limit: Duration) -> Result<u64> {
        self.0.tell("stop")?;
        Ledger::read(&self.0)?;
        Ledger::await_settled(&self.0, limit)
    }
}
