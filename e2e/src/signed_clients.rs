//! Runs official clients with various credentials, using the `SignedClients` program of `e2e/clients/java` and the program in
//! `e2e/clients/go`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use parking_lot::Mutex;

use crate::client_process::ClientProcess;
use crate::java::Java;
use crate::process::build_folder;
use crate::{packages, skip, wait};

/// How long a client may take to carry out a command.
const DONE_WITHIN: Duration = Duration::from_secs(60);

/// Clients in one process. Dropping it kills the process.
pub struct SignedClients {
    /// The name of the client.
    pub name: String,
    process: ClientProcess,
    told: Arc<Mutex<Vec<String>>>,
}

impl SignedClients {
    /// Starts Java clients of one version.
    pub fn java(java: &Java, home: &Path, [name_server, topic, group]: [&str; 3]) -> Result<Self> {
        let properties = [("namesrv", name_server), ("topic", topic), ("group", group)];
        let properties = properties.map(|(name, value)| (name, value.to_owned()));
        let command = java.command("SignedClients", home, &properties)?;
        Self::start(&format!("Java {}", java.version), home, command)
    }

    /// Compiles the Go program. Reports a skip and returns `None` if Go or its modules are not available.
    pub fn build_go() -> Result<Option<PathBuf>> {
        if Command::new("go").arg("version").output().is_err() {
            skip::unexpected("the remoting client for Go needs go");
            return Ok(None);
        }
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/go");
        if !packages::has_go_modules(&source)? {
            return Ok(None);
        }
        let program = build_folder()?.join("e2e-go");
        packages::run(
            Command::new("go")
                .args(["build", "-o"])
                .arg(&program)
                .current_dir(source),
        )?;
        Ok(Some(program))
    }

    /// Starts Go clients, which do not support TLS. Returns `None` if [`SignedClients::build_go`] skips them.
    pub fn go(home: &Path, arguments: [&str; 3]) -> Result<Option<Self>> {
        let Some(program) = Self::build_go()? else {
            return Ok(None);
        };
        let mut command = Command::new(program);
        command.args(arguments).env("HOME", home);
        Self::start("Go", home, command).map(Some)
    }

    fn start(name: &str, home: &Path, mut command: Command) -> Result<Self> {
        let errors = home.join("signed-clients.stderr");
        let (process, told) = ClientProcess::spawn_recording(&mut command, &errors, Vec::push)?;
        Ok(Self {
            name: name.to_owned(),
            process,
            told,
        })
    }

    /// Sends a message as `NAME:PASSWORD` and returns the outcome. `-` sends unsigned; the suffix `@tls` enables TLS.
    pub fn send(&mut self, credentials: &str) -> Result<String> {
        self.outcome(credentials, &format!("send {credentials}"))
    }

    /// Runs a `send` or `return` command of the Java program with further arguments, and fails unless it succeeds.
    pub fn execute(&mut self, verb: &str, credentials: &str, arguments: &str) -> Result<()> {
        let outcome = self.outcome(credentials, &format!("{verb} {credentials} {arguments}"))?;
        ensure!(outcome == "SEND_OK", "{verb} {arguments}: {outcome}");
        Ok(())
    }

    fn outcome(&mut self, credentials: &str, command: &str) -> Result<String> {
        let outcomes = |told: &[String]| -> Vec<String> {
            let prefix = format!("sent {credentials} ");
            told.iter()
                .filter_map(|line| line.strip_prefix(&prefix))
                .map(str::to_owned)
                .collect()
        };
        let before = outcomes(&self.told.lock()).len();
        self.process.tell(command)?;
        wait::until("a client sends", DONE_WITHIN, || {
            Ok(outcomes(&self.told.lock()).into_iter().nth(before))
        })
    }

    /// Starts a consumer as a user.
    pub fn consume(&mut self, credentials: &str) -> Result<()> {
        self.start_consumer("consume", credentials)
    }

    /// Starts an orderly consumer, which retries a message with the body `poison` for ever.
    pub fn consume_in_order(&mut self, credentials: &str) -> Result<()> {
        self.start_consumer("order", credentials)
    }

    fn start_consumer(&mut self, verb: &str, credentials: &str) -> Result<()> {
        self.process.tell(&format!("{verb} {credentials}"))?;
        let started = format!("consuming {credentials}");
        wait::until("a consumer starts", DONE_WITHIN, || {
            Ok(self.told.lock().contains(&started).then_some(()))
        })
    }

    /// Returns whether any consumer received a message with this body.
    pub fn has_got(&self, body: &str) -> bool {
        let end = format!(" {body}");
        let told = self.told.lock();
        told.iter().any(|line| line.starts_with("got ") && line.ends_with(&end))
    }

    /// Returns the number of messages that a user's consumer received. Some may be redelivered while other consumers
    /// join.
    pub fn got(&self, credentials: &str) -> usize {
        let prefix = format!("got {credentials} ");
        self.told.lock().iter().filter(|line| line.starts_with(&prefix)).count()
    }
}
