//! Builds snapshots: a state checkpoint and the log files up to it, hard-linked into their own directory.
//!
//! A snapshot is built when a follower needs entries that have been purged from the Raft log. With hard links nothing
//! is copied: the links keep the store's immutable files and the log files alive during the transfer, regardless of
//! retention. Without hard links the files are copied while apply continues, and the log keeps its files until the copy
//! is done. The manifest lists the snapshot's files and the valid length of each. A snapshot that fails to build is not
//! sent, and is retried.
//!
//! Under `snapshot/`, `out-{index}` is being sent, `in-staged` is being fetched, and `installing` is the marker of
//! [`crate::install`]. Outgoing snapshots are removed when the replica opens.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use openraft::AsyncRuntime;
use tokio::sync::{oneshot, watch};

use crate::bytes_reader::{BytesReader, MalformedBytes};
use crate::commit_log::{CommitLog, LinkedFile};
use crate::disk::{Disk, DiskFile};
use crate::format::{MANIFEST, Unreadable};
use crate::identity::GroupIdentity;
use crate::log_id::LogId;

/// The maximum number of files in a snapshot: 64 TiB of log in files of 64 MiB.
const FILES_MAX: u32 = 1_000_000;

/// The directory of an incoming snapshot. Earlier releases remove it at startup, because it starts with `in-`.
pub const STAGING: &str = "in-staged";
/// The extension of the state's immutable files.
pub const TABLE_EXTENSION: &str = ".sst";

/// Describes the contents of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The Raft group that it belongs to.
    pub identity: GroupIdentity,
    /// The last entry in the state and in the log files.
    pub last: LogId,
    /// The last membership at or below `last`, with its log id.
    pub membership: Option<(LogId, Bytes)>,
    /// Log files: name and valid bytes, oldest first.
    pub log: Vec<LinkedFile>,
    /// Files of the state's checkpoint: path within the checkpoint, and bytes.
    pub state: Vec<(String, u64)>,
}

/// A snapshot on the local disk, either built for sending or fetched for installation.
#[derive(Clone, Debug)]
pub struct SnapshotFiles {
    /// Holds `log` and `state`. Each transfer holds a reference, which keeps the links alive.
    pub directory: Arc<PathBuf>,
    /// The snapshot's contents.
    pub manifest: Manifest,
    /// Receives the complete manifest once all files exist; until then `manifest` lists none. `None` if the snapshot is
    /// complete.
    pub building: Option<watch::Receiver<Option<BuildResult>>>,
}

/// The complete manifest, or the error that failed the build.
pub type BuildResult = Result<Manifest, Arc<io::Error>>;

impl SnapshotFiles {
    /// Creates a snapshot whose files all exist.
    pub fn from_complete(directory: PathBuf, manifest: Manifest) -> Self {
        Self {
            directory: Arc::new(directory),
            manifest,
            building: None,
        }
    }

    /// Returns false for a metadata-only snapshot.
    pub fn can_be_sent(&self) -> bool {
        self.building.is_some() || !self.manifest.state.is_empty()
    }

    /// True while files are being linked or copied.
    pub fn is_building(&self) -> bool {
        let in_progress = |building: &watch::Receiver<Option<BuildResult>>| {
            building.has_changed().is_ok() && building.borrow().is_none()
        };
        self.building.as_ref().is_some_and(in_progress)
    }

    /// Returns whether building the snapshot failed.
    pub fn has_failed(&self) -> bool {
        let failed = |building: &watch::Receiver<Option<BuildResult>>| !matches!(*building.borrow(), Some(Ok(_)));
        !self.is_building() && self.building.as_ref().is_some_and(failed)
    }

    /// Waits until all files exist.
    pub async fn wait_complete(mut self) -> io::Result<Self> {
        let Some(mut building) = self.building.take() else {
            return Ok(self);
        };
        let built = building.wait_for(Option::is_some).await.map(|built| built.clone());
        match built {
            Ok(Some(Ok(manifest))) => Ok(Self { manifest, ..self }),
            Ok(Some(Err(error))) => Err(io::Error::new(error.kind(), error)),
            Ok(None) | Err(_) => Err(cancelled()),
        }
    }

    /// Returns the directory of the linked log files.
    pub fn log_directory(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// Returns the directory of the state checkpoint.
    pub fn state_directory(&self) -> PathBuf {
        self.directory.join("state")
    }
}

impl Manifest {
    /// Big-endian: `identity | last: term u64, index u64 | membership: present u8, term u64, index u64, length u32,
    /// bytes | log files: count u32, per file the bytes of a [`LinkedFile`] | state files: count u32, per file path
    /// length u16, path, bytes u64`. The first byte behind the identity is 0 in the first version (see [`crate::format`]).
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_slice(&self.identity.to_bytes());
        put_id(&mut bytes, self.last);
        bytes.put_u8(u8::from(self.membership.is_some()));
        let (id, membership) = self.membership.clone().unwrap_or_default();
        put_id(&mut bytes, id);
        bytes.put_u32(u32::try_from(membership.len()).expect("a membership is small"));
        bytes.put_slice(&membership);
        bytes.put_u32(u32::try_from(self.log.len()).expect("at most FILES_MAX"));
        for file in &self.log {
            put_string(&mut bytes, &file.name);
            bytes.put_u64(file.bytes);
        }
        bytes.put_u32(u32::try_from(self.state.len()).expect("at most FILES_MAX"));
        for (path, length) in &self.state {
            put_string(&mut bytes, path);
            bytes.put_u64(*length);
        }
        bytes.freeze()
    }

    /// The inverse of [`Manifest::encode`]. Rejects names that would escape their directory.
    pub fn decode(bytes: Bytes) -> Result<Self, Unreadable> {
        if let Some(first) = bytes.get(GroupIdentity::BYTES) {
            MANIFEST.check_first_byte(*first)?;
        }
        Ok(Self::decode_fields(&mut BytesReader::new(bytes))?)
    }

    fn decode_fields(reader: &mut BytesReader) -> Result<Self, MalformedBytes> {
        let identity = reader.bytes(GroupIdentity::BYTES)?;
        let identity = GroupIdentity::from_bytes(identity[..].try_into().map_err(|_| MalformedBytes)?);
        let last = id(reader)?;
        let present = reader.u8()? == 1;
        let membership_id = id(reader)?;
        let length = reader.u32()? as usize;
        let membership = reader.bytes(length)?;
        let mut log = Vec::new();
        for _ in 0..count(reader)? {
            log.push(LinkedFile {
                name: file_name(reader.string()?)?,
                bytes: reader.u64()?,
            });
        }
        let mut state = Vec::new();
        for _ in 0..count(reader)? {
            state.push((file_name(reader.string()?)?, reader.u64()?));
        }
        Ok(Self {
            identity,
            last,
            membership: present.then_some((membership_id, membership)),
            log,
            state,
        })
    }

    /// Returns the relative path and size of each file, state files first.
    pub fn files(&self) -> impl Iterator<Item = (PathBuf, u64)> + '_ {
        let state = self
            .state
            .iter()
            .map(|(name, bytes)| (Path::new("state").join(name), *bytes));
        state.chain(
            self.log
                .iter()
                .map(|file| (Path::new("log").join(&file.name), file.bytes)),
        )
    }
}

fn cancelled() -> io::Error {
    io::Error::other("the snapshot was cancelled")
}

/// Starts to link or copy the log files up to the last entry of `manifest`, next to the checkpoint in
/// `directory/state`. `copied` signals when that checkpoint is complete. Dropping all clones of the result cancels the
/// build.
pub fn build<Rt: AsyncRuntime, D: Disk>(
    disk: D,
    log: CommitLog<D>,
    directory: PathBuf,
    manifest: Manifest,
    copied: Option<oneshot::Receiver<io::Result<()>>>,
) -> SnapshotFiles {
    let (built, building) = watch::channel(None);
    let files = SnapshotFiles {
        building: Some(building),
        ..SnapshotFiles::from_complete(directory, manifest.clone())
    };
    let directory = files.directory.clone();
    // Detached: `building` reports its completion.
    drop(Rt::spawn(async move {
        let outcome = tokio::select! {
            // Poll in order, so that simulations are deterministic.
            biased;
            outcome = finish(&disk, &log, &directory, manifest, copied) => outcome,
            () = built.closed() => Err(cancelled()),
        };
        if let Err(error) = &outcome {
            tracing::warn!(folder = %directory.display(), %error, "failed to build snapshot; retrying");
            // A partial snapshot only wastes space. Leftovers are removed when the replica is opened.
            let _ = remove(&disk, &directory).await;
        }
        drop(directory);
        built.send_replace(Some(outcome.map_err(Arc::new)));
    }));
    files
}

async fn finish<D: Disk>(
    disk: &D,
    log: &CommitLog<D>,
    directory: &Path,
    manifest: Manifest,
    copied: Option<oneshot::Receiver<io::Result<()>>>,
) -> io::Result<Manifest> {
    let log_files = log.link_files(&directory.join("log"), manifest.last).await?;
    if let Some(copied) = copied {
        copied.await.unwrap_or_else(|_| Err(cancelled()))?;
    }
    let mut state = Vec::new();
    for name in disk.list(&directory.join("state")).await? {
        let bytes = disk.open(&directory.join("state").join(&name)).await?.len().await?;
        state.push((name, bytes));
    }
    Ok(Manifest {
        log: log_files,
        state,
        ..manifest
    })
}

/// Removes a snapshot directory and its contents. Succeeds if it does not exist.
pub async fn remove<D: Disk>(disk: &D, directory: &Path) -> io::Result<()> {
    for directory in [directory.join("log"), directory.join("state"), directory.to_owned()] {
        remove_part(disk, &directory).await?;
    }
    Ok(())
}

/// Removes a directory that holds only files. Succeeds if it does not exist.
pub async fn remove_part<D: Disk>(disk: &D, directory: &Path) -> io::Result<()> {
    for name in disk.list(directory).await.unwrap_or_default() {
        disk.unlink(&directory.join(name)).await?;
    }
    match disk.remove_folder(directory).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn put_id(bytes: &mut BytesMut, id: LogId) {
    bytes.put_u64(id.term);
    bytes.put_u64(id.index);
}

fn id(reader: &mut BytesReader) -> Result<LogId, MalformedBytes> {
    Ok(LogId::new(reader.u64()?, reader.u64()?))
}

fn put_string(bytes: &mut BytesMut, text: &str) {
    bytes.put_u16(u16::try_from(text.len()).expect("a file name is short"));
    bytes.put_slice(text.as_bytes());
}

fn count(reader: &mut BytesReader) -> Result<u32, MalformedBytes> {
    let count = reader.u32()?;
    if count > FILES_MAX {
        Err(MalformedBytes)
    } else {
        Ok(count)
    }
}

fn file_name(name: String) -> Result<String, MalformedBytes> {
    let safe = !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        && !name.starts_with('.');
    if safe { Ok(name) } else { Err(MalformedBytes) }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn manifest() -> Manifest {
        Manifest {
            identity: GroupIdentity {
                cluster: [1; 16],
                group: 2,
                creation: 3,
            },
            last: LogId::new(4, 500),
            membership: Some((LogId::new(1, 1), Bytes::from_static(b"members"))),
            log: vec![LinkedFile {
                name: "0-0.log".to_owned(),
                bytes: 77,
            }],
            state: vec![("000012.sst".to_owned(), 9), ("CURRENT".to_owned(), 16)],
        }
    }

    #[test]
    fn manifest_round_trips() {
        let bytes = manifest().encode();
        assert_eq!(Manifest::decode(bytes.clone()).unwrap(), manifest());
        let mut later = bytes.to_vec();
        later[GroupIdentity::BYTES] = 0x82;
        assert_eq!(Manifest::decode(later.into()), Err(MANIFEST.newer(2).into()));
    }

    #[test]
    fn manifest_with_unsafe_file_name_is_rejected() {
        for name in ["../vote", "/etc/passwd", "", ".hidden", "a/b"] {
            let mut bad = manifest();
            bad.state[0].0 = name.to_owned();
            assert!(Manifest::decode(bad.encode()).is_err(), "{name}");
        }
    }
}
