//! Detects that files in use were deleted or replaced. Writes and fsyncs to them still succeed, but a restart loses them.
//!
//! Only a missing path or another inode is proof. Any other error may be transient, and is ignored.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use flotilla_raft_store::group::GroupConfig;

/// A file that this process holds open, or a directory with such a file. Its inode number is therefore not reused.
#[derive(Clone, Debug)]
pub(super) struct WatchedPath {
    path: PathBuf,
    /// The device and inode, if they could be read.
    inode: Option<(u64, u64)>,
}

impl WatchedPath {
    pub(super) fn new(path: PathBuf) -> Self {
        let inode = fs::metadata(&path).ok().map(|found| (found.dev(), found.ino()));
        Self { path, inode }
    }

    pub(super) fn is_gone(&self) -> bool {
        is_gone(&self.path, self.inode)
    }
}

fn is_gone(path: &Path, inode: Option<(u64, u64)>) -> bool {
    match fs::metadata(path) {
        Ok(found) => inode.is_some_and(|inode| inode != (found.dev(), found.ino())),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

/// Watches the log of an open replica.
#[derive(Clone, Debug)]
pub struct ReplicaWatch {
    pub(super) directory: PathBuf,
    pub(super) log: WatchedPath,
}

impl ReplicaWatch {
    /// Starts to watch the replica that has just been opened in `directory`.
    pub fn new(directory: PathBuf) -> Self {
        let log = WatchedPath::new(directory.join(GroupConfig::LOG_DIRECTORY));
        Self { directory, log }
    }

    /// Returns why the replica must close, if its log's directory or the file that `active_file` returns is gone.
    pub fn loss(&self, active_file: impl Fn() -> Option<PathBuf>) -> Option<String> {
        let path = match self.log.is_gone() {
            true => self.log.path.clone(),
            // The log itself may have removed the file between the two calls.
            false => active_file().filter(|file| is_gone(file, None) && active_file().as_ref() == Some(file))?,
        };
        Some(format!(
            "{} was deleted or replaced while in use; keep cleanup jobs out of the data directory",
            path.display()
        ))
    }
}
