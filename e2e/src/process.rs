//! One process of a cluster, with the state that outlives it: configuration, address, ports, data and log.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use flotilla_bench::local::process::{OwnedChild, open_log};

use crate::fault;
use crate::host::Host;
use crate::http::Http;
use crate::memory_group::MemoryGroup;
use crate::ports::{AdminPort, ControllerPorts, Ports};
use crate::wait;

/// How long a process may take to become ready: a node to serve clients, a controller to join its Raft group.
pub const READY: Duration = Duration::from_secs(60);
/// How long a planned stop may take.
const STOP: Duration = Duration::from_secs(30);
/// The environment variable that names the fail-point directory.
const FAIL_POINTS: &str = "FLOTILLA_FAIL_POINTS";
/// Lines of a log shown when a test fails.
const LOG_TAIL_LINES: usize = 40;

/// A node.
pub type Node = Process<Ports>;
/// A controller.
pub type Controller = Process<ControllerPorts>;

/// A node or controller process. Its ports, `P`, stay the same across restarts.
pub struct Process<P> {
    /// The name of the node or the controller.
    pub name: String,
    /// Its host.
    pub host: Host,
    /// Its listening ports.
    pub ports: P,
    arguments: Vec<String>,
    data: PathBuf,
    log: PathBuf,
    program: Option<PathBuf>,
    environment: Vec<(&'static str, String)>,
    child: Option<OwnedChild>,
    // Behind the process, which has to be gone before.
    memory: Option<MemoryGroup>,
}

/// Returns the `flotilla` binary of this build, or the one that `FLOTILLA_BIN` names.
pub fn program() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("FLOTILLA_BIN") {
        return Ok(path.into());
    }
    let path = profile_directory()?.join("flotilla");
    ensure!(
        path.exists(),
        "{} is missing: run the tests with `make e2e`, which builds it",
        path.display()
    );
    Ok(path)
}

/// Cargo's target directory. Tests keep installed clients and unpacked releases there for later runs.
pub fn build_folder() -> Result<PathBuf> {
    let profile = profile_directory()?;
    Ok(profile.parent().context("find Cargo's target directory")?.to_owned())
}

/// `target/debug` or `target/release`. Cargo puts test binaries and examples at different depths below it.
fn profile_directory() -> Result<PathBuf> {
    let test = std::env::current_exe().context("find the path of this binary")?;
    let is_profile = |path: &&Path| path.ends_with("debug") || path.ends_with("release");
    let directory = test.ancestors().find(is_profile);
    Ok(directory.context("find the directory of this build")?.to_owned())
}

impl<P> Process<P> {
    /// Creates a process without starting it. Its log is written next to its data directory.
    pub fn new(name: &str, host: Host, ports: P, arguments: Vec<String>, data: PathBuf) -> Self {
        Self {
            name: name.to_owned(),
            host,
            ports,
            arguments,
            log: data.with_extension("log"),
            data,
            program: None,
            environment: Vec::new(),
            child: None,
            memory: None,
        }
    }

    /// Sets the binary to use from the next start on.
    pub fn set_program(&mut self, program: &Path) {
        self.program = Some(program.to_owned());
    }

    /// Sets environment variables for the next and later starts.
    pub fn set_environment(&mut self, variables: impl IntoIterator<Item = (&'static str, String)>) {
        self.environment = variables.into_iter().collect();
    }

    /// Adds or replaces environment variables for the next and later starts.
    pub fn add_environment(&mut self, variables: impl IntoIterator<Item = (&'static str, String)>) {
        self.environment.extend(variables);
    }

    /// Returns whether the process was started and has not been stopped by the test.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Returns its data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Returns the directory in which a test creates files to arm fail points.
    pub fn fail_points(&self) -> PathBuf {
        self.data.with_file_name("fail-points")
    }

    /// Limits its memory to `bytes` from the next start on. Supported only on the loopback host.
    pub fn limit_memory(&mut self, bytes: u64) -> Result<()> {
        self.memory = Some(MemoryGroup::new(&self.name, bytes)?);
        Ok(())
    }

    /// Returns the number of times it was OOM-killed.
    pub fn killed_for_memory(&self) -> Result<u64> {
        self.memory.as_ref().map_or(Ok(0), MemoryGroup::killed)
    }

    /// Starts the process with its data and ports.
    pub fn launch(&mut self) -> Result<()> {
        ensure!(self.child.is_none(), "{} runs", self.name);
        let program = match &self.program {
            Some(program) => program.clone(),
            None => program()?,
        };
        let mut command = match &self.memory {
            Some(memory) => memory.command(&program),
            None => self.host.command(&program),
        };
        command
            .args(&self.arguments)
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .env(FAIL_POINTS, self.fail_points());
        let child = OwnedChild::spawn(&mut command, open_log(&self.log)?);
        self.child = Some(child.with_context(|| format!("start {}", self.name))?);
        Ok(())
    }

    /// Returns the configuration that the binary prints.
    pub fn printed_config(&self) -> Result<String> {
        let printed = Command::new(program()?)
            .args(&self.arguments)
            .arg("--print-config")
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .output()?;
        ensure!(printed.status.success(), "--print-config: {printed:?}");
        Ok(String::from_utf8(printed.stdout)?)
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        fault::kill(&mut self.take()?.0)
    }

    /// Shuts the process down gracefully. Fails unless it exits successfully.
    pub fn terminate(&mut self) -> Result<()> {
        self.terminate_within(STOP)
    }

    /// Like [`Process::terminate`], with a custom timeout.
    pub fn terminate_within(&mut self, limit: Duration) -> Result<()> {
        // Dropping the child kills it, so it does not outlive the test after a timeout.
        let mut child = self.take()?;
        let stopped_well = fault::terminate(&mut child.0, limit)?;
        ensure!(stopped_well, "{} ended with an error", self.name);
        Ok(())
    }

    /// Requests a shutdown without waiting. The process exits once the cluster can spare it.
    pub fn tell_to_stop(&self) -> Result<()> {
        fault::tell_to_stop(self.child()?)
    }

    /// Pauses the process until [`Process::resume`].
    pub fn pause(&self) -> Result<()> {
        fault::pause(self.child()?)
    }

    /// Resumes a paused process.
    pub fn resume(&self) -> Result<()> {
        fault::resume(self.child()?)
    }

    /// Deletes all its data, like a disk replacement. The process must be stopped.
    pub fn wipe(&self) -> Result<()> {
        ensure!(self.child.is_none(), "{} runs", self.name);
        fs::remove_dir_all(&self.data).with_context(|| format!("wipe {}", self.data.display()))
    }

    /// Returns its exit status, if it exited on its own.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        match &mut self.child {
            Some(child) => Ok(child.try_wait()?),
            None => Ok(None),
        }
    }

    /// Returns its exit status and the end of its log, if it exited on its own with an error.
    pub(crate) fn failure(&mut self) -> Option<String> {
        let status = self.ended().ok()?.filter(|status| !status.success())?;
        Some(format!(
            "{} ended by itself with {status}; {}",
            self.name,
            self.log_tail()
        ))
    }

    /// Reaps the process if it exited on its own, so that it can be launched again. Returns its name in that case.
    pub fn bury(&mut self) -> Result<Option<String>> {
        let ended = self.ended()?.is_some();
        Ok(ended.then(|| {
            self.child = None;
            self.name.clone()
        }))
    }

    /// Gives up the running process, so that it can be ended together with others.
    pub(crate) fn give_up(&mut self) -> Option<OwnedChild> {
        self.child.take()
    }

    /// The first line of its log about a state that contradicts itself. The replica recovers, so clients may notice nothing.
    pub(crate) fn violation(&self) -> Option<String> {
        let text = fs::read_to_string(&self.log).ok()?;
        // The second text is that of release 0.2.0, which the upgrade tests run.
        let messages = ["state invariant violated", "the state contradicts itself"];
        let is_violation = |line: &&str| messages.iter().any(|message| line.contains(message));
        let line = text.lines().find(is_violation)?;
        Some(format!("{}: {line}", self.name))
    }

    /// Returns everything that it has logged.
    pub fn logged(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&std::fs::read(&self.log)?).into_owned())
    }

    /// Its log, and the end of it.
    pub(crate) fn log_tail(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_else(|error| error.to_string());
        let lines: Vec<&str> = text.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        format!("end of {}:\n{tail}", self.log.display())
    }

    fn child(&self) -> Result<&Child> {
        self.child.as_deref().with_context(|| format!("{} is down", self.name))
    }

    fn take(&mut self) -> Result<OwnedChild> {
        let mut child = self.child.take().with_context(|| format!("{} is down", self.name))?;
        if let Some(status) = child.try_wait()? {
            bail!("{} had ended by itself: {status}", self.name);
        }
        Ok(child)
    }

    /// Returns the name and password of the cluster's initial user, if configured.
    pub fn first_user(&self) -> Option<(&str, &str)> {
        let given = |wanted: &str| {
            let mut variables = self.environment.iter();
            variables
                .find(|(name, _)| *name == wanted)
                .map(|(_, value)| value.as_str())
        };
        given("FLOTILLA_USER").zip(given("FLOTILLA_PASSWORD"))
    }
}

impl<P: AdminPort> Process<P> {
    /// Returns a client for its admin API.
    pub fn http(&self) -> Http {
        let http = Http::new(SocketAddr::from((self.host.address, self.ports.http())));
        match self.first_user() {
            Some((user, password)) => http.signed_in(user, password),
            None => http,
        }
    }

    /// Waits until it is ready, if it was started.
    pub fn await_ready(&mut self) -> Result<()> {
        let http = self.http();
        let name = self.name.clone();
        if !self.is_running() {
            return Ok(());
        }
        let mut ended = None;
        wait::until(&format!("{name} is ready"), READY, || {
            ended = self.ended()?;
            Ok((ended.is_some() || http.is_ready()?).then_some(()))
        })?;
        ensure!(ended.is_none(), "{name} ended by itself: {ended:?}");
        Ok(())
    }
}
