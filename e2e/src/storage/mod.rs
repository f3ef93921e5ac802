//! Provides buckets for backups: a directory, an S3 server in this process that injects faults, and moto.
//!
//! Each yields the environment variables that make a process use it, for
//! [`Shape::start_with_environment`](crate::cluster::Shape::start_with_environment). The servers listen on loopback and
//! take static credentials.

mod moto;
pub mod restore;
mod server;
mod signature;
pub mod tiering;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
pub use moto::Moto;
pub use server::{BucketFault, S3Server};

use crate::http::Http;
use crate::wait;

/// Environment variables. Of two with the same name, the later one applies.
pub type Environment = Vec<(&'static str, String)>;

pub const BUCKET: &str = "backups";
/// The prefix of all object names in [`BUCKET`].
pub const PREFIX: &str = "mq";
pub const REGION: &str = "us-east-1";
pub const ACCESS_KEY: &str = "test-access-key";
/// No process may reveal it.
pub const SECRET_KEY: &str = "the-secret-key-of-the-test-bucket";

/// Returns the variables that enable backups to a directory.
pub fn directory_environment(directory: &Path) -> Environment {
    backup_to(format!("file://{}", directory.display()))
}

fn s3_environment(server: SocketAddr) -> Environment {
    let mut variables = backup_to(format!("s3://{BUCKET}/{PREFIX}"));
    variables.extend([
        ("FLOTILLA_STORAGE_ENDPOINT", format!("http://{server}")),
        ("FLOTILLA_STORAGE_REGION", REGION.to_owned()),
        ("FLOTILLA_STORAGE_CREDENTIALS", "static".to_owned()),
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_owned()),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY.to_owned()),
        // Override what the test inherited from its shell.
        ("AWS_SESSION_TOKEN", String::new()),
        ("NO_PROXY", "127.0.0.1".to_owned()),
    ]);
    variables
}

fn backup_to(url: String) -> Environment {
    vec![
        ("FLOTILLA_STORAGE_URL", url),
        ("FLOTILLA_BACKUP_ENABLED", "true".to_owned()),
        // Unoptimized processes on a busy machine rarely complete a barrier within the default.
        ("FLOTILLA_BACKUP_PAUSE_MAX", "1s".to_owned()),
    ]
}

/// Returns `variables` with these settings added or replaced.
pub fn with(mut variables: Environment, settings: &[(&'static str, &str)]) -> Environment {
    variables.extend(settings.iter().map(|(name, value)| (*name, (*value).to_owned())));
    variables
}

/// Waits until `GET /v1/storage` reports this state, and returns the cluster's id.
pub fn await_state(http: &Http, state: &str) -> Result<String> {
    wait::until(&format!("the storage is {state}"), Duration::from_secs(30), || {
        let storage = http.get_ok("/v1/storage")?;
        ensure!(storage["state"] == state, "{storage}");
        Ok(Some(storage["cluster_id"].as_str().context("cluster_id")?.to_owned()))
    })
}

/// Returns the sorted, relative paths of all files below a directory; none if it does not exist.
pub fn objects_in(directory: &Path) -> Vec<String> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir() {
            let below = objects_in(&entry.path());
            names.extend(below.iter().map(|rest| format!("{name}/{rest}")));
        } else {
            names.push(name);
        }
    }
    names.sort();
    names
}

/// Returns the bytes of objects with each zstd frame replaced by its content, so that a test can search them.
pub fn decompressed(mut stored: &[u8]) -> Vec<u8> {
    const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
    let mut plain = Vec::new();
    while let Some(start) = stored.windows(ZSTD_MAGIC.len()).position(|bytes| bytes == ZSTD_MAGIC) {
        let (before, rest) = stored.split_at(start);
        let frame = zstd::zstd_safe::find_frame_compressed_size(rest).ok();
        let frame = frame.and_then(|bytes| Some((bytes, zstd::decode_all(&rest[..bytes]).ok()?)));
        let (bytes, content) = frame.unwrap_or((ZSTD_MAGIC.len(), ZSTD_MAGIC.to_vec()));
        plain.extend_from_slice(before);
        plain.extend_from_slice(&content);
        stored = &rest[bytes..];
    }
    plain.extend_from_slice(stored);
    plain
}
