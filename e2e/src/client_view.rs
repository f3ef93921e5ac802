//! Measures how a fault affects applications on official clients, using the `ClientView` program of `e2e/clients/java`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::client_process::{ANSWERED_WITHIN, Dialogue, STARTED_WITHIN};
use crate::java::Java;
use crate::ledger::Ledger;
use crate::{timing, wait};

/// A client without a success for longer does not get on.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// The observations of one kind of client since the last mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KindView {
    /// `sync`, `async`, `selector`, `oneway`, `push`, `orderly` or `litepull`.
    pub kind: String,
    /// Sends that failed.
    pub failed: u64,
    /// Longest time without a success; for consumers, the maximum over all queues.
    pub pause: Duration,
    /// The last error.
    pub error: String,
}

/// A running program with all kinds of clients.
pub struct ClientView {
    program: Dialogue,
    /// The clients' home node, as `ip:port`.
    pub home: String,
    /// The other nodes that the clients may send to.
    pub doors: Vec<String>,
}

impl ClientView {
    /// Starts all kinds of clients, and waits until each has succeeded.
    pub fn start(java: &Java, directory: &Path, properties: &[(&str, String)]) -> Result<Self> {
        let errors = directory.join(format!("client-view-{}.stderr", java.version));
        let program = Dialogue::spawn(&mut java.command("ClientView", directory, properties)?, &errors)?;
        let line = program.line(timing::timeout(STARTED_WITHIN))?;
        let home = line
            .strip_prefix("home ")
            .with_context(|| format!("home, not {line:?}"))?;
        let mut addresses = home.split(' ').map(str::to_owned);
        Ok(Self {
            home: addresses.next().unwrap_or_default(),
            doors: addresses.collect(),
            program,
        })
    }

    /// Resets the statistics.
    pub fn mark(&mut self) -> Result<()> {
        self.program.tell("mark")
    }

    /// Returns the observations of every kind of client since the last mark.
    pub fn report(&mut self) -> Result<Vec<KindView>> {
        self.program.tell("report")?;
        let mut kinds = Vec::new();
        loop {
            let line = self.program.line(timing::timeout(ANSWERED_WITHIN))?;
            if line == "end" {
                return Ok(kinds);
            }
            kinds.push(parse(&line).with_context(|| format!("a kind, not {line:?}"))?);
        }
    }

    /// Waits until every kind of client makes progress again.
    pub fn await_success(&mut self, limit: Duration) -> Result<()> {
        wait::until("clients that get on", limit, || {
            self.program.tell("silent")?;
            let line = self.program.line(timing::timeout(ANSWERED_WITHIN))?;
            let silent = line.strip_prefix("silent ").and_then(|text| text.parse().ok());
            let silent = Duration::from_millis(silent.with_context(|| format!("a time, not {line:?}"))?);
            Ok((silent < QUIET_MAX).then_some(()))
        })
    }

    /// Stops the senders and waits until all acknowledged messages have arrived. Returns their number.
    pub fn await_all(&mut self, limit: Duration) -> Result<u64> {
        self.program.tell("stop")?;
        Ledger::await_settled(&self.program, limit)
    }
}

fn parse(line: &str) -> Option<KindView> {
    let mut words = line.splitn(8, ' ');
    let mut after = |name: &str| (words.next()? == name).then(|| words.next())?;
    let kind = after("kind")?.to_owned();
    let failed = after("failed")?.parse().ok()?;
    let pause = Duration::from_millis(after("pause")?.parse().ok()?);
    let error = after("error").unwrap_or_default().to_owned();
    Some(KindView {
        kind,
        failed,
        pause,
        error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_lines_are_parsed() {
        let view = parse("kind sync failed 2 pause 112 error java.lang.X: no way").unwrap();
        assert_eq!((view.kind.as_str(), view.failed), ("sync", 2));
        assert_eq!(
            (view.pause.as_millis(), view.error.as_str()),
            (112, "java.lang.X: no way")
        );
        assert_eq!(parse("kind push failed 0 pause 5").unwrap().error, "");
        assert!(parse("nonsense").is_none());
    }
}
