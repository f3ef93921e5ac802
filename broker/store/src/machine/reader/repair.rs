//! Replaces a corrupt store with a repaired copy, because RocksDB can neither rewrite nor compact a corrupt block.
//!
//! The copy is built from a snapshot while apply continues. Once it is installed, the entries after that snapshot are
//! replayed, as after a crash, so the log must not be trimmed in between ([`StateReader::is_being_repaired`]).

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use flotilla_config::Flush;
use flotilla_raft_store::log_id::LogId;
use tracing::warn;

use super::StateReader;
use crate::kv::{Kv, KvSettings};
use crate::machine::assemble::{Assembly, RepairError};
use crate::machine::directories::StateDirectories;
use crate::machine::pages::{PageSource, RecordPage};

/// A repaired copy of a store. Dropping it discards the copy.
#[derive(Debug)]
pub struct RepairedStore {
    directories: StateDirectories,
    /// The corrupt state, if it is open.
    damaged: Option<StateReader>,
}

impl RepairedStore {
    /// Builds a copy for the closed state in `directory` from the first of `peers`, which must stay at `applied`.
    /// Records that this peer cannot read come from the other peers, or from local stores that were set aside.
    pub fn from_peers(
        directory: &Path,
        applied: LogId,
        peers: &[&dyn PageSource],
        flush: Flush,
        has_space_for: impl Fn(u64) -> bool,
    ) -> Result<Self, RepairError> {
        let directories = StateDirectories::open(directory)?;
        let set_aside = directories.last_set_aside();
        let stores: Vec<Kv> = set_aside
            .iter()
            .filter_map(|path| Kv::open_uncached(path).ok())
            .collect();
        let snapshots = stores.iter().map(Kv::snapshot).collect::<io::Result<Vec<_>>>()?;
        let mut sources = peers.to_vec();
        sources.extend(snapshots.iter().map(|snapshot| snapshot as &dyn PageSource));
        let repaired = Self {
            directories,
            damaged: None,
        };
        repaired.assemble(applied, &sources, flush, &|| !has_space_for(0))?;
        Ok(repaired)
    }

    fn assemble(
        &self,
        applied: LogId,
        sources: &[&dyn PageSource],
        flush: Flush,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<(), RepairError> {
        let into = &Kv::open(&self.directories.clear_repaired()?, &KvSettings::default())?;
        Assembly {
            into,
            applied,
            sources,
            flush,
            is_cancelled,
        }
        .run()
    }

    /// Closes the corrupt store and replaces it with the copy. The replica must be closed. Fails if a snapshot was
    /// installed after the copy was built.
    pub fn install(self) -> io::Result<()> {
        if let Some(StateReader { shared }) = &self.damaged {
            shared.close_kv();
        }
        self.directories.swap_in_repaired()
    }
}

impl Drop for RepairedStore {
    fn drop(&mut self) {
        if let Err(error) = self.directories.clear_repaired() {
            warn!(%error, "failed to remove unused repair copy of the state; it will be removed at the next start");
        }
        if let Some(StateReader { shared }) = &self.damaged {
            shared.is_being_repaired.store(false, Ordering::SeqCst);
        }
    }
}

impl PageSource for StateReader {
    fn page(&self, from: &[u8], to: &[u8]) -> io::Result<RecordPage> {
        self.shared.kv()?.snapshot()?.page(from, to)
    }
}

impl StateReader {
    /// Copies the store, replacing unreadable records with those of `peers`. `has_space_for` reports whether the disk
    /// has that many bytes free. Blocks for a long time. Calls must be serialized.
    pub fn repair(
        &self,
        peers: &[&dyn PageSource],
        flush: Flush,
        has_space_for: impl Fn(u64) -> bool,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<RepairedStore, RepairError> {
        let attempt = || {
            let kv = self.shared.kv()?;
            kv.check_writable().map_err(RepairError::WritesStopped)?;
            kv.stop_compactions()?;
            if !has_space_for(kv.table_bytes()) {
                return Err(RepairError::InsufficientSpace);
            }
            self.shared.is_being_repaired.store(true, Ordering::SeqCst);
            let repaired = RepairedStore {
                directories: StateDirectories::of_store(&kv),
                damaged: Some(self.clone()),
            };
            let snapshot = kv.snapshot()?;
            let Some(applied) = snapshot.page(&[], &[])?.applied else {
                return Err(RepairError::NeedsWholeState(
                    "the last applied log id is unreadable".to_owned(),
                ));
            };
            let mut sources: Vec<&dyn PageSource> = vec![&snapshot];
            sources.extend_from_slice(peers);
            let must_stop = || is_cancelled() || self.shared.is_replacing_kv() || !has_space_for(0);
            repaired.assemble(applied, &sources, flush, &must_stop)?;
            Ok(repaired)
        };
        attempt().inspect_err(|error| {
            if !peers.is_empty() && matches!(error, RepairError::Missing(_) | RepairError::NeedsWholeState(_)) {
                self.shared.failed_repairs.fetch_add(1, Ordering::Relaxed);
            }
        })
    }

    /// Returns whether a repaired copy may still need log entries that this state has freed.
    pub fn is_being_repaired(&self) -> bool {
        self.shared.is_being_repaired.load(Ordering::SeqCst)
    }
}
