//! Runs a program that uses official clients as a child process, with line-based input and output.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use flotilla_bench::local::process::OwnedChild;
use parking_lot::Mutex;

use crate::wait;

/// How long a program's clients may take to start.
pub const STARTED_WITHIN: Duration = Duration::from_secs(60);
/// How long a started program may take to answer a line. It answers from memory, so only a hang takes this long.
pub const ANSWERED_WITHIN: Duration = Duration::from_secs(60);
/// Lines of a stack trace in an error: the first ones name the cause.
const TRACE_LINES_MAX: usize = 12;

/// A running program. Dropping it kills the process.
pub struct ClientProcess {
    process: OwnedChild,
    input: Mutex<Option<ChildStdin>>,
    errors: PathBuf,
    is_java: bool,
}

impl ClientProcess {
    /// Starts the program. A thread calls `hear` with each line of its output; its standard error goes to the file `errors`.
    pub fn spawn(command: &mut Command, errors: &Path, hear: impl FnMut(String) + Send + 'static) -> Result<Self> {
        fs::create_dir_all(errors.parent().context("the error log has no parent directory")?)?;
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(errors)?)
            .spawn()
            .map(OwnedChild)
            .with_context(|| format!("run {}", command.get_program().display()))?;
        let output = process.stdout.take().context("its output")?;
        std::thread::spawn(move || BufReader::new(output).lines().map_while(Result::ok).for_each(hear));
        Ok(Self {
            input: Mutex::new(process.stdin.take()),
            process,
            errors: errors.to_owned(),
            is_java: command.get_program() == "java",
        })
    }

    /// Like [`Self::spawn`]. `record` adds each line of output to a state, which is returned too.
    pub(crate) fn spawn_recording<S: Default + Send + 'static>(
        command: &mut Command,
        errors: &Path,
        record: fn(&mut S, String),
    ) -> Result<(Self, Arc<Mutex<S>>)> {
        let state = Arc::new(Mutex::new(S::default()));
        let shared = Arc::clone(&state);
        let process = Self::spawn(command, errors, move |line| record(&mut shared.lock(), line))?;
        Ok((process, state))
    }

    pub fn tell(&self, line: &str) -> Result<()> {
        let mut input = self.input.lock();
        let input = input.as_mut().context("its input is closed")?;
        writeln!(input, "{line}").with_context(|| format!("tell {line:?}: {}", self.errors()))
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    pub fn close_input(&self) {
        drop(self.input.lock().take());
    }

    /// Waits until the program reports that its clients have started.
    pub fn await_start(&mut self, has_started: impl Fn() -> bool) -> Result<()> {
        let ended = wait::until("the clients start", STARTED_WITHIN, || match has_started() {
            true => Ok(Some(None)),
            false => Ok(self.process.try_wait()?.map(Some)),
        });
        match ended.map_err(|error| self.silent(error))? {
            Some(status) => bail!("the program ended with {status}: {}", self.errors()),
            None => Ok(()),
        }
    }

    pub fn await_end(&mut self, limit: Duration) -> Result<ExitStatus> {
        let status = wait::until("the program ends", limit, || Ok(self.process.try_wait()?));
        status.map_err(|error| self.silent(error))
    }

    /// The beginning of what the program wrote to its standard error.
    pub(crate) fn errors(&self) -> String {
        let errors = fs::read_to_string(&self.errors).unwrap_or_default();
        errors.lines().take(TRACE_LINES_MAX).collect::<Vec<_>>().join("\n")
    }

    /// Adds to the error of a wait where the program hangs, as far as that can be seen.
    fn silent(&self, error: anyhow::Error) -> anyhow::Error {
        let main = self.is_java.then(|| main_thread(self.process.id())).flatten();
        anyhow!("{error:#}\n{}\n{}", main.unwrap_or_default(), self.errors())
    }
}

/// The stacks of a JVM's threads, unless it does not respond.
pub fn thread_dump(process: u32) -> Option<String> {
    let dump = Command::new("timeout")
        .args(["20", "jstack", &process.to_string()])
        .output();
    String::from_utf8(dump.ok()?.stdout).ok()
}

/// The top of the stack of a JVM's main thread.
fn main_thread(process: u32) -> Option<String> {
    let dump = thread_dump(process)?;
    let main = dump.split("\n\n").find(|thread| thread.starts_with("\"main\""))?;
    Some(main.lines().take(TRACE_LINES_MAX).collect::<Vec<_>>().join("\n"))
}

/// A running program whose output is read line by line.
pub struct Dialogue {
    process: ClientProcess,
    lines: Receiver<String>,
}

impl Dialogue {
    /// See [`ClientProcess::spawn`].
    pub fn spawn(command: &mut Command, errors: &Path) -> Result<Self> {
        let (told, lines) = channel();
        // A send fails only after the dialogue was dropped.
        let process = ClientProcess::spawn(command, errors, move |line| drop(told.send(line)))?;
        Ok(Self { process, lines })
    }

    pub fn id(&self) -> u32 {
        self.process.id()
    }

    pub fn tell(&self, line: &str) -> Result<()> {
        self.process.tell(line)
    }

    /// Returns the program's next output line.
    pub fn line(&self, limit: Duration) -> Result<String> {
        self.lines.recv_timeout(limit).map_err(|error| match error {
            RecvTimeoutError::Disconnected => anyhow!("the program ended: {}", self.process.errors()),
            RecvTimeoutError::Timeout => self.process.silent(anyhow!("no line of the program within {limit:?}")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_exit_or_timeout_returns_an_error_with_its_stderr() {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "echo trouble >&2; echo ready; read word; echo got $word"]);
        let dialogue = Dialogue::spawn(&mut command, &directory.path().join("errors")).unwrap();
        let failure = |limit| dialogue.line(limit).unwrap_err().to_string();
        assert_eq!(dialogue.line(STARTED_WITHIN).unwrap(), "ready");
        assert_eq!(
            failure(Duration::from_millis(1)),
            "no line of the program within 1ms\n\ntrouble"
        );
        dialogue.tell("it").unwrap();
        assert_eq!(dialogue.line(STARTED_WITHIN).unwrap(), "got it");
        assert_eq!(failure(STARTED_WITHIN), "the program ended: trouble");
    }
}
