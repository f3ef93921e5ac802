//! Manages a process's data directory: its lock, its owner and its replica directories.
//!
//! `lock` is held exclusively while the process runs; a process that waits for it creates an empty `lock.wanted`.
//! `version` holds the layout number (module `layout`). `volume.json` names the owning node or controller and holds a
//! random id generated on first use. Once known, it also records the cluster, the replica id under which each Raft
//! group was opened, and a controller's bootstrap configuration. It names the newest release that wrote to the
//! directory, so that an older binary can explain why it cannot read the data.
//!
//! Invariants: a wiped disk gets a new volume id, so its process is never mistaken for the one that voted or
//! acknowledged under the old id. A replica whose directory is missing does not start empty under its old id. A
//! directory of another cluster is rejected. A crash leaves either the old or the new `volume.json`, never a partial
//! one.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use flotilla_controller::protocol::BootstrapRecord;
use flotilla_raft_store::blocking;
use flotilla_raft_store::format::{Format, NewerFormat};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::timeouts::ShortTimeout;

mod downgrade_guard;
mod layout;
mod watch;

pub use downgrade_guard::block_first_release;
pub use layout::LAYOUT;
pub use watch::ReplicaWatch;
use watch::WatchedPath;

/// The format of `volume.json`.
pub const LABEL: Format = Format::new("volume.json", 1);
/// The directory with one subdirectory per Raft group.
pub const GROUPS: &str = "groups";
/// The version of this binary.
const BINARY_VERSION: &str = env!("CARGO_PKG_VERSION");
/// How long to wait for another process to release the directory.
const LOCK_TIMEOUT: ShortTimeout = ShortTimeout(Duration::from_secs(5));
const LOCK_POLL: Duration = Duration::from_millis(100);
const LOCK_FILE: &str = "lock";
/// Created by a process that finds the directory locked, as a signal to the lock holder.
const CLAIM: &str = "lock.wanted";
/// The interval between checks for that file.
const CLAIM_POLL: Duration = Duration::from_millis(500);
/// Separates the Raft group name from the replica id in the name of a directory that was set aside.
const SET_ASIDE: &str = ".replica-";

/// What to do if `version` is damaged or missing.
const VERSION_REMEDY: &str = "copy the file `version` from the data directory of another process of this cluster";
/// What to do if `volume.json` is damaged or missing. An outdated copy would disown the replicas that it does not list.
const LABEL_REMEDY: &str = "it identifies this directory, so no copy can replace it; move the directory aside and start the process \
                            on an empty one, which is filled from the other replicas; if there are none, restore a backup";

/// The kind of process that owns a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// A node.
    Node,
    /// A controller.
    Controller,
}

/// The expected owner of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The kind of process.
    pub role: Role,
    pub name: String,
}

/// The cluster that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLabel {
    pub name: String,
    /// The cluster id: 32 hexadecimal digits.
    pub id: String,
}

/// A replica that was opened in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenedReplica {
    /// The incarnation of the Raft group.
    pub creation: u64,
    /// The replica's Raft id.
    pub replica: u64,
}

/// An open, locked data directory.
#[derive(Debug)]
pub struct Volume {
    directory: PathBuf,
    label: VolumeLabel,
    /// The operating system releases the lock when the process exits for any reason.
    _lock: File,
    /// The lock file stands for the whole volume, because a mount point remains when its contents are deleted.
    lock_path: WatchedPath,
}

/// Optional version fields of `volume.json`. The first release ignores both and drops them when it writes the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LabelVersions {
    /// The format version. Absent in version 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    format: Option<u32>,
    /// The newest release that wrote to the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    program: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct VolumeLabel {
    #[serde(flatten)]
    head: LabelVersions,
    role: Role,
    node: String,
    volume: String,
    cluster: Option<ClusterLabel>,
    /// Raft groups that were opened here, by name.
    opened: BTreeMap<String, OpenedReplica>,
    /// The bootstrap configuration of the cluster. Controllers only.
    founding: Option<BootstrapRecord>,
}

/// An error from opening or updating a data directory.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// Another process holds the lock.
    #[error("{0} is in use by another process")]
    InUse(PathBuf),
    /// The file was written by a newer release.
    #[error("{path}: {newer}")]
    Newer {
        /// The file.
        path: PathBuf,
        /// The unsupported format and version.
        newer: NewerFormat,
    },
    /// The layout is obsolete, or the directory is not a Flotilla volume.
    #[error("{path} has unsupported layout {found:?}; this binary reads up to \"flotilla volume {}\"", LAYOUT.known)]
    Version {
        /// The version file.
        path: PathBuf,
        /// The contents of the file.
        found: String,
    },
    /// The directory belongs to another cluster or process.
    #[error("refusing a foreign volume: {path} belongs to {what} {found}, expected {expected}")]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// Which part of the owner differs.
        what: &'static str,
        /// The owner recorded in the directory.
        found: String,
        /// The expected owner.
        expected: String,
    },
    /// The directory holds data, but its label is missing or unreadable.
    #[error("{path}: {reason}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        reason: String,
    },
    /// A replica was opened here before, but its data is gone.
    #[error("replica directory {0} is missing although the replica was opened before; its log is lost")]
    Lost(PathBuf),
    /// A file system operation failed.
    #[error("{path}: {reason}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        reason: io::Error,
    },
}

impl VolumeError {
    /// Returns a function that adds `path` to the error of a file system operation.
    fn io_at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |reason| Self::Io {
            path: path.to_owned(),
            reason,
        }
    }
}

impl Volume {
    /// Like [`Volume::open`], but waits briefly for the lock: a process that was killed, or whose pod was
    /// force-deleted, may still be exiting.
    pub async fn open_when_free(directory: &Path, owner: &Owner) -> Result<Self, VolumeError> {
        let started = Instant::now();
        loop {
            match blocking::in_place(|| Self::open(directory, owner)) {
                Err(VolumeError::InUse(_)) if started.elapsed() < LOCK_TIMEOUT.get() => {}
                opened => return opened,
            }
            // Best effort: without the claim, the other process just exits later.
            let _ = blocking::in_place(|| fs::write(directory.join(CLAIM), ""));
            sleep(LOCK_POLL).await;
        }
    }

    /// Locks the directory, creating and labelling it if it is new, and checks that it belongs to `owner`.
    pub fn open(directory: &Path, owner: &Owner) -> Result<Self, VolumeError> {
        fs::create_dir_all(directory).map_err(VolumeError::io_at(directory))?;
        let lock = lock(directory)?;
        remove_claim(directory);
        let label_path = directory.join("volume.json");
        layout::migrate(directory, layout::MIGRATIONS)?;
        let label = match fs::read(&label_path) {
            Ok(bytes) => read_label(&label_path, &bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                check_unused(directory, &label_path, LABEL_REMEDY)?;
                let label = VolumeLabel {
                    head: LabelVersions {
                        format: None,
                        program: Some(BINARY_VERSION.to_owned()),
                    },
                    role: owner.role,
                    node: owner.name.clone(),
                    volume: new_id(),
                    cluster: None,
                    opened: BTreeMap::new(),
                    founding: None,
                };
                write_label(&label_path, &label).map_err(VolumeError::io_at(&label_path))?;
                label
            }
            Err(reason) => return Err(VolumeError::io_at(&label_path)(reason)),
        };
        check_owner(directory, &label, owner)?;
        let mut volume = Self {
            directory: directory.to_owned(),
            label,
            _lock: lock,
            lock_path: WatchedPath::new(directory.join(LOCK_FILE)),
        };
        volume.record_version()?;
        Ok(volume)
    }

    /// Records this binary's version, unless a newer release has written here: any unreadable data would come from that
    /// release.
    fn record_version(&mut self) -> Result<(), VolumeError> {
        let known = self.label.head.program.as_deref();
        if known.is_some_and(|known| parse_version(known) >= parse_version(BINARY_VERSION)) {
            return Ok(());
        }
        let mut label = self.label.clone();
        label.head.program = Some(BINARY_VERSION.to_owned());
        self.write(label)
    }

    /// Returns the newest release that wrote to the directory.
    pub fn newest_version(&self) -> &str {
        self.label.head.program.as_deref().unwrap_or(BINARY_VERSION)
    }

    /// Returns the volume id, generated when the directory was first used.
    pub fn id(&self) -> &str {
        &self.label.volume
    }

    /// Returns the path of the data directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns why the process must end, if the directory was deleted or replaced since it was opened.
    pub fn loss(&self) -> Option<String> {
        self.lock_path.is_gone().then(|| {
            format!(
                "the data directory {} or its lock file was deleted or replaced while in use, so nothing more can be stored \
                 safely; keep cleanup jobs out of it, and start the process again: on an empty directory, it copies its data \
                 from the others",
                self.directory.display()
            )
        })
    }

    /// Sets aside what remains of a replica that has just closed, if its log's directory was deleted or replaced. The
    /// replica then counts as lost, and cannot reopen under its id without its votes and entries.
    pub fn set_aside_if_lost(&self, raft_group: &str, watch: &ReplicaWatch) {
        let is_lost = watch.log.is_gone() && watch.directory.exists() && !self.lock_path.is_gone();
        let Some(replica) = self.opened(raft_group).filter(|_| is_lost) else {
            return;
        };
        let aside = set_aside_path(&watch.directory, replica);
        let path = aside.display();
        match fs::rename(&watch.directory, &aside).and_then(|()| sync_parent(&aside)) {
            Ok(()) => warn!(%path, "set aside the remains of a replica that lost its log"),
            Err(error) => warn!(%path, %error, "failed to set aside the remains of a replica that lost its log"),
        }
    }

    /// Returns the cluster that the directory belongs to, once it has joined one.
    pub fn cluster(&self) -> Option<&ClusterLabel> {
        self.label.cluster.as_ref()
    }

    /// Fails if the directory belongs to a cluster with a different name.
    pub fn check_cluster(&self, name: &str) -> Result<(), VolumeError> {
        match &self.label.cluster {
            Some(known) if known.name != name => Err(VolumeError::Foreign {
                path: self.directory.clone(),
                what: "cluster",
                found: known.name.clone(),
                expected: name.to_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Returns a controller's bootstrap configuration, once it is known.
    pub fn bootstrap(&self) -> Option<&BootstrapRecord> {
        self.label.founding.as_ref()
    }

    /// Durably marks the directory as belonging to `cluster`. Fails if it belongs to another cluster.
    pub fn join(&mut self, cluster: ClusterLabel) -> Result<(), VolumeError> {
        match &self.label.cluster {
            Some(known) if *known == cluster => Ok(()),
            Some(known) => Err(VolumeError::Foreign {
                path: self.directory.clone(),
                what: "cluster",
                found: format!("{} ({})", known.name, known.id),
                expected: format!("{} ({})", cluster.name, cluster.id),
            }),
            None => self.write(VolumeLabel {
                cluster: Some(cluster),
                ..self.label.clone()
            }),
        }
    }

    /// Durably stores the bootstrap configuration and marks the directory as belonging to that cluster.
    pub fn set_bootstrap(&mut self, bootstrap: BootstrapRecord) -> Result<(), VolumeError> {
        self.write(VolumeLabel {
            cluster: Some(ClusterLabel {
                name: bootstrap.cluster.clone(),
                id: bootstrap.id.clone(),
            }),
            founding: Some(bootstrap),
            ..self.label.clone()
        })
    }

    /// Returns the replica under which a Raft group was opened here, if any.
    pub fn opened(&self, raft_group: &str) -> Option<OpenedReplica> {
        self.label.opened.get(raft_group).copied()
    }

    /// Returns the directory for a replica's log and state, creating it when the replica is first opened.
    ///
    /// Fails if the directory is missing later: the replica has lost its votes and entries and must not start empty
    /// under its old id. Replica ids only grow, so an id older than the last one opened is rejected. The data of an
    /// older replica is set aside, not removed.
    pub fn open_group(
        &mut self,
        raft_group: &str,
        directory: &Path,
        replica: OpenedReplica,
    ) -> Result<PathBuf, VolumeError> {
        let directory = self.directory.join(directory);
        if self.opened(raft_group) == Some(replica) {
            // If the directory was set aside, the one in its place belongs to a successor that never joined the Raft
            // group.
            let lost = set_aside_path(&directory, replica).exists()
                || is_missing(&directory).map_err(VolumeError::io_at(&directory))?;
            return if lost {
                Err(VolumeError::Lost(directory))
            } else {
                Ok(directory)
            };
        }
        let before = self.opened(raft_group);
        if let Some(before) = before
            && (before.creation, before.replica) > (replica.creation, replica.replica)
        {
            let reason = format!(
                "replica {} was already opened here; refusing to open older replica {}",
                before.replica, replica.replica
            );
            return Err(VolumeError::Unreadable {
                path: directory,
                reason,
            });
        }
        let create = || {
            match before {
                Some(before) if directory.exists() && !set_aside_path(&directory, before).exists() => {
                    fs::rename(&directory, set_aside_path(&directory, before))?;
                }
                // Created just before a crash and never used.
                _ if directory.exists() => fs::remove_dir_all(&directory)?,
                _ => {}
            }
            fs::create_dir_all(&directory)?;
            sync_parent(&directory)
        };
        create().map_err(VolumeError::io_at(&directory))?;
        self.record_opened(raft_group, replica)?;
        Ok(directory)
    }

    /// Hands the data of a Raft group's earlier replica to `replica`, so that [`Volume::open_group`] keeps it. The caller
    /// must force the replica's membership before every open, because the data holds the votes of another id.
    pub fn adopt_group(&mut self, raft_group: &str, replica: OpenedReplica) -> Result<(), VolumeError> {
        let is_older = |before: OpenedReplica| (before.creation, before.replica) < (replica.creation, replica.replica);
        if !self.opened(raft_group).is_none_or(is_older) {
            return Ok(());
        }
        self.record_opened(raft_group, replica)
    }

    fn record_opened(&mut self, raft_group: &str, replica: OpenedReplica) -> Result<(), VolumeError> {
        let mut label = self.label.clone();
        label.opened.insert(raft_group.to_owned(), replica);
        self.write(label)
    }

    /// Gives the volume a new id, as if it were an empty disk for this Raft group, so that the old replica's votes and
    /// acknowledgements do not bind its successor. The old replica's directory is set aside, replacing any earlier one.
    pub fn reset_identity(&mut self, raft_group: &str, directory: &Path) -> Result<(), VolumeError> {
        let mut label = self.label.clone();
        label.volume = new_id();
        label.founding = None;
        label.opened.remove(raft_group);
        self.write(label)?;
        // After a crash at this point, the directory counts as never used.
        let directory = self.directory.join(directory);
        let aside = directory.with_extension("damaged");
        let move_aside = || {
            if !directory.exists() {
                return Ok(());
            }
            if aside.exists() {
                fs::remove_dir_all(&aside)?;
            }
            fs::rename(&directory, &aside)
        };
        move_aside().map_err(VolumeError::io_at(&directory))
    }

    /// Returns the names of the Raft groups that were opened here and still have data in `directory`.
    pub fn stored_groups(&self, directory: &Path) -> Vec<String> {
        let directory = self.directory.join(directory);
        let aside = list_set_aside(&directory).unwrap_or_default();
        let is_left = |name: &&String| {
            let own = directory.join(name);
            own.is_dir() || removed_directory(&own).is_dir() || aside.iter().any(|(group, _)| group == *name)
        };
        self.label.opened.keys().filter(is_left).cloned().collect()
    }

    fn write(&mut self, label: VolumeLabel) -> Result<(), VolumeError> {
        let path = self.directory.join("volume.json");
        write_label(&path, &label).map_err(VolumeError::io_at(&path))?;
        self.label = label;
        Ok(())
    }
}

/// Generates a random id of 32 hexadecimal digits.
pub fn new_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Lists the directories in `groups` that were set aside when replicas were replaced, with their Raft group names.
pub fn list_set_aside(groups: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let entries = match fs::read_dir(groups) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        if let Some((group, _)) = name.and_then(|name| name.rsplit_once(SET_ASIDE)) {
            found.push((group.to_owned(), path.clone()));
        }
    }
    Ok(found)
}

/// Deletes a Raft group's data in `directory`. The volume keeps the replica id, so the replica cannot start empty. A
/// crash leaves the directory either intact or renamed; the next call removes it.
pub fn remove_group(directory: &Path) -> Result<(), VolumeError> {
    let removed = removed_directory(directory);
    let remove = || {
        if removed.exists() {
            fs::remove_dir_all(&removed)?;
        }
        if directory.exists() {
            fs::rename(directory, &removed)?;
            fs::remove_dir_all(&removed)?;
        }
        let name = directory.file_name().and_then(|name| name.to_str());
        for (group, aside) in directory.parent().map_or(Ok(Vec::new()), list_set_aside)? {
            if Some(group.as_str()) == name {
                fs::remove_dir_all(aside)?;
            }
        }
        Ok(())
    };
    remove().map_err(VolumeError::io_at(directory))
}

fn removed_directory(group: &Path) -> PathBuf {
    group.with_extension("removed")
}

/// Returns the path that a replica's directory is moved to when another replica replaces it.
fn set_aside_path(group: &Path, replica: OpenedReplica) -> PathBuf {
    let mut path = group.as_os_str().to_owned();
    path.push(format!("{SET_ASIDE}{}", replica.replica));
    path.into()
}

/// Returns whether a directory is definitely missing. Fails if it cannot be inspected.
fn is_missing(directory: &Path) -> io::Result<bool> {
    match fs::metadata(directory) {
        Ok(found) => Ok(!found.is_dir()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Watches for another process that claims the data directory held by this one.
#[derive(Debug)]
pub struct ClaimWatcher(PathBuf);

impl ClaimWatcher {
    /// Watches for new claims only: an earlier claimant has given up.
    pub fn watch(directory: &Path) -> Self {
        blocking::in_place(|| remove_claim(directory));
        Self(directory.join(CLAIM))
    }

    /// Waits until a claim exists.
    pub async fn wait(&self) {
        while !blocking::in_place(|| self.0.exists()) {
            sleep(CLAIM_POLL).await;
        }
    }
}

fn remove_claim(directory: &Path) {
    // Usually the file does not exist.
    let _ = fs::remove_file(directory.join(CLAIM));
}

/// Locks the directory. Fails if another process holds the lock.
pub fn lock(directory: &Path) -> Result<File, VolumeError> {
    let path = directory.join(LOCK_FILE);
    let io_error = VolumeError::io_at(&path);
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(&io_error)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(VolumeError::InUse(directory.to_owned())),
        Err(error) => Err(io_error(error.into())),
    }
}

/// Fails if `directory` holds data, because only a new one may lack the file `missing`.
fn check_unused(directory: &Path, missing: &Path, remedy: &str) -> Result<(), VolumeError> {
    if directory.join(GROUPS).exists() {
        return Err(VolumeError::Unreadable {
            path: missing.to_owned(),
            reason: format!("file is missing, but the data directory contains Raft groups; {remedy}"),
        });
    }
    Ok(())
}

fn read_label(path: &Path, bytes: &[u8]) -> Result<VolumeLabel, VolumeError> {
    let unreadable = |error: serde_json::Error| VolumeError::Unreadable {
        path: path.to_owned(),
        reason: format!("file is damaged ({error}); {LABEL_REMEDY}"),
    };
    let head: LabelVersions = serde_json::from_slice(bytes).map_err(unreadable)?;
    let format = LABEL.check(head.format.unwrap_or(1));
    format.map_err(|newer| VolumeError::Newer {
        path: path.to_owned(),
        newer,
    })?;
    serde_json::from_slice(bytes).map_err(unreadable)
}

/// Parses a version into numbers for comparison.
fn parse_version(version: &str) -> Vec<u64> {
    let numbers = version.split(['.', '-', '+']).map_while(|part| part.parse().ok());
    numbers.collect()
}

fn check_owner(directory: &Path, label: &VolumeLabel, owner: &Owner) -> Result<(), VolumeError> {
    let roles = (format!("{:?}", label.role), format!("{:?}", owner.role));
    let parts = [("a", &roles.0, &roles.1), ("node", &label.node, &owner.name)];
    match parts.into_iter().find(|(_, found, expected)| found != expected) {
        None => Ok(()),
        Some((what, found, expected)) => Err(VolumeError::Foreign {
            path: directory.to_owned(),
            what,
            found: found.to_lowercase(),
            expected: expected.to_lowercase(),
        }),
    }
}

fn write_label(path: &Path, label: &VolumeLabel) -> io::Result<()> {
    write_durably(path, &serde_json::to_vec_pretty(label)?)
}

/// Replaces a file atomically: writes and fsyncs a temporary file, renames it, and fsyncs the directory.
pub fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let aside = path.with_extension("new");
    let mut file = File::create(&aside)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&aside, path)?;
    sync_parent(path)
}

/// Makes the directory entry of `path` durable.
fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(directory) => File::open(directory)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
#[path = "volume_test.rs"]
mod tests;
