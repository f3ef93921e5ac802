//! Runs commands of the official administration tool in one long-running process and captures their output.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use crate::client_process::Dialogue;
use crate::java::{Java, MQADMIN_VERSION};
use crate::timing;

/// How long a command may take that ends by itself.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request of the scene's clients may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the program may be silent beyond the time of a command. At its start it sends and consumes the scene's messages.
const SILENT_MAX: Duration = Duration::from_secs(150);

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It returned.
    Done,
    /// It threw.
    Failed,
    /// It was still running when its time was over.
    Running,
}

/// The result of a command.
#[derive(Clone, Debug)]
pub struct Run {
    /// Its standard output and standard error.
    pub printed: String,
    /// How it ended.
    pub end: End,
}

/// The data that the program's clients created before the first command.
#[derive(Clone, Debug)]
pub struct Scene {
    /// The last message's unique key.
    pub unique_key: String,
    /// Its offset message id.
    pub message_id: String,
    pub queue: String,
    /// Its queue offset.
    pub offset: String,
    /// The consumer's client id.
    pub consumer: String,
}

/// The running program; see `e2e/clients/mqadmin`.
pub struct Mqadmin {
    program: Dialogue,
    /// The data available to the commands.
    pub scene: Scene,
    /// Names of all commands the tool has.
    pub commands: Vec<String>,
}

impl Mqadmin {
    /// Starts the program and its clients, which write their logs below `home`.
    pub fn start(home: &Path, name_servers: &str, cluster: &str) -> Result<Self> {
        Self::start_version(MQADMIN_VERSION, home, name_servers, cluster)
    }

    /// Like [`Self::start`], with this version of the tool.
    pub fn start_version(version: &str, home: &Path, name_servers: &str, cluster: &str) -> Result<Self> {
        let properties = [
            ("namesrv", name_servers.to_owned()),
            ("cluster", cluster.to_owned()),
            ("timeout.ms", timing::timeout(REQUEST_TIMEOUT).as_millis().to_string()),
            // The tool writes its logs like any client.
            ("rocketmq.client.logRoot", home.display().to_string()),
        ];
        let mut command = Java::mqadmin(version)?.command("Driver", home, &properties)?;
        command.env("ROCKETMQ_HOME", home).current_dir(home);
        let program = Dialogue::spawn(&mut command, &home.join("stderr"))?;
        let scene = read_scene(&program).context("start the clients of mqadmin")?;
        let commands = after(&program, "COMMANDS ", SILENT_MAX)?;
        Ok(Self {
            program,
            scene,
            commands: commands.split(' ').map(str::to_owned).collect(),
        })
    }

    /// Runs a command with its arguments. A command that never exits is interrupted after `seconds`.
    pub fn run(&mut self, seconds: Option<u64>, words: &[String]) -> Result<Run> {
        let seconds = match seconds {
            Some(seconds) if timing::enforced() => seconds,
            // It must have printed its first results by then, also on a machine that stalls.
            Some(seconds) => 3 * seconds,
            None => timing::timeout(COMMAND_TIMEOUT).as_secs(),
        };
        self.program.tell(&format!("{seconds}\t{}", words.join("\t")))?;
        let limit = Duration::from_secs(seconds) + SILENT_MAX;
        after(&self.program, "BEGIN", limit).with_context(|| format!("{words:?}"))?;
        let mut printed = String::new();
        loop {
            let line = self
                .program
                .line(SILENT_MAX)
                .with_context(|| format!("{words:?}: {printed}"))?;
            let end = match line.trim_end() {
                "END done" => End::Done,
                "END failed" => End::Failed,
                "END running" => End::Running,
                _ => {
                    printed.push_str(&line);
                    printed.push('\n');
                    continue;
                }
            };
            return Ok(Run { printed, end });
        }
    }
}

/// The rest of the next line that begins like this.
fn after(program: &Dialogue, start: &str, limit: Duration) -> Result<String> {
    loop {
        if let Some(rest) = program.line(limit)?.strip_prefix(start) {
            return Ok(rest.to_owned());
        }
    }
}

fn read_scene(program: &Dialogue) -> Result<Scene> {
    let told = after(program, "SCENE ", SILENT_MAX)?;
    let words: Vec<&str> = told.split('\t').collect();
    let [unique_key, message_id, queue, offset, consumer] = words[..] else {
        bail!("{told:?} does not describe the scene");
    };
    Ok(Scene {
        unique_key: unique_key.to_owned(),
        message_id: message_id.to_owned(),
        queue: queue.to_owned(),
        offset: offset.to_owned(),
        consumer: consumer.to_owned(),
    })
}
