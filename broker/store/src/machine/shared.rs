//! Holds the data shared between apply and readers: the in-memory state and the store that backs it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use flotilla_raft_store::invariant;
use flotilla_raft_store::log_id::LogId;
use flotilla_state::State;
use flotilla_state::codec::{Decoder, Encoder, Malformed};
use flotilla_state::effects::IndexedName;
use flotilla_state::formats::{self, RECORD_KINDS};
use flotilla_state::records::{
    self, APPLIED_VERSION, ARCHIVE, ARCHIVE_KEY, KEY_FRESH, KEY_INDEX, KEY_RUN, KeyBuilder, LIGHT_INDEX,
    MEMBERSHIP_VERSION, QUEUE_INDEX, QueueId, SMALL_TO, TIERED_OBJECT,
};
use flotilla_state::topics::Segment;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use super::paged_fronts::PagedFronts;
use super::tail::{EntryBatches, IndexTail};
use crate::key_index::KeyIndex;
use crate::kv::{Kv, OpenError, unless_damaged};
use crate::queue_index::QueueIndex;

/// How far the log has been applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ApplyProgress {
    /// The last entry applied.
    pub applied: Option<LogId>,
    /// Running hash of the ids and bytes of all applied entries.
    pub chain: u64,
}

impl ApplyProgress {
    pub fn record(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let applied = self.applied?;
        let mut out = Encoder::starting(&[APPLIED_VERSION]);
        out.u64(applied.term).u64(applied.index).u64(self.chain);
        Some((KeyBuilder::new(records::APPLIED).finish(), out.finish()))
    }

    pub fn decode(value: &[u8]) -> Result<Self, Malformed> {
        let mut from = Decoder::new(value);
        if from.u8()? != APPLIED_VERSION {
            return Err(Malformed);
        }
        let progress = Self {
            applied: Some(LogId::new(from.u64()?, from.u64()?)),
            chain: from.u64()?,
        };
        from.finish()?;
        Ok(progress)
    }
}

/// Encodes the record of the Raft group's membership.
pub fn membership_record(log_id: LogId, membership: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let mut out = Encoder::starting(&[MEMBERSHIP_VERSION]);
    out.u64(log_id.term).u64(log_id.index);
    let mut value = out.finish();
    value.extend_from_slice(membership);
    (KeyBuilder::new(records::MEMBERSHIP).finish(), value)
}

fn decode_membership(value: &[u8]) -> Result<(LogId, Bytes), Malformed> {
    let mut from = Decoder::new(value);
    if from.u8()? != MEMBERSHIP_VERSION {
        return Err(Malformed);
    }
    let log_id = LogId::new(from.u64()?, from.u64()?);
    Ok((log_id, Bytes::copy_from_slice(from.rest())))
}

/// The data that is loaded into memory when a store is opened.
#[derive(Debug, Default)]
pub struct LoadedState {
    /// The replicated state.
    pub state: State,
    /// How far the log has been applied.
    pub progress: ApplyProgress,
    /// The last membership and its entry.
    pub membership: Option<(LogId, Bytes)>,
    /// The in-memory part of the key index.
    pub keys: KeyIndex,
}

impl LoadedState {
    /// Loads all records of the in-memory state. Corruption in other records is not an error: they are repaired while
    /// the replica runs.
    pub fn from(kv: &Kv) -> Result<Self, OpenError> {
        reject_unknown_kinds(kv)?;
        let mut loaded = Self {
            keys: KeyIndex::load(kv).map_err(damaged_if_invalid)?,
            ..Self::default()
        };
        let mut cursor = kv.cursor(vec![records::DIGEST_FROM], vec![SMALL_TO]);
        let mut is_valid = cursor.seek_to_first().map_err(damaged_if_invalid)?;
        while is_valid {
            let Some((key, value)) = cursor.item() else { break };
            formats::check_record(key, value).map_err(io::Error::from)?;
            let taken = match key {
                [records::APPLIED] => ApplyProgress::decode(value).map(|progress| loaded.progress = progress),
                [records::MEMBERSHIP] => decode_membership(value).map(|found| loaded.membership = Some(found)),
                _ => loaded.state.load(key, value),
            };
            taken.map_err(|_| OpenError::Damaged(format!("failed to decode record with key {key:02x?}")))?;
            is_valid = cursor.step().map_err(damaged_if_invalid)?;
        }
        loaded.state.loaded();
        if invariant::full_checks_enabled() {
            let applied = loaded.progress.applied.map_or(0, |applied| applied.index);
            loaded.state.check(applied).map_err(io::Error::from)?;
        }
        // The queue index is not loaded at startup. Its newest batch shows which release wrote last.
        if let Some(queue) = loaded.state.topics.last_stored() {
            match QueueIndex::new(kv, queue).check_last() {
                Err(error) if error.kind() == io::ErrorKind::InvalidData && kv.is_damaged() => {}
                checked => checked.map_err(damaged_if_invalid)?,
            }
        }
        Ok(loaded)
    }
}

/// Rejects record kinds that this binary does not know and would otherwise never read.
fn reject_unknown_kinds(kv: &Kv) -> Result<(), OpenError> {
    let known = [
        QUEUE_INDEX,
        ARCHIVE,
        TIERED_OBJECT,
        records::TOMBSTONE,
        records::PAGED_MESSAGE,
        ARCHIVE_KEY,
        LIGHT_INDEX,
        KEY_FRESH,
        KEY_RUN,
        KEY_INDEX,
    ];
    let after = known.into_iter().skip(1).chain([u8::MAX]);
    for (from, to) in known.into_iter().map(|kind| kind + 1).zip(after) {
        let mut cursor = kv.cursor(vec![from], vec![to]);
        if unless_damaged(cursor.seek_to_first())? == Some(true)
            && let Some((&[kind, ..], _)) = cursor.item()
        {
            return Err(io::Error::from(RECORD_KINDS.newer(kind.into())).into());
        }
    }
    // One record is enough to determine the version.
    for (kind, format) in [
        (ARCHIVE, formats::ARCHIVED),
        (TIERED_OBJECT, formats::TIERED_OBJECTS),
        (ARCHIVE_KEY, formats::ARCHIVED_KEY),
        (LIGHT_INDEX, formats::LIGHT_NAME),
    ] {
        let mut cursor = kv.cursor(vec![kind], vec![kind + 1]);
        if unless_damaged(cursor.seek_to_last())? == Some(true)
            && let Some((_, &[version, ..])) = cursor.item()
        {
            format.check(version.into()).map_err(io::Error::from)?;
        }
    }
    Ok(())
}

fn damaged_if_invalid(error: io::Error) -> OpenError {
    match error.kind() {
        io::ErrorKind::InvalidData => OpenError::Damaged(error.to_string()),
        _ => OpenError::Io(error),
    }
}

/// The in-memory part of the state machine.
#[derive(Debug, Default)]
pub struct MemoryState {
    /// The replicated state.
    pub state: State,
    /// How far the log has been applied.
    pub progress: ApplyProgress,
    /// For readers that see an entry before its index is written.
    pub last_entry: Arc<EntryBatches>,
    /// Likewise, the light queues of the last entry that stored messages in any.
    pub last_names: Arc<[IndexedName]>,
    pub tail: IndexTail,
    pub paged_fronts: PagedFronts,
}

impl MemoryState {
    fn new(state: State, progress: ApplyProgress) -> Self {
        Self {
            paged_fronts: PagedFronts::of(&state),
            state,
            progress,
            ..Self::default()
        }
    }

    /// Returns the last entry's batches, if they include one for `queue`.
    pub fn last_batch(&self, queue: QueueId, state: &Segment) -> Option<Arc<EntryBatches>> {
        let number = state.batch_in(self.last_entry.log_index)?;
        (self.last_entry.batches.get(number)?.queue == queue).then(|| self.last_entry.clone())
    }
}

/// A digest of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateDigest {
    /// The nonce of the digest point.
    pub nonce: u64,
    /// The entry after which it was taken.
    pub log_id: LogId,
    pub value: u64,
}

/// Shared by the state machine and all readers.
pub struct SharedState {
    /// Never write-locked during I/O, except for index lookups that came without a hint.
    pub memory: RwLock<MemoryState>,
    /// Held from when an entry changes `memory` until it is in the store.
    pub applying: Mutex<()>,
    /// Held during a scan that raises one of [`MemoryState::paged_fronts`].
    pub front_scan: Mutex<()>,
    /// `None` while a restore replaces the store, and after a failed restore.
    kv: RwLock<Option<Kv>>,
    /// The key index, which is replaced together with the store.
    keys: RwLock<Arc<KeyIndex>>,
    /// The newest digest.
    pub digest: Mutex<Option<StateDigest>>,
    /// Whether checkpoints pin files that the store dropped to reclaim space.
    pub checkpoints_pin_files: AtomicBool,
    /// Whether an invariant was violated.
    pub has_violation: AtomicBool,
    /// Whether a repaired copy of the store is being built or is waiting to be installed.
    pub is_being_repaired: AtomicBool,
    /// Repairs that failed although every open replica responded.
    pub failed_repairs: AtomicU64,
}

impl SharedState {
    /// Wraps an opened store and the state loaded from it.
    pub fn new(kv: Kv, state: State, progress: ApplyProgress, keys: KeyIndex) -> Self {
        Self {
            memory: RwLock::new(MemoryState::new(state, progress)),
            applying: Mutex::new(()),
            front_scan: Mutex::new(()),
            kv: RwLock::new(Some(kv)),
            keys: RwLock::new(Arc::new(keys)),
            digest: Mutex::new(None),
            checkpoints_pin_files: AtomicBool::new(false),
            has_violation: AtomicBool::new(false),
            is_being_repaired: AtomicBool::new(false),
            failed_repairs: AtomicU64::new(0),
        }
    }

    /// Returns the open store, which cannot be replaced while the guard is held.
    pub fn kv(&self) -> io::Result<KvGuard<'_>> {
        let guard = self.kv.read();
        if guard.is_none() {
            return Err(closed());
        }
        Ok(KvGuard(guard))
    }

    /// Returns the key index. Acquire the store's guard first, so that both belong to the same store.
    pub fn keys(&self) -> Arc<KeyIndex> {
        self.keys.read().clone()
    }

    /// Returns whether another thread is waiting to replace the store. That blocks new readers, so a long-running
    /// reader must stop early.
    pub fn is_replacing_kv(&self) -> bool {
        self.kv.try_read().is_none()
    }

    /// Closes the store permanently. Waits for readers.
    pub fn close_kv(&self) {
        *self.kv.write() = None;
    }

    /// Closes the store, runs `swap`, and uses the store that it returns. Waits for readers.
    pub fn replace_kv(&self, swap: impl FnOnce() -> io::Result<(Kv, LoadedState)>) -> io::Result<LoadedState> {
        let mut kv = self.kv.write();
        *kv = None;
        let (opened, mut loaded) = swap()?;
        let mut memory = self.memory.write();
        *memory = MemoryState::new(std::mem::take(&mut loaded.state), loaded.progress);
        *self.keys.write() = Arc::new(std::mem::take(&mut loaded.keys));
        *kv = Some(opened);
        Ok(loaded)
    }
}

/// Access to the open store.
pub struct KvGuard<'a>(RwLockReadGuard<'a, Option<Kv>>);

impl std::ops::Deref for KvGuard<'_> {
    type Target = Kv;

    fn deref(&self) -> &Kv {
        self.0.as_ref().expect("checked when the guard was created")
    }
}

fn closed() -> io::Error {
    io::Error::other("state store is closed")
}
