//! Runs official clients that produce to and consume from a topic while a test injects faults, and merges their
//! observations into one history.

mod offsets;

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, iter};

use anyhow::Result;

use crate::background::Background;
use crate::cluster::Cluster;
use crate::history::{History, OffsetSample, load};
use crate::java::{Java, Load};
use crate::wait;

/// How long replicas may take to converge and serve full reads once all nodes are running.
pub const ALIKE_WITHIN: Duration = Duration::from_secs(60);
/// Everything stored is consumed.
const CONSUMED_WITHIN: Duration = Duration::from_secs(120);
/// The load program stops.
const STOP_WITHIN: Duration = Duration::from_secs(60);

/// The load program running on a topic, with a consumer group named after the topic.
pub struct LoadRun {
    /// The running program.
    pub load: Load,
    /// Additional programs on the same topic and consumer group; see [`LoadRun::join`].
    pub others: Vec<Load>,
    /// Observations so far, in addition to those that the programs record.
    pub history: History,
    files: Vec<PathBuf>,
    topic: Loaded,
    offsets: Option<Background<Vec<OffsetSample>>>,
}

struct Loaded {
    name: String,
    queues: u32,
}

impl LoadRun {
    /// Starts the program on an existing topic. `further` holds additional program settings.
    pub fn start(cluster: &Cluster, java: &Java, topic: &str, queues: u32, further: &[(&str, &str)]) -> Result<Self> {
        let topic = Loaded {
            name: topic.to_owned(),
            queues,
        };
        let (load, file) = topic.start_program(cluster, java, "", further)?;
        Ok(Self {
            load,
            others: Vec::new(),
            history: History::default(),
            files: vec![file],
            topic,
            offsets: None,
        })
    }

    /// Starts sampling the consumer offsets, so that the history can detect regressions.
    pub fn watch_offsets(&mut self, cluster: &Cluster) {
        let ports: Vec<u16> = cluster.nodes().iter().map(|node| node.ports.remoting).collect();
        let (topic, queues) = (self.topic.name.clone(), self.topic.queues);
        self.offsets = Some(Background::spawn(move |stop| {
            offsets::watch(&ports, &topic, queues, stop)
        }));
    }

    /// Starts an additional program. The histories of all programs are merged.
    pub fn join(&mut self, cluster: &Cluster, java: &Java, further: &[(&str, &str)]) -> Result<()> {
        let program = format!("program-{}-", self.files.len());
        let (load, file) = self.topic.start_program(cluster, java, &program, further)?;
        self.others.push(load);
        self.files.push(file);
        Ok(())
    }

    /// Returns all running programs.
    pub fn loads(&self) -> impl Iterator<Item = &Load> {
        iter::once(&self.load).chain(&self.others)
    }

    /// Records a full read of the topic through one node.
    pub fn dump(&mut self, cluster: &Cluster, node: usize) -> Result<()> {
        let dump = cluster.await_dump(node, &self.topic.name, self.topic.queues, ALIKE_WITHIN)?;
        self.history.dumps.push(dump);
        Ok(())
    }

    /// Stops the senders, waits until everything is consumed, stops the consumers, and reads the topic through every
    /// node once all replicas are identical.
    pub fn finish(self, cluster: &Cluster) -> Result<History> {
        let Self {
            load,
            others,
            mut history,
            files,
            topic,
            offsets,
        } = self;
        let mut loads: Vec<Load> = iter::once(load).chain(others).collect();
        for load in &mut loads {
            load.stop_sending(STOP_WITHIN)?;
        }
        wait::until("everything is consumed", CONSUMED_WITHIN, || topic.is_consumed(cluster))?;
        for load in loads {
            load.exit(STOP_WITHIN)?;
        }
        cluster.await_alike(ALIKE_WITHIN)?;
        for node in 0..cluster.len() {
            history
                .dumps
                .push(cluster.await_dump(node, &topic.name, topic.queues, ALIKE_WITHIN)?);
        }
        for file in files {
            load::read(&file, &mut history)?;
        }
        if let Some(offsets) = offsets {
            history
                .consumer_offsets
                .extend(offsets.finish().expect("sampling does not panic"));
        }
        Ok(history)
    }
}

impl Loaded {
    /// `program` prefixes the names of its senders and of its directory.
    fn start_program(
        &self,
        cluster: &Cluster,
        java: &Java,
        program: &str,
        further: &[(&str, &str)],
    ) -> Result<(Load, PathBuf)> {
        let home = cluster.folder().join(format!("{program}load"));
        fs::create_dir_all(&home)?;
        let file = home.join("history.jsonl");
        let mut properties = vec![
            ("namesrv", cluster.name_servers()),
            ("topic", self.name.clone()),
            ("group", self.name.clone()),
            ("program", program.to_owned()),
        ];
        properties.extend(further.iter().map(|(name, value)| (*name, (*value).to_owned())));
        Ok((java.load(&home, &file, &properties)?, file))
    }

    fn is_consumed(&self, cluster: &Cluster) -> Result<Option<()>> {
        let mut client = cluster.client(0)?;
        for queue in 0..self.queues {
            let end = client.max_offset(&self.name, queue)?;
            if client.consumer_offset(&self.name, &self.name, queue)? != Some(end) && end > 0 {
                return Ok(None);
            }
        }
        Ok(Some(()))
    }
}
