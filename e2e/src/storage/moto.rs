//! Installs and runs moto, an independent implementation of S3.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use flotilla_bench::local::process::OwnedChild;
use tempfile::TempDir;

use super::{BUCKET, Environment, s3_environment};
use crate::http::Http;
use crate::packages::{once, pip};
use crate::ports::Reserved;
use crate::process::{READY, build_folder};
use crate::wait;

/// A running moto server with an empty bucket in its memory. It is killed when it is dropped.
pub struct Moto {
    _child: OwnedChild,
    address: SocketAddr,
    directory: TempDir,
    _ports: Reserved,
}

impl Moto {
    /// Returns the path of the server. Installs it if it is missing.
    pub fn install() -> Result<PathBuf> {
        let directory = build_folder()?.join("e2e-python/moto");
        let wanted = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/moto/requirements.txt");
        once(&directory, &wanted, || {
            pip(&directory, &["--no-compile", "-r", &wanted.to_string_lossy()])
        })?;
        Ok(directory.join("bin/moto_server"))
    }

    pub fn start() -> Result<Self> {
        let program = Self::install()?;
        let mut ports = Reserved::default();
        let address = SocketAddr::from(([127, 0, 0, 1], ports.controller()?.http));
        let directory = tempfile::Builder::new().prefix("flotilla-moto-").tempdir()?;
        let log = File::create(directory.path().join("moto.log"))?;
        let mut command = Command::new(program);
        command.args(["-H", "127.0.0.1", "-p", &address.port().to_string()]);
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        let moto = Self {
            _child: OwnedChild::spawn(&mut command, log).context("start moto")?,
            address,
            directory,
            _ports: ports,
        };
        let http = Http::new(address);
        let created = wait::until("moto creates the bucket", READY, || {
            let answer = http.request("PUT", &format!("/{BUCKET}"), Some(""))?;
            ensure!(answer.status == 200, "{} {}", answer.status, answer.text);
            Ok(Some(()))
        });
        created.with_context(|| fs::read_to_string(moto.directory.path().join("moto.log")).unwrap_or_default())?;
        Ok(moto)
    }

    /// Returns the variables that enable backups to this server.
    pub fn environment(&self) -> Environment {
        s3_environment(self.address)
    }
}
