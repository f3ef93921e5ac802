//! Starts and signals processes. Only child processes of this process are signalled, by their id.

use std::fs::File;
use std::io;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

/// A child process that is killed when it is dropped, even if it is paused.
pub struct OwnedChild(pub Child);

impl OwnedChild {
    /// Starts `command` without input. Both of its outputs go to `log`.
    pub fn spawn(command: &mut Command, log: File) -> io::Result<Self> {
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.spawn().map(Self)
    }
}

impl Deref for OwnedChild {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for OwnedChild {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for OwnedChild {
    fn drop(&mut self) {
        // Nothing can be done about an error here.
        let _ = kill(&mut self.0);
    }
}

/// Opens a log that keeps the output of earlier starts.
pub fn open_log(path: &Path) -> Result<File> {
    let log = File::options().create(true).append(true).open(path);
    log.with_context(|| format!("failed to open {}", path.display()))
}

/// Kills the process with SIGKILL and waits until it has exited.
pub fn kill(child: &mut Child) -> Result<()> {
    child.kill().context("failed to kill process")?;
    child.wait().context("failed to wait for killed process")?;
    Ok(())
}

/// Pauses the process. Its sockets stay open, and the kernel keeps accepting connections for it.
pub fn pause(child: &Child) -> Result<()> {
    signal(child, Signal::STOP)
}

/// Resumes a paused process.
pub fn resume(child: &Child) -> Result<()> {
    signal(child, Signal::CONT)
}

/// Requests a graceful shutdown.
pub fn tell_to_stop(child: &Child) -> Result<()> {
    signal(child, Signal::TERM)
}

fn signal(child: &Child, signal: Signal) -> Result<()> {
    kill_process(Pid::from_child(child), signal)
        .with_context(|| format!("failed to send {signal:?} to process {}", child.id()))
}
