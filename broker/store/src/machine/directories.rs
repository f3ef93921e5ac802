//! Manages the directories of a state on disk: opens the state, replaces it, and restores it from a checkpoint.
//!
//! ```text
//! live             the state in use
//! checkpoint-<n>   fallback copies, n = log index; the last two are kept
//! live.new         a staged replacement; discarded after a crash
//! live.old         the state before a restore; reinstated if a crash occurred before the new one was in place
//! repaired.tmp     a repaired copy of the live state, until it is installed; discarded after a crash
//! set-aside-<k>    a state that failed to open, kept for diagnosis
//! ```
//!
//! A state that fails to open is renamed, never deleted, and the newest intact checkpoint replaces it. Without a
//! checkpoint, the state starts empty and is rebuilt from the log or from another replica's snapshot.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tracing::{error, info, warn};

use crate::kv::{Kv, KvSettings, OpenError};

const LIVE: &str = "live";
const LIVE_NEW: &str = "live.new";
const LIVE_OLD: &str = "live.old";
const CHECKPOINT: &str = "checkpoint-";
/// A checkpoint is written here first. Removed after a crash.
const UNFINISHED: &str = "checkpoint.tmp";
const REPAIRED: &str = "repaired.tmp";
const SET_ASIDE: &str = "set-aside-";
/// Number of fallback checkpoints to keep.
pub const CHECKPOINTS_MAX: usize = 2;

/// The directories of one state.
#[derive(Clone, Debug)]
pub struct StateDirectories {
    root: PathBuf,
}

impl StateDirectories {
    /// Creates the root directory if needed, and completes or rolls back any operation that a crash interrupted.
    pub fn open(root: &Path) -> io::Result<Self> {
        fs::create_dir_all(root)?;
        let directories = Self { root: root.to_owned() };
        remove_directory(&directories.path(LIVE_NEW))?;
        let (live, old) = (directories.path(LIVE), directories.path(LIVE_OLD));
        if old.exists() {
            if live.exists() {
                remove_directory(&old)?;
            } else {
                fs::rename(&old, &live)?;
            }
        }
        for entry in fs::read_dir(root)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "tmp") {
                remove_directory(&path)?;
            }
        }
        directories.sync()?;
        Ok(directories)
    }

    /// Returns the directories of the state whose live store is `live`.
    pub fn of_store(live: &Kv) -> Self {
        let mut root = live.directory().to_owned();
        root.pop();
        Self { root }
    }

    /// Opens the live state, falling back to the newest checkpoint that `load` accepts, and then to an empty state.
    pub fn open_state<T>(
        &self,
        settings: &KvSettings,
        load: impl Fn(&Kv) -> Result<T, OpenError>,
    ) -> io::Result<(Kv, T)> {
        // Checkpoints share tables with the live state, so both may have the same corruption.
        let open = |is_copy: bool| {
            let kv = Kv::open(&self.path(LIVE), settings)?;
            if is_copy {
                verify_store(&kv)?;
            }
            let loaded = load(&kv)?;
            Ok::<_, OpenError>((kv, loaded))
        };
        let mut is_copy = false;
        let mut fallbacks = self.checkpoints()?;
        if !self.path(LIVE).exists()
            && let Some((log_index, newest)) = fallbacks.pop()
        {
            warn!(log_index, "live state is missing; restoring from checkpoint");
            self.restore_from(&newest)?;
            is_copy = true;
        }
        loop {
            match open(is_copy) {
                Ok(opened) => return Ok(opened),
                Err(OpenError::Io(error)) => return Err(error),
                Err(OpenError::Damaged(reason)) => {
                    let aside = self.set_live_aside()?;
                    error!(%reason, aside = %aside.display(), "failed to open corrupt state; moved it aside");
                    match fallbacks.pop() {
                        Some((log_index, checkpoint)) => {
                            info!(log_index, "restoring state from checkpoint");
                            self.restore_from(&checkpoint)?;
                            is_copy = true;
                        }
                        None => warn!("no usable checkpoint; starting with an empty state"),
                    }
                }
            }
        }
    }

    /// Copies `source` to where [`StateDirectories::swap_in_staged`] expects it, and checks that `load` accepts it.
    pub fn stage(
        &self,
        source: &Path,
        settings: &KvSettings,
        load: impl Fn(&Kv) -> Result<(), OpenError>,
    ) -> io::Result<()> {
        let staged = self.path(LIVE_NEW);
        remove_directory(&staged)?;
        copy_store(source, &staged)?;
        let checked = Kv::open(&staged, settings).and_then(|kv| load(&kv));
        Ok(checked?)
    }

    /// Removes any repaired copy, and returns the path for the next one.
    pub fn clear_repaired(&self) -> io::Result<PathBuf> {
        let repaired = self.path(REPAIRED);
        remove_directory(&repaired)?;
        Ok(repaired)
    }

    /// Replaces the live state, which must be closed, with the repaired copy.
    pub fn swap_in_repaired(&self) -> io::Result<()> {
        remove_directory(&self.path(LIVE_NEW))?;
        fs::rename(self.path(REPAIRED), self.path(LIVE_NEW))?;
        self.swap_in_staged()
    }

    /// Returns the stores that the last failed open may have set aside: the live one and its checkpoints.
    pub fn last_set_aside(&self) -> Vec<PathBuf> {
        let paths = (0..u32::MAX).map(|k| self.path(&format!("{SET_ASIDE}{k}")));
        let mut all: Vec<PathBuf> = paths.take_while(|path| path.exists()).collect();
        all.split_off(all.len().saturating_sub(1 + CHECKPOINTS_MAX))
    }

    /// Replaces the live state, which must be closed, with the staged copy. Removes older checkpoints and any repaired
    /// copy, because the log that follows them is gone.
    pub fn swap_in_staged(&self) -> io::Result<()> {
        self.clear_repaired()?;
        let (live, old) = (self.path(LIVE), self.path(LIVE_OLD));
        fs::rename(&live, &old)?;
        fs::rename(self.path(LIVE_NEW), &live)?;
        self.sync()?;
        remove_directory(&old)?;
        for (_, checkpoint) in self.checkpoints()? {
            remove_directory(&checkpoint)?;
        }
        self.sync()
    }

    /// Clears and returns the path at which a new checkpoint is written.
    pub fn new_checkpoint(&self) -> io::Result<PathBuf> {
        let new = self.path(UNFINISHED);
        remove_directory(&new)?;
        Ok(new)
    }

    /// Finalizes the new checkpoint, of the state at `log_index`, and keeps only the newest `max`.
    pub fn keep_checkpoint(&self, log_index: u64, max: usize) -> io::Result<()> {
        let path = self.path(&format!("{CHECKPOINT}{log_index}"));
        remove_directory(&path)?;
        fs::rename(self.path(UNFINISHED), &path)?;
        self.sync()?;
        let checkpoints = self.checkpoints()?;
        let surplus = checkpoints.len().saturating_sub(max);
        for (_, path) in checkpoints.into_iter().take(surplus) {
            remove_directory(&path)?;
        }
        Ok(())
    }

    /// Returns the log index of the newest checkpoint.
    pub fn newest_checkpoint(&self) -> io::Result<Option<u64>> {
        Ok(self.checkpoints()?.last().map(|(log_index, _)| *log_index))
    }

    /// Returns the checkpoints that can replace a state that is ahead of its log: those with a log index in
    /// `purged..end`, newest first. If the log is complete, the last source is an empty directory, which restores an
    /// empty state.
    pub fn rollback_sources(&self, purged: Option<u64>, end: u64) -> io::Result<Vec<PathBuf>> {
        let mut checkpoints = self.checkpoints()?;
        checkpoints.retain(|(index, _)| (purged.unwrap_or(0)..end).contains(index));
        let mut sources: Vec<PathBuf> = checkpoints.into_iter().rev().map(|(_, path)| path).collect();
        if purged.is_none() {
            let empty = self.new_checkpoint()?;
            fs::create_dir(&empty)?;
            sources.push(empty);
        }
        Ok(sources)
    }

    /// Returns the size of the tables that a checkpoint has and the live state does not.
    pub fn pinned_bytes(&self) -> io::Result<u64> {
        let mut tables = BTreeMap::new();
        for (_, checkpoint) in self.checkpoints()? {
            // A checkpoint may be removed meanwhile.
            for file in fs::read_dir(checkpoint).into_iter().flatten().flatten() {
                let is_table = file.path().extension().is_some_and(|extension| extension == "sst");
                if is_table && !self.path(LIVE).join(file.file_name()).exists() {
                    tables.insert(file.file_name(), file.metadata().map_or(0, |file| file.len()));
                }
            }
        }
        Ok(tables.values().sum())
    }

    fn checkpoints(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.root)? {
            let entry = entry?;
            let number = entry
                .file_name()
                .to_str()
                .and_then(|name| name.strip_prefix(CHECKPOINT)?.parse().ok());
            found.extend(number.map(|number: u64| (number, entry.path())));
        }
        found.sort();
        Ok(found)
    }

    fn restore_from(&self, source: &Path) -> io::Result<()> {
        let staged = self.path(LIVE_NEW);
        remove_directory(&staged)?;
        copy_store(source, &staged)?;
        fs::rename(staged, self.path(LIVE))?;
        self.sync()
    }

    fn set_live_aside(&self) -> io::Result<PathBuf> {
        let aside = (0_u32..)
            .map(|k| self.path(&format!("{SET_ASIDE}{k}")))
            .find(|path| !path.exists());
        let aside = aside.expect("fewer than 2^32 states are set aside");
        fs::rename(self.path(LIVE), &aside)?;
        self.sync()?;
        Ok(aside)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    fn sync(&self) -> io::Result<()> {
        sync_directory(&self.root)
    }
}

/// Reads the whole store to detect corruption.
fn verify_store(kv: &Kv) -> Result<(), OpenError> {
    kv.read_all(|| false).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => OpenError::Damaged(error.to_string()),
        _ => OpenError::Io(error),
    })
}

/// Copies a closed store. Tables are immutable, so they are hard-linked. The few other files may still grow, so they
/// are copied.
fn copy_store(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let source = entry?.path();
        let Some(name) = source.file_name() else { continue };
        let target = to.join(name);
        let is_table = source.extension().is_some_and(|extension| extension == "sst");
        if !(is_table && fs::hard_link(&source, &target).is_ok()) {
            fs::copy(&source, &target)?;
            fs::File::open(&target)?.sync_all()?;
        }
    }
    sync_directory(to)
}

fn remove_directory(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}
