//! Compiles and runs the programs of `e2e/clients/java` with the official Java clients, once per client version. The official
//! administration tool has its own program, `e2e/clients/mqadmin`.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;

use crate::client_process::ClientProcess;
use crate::host::Host;
use crate::process::build_folder;
use crate::settings::setting;
use crate::storage::Environment;
use crate::{packages, progress, wait};

/// The client versions that must work.
pub const VERSIONS: [&str; 2] = ["4.9.8", "5.3.3"];
/// The newest version of the client and of `rocketmq-tools`. Each runs its own suite once, and no fault test.
pub const NEWEST_VERSION: &str = "5.5.1";
/// The version of `rocketmq-tools` that other tests use.
pub const MQADMIN_VERSION: &str = "5.3.3";

/// Clients and Maven live for seconds: the second compiler costs more than it brings.
const FIRST_COMPILER_ONLY: &str = "-XX:TieredStopAtLevel=1";
/// Tests run many small JVMs.
const TEST_MEMORY: &[&str] = &["-Xmx512m", "-XX:+UseSerialGC"];
/// The heap and the collector of Kafka's start script. RocketMQ's script selects the same collector.
const PRODUCTION_MEMORY: &[&str] = &["-Xms1g", "-Xmx1g", "-XX:+UseG1GC"];

/// The programs compiled against one client version.
#[derive(Clone, Debug)]
pub struct Java {
    /// Version of `rocketmq-client`.
    pub version: String,
    build: PathBuf,
    package: &'static str,
    optimizes: bool,
    memory: &'static [&'static str],
    host: Host,
    environment: Environment,
}

/// The client's header encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// The default.
    Json,
    /// The binary form.
    Binary,
}

impl Encoding {
    /// Both encodings.
    pub const ALL: [Self; 2] = [Self::Json, Self::Binary];

    const fn name(self) -> &'static str {
        match self {
            Self::Json => "JSON",
            Self::Binary => "ROCKETMQ",
        }
    }
}

impl Java {
    /// Compiles the programs against a client version, unless they are up to date.
    pub fn build(version: &str) -> Result<Self> {
        Self::compile("java", "flotilla.e2e", version)
    }

    /// Compiles the program that runs commands of mqadmin.
    pub fn mqadmin(version: &str) -> Result<Self> {
        Self::compile("mqadmin", "flotilla.mqadmin", version)
    }

    /// Compiles the differential test; see [`differential`](crate::differential).
    pub fn differential() -> Result<Self> {
        Self::compile("differential", "flotilla.differential", NEWEST_VERSION)
    }

    /// Installs Apache RocketMQ's servers; see [`apache`](crate::apache).
    pub(crate) fn apache(version: &str) -> Result<Self> {
        // Without the second compiler, an idle broker spends a third of a core on flushing its timer wheel.
        Self::compile("apache", "org.apache.rocketmq", version).map(Self::optimizing)
    }

    /// Runs programs with both of the JVM's compilers, as in production.
    pub fn optimizing(mut self) -> Self {
        self.optimizes = true;
        self
    }

    /// Installs Apache Kafka's servers, and compiles the load generator of the benchmarks; see [`peers`](crate::peers).
    pub(crate) fn peers(version: &str) -> Result<Self> {
        Self::compile("peers", "flotilla.peers", version).map(Self::for_benchmark)
    }

    /// Runs programs with the compilers, the heap and the garbage collector of a production server.
    pub(crate) fn for_benchmark(mut self) -> Self {
        self.memory = PRODUCTION_MEMORY;
        self.optimizing()
    }

    /// Runs programs on `host`, with these additional environment variables.
    pub(crate) fn on(&self, host: &Host, environment: &Environment) -> Self {
        Self {
            host: host.clone(),
            environment: environment.clone(),
            ..self.clone()
        }
    }

    /// Runs main classes of another package on the same class path.
    pub(crate) fn in_package(mut self, package: &'static str) -> Self {
        self.package = package;
        self
    }

    /// Compiles the program on the gRPC client; see [`grpc_clients`](crate::grpc_clients).
    pub(crate) fn grpc(version: &str) -> Result<Self> {
        Self::compile("grpc/java", "flotilla.grpc", version)
    }

    fn compile(directory: &str, package: &'static str, version: &str) -> Result<Self> {
        let build = build_folder()?.join(format!("e2e-{directory}")).join(version);
        let compiled = Self {
            version: version.to_owned(),
            build: build.clone(),
            package,
            optimizes: false,
            memory: TEST_MEMORY,
            host: Host::loopback(),
            environment: Environment::new(),
        };
        let _lock = packages::lock(&build)?;
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(directory);
        let mut hasher = DefaultHasher::new();
        hash_directory(&sources, &mut hasher)?;
        let (done, print) = (build.join("done"), hasher.finish().to_string());
        // To find that there is nothing to do takes Maven as long as to compile.
        if fs::read_to_string(&done).is_ok_and(|text| text == print) && compiled.has_libraries() {
            return Ok(compiled);
        }
        progress::line(format!("compiling e2e/{directory} with client {version}"));
        let options = setting("MAVEN_OPTS", String::new());
        let output = Command::new("mvn")
            .env("MAVEN_OPTS", format!("{FIRST_COMPILER_ONLY} {options}"))
            .args(["-q", "-B", "-ntp", "compile", "dependency:build-classpath"])
            .arg(format!("-Dclient.version={version}"))
            .arg(format!("-Dbuild.dir={}", build.display()))
            .current_dir(&sources)
            .stdin(Stdio::null())
            .output()
            .context("run mvn; `make test` installs it")?;
        ensure!(
            output.status.success(),
            "mvn: {}\n{}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        fs::write(done, print)?;
        Ok(compiled)
    }

    /// The libraries, separated by colons.
    fn class_path(&self) -> io::Result<String> {
        fs::read_to_string(self.build.join("classpath"))
    }

    /// Whether Maven's store still has them: it may have been emptied since.
    fn has_libraries(&self) -> bool {
        let libraries = self.class_path();
        libraries.is_ok_and(|text| text.trim().split(':').all(|file| Path::new(file).exists()))
    }

    pub(crate) fn command(&self, main: &str, home: &Path, properties: &[(&str, String)]) -> Result<Command> {
        let class_path = self.class_path().context("read the class path")?;
        let mut command = self.host.command(Path::new("java"));
        command.envs(self.environment.iter().cloned());
        // The clients write logs and the offsets of broadcasting consumers below the home directory.
        command
            .args(self.memory)
            .args((!self.optimizes).then_some(FIRST_COMPILER_ONLY))
            .arg(format!("-Duser.home={}", home.display()));
        for (name, value) in properties {
            command.arg(format!("-D{name}={value}"));
        }
        command.arg("-cp").arg(format!(
            "{}:{}",
            self.build.join("classes").display(),
            class_path.trim()
        ));
        command.arg(format!("{}.{main}", self.package));
        Ok(command)
    }

    /// Runs the whole matrix of cases; fails with the lines of the cases that failed.
    pub fn matrix(&self, encoding: Encoding, home: &Path, properties: &[(&str, String)]) -> Result<usize> {
        let mut all = vec![("rocketmq.serialize.type", encoding.name().to_owned())];
        all.extend(properties.iter().map(|(name, value)| (*name, value.clone())));
        let output = self
            .command("Matrix", home, &all)?
            .stdin(Stdio::null())
            .output()
            .context("run java")?;
        let text = String::from_utf8_lossy(&output.stdout);
        let missed_bounds = text.lines().filter(|line| line.starts_with("time bound missed"));
        missed_bounds.for_each(progress::line);
        let passed = text.lines().filter(|line| line.starts_with("PASS ")).count();
        let failed: Vec<&str> = text.lines().filter(|line| line.starts_with("FAIL ")).collect();
        if !output.status.success() || !failed.is_empty() || passed == 0 {
            bail!(
                "{passed} cases passed, {} failed, {}\n{}\n{}",
                failed.len(),
                output.status,
                failed.join("\n"),
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(passed)
    }

    /// Starts the load program, which writes `history`; returns once its clients run.
    pub fn load(&self, home: &Path, history: &Path, properties: &[(&str, String)]) -> Result<Load> {
        let mut all = vec![("history", history.display().to_string())];
        all.extend(properties.iter().map(|(name, value)| (*name, value.clone())));
        let mut command = self.command("Load", home, &all)?;
        let errors = history.with_extension("stderr");
        let record = |state: &mut LoadState, line: String| state.read(&line);
        let (mut process, state) = ClientProcess::spawn_recording(&mut command, &errors, record)?;
        process.await_start(|| state.lock().started)?;
        Ok(Load { process, state })
    }
}

/// The counters that a running load program has reported.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadState {
    /// Sends acknowledged.
    pub acked: u64,
    /// Sends of unknown outcome.
    pub unknown: u64,
    /// Sends rejected.
    pub failed: u64,
    /// Messages received.
    pub received: u64,
    started: bool,
    stopped: bool,
    done: bool,
}

impl LoadState {
    fn read(&mut self, line: &str) {
        match line {
            "stopped" => self.stopped = true,
            "done" => self.done = true,
            _ => {
                let words: Vec<&str> = line.split(' ').collect();
                if let [
                    "acked",
                    acked,
                    "unknown",
                    unknown,
                    "failed",
                    failed,
                    "received",
                    received,
                ] = words[..]
                {
                    let number = |text: &str| text.parse().unwrap_or_default();
                    self.acked = number(acked);
                    self.unknown = number(unknown);
                    self.failed = number(failed);
                    self.received = number(received);
                    self.started = true;
                }
            }
        }
    }
}

/// A running producer and consumer.
pub struct Load {
    process: ClientProcess,
    state: Arc<Mutex<LoadState>>,
}

impl Load {
    /// Returns the most recently reported counters.
    pub fn state(&self) -> LoadState {
        *self.state.lock()
    }

    /// Waits until `more` additional sends are acknowledged.
    pub fn await_more_acks(&self, more: u64, limit: Duration) -> Result<()> {
        let before = self.state().acked;
        wait::until(&format!("{more} more acks after {:?}", self.state()), limit, || {
            Ok((self.state().acked >= before + more).then_some(()))
        })
    }

    /// Stops the producers and waits for the outcome of their last sends.
    pub fn stop_sending(&mut self, limit: Duration) -> Result<()> {
        self.process.tell("stop")?;
        wait::until("the producers stop", limit, || Ok(self.state().stopped.then_some(())))
    }

    /// Stops the consumer and the process. The history is complete when this returns.
    pub fn exit(mut self, limit: Duration) -> Result<()> {
        self.process.tell("exit")?;
        let status = self.process.await_end(limit)?;
        ensure!(status.success(), "the load program ended with {status}");
        // Its last line may still be in the pipe.
        wait::until("the load program's last line", limit, || {
            Ok(self.state().done.then_some(()))
        })
    }
}

/// Returns the names and contents of all files in a directory.
fn hash_directory(directory: &Path, hasher: &mut DefaultHasher) -> io::Result<()> {
    let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        entry.file_name().hash(hasher);
        match entry.file_type()?.is_dir() {
            true => hash_directory(&entry.path(), hasher)?,
            false => fs::read(entry.path())?.hash(hasher),
        }
    }
    Ok(())
}
