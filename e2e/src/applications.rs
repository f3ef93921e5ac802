//! Runs two applications on the official Java client that feed each other (`Applications.java`), and checks what they got.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use parking_lot::Mutex;

use crate::client_process::{ClientProcess, STARTED_WITHIN, thread_dump};
use crate::java::Java;
use crate::wait;

/// `shop` sends to the first topic, and `billing` sends each of its messages on to the second.
pub const TOPICS: [&str; 2] = ["orders", "invoices"];
/// The applications, each of which is a consumer group.
pub const GROUPS: [&str; 2] = ["billing", "shop"];
/// Longer than a consumer group takes to switch to another cluster.
const PROGRESS: Duration = Duration::from_secs(90);

#[derive(Debug, Default)]
struct Output {
    commands_done: usize,
    /// The number of acknowledged orders of each key.
    sent: BTreeMap<String, u64>,
    /// By topic and key: how many consecutive messages from 0 were consumed.
    consumed: BTreeMap<(String, String), u64>,
    /// Messages that were consumed before an earlier one of their key.
    out_of_order: Vec<String>,
    failed_sends: Vec<String>,
}

impl Output {
    fn read(&mut self, line: &str) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["done"] => self.commands_done += 1,
            ["sent", key, _] => *self.sent.entry(key.to_owned()).or_default() += 1,
            ["failed", ..] => self.failed_sends.push(line.to_owned()),
            ["got", topic, key, number] => {
                let next = self.consumed.entry((topic.to_owned(), key.to_owned())).or_default();
                match number.parse::<u64>() {
                    Ok(number) if number <= *next => *next += u64::from(number == *next),
                    _ => self.out_of_order.push(format!("{line} while {next} is next")),
                }
            }
            _ => {}
        }
    }

    /// Returns the keys of which `shop` has consumed fewer invoices than `orders` has for them.
    fn behind(&self, orders: &BTreeMap<String, u64>) -> Vec<String> {
        let consumed = |key: &str| self.consumed.get(&(TOPICS[1].to_owned(), key.to_owned())).copied();
        let behind = orders.iter().filter(|(key, sent)| consumed(key) < Some(**sent));
        behind
            .map(|(key, sent)| format!("{key}: {:?} of {sent}", consumed(key)))
            .collect()
    }
}

/// The instances of both applications, in one process. Dropping it kills the process.
pub struct Applications {
    process: ClientProcess,
    output: Arc<Mutex<Output>>,
}

impl Applications {
    /// Starts the process without instances.
    pub fn spawn(java: &Java, home: &Path) -> Result<Self> {
        let mut command = java.command("Applications", home, &[])?;
        let record = |output: &mut Output, line: String| output.read(&line);
        let (process, output) =
            ClientProcess::spawn_recording(&mut command, &home.join("applications.stderr"), record)?;
        Ok(Self { process, output })
    }

    /// Starts an instance, or restarts it with other name servers.
    pub fn start(&mut self, application: &str, instance: usize, name_servers: &str) -> Result<()> {
        self.execute(&format!("start {application} {instance} {name_servers}"))
    }

    fn execute(&mut self, command: &str) -> Result<()> {
        let (output, before) = (Arc::clone(&self.output), self.output.lock().commands_done);
        self.process.tell(command)?;
        self.process.await_start(|| output.lock().commands_done > before)
    }

    /// Waits until every key has had another order acknowledged. Otherwise panics, which keeps the cluster's logs.
    pub fn await_sends(&self) {
        let (before, failed_before) = {
            let output = self.output.lock();
            (output.sent.clone(), output.failed_sends.len())
        };
        let waited = wait::until("more orders are acknowledged", STARTED_WITHIN, || {
            let output = self.output.lock();
            let stalled = output.sent.iter().filter(|(key, sent)| before.get(*key) >= Some(sent));
            let (stalled, failed): (Vec<_>, _) = (stalled.collect(), &output.failed_sends[failed_before..]);
            ensure!(
                stalled.is_empty() && !output.sent.is_empty(),
                "stalled keys: {stalled:?}; {} sends failed meanwhile, the last with {:?}",
                failed.len(),
                failed.last()
            );
            Ok(Some(()))
        });
        if let Err(error) = waited {
            // The threads show whether a client waits for a response or for one of its own locks.
            let threads = thread_dump(self.process.id()).unwrap_or_default();
            panic!("{error:#}\n{threads}");
        }
    }

    /// Waits until the orders acknowledged so far have come back as invoices. Fails if a message overtook another of its key.
    pub fn await_round_trip(&self) -> Result<()> {
        let orders = self.output.lock().sent.clone();
        let arrived = wait::until("every order comes back as an invoice", PROGRESS, || {
            let output = self.output.lock();
            let behind = output.behind(&orders);
            ensure!(behind.is_empty() || !output.out_of_order.is_empty(), "{behind:?}");
            Ok(Some(output.out_of_order.first().cloned()))
        });
        let overtaking = arrived?;
        ensure!(overtaking.is_none(), "out of order, or lost: {overtaking:?}");
        Ok(())
    }

    /// Stops sending, checks that nothing is lost or out of order, and returns the sends that failed.
    pub fn finish(mut self) -> Result<Vec<String>> {
        self.execute("finish")?;
        self.await_round_trip()?;
        Ok(std::mem::take(&mut self.output.lock().failed_sends))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_are_accepted_and_missing_messages_are_detected() {
        let mut output = Output::default();
        for number in 0..3 {
            output.read(&format!("sent k {number}"));
        }
        for number in [0, 1, 0] {
            output.read(&format!("got invoices k {number}"));
        }
        assert_eq!((output.behind(&output.sent).len(), output.out_of_order.len()), (1, 0));
        output.read("got invoices k 3");
        assert_eq!(output.out_of_order.len(), 1);
        output.read("got invoices k 2");
        assert!(output.behind(&output.sent).is_empty());
    }
}
