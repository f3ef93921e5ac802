//! Runs official push consumers in pop mode, using the `PopConsumers` program of `e2e/clients/java`.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use parking_lot::Mutex;

use crate::client_process::{ClientProcess, STARTED_WITHIN};
use crate::java::Java;

/// A message that a listener received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Got {
    /// The member that received it.
    pub member: u32,
    pub queue: u32,
    /// The queue offset.
    pub offset: i64,
    /// Number of previous deliveries.
    pub reconsume_times: u32,
    /// The message body.
    pub body: String,
}

#[derive(Default)]
struct Told {
    started: bool,
    got: Vec<Got>,
}

/// Members of one consumer group in one process. Dropping it kills the process.
pub struct PopConsumers {
    process: ClientProcess,
    told: Arc<Mutex<Told>>,
}

impl PopConsumers {
    /// Starts the members and waits until all are running.
    pub fn start(java: &Java, home: &Path, properties: &[(&str, String)]) -> Result<Self> {
        let mut command = java.command("PopConsumers", home, properties)?;
        let errors = home.join("pop-consumers.stderr");
        let (mut process, told) = ClientProcess::spawn_recording(&mut command, &errors, |told: &mut Told, line| {
            told.started |= line == "started";
            told.got.extend(parse(&line));
        })?;
        process.await_start(|| told.lock().started)?;
        Ok(Self { process, told })
    }

    /// Shuts the members down gracefully.
    pub fn stop(&mut self) -> Result<()> {
        self.process.close_input();
        self.process.await_end(STARTED_WITHIN).map(drop)
    }

    /// Returns the messages received so far, in order.
    pub fn got(&self) -> Vec<Got> {
        self.got_since(0)
    }

    /// Like [`PopConsumers::got`], skipping the first `seen` messages.
    pub fn got_since(&self, seen: usize) -> Vec<Got> {
        self.told.lock().got[seen..].to_vec()
    }
}

fn parse(line: &str) -> Option<Got> {
    let words: Vec<&str> = line.split(' ').collect();
    let ["got", member, queue, offset, reconsumed, body] = words[..] else {
        return None;
    };
    Some(Got {
        member: member.parse().ok()?,
        queue: queue.parse().ok()?,
        offset: offset.parse().ok()?,
        reconsume_times: reconsumed.parse().ok()?,
        body: body.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_lines_are_parsed() {
        let got = parse("got 1 2 30 4 fail-1-5").unwrap();
        assert_eq!((got.member, got.queue, got.offset, got.reconsume_times), (1, 2, 30, 4));
        assert_eq!(got.body, "fail-1-5");
        assert_eq!(parse("started"), None);
    }
}
