//! Makes the durable writes of processes last a set time, and counts them, with the library in `e2e/clients/volume`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tempfile::NamedTempFile;

use crate::packages;
use crate::process::build_folder;
use crate::storage::Environment;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/volume/volume.c");

pub(super) struct Volume {
    library: PathBuf,
    write: Duration,
    counter: NamedTempFile,
}

impl Volume {
    pub(super) fn new(write: Duration) -> Result<Self> {
        // Renamed into place, because running processes may have mapped the previous build.
        let directory = build_folder()?;
        let (built, library) = (NamedTempFile::new_in(&directory)?, directory.join("e2e-volume.so"));
        let flags = [
            "-std=c23", "-O2", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", SOURCE, "-ldl", "-o",
        ];
        packages::run(Command::new("cc").args(flags).arg(built.path()))?;
        built.persist(&library)?;
        let counter = NamedTempFile::new()?;
        fs::write(counter.path(), 0_u64.to_ne_bytes())?;
        Ok(Self {
            library,
            write,
            counter,
        })
    }

    /// Returns the variables that put a process on this volume.
    pub(super) fn environment(&self) -> Environment {
        vec![
            ("LD_PRELOAD", self.library.display().to_string()),
            ("VOLUME_US", self.write.as_micros().to_string()),
            ("VOLUME_COUNT", self.counter.path().display().to_string()),
        ]
    }

    /// Returns the number of durable writes of all processes so far.
    pub(super) fn writes(&self) -> Result<u64> {
        let bytes = fs::read(self.counter.path())?.try_into().ok();
        bytes
            .map(u64::from_ne_bytes)
            .context("the write counter has not 8 bytes")
    }
}
