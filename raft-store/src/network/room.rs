//! Keeps refills within the free disk space.
//!
//! A snapshot is fetched only once all of it fits beside the reserve and beside the other snapshots that are being
//! fetched to the same disk. So replicas take turns when space is short, and each frees its old copy for the next.
//! Committed entries that a lagging replica receives are admitted request by request. A refill that does not fit waits
//! briefly and then fails, and the leader tries again.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use openraft::{AsyncRuntime, Instant};
use parking_lot::Mutex;

use crate::commit_log::{CommitLog, staged};
use crate::disk::{BLOCK_BYTES, Disk, DiskFile, DiskSpace, FREE_SHARE};
use crate::install;
use crate::snapshot::{self, Manifest, STAGING, TABLE_EXTENSION};

/// A snapshot leaves this fraction of the disk free, or [`RESERVE_BYTES_MAX`] if that is less.
const RESERVE_DIVISOR: u64 = 16;
const RESERVE_BYTES_MAX: u64 = 16 << 20;
/// How long a refill waits for space. Shorter than the leader's timeout for an append request, and long enough that the
/// leader does not build one snapshot after the other.
const WAIT_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The size of an entry in the index of its log file.
const INDEX_BYTES: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Snapshot,
    Entries,
}

impl Kind {
    /// Returns the bytes that must stay free. Entries may use half of the reserve, because some of them free space.
    fn reserve(self, space: DiskSpace) -> u64 {
        let reserve = RESERVE_BYTES_MAX.min(space.total / RESERVE_DIVISOR);
        match self {
            Self::Snapshot => reserve,
            Self::Entries => reserve / 2,
        }
    }
}

/// The space that refills have been promised and have not written yet. All replicas on one disk share it.
#[derive(Debug, Default)]
pub struct RefillSpace(Mutex<[Claimed; 2]>);

/// The claims of one [`Kind`]. Entries do not wait for snapshots, because their replica may be needed for a quorum.
#[derive(Debug, Default)]
struct Claimed {
    claims: usize,
    bytes: u64,
}

impl RefillSpace {
    /// Returns whether a snapshot is being fetched or installed. That will free the space of an old copy.
    pub fn has_transfer(&self) -> bool {
        self.0.lock()[Kind::Snapshot as usize].claims > 0
    }

    /// Claims `bytes` if they fit. A disk of unknown size has room.
    fn claim(self: &Arc<Self>, kind: Kind, bytes: u64, space: Option<DiskSpace>) -> Option<Claim> {
        let mut all = self.0.lock();
        let claimed = &mut all[kind as usize];
        let promised = claimed.bytes.saturating_add(bytes);
        if space.is_some_and(|space| space.free < promised.saturating_add(kind.reserve(space))) {
            return None;
        }
        claimed.claims += 1;
        let bytes = promised - std::mem::replace(&mut claimed.bytes, promised);
        let space = self.clone();
        Some(Claim { space, kind, bytes })
    }
}

/// Space that one refill may write. Dropping it returns the rest.
#[derive(Debug)]
pub struct Claim {
    space: Arc<RefillSpace>,
    kind: Kind,
    bytes: u64,
}

impl Claim {
    /// Accounts for `bytes` that are about to be written to `directory`. Fails if other writers have taken the space.
    pub async fn spend<D: Disk>(&mut self, disk: &D, directory: &Path, bytes: u64) -> io::Result<()> {
        let space = measure(disk, directory).await;
        if space.is_some_and(|space| space.free < bytes + self.kind.reserve(space)) {
            return Err(no_room());
        }
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.space.0.lock()[self.kind as usize].bytes -= bytes;
        Ok(())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let claimed = &mut self.space.0.lock()[self.kind as usize];
        claimed.claims -= 1;
        claimed.bytes -= self.bytes;
    }
}

/// The disk space that a replica lacks to catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefillShortage {
    /// How many more bytes must be free.
    pub bytes: u64,
    /// True if they are for a whole snapshot, and false if only for the next entries of the leader's log.
    pub is_snapshot: bool,
}

/// Admits the refills of one replica.
pub struct Room<D> {
    disk: D,
    /// The replica's `snapshot` directory.
    directory: PathBuf,
    space: Mutex<Arc<RefillSpace>>,
    /// The refill that was refused last, and the free space that it needs.
    refused: Mutex<Option<(Kind, u64)>>,
}

impl<D: Disk> Room<D> {
    pub fn new(disk: D, directory: PathBuf) -> Self {
        Self {
            disk,
            directory,
            space: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn share(&self, space: Arc<RefillSpace>) {
        *self.space.lock() = space;
    }

    /// Returns what the refill that was refused last lacks by now.
    pub async fn shortage(&self) -> Option<RefillShortage> {
        let (kind, needed) = (*self.refused.lock())?;
        let bytes = needed.saturating_sub(measure(&self.disk, &self.directory).await?.free);
        let is_snapshot = kind == Kind::Snapshot;
        (bytes > 0).then_some(RefillShortage { bytes, is_snapshot })
    }

    /// Claims the space to fetch and install `offered`. The files of earlier transfers are removed if it does not fit
    /// and no other replica is about to free space: they could keep a smaller refill from finishing.
    pub async fn claim_snapshot<Rt: AsyncRuntime>(&self, offered: &Manifest) -> io::Result<Claim> {
        let has_links = self.has_hard_links().await;
        let staging = self.directory.join(STAGING);
        let staged = (
            self.bytes_in(&staging.join("log")).await,
            self.bytes_in(&staging.join("state")).await,
        );
        let bytes = |staged| move |total| snapshot_bytes(offered, staged, has_links, total);
        match self.claim::<Rt>(Kind::Snapshot, bytes(staged)).await {
            Err(_) if staged != (0, 0) && !self.space.lock().has_transfer() => {}
            claimed => return claimed,
        }
        self.discard_staged().await?;
        self.claim::<Rt>(Kind::Snapshot, bytes((0, 0))).await
    }

    /// Removes what interrupted transfers have left. None may be running. An interrupted installation still needs its files.
    pub async fn discard_staged(&self) -> io::Result<()> {
        if install::interrupted(&self.disk, &self.directory).await?.is_some() {
            return Ok(());
        }
        snapshot::remove(&self.disk, &self.directory.join(STAGING)).await
    }

    /// `bytes` returns the space to claim on a disk of a given size.
    async fn claim<Rt: AsyncRuntime>(&self, kind: Kind, bytes: impl Fn(u64) -> u64) -> io::Result<Claim> {
        let started = Rt::Instant::now();
        loop {
            let space = measure(&self.disk, &self.directory).await;
            let bytes = bytes(space.map_or(0, |space| space.total));
            let claim = self.space.lock().claim(kind, bytes, space);
            let refused = space.filter(|_| claim.is_none());
            *self.refused.lock() = refused.map(|space| (kind, bytes.saturating_add(kind.reserve(space))));
            match claim {
                Some(claim) => return Ok(claim),
                None if started.elapsed() >= WAIT_MAX => return Err(no_room()),
                None => Rt::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns the size of the readable files in `directory`.
    async fn bytes_in(&self, directory: &Path) -> u64 {
        let mut bytes = 0;
        for name in self.disk.list(directory).await.unwrap_or_default() {
            if let Ok(file) = self.disk.open(&directory.join(name)).await {
                bytes += file.len().await.unwrap_or_default();
            }
        }
        bytes
    }

    /// Returns false if the file system refuses to link a file.
    async fn has_hard_links(&self) -> bool {
        let paths = ["probe", "probe.link"].map(|name| self.directory.join(name));
        // Fails if a crash has left the file, and on a full disk. The link then tells which.
        drop(self.disk.create(&paths[0]).await);
        let linked = self.disk.hard_link(&paths[0], &paths[1]).await;
        for path in &paths {
            // An empty file takes no space.
            let _ = self.disk.unlink_if_there(path).await;
        }
        let is_undecided = |kind| {
            use io::ErrorKind::{AlreadyExists, NotFound, StorageFull};
            matches!(kind, AlreadyExists | NotFound | StorageFull)
        };
        linked.err().is_none_or(|error| is_undecided(error.kind()))
    }
}

/// Admits the entries of one append stream.
pub struct Replay<'a, D: Disk> {
    room: &'a Room<D>,
    log: &'a CommitLog<D>,
    /// The requests that are not on disk yet, each with the index after its last entry.
    claims: Mutex<VecDeque<(u64, Claim)>>,
}

impl<'a, D: Disk> Replay<'a, D> {
    pub fn new(room: &'a Room<D>, log: &'a CommitLog<D>) -> Self {
        let claims = Mutex::default();
        Self { room, log, claims }
    }

    /// Waits until the entries `indexes`, of `bytes` bytes, fit. Only a replica that still lacks committed entries after
    /// them waits: the Raft group has committed these without it.
    pub async fn admit<Rt: AsyncRuntime>(&self, indexes: Range<u64>, bytes: u64, committed: u64) -> io::Result<()> {
        if indexes.end > committed {
            *self.room.refused.lock() = None;
            return Ok(());
        }
        let claimed_end = self.claims.lock().back().map_or(0, |(end, _)| *end);
        let end = self.log.last().map_or(0, |last| last.index + 1).max(claimed_end);
        // Other requests do not lengthen the log. The response tells the leader whether it must send a snapshot.
        if indexes.contains(&end) {
            let claim = self.room.claim::<Rt>(Kind::Entries, |_| bytes).await?;
            self.claims.lock().push_back((indexes.end, claim));
        }
        Ok(())
    }

    /// Returns the claims of the entries up to `index`, which are on disk.
    pub fn written(&self, index: u64) {
        self.claims.lock().retain(|(end, _)| *end > index + 1);
    }
}

async fn measure<D: Disk>(disk: &D, directory: &Path) -> Option<DiskSpace> {
    disk.space(directory).await.ok().filter(|space| space.total > 0)
}

fn no_room() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "not enough free disk space for the refill")
}

/// Returns the bytes that fetching and installing `offered` adds to a disk of `total` bytes. The `staged` bytes of log
/// and of state are either reused or removed.
fn snapshot_bytes(offered: &Manifest, staged: (u64, u64), has_links: bool, total: u64) -> u64 {
    let sum = |sizes: &mut dyn Iterator<Item = u64>| {
        sizes.fold(0, |sum: u64, bytes| {
            sum.saturating_add(bytes).saturating_add(BLOCK_BYTES)
        })
    };
    let log = sum(&mut offered.log.iter().map(|file| file.bytes));
    let state = sum(&mut offered.state.iter().map(|(_, bytes)| *bytes));
    let first = offered.log.first().and_then(|file| staged::first_index_of(&file.name));
    let entries = first.map_or(0, |first| offered.last.index.saturating_sub(first));
    let indexes = entries.saturating_mul(INDEX_BYTES);
    let installed = match has_links {
        // The state's other files are copied, and once more for its first checkpoint.
        true => {
            let others = offered
                .state
                .iter()
                .filter(|(name, _)| !name.ends_with(TABLE_EXTENSION));
            sum(&mut others.map(|(_, bytes)| *bytes)).saturating_mul(2)
        }
        false => log.saturating_add(state).saturating_add(total / FREE_SHARE),
    };
    let parts = [
        log.saturating_sub(staged.0),
        state.saturating_sub(staged.1),
        indexes,
        offered.log.len() as u64 * BLOCK_BYTES,
        installed,
    ];
    parts.into_iter().fold(0, u64::saturating_add)
}

#[cfg(test)]
#[path = "room_test.rs"]
mod tests;
