//! Reads the wall clock, and shifts that of a process with Debian's `faketime`. Shifted time advances at the normal rate, and
//! monotonic clocks are unaffected.

use std::fs;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};

/// Returns the environment variables that set the wall clock of a process started now to `time`.
pub fn at(time: SystemTime) -> Result<[(&'static str, String); 3]> {
    let offset = match time.duration_since(SystemTime::now()) {
        Ok(ahead) => format!("+{}", ahead.as_secs()),
        Err(behind) => format!("-{}", behind.duration().as_secs()),
    };
    Ok([
        ("LD_PRELOAD", library()?.display().to_string()),
        ("FAKETIME", offset),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ])
}

/// Debian keeps libraries in one directory per architecture.
fn library() -> Result<PathBuf> {
    let directories = fs::read_dir("/usr/lib")?.filter_map(Result::ok);
    let mut files = directories.map(|directory| directory.path().join("faketime/libfaketime.so.1"));
    files
        .find(|file| file.exists())
        .context("no libfaketime; `make test` installs it")
}

/// Returns the milliseconds since the Unix epoch.
pub fn now_ms() -> i64 {
    let since = UNIX_EPOCH.elapsed().expect("a clock after 1970");
    i64::try_from(since.as_millis()).expect("a time of this age")
}
