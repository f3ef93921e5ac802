//! Runs the self-checking Java programs of `e2e/clients/java`: `Waits` for waiting messages, `Retries` for failed consumption,
//! and `Ways` for different ways to consume the same messages.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::client_process::{Dialogue, STARTED_WITHIN};
use crate::cluster::Cluster;
use crate::java::Java;
use crate::{progress, timing};

/// One run of a program.
pub struct CheckingProgram(Dialogue);

/// What nothing excuses.
const BROKEN_PROMISES: [&str; 6] = ["missing", "doubled", "early", "unwanted", "disordered", "wrong"];

/// Counters by name.
pub type Figures = BTreeMap<String, i64>;

/// The results for all messages.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The counters summed over all kinds, and those of the program itself.
    pub all: Figures,
    /// Counters by kind of message or way of consuming: the number of `messages`, and of each violation.
    pub kinds: BTreeMap<String, Figures>,
}

impl Outcome {
    /// Returns one of the overall counters.
    pub fn get(&self, name: &str) -> i64 {
        self.all.get(name).copied().unwrap_or(-1)
    }

    /// Returns whether all guarantees held and no send failed.
    pub fn is_clean(&self) -> bool {
        self.get("failed") == 0 && self.keeps_promises()
    }

    /// Returns whether no message was lost, duplicated, early, out of order or delivered against its producer's
    /// decision.
    pub fn keeps_promises(&self) -> bool {
        BROKEN_PROMISES.iter().all(|name| self.get(name) == 0)
    }
}

/// Reads `name=figure` of each word that is so.
fn figures(line: &str) -> Result<Figures> {
    let figures = line.split(' ').filter_map(|word| word.split_once('='));
    let figures = figures.map(|(name, figure)| Ok((name.to_owned(), figure.parse()?)));
    figures.collect()
}

impl CheckingProgram {
    /// Starts a program whose clients use the given nodes, and waits until they run. They do not start while a node is
    /// down.
    pub fn start(
        program: &str,
        java: &Java,
        cluster: &Cluster,
        nodes: &[usize],
        topic: &str,
        further: &[(&str, &str)],
    ) -> Result<Self> {
        let home = cluster.folder().join(format!("{program}-{topic}-{}", java.version));
        let name_servers = nodes
            .iter()
            .map(|node| format!("127.0.0.1:{}", cluster.nodes()[*node].ports.name_server));
        let mut properties = vec![
            ("namesrv", name_servers.collect::<Vec<_>>().join(";")),
            ("topic", topic.to_owned()),
            ("group", format!("{topic}-{}", java.version.replace('.', "-"))),
        ];
        properties.extend(further.iter().map(|(name, value)| (*name, (*value).to_owned())));
        let mut command = java.command(program, &home, &properties)?;
        let run = Self(Dialogue::spawn(&mut command, &home.join("stderr"))?);
        run.line("started", STARTED_WITHIN)?;
        Ok(run)
    }

    /// Stops its sends, if they do not end on their own.
    pub fn stop_sending(&mut self) -> Result<()> {
        self.0.tell("stop")
    }

    /// Sends a line of input, and waits until the program prints its first word.
    pub fn ask(&self, line: &str, limit: Duration) -> Result<()> {
        self.0.tell(line)?;
        self.line(line.split(' ').next().unwrap_or_default(), limit).map(drop)
    }

    /// Waits until all messages are sent.
    pub fn await_sent(&self, limit: Duration) -> Result<()> {
        self.line("sent", limit).map(drop)
    }

    /// Waits for its final report.
    pub fn outcome(&self, limit: Duration) -> Result<Outcome> {
        let mut kinds = BTreeMap::new();
        let line = self.lines_until("result", limit, |line| {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["kind", kind, ..] => {
                    kinds.insert(kind.to_owned(), figures(line)?);
                }
                _ => progress::line(line),
            }
            Ok(())
        })?;
        progress::line(&line);
        Ok(Outcome {
            all: figures(&line)?,
            kinds,
        })
    }

    fn line(&self, first: &str, limit: Duration) -> Result<String> {
        self.lines_until(first, limit, |line| {
            progress::line(line);
            Ok(())
        })
    }

    /// The next line that begins with this word; `others` gets the lines before it.
    fn lines_until(&self, first: &str, limit: Duration, mut others: impl FnMut(&str) -> Result<()>) -> Result<String> {
        let (begin, limit) = (Instant::now(), timing::timeout(limit));
        loop {
            let left = limit.checked_sub(begin.elapsed());
            let line = self
                .0
                .line(left.with_context(|| format!("no line {first} within {limit:?}"))?)?;
            if line.split(' ').next() == Some(first) {
                return Ok(line);
            }
            others(&line)?;
        }
    }
}
