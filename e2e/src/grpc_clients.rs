//! Drives the official gRPC clients. Each language has a program in `e2e/clients/grpc`, which is installed once and runs one
//! task per input line. Tasks run concurrently; the `as` parameter names a task and prefixes all its output.
//!
//! | task | parameters | output |
//! |---|---|---|
//! | `send` | `topic`; `count`, `pause` (ms), `body`, `tag`, `groups` of messages, `delay` (ms), `urgent`, `lite` topic, `sizes`, `recall`; `end` of a transaction: `commit`, `rollback`, or `check` to leave it to the checker | `sent BODY ID`, `refused BODY WHY`, `due MS` of the first, `recalled BODY`, `checked BODY`, `done` |
//! | `burst` | Java only. `topic`, `bytes` per message, and `counts`: the number of concurrent sends in each round, such as `1,40`. Sends are not retried | `ready`, `started COUNT` per round, `sent BODY ID`, `refused BODY WHY`, `done` |
//! | `next` | none. Starts the next round of the `burst` of this name | |
//! | `push` | `topic`, `group`; `tag` or `sql`; `fail`: number of deliveries of each message to fail. Java only: `only`, the prefix of the bodies that fail; `work` (ms) per message | `ready`, `got BODY ID ATTEMPT`; preceded by `size BODY SIZE` if it was sent with a size |
//! | `simple` | the same; `again`, instead of `fail`: seconds by which to defer each message once. Java only: `also`, a topic to subscribe to after the start; `idle`: receive nothing before `stop` | the same, `failed WHY` |
//! | `lite` | `topic`, `group`, and the `lite` topic to subscribe to; Java takes a list, such as `a,b` | `ready`, `refused WHY`, `got BODY ID ATTEMPT` |
//! | `lite-simple` | Java only. The same, with a simple consumer | `ready`, `got BODY ID ATTEMPT`, `failed WHY` |
//! | `stop` | none. Stops the `send` of this name but keeps its producer | `stopped` instead of `done` |
//!
//! Every task accepts `user` (`NAME:PASSWORD`) for authentication, `timeout` (seconds per call), and `plain` to disable
//! TLS where the other tasks use it. The Go client configures TLS per process and ignores `plain`. The Java client also
//! accepts a `namespace`; its consumers then print `topic NAME` for each message.
//!
//! Message n has the body `AS-n` and the property `number`. With `urgent`, its priority is n + 1, because the Node.js
//! client treats 0 as unset. With `sizes`, it uses the n-th entry, `BYTES:PROPERTIES:FIRST`: the body is padded with
//! dots to `BYTES`, and `PROPERTIES` extra properties `p0`, `p1` and so on are added. The first has a value of `FIRST`
//! bytes, the others of one byte.
//!
//! With `end=check`, the checker commits every transaction that it is asked about; other checkers return no decision.
//! Such a producer also stays alive and prints `stopped`, because the client sends the decision later and a shutdown
//! would cancel it.
//!
//! End of input stops all tasks, and the last output line is `ended`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use parking_lot::Mutex;

use crate::client_process::ClientProcess;
use crate::java::Java;
use crate::packages::{self, once, pip, run};
use crate::process::build_folder;
use crate::{skip, timing, wait};

/// The version of `rocketmq-client-java`.
const JAVA_VERSION: &str = "5.2.2";
/// How long clients may take to finish in-flight work and shut down.
const ENDED_WITHIN: Duration = Duration::from_secs(60);

/// Returns the `timeout` parameter for a task that must start on a busy machine, where the default of 3 s is too short.
/// It stays well below [`timing::HANG`], because a call to a dead node may wait for the whole timeout.
pub fn long_timeout() -> &'static str {
    if timing::enforced() { "timeout=15" } else { "timeout=30" }
}

/// A language with an official client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// `github.com/apache/rocketmq-clients/golang/v5`, which has no recall.
    Go,
    /// `rocketmq-client-java`
    Java,
    /// `rocketmq-client-nodejs`
    NodeJs,
    /// `rocketmq-python-client`
    Python,
    /// `rocketmq`, which has no push consumer, no recall and no TLS.
    Rust,
}

impl Language {
    /// All languages.
    pub const ALL: [Self; 5] = [Self::Go, Self::Java, Self::NodeJs, Self::Python, Self::Rust];

    /// Returns the name used in topic and directory names.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Go => "go",
            Self::Java => "java",
            Self::NodeJs => "nodejs",
            Self::Python => "python",
            Self::Rust => "rust",
        }
    }

    /// Returns the default consumer task: a push consumer if the client has one.
    pub const fn consumer(self) -> &'static str {
        match self {
            Self::Rust => "simple",
            _ => "push",
        }
    }

    /// What its program needs, beside what every test does.
    const fn tool(self) -> &'static str {
        match self {
            Self::Go => "go",
            Self::Java => "mvn",
            Self::NodeJs => "npm",
            Self::Python => "python3",
            Self::Rust => "cargo",
        }
    }
}

/// An installed client.
#[derive(Clone, Debug)]
pub struct Program {
    /// Its language.
    pub language: Language,
    directory: PathBuf,
    java: Option<Java>,
}

impl Program {
    /// Returns all clients that can be installed on this machine. The first call reports a skip for each of the others.
    pub fn all() -> Result<Vec<Self>> {
        // Once for all tests: asking five toolchains takes seconds, also when they have nothing to do.
        static ALL: OnceLock<Result<Vec<Program>, String>> = OnceLock::new();
        let all = ALL.get_or_init(|| Self::install_all().map_err(|error| format!("{error:#}")));
        all.clone().map_err(|error| anyhow!(error))
    }

    fn install_all() -> Result<Vec<Self>> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut all = Vec::new();
        for language in Language::ALL {
            let tool = language.tool();
            let has_tool = std::env::split_paths(&path).any(|directory| directory.join(tool).is_file());
            if !has_tool {
                skip::unexpected(format!("the gRPC client for {} needs {tool}", language.name()));
                continue;
            }
            if language == Language::Go && !packages::has_go_modules(&source(language))? {
                continue;
            }
            all.push(Self::install(language).with_context(|| format!("the client for {}", language.name()))?);
        }
        Ok(all)
    }

    /// Installs the client from its registry and compiles the program, unless already done.
    pub fn install(language: Language) -> Result<Self> {
        let directory = build_folder()?.join("e2e-grpc").join(language.name());
        let _lock = packages::lock(&directory)?;
        let source = source(language);
        let java = match language {
            Language::Go => {
                run(Command::new("go")
                    .args(["build", "-o"])
                    .arg(&directory)
                    .arg("./...")
                    .current_dir(&source))?;
                None
            }
            Language::Java => Some(Java::grpc(JAVA_VERSION)?),
            Language::NodeJs => {
                packages::npm(&directory, &source.join("package.json"))?;
                None
            }
            Language::Python => {
                let wanted = source.join("requirements.txt");
                once(&directory, &wanted, || {
                    pip(&directory, &["-r", &wanted.to_string_lossy()])
                })?;
                None
            }
            Language::Rust => {
                run(cargo()
                    .args(["build", "--quiet", "--release", "--locked", "--manifest-path"])
                    .arg(source.join("Cargo.toml"))
                    .arg("--target-dir")
                    .arg(&directory))?;
                None
            }
        };
        Ok(Self {
            language,
            directory,
            java,
        })
    }

    /// Starts the program against `address`. The Java client accepts several addresses, separated by `;`.
    pub fn start(&self, home: &Path, address: &str, trusted: Option<&Path>) -> Result<GrpcClient> {
        GrpcClient::start(self.language, home, self.command(home, address, trusted)?)
    }

    /// Like [`Program::start`], with the failover settings that the manual recommends.
    pub fn start_for_failover(&self, home: &Path, address: &str, trusted: Option<&Path>) -> Result<GrpcClient> {
        let mut command = self.command(home, address, trusted)?;
        command.env("NODES_DIE", "1");
        GrpcClient::start(self.language, home, command)
    }

    fn command(&self, home: &Path, address: &str, trusted: Option<&Path>) -> Result<Command> {
        let script = |name| source(self.language).join(name);
        let mut command = match self.language {
            Language::Go => self.go("client", home),
            Language::Java => self.java()?.command("Client", home, &[])?,
            Language::NodeJs => self.interpreter(&script("client.js")),
            Language::Python => self.interpreter(&script("client.py")),
            Language::Rust => Command::new(self.directory.join("release/flotilla-e2e-grpc")),
        };
        if let Some(certificate) = trusted {
            command.env("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", certificate);
        }
        // Node.js refuses TLS to an IP address.
        let address = match self.language == Language::NodeJs && trusted.is_some() {
            true => address.replace("127.0.0.1", "localhost"),
            false => address.to_owned(),
        };
        command
            .arg(address)
            .arg(if trusted.is_some() { "tls" } else { "plain" });
        Ok(command)
    }

    /// Returns a command that runs `script` with this language's client available.
    pub fn interpreter(&self, script: &Path) -> Command {
        let mut command = match self.language {
            Language::Python => Command::new(self.directory.join("bin/python")),
            _ => Command::new("node"),
        };
        command
            .env("NODE_PATH", self.directory.join("node_modules"))
            .arg(script);
        command
    }

    /// Returns a command that runs the manual's quick start in a compiled language, and the path of its source.
    pub fn quick_start(&self, home: &Path) -> Result<(Command, PathBuf)> {
        let source = source(self.language);
        Ok(match self.language {
            Language::Go => (self.go("quick-start", home), source.join("quick-start/main.go")),
            Language::Java => (
                self.java()?.command("QuickStart", home, &[])?,
                source.join("src/main/java/flotilla/grpc/QuickStart.java"),
            ),
            _ => (
                Command::new(self.directory.join("release/quick-start")),
                source.join("src/bin/quick-start.rs"),
            ),
        })
    }

    fn go(&self, name: &str, home: &Path) -> Command {
        let mut command = Command::new(self.directory.join(name));
        // The client writes its log below what this says, not below `HOME`.
        command.env("user.home", home);
        command
    }

    fn java(&self) -> Result<&Java> {
        self.java.as_ref().context("no Java client")
    }
}

/// Cargo without what another one tells the tests that it runs. The build script of `ring` watches these variables, so half
/// of the client would be compiled again whenever it is installed from within a test and from outside in turn.
fn cargo() -> Command {
    let mut command = Command::new("cargo");
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Where the program of a language stands.
fn source(language: Language) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("clients/grpc")
        .join(language.name())
}

/// A message that a consumer received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Got {
    /// The message body.
    pub body: String,
    /// The message id.
    pub id: String,
    /// The delivery attempt that the client reported.
    pub attempt: u32,
}

/// A running program. Dropping it kills the process.
pub struct GrpcClient {
    /// Its language.
    pub language: Language,
    process: ClientProcess,
    told: Arc<Mutex<Vec<String>>>,
}

impl GrpcClient {
    fn start(language: Language, home: &Path, mut command: Command) -> Result<Self> {
        // The clients write their logs there.
        command.env("HOME", home);
        let errors = home.join(format!("{}.stderr", language.name()));
        let (process, told) = ClientProcess::spawn_recording(&mut command, &errors, Vec::push)?;
        Ok(Self {
            language,
            process,
            told,
        })
    }

    /// Starts a task.
    pub fn tell(&self, task: &str) -> Result<()> {
        self.process.tell(task).context(self.language.name())
    }

    /// Returns the output lines of `task` that start with `word`, without these two prefixes.
    pub fn told(&self, task: &str, word: &str) -> Vec<String> {
        let prefix = format!("{task} {word}");
        let told = self.told.lock();
        let rest = told.iter().filter_map(|line| line.strip_prefix(&prefix));
        rest.map(|rest| rest.trim_start().to_owned()).collect()
    }

    /// Returns the messages that a consumer task received, in order.
    pub fn got(&self, task: &str) -> Vec<Got> {
        let read = |line: &String| {
            let [body, id, attempt] = line.split(' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            Some(Got {
                body: body.to_owned(),
                id: id.to_owned(),
                attempt: attempt.parse().ok()?,
            })
        };
        self.told(task, "got ").iter().filter_map(read).collect()
    }

    /// Waits until `task` has printed `word` at least `times` times.
    pub fn await_told(&self, task: &str, word: &str, times: usize, limit: Duration) -> Result<()> {
        let what = format!("{}: {task} tells {times} x {word}", self.language.name());
        let ended = wait::until(&what, limit, || {
            if let Some(fault) = self.told(task, "error ").into_iter().next() {
                return Ok(Some(Err(anyhow!("{fault}"))));
            }
            Ok((self.told(task, word).len() >= times).then_some(Ok(())))
        });
        ended.flatten().with_context(|| self.last_lines())
    }

    /// Stops all tasks. Fails if the program does not exit on its own.
    pub fn end(&mut self) -> Result<()> {
        self.process.close_input();
        let name = self.language.name();
        let status = self.process.await_end(ENDED_WITHIN);
        let status = status.with_context(|| self.last_lines())?;
        wait::until(&format!("the last word of {name}"), ENDED_WITHIN, || {
            Ok((self.told.lock().last().is_some_and(|line| line == "ended")).then_some(()))
        })
        .with_context(|| format!("{status}\n{}", self.last_lines()))?;
        ensure!(status.success(), "{name} ended with {status}\n{}", self.last_lines());
        Ok(())
    }

    fn last_lines(&self) -> String {
        let told = self.told.lock();
        let last = told.len().saturating_sub(15);
        format!("{} told last:\n{}", self.language.name(), told[last..].join("\n"))
    }
}
