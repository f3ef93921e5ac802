//! Maps message keys (the unique key and each token of KEYS) to the messages that carry them.
//!
//! Like the queue index, the key index is derived from the log, but it is not part of the digest. It stores hashes, so
//! callers must compare a hit with the message's actual keys. Nearly every message has a distinct key, and a sorted
//! insert per key would cost more than the rest of the write path. The index therefore has two stages:
//!
//! - *Fresh keys* (module `fresh`): one record per entry, in log order, mirrored in memory and searched linearly.
//! - *Runs* (module `run`): once there are [`RUN_KEYS`] fresh keys, or many entries with fewer, a thread sorts them
//!   into an SST file that RocksDB ingests as is. Runs never overlap, so they need no merging. A query reads one record
//!   from each run that overlaps its time range.
//!
//! Both are removed together with the log. The keys of messages that are retained longer have separate records (module
//! `archived`).
//!
//! Invariants: a message is found by its keys, exactly once, from the time its entry is applied until it is removed.
//! The keys of an entry are either fresh or in one valid run. A run's record holds its range of log indexes, and is
//! written in the same batch that deletes the corresponding fresh keys.
//!
//! Crash recovery: keys that were not persisted belong to entries that are replayed. An ingested table without a run
//! record is ignored, and the next run that starts at the same entry overwrites it.

mod archived;
mod fresh;
mod run;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use flotilla_state::codec::NumberEncoding;
use flotilla_state::effects::IndexedKey;
use flotilla_state::records::QueueId;
pub use fresh::FreshEntry;
use fresh::FreshKeys;
use parking_lot::Mutex;
use rocksdb::WriteBatch;
use run::Run;
pub use run::RunLayout;

use crate::kv::Kv;

/// Default number of fresh keys that triggers a run: 4 MiB of memory, or two seconds of a busy Raft group.
pub const RUN_KEYS: usize = 128 * 1024;
/// Number of entries with fresh keys that triggers a run, however few keys they have: 10 MiB of memory at one key each.
const RUN_ENTRIES: usize = 64 * 1024;
/// Maximum number of log indexes in one run, limited by the bits of a position within the run.
const RUN_SPAN_MAX: u64 = 1 << 20;

/// A message that carries a key of this hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHit {
    pub queue: QueueId,
    pub queue_offset: i64,
}

/// An inclusive range of store times, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreTimes {
    /// The lower bound.
    pub oldest: i64,
    /// The upper bound.
    pub newest: i64,
}

impl StoreTimes {
    /// The empty range.
    pub const NONE: Self = Self {
        oldest: i64::MAX,
        newest: i64::MIN,
    };

    /// Returns the smallest range that contains both ranges.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self {
            oldest: self.oldest.min(other.oldest),
            newest: self.newest.max(other.newest),
        }
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.oldest <= other.newest && other.oldest <= self.newest
    }
}

/// The in-memory part of the key index. Calls to `put` must be serialized, and so must calls to `make_run`. Readers may
/// run concurrently.
#[derive(Debug, Default)]
pub struct KeyIndex {
    inner: Mutex<KeyIndexInner>,
}

#[derive(Debug, Default)]
struct KeyIndexInner {
    fresh: FreshKeys,
    /// Valid runs, by first log index.
    runs: BTreeMap<u64, Run>,
}

impl KeyIndex {
    /// Loads the index of a store.
    pub fn load(kv: &Kv) -> io::Result<Self> {
        Ok(Self {
            inner: Mutex::new(KeyIndexInner {
                fresh: FreshKeys::load(kv)?,
                runs: run::load(kv)?,
            }),
        })
    }

    /// Adds an entry's keys to its write batch. Call [`KeyIndex::publish`] once the batch has been handed to the store.
    pub fn put(
        out: &mut WriteBatch,
        log_index: u64,
        times: StoreTimes,
        keys: Vec<IndexedKey>,
        numbers: NumberEncoding,
    ) -> Option<FreshEntry> {
        let entry = FreshEntry {
            log_index,
            times,
            keys: keys.into_boxed_slice(),
        };
        if entry.keys.is_empty() {
            return None;
        }
        entry.put(out, numbers);
        Some(entry)
    }

    /// Makes an entry's keys visible to readers.
    pub fn publish(&self, entry: FreshEntry) {
        self.inner.lock().fresh.push(entry);
    }

    /// Removes the keys of entries up to and including `log_index`.
    pub fn trim(&self, out: &mut WriteBatch, log_index: u64) {
        let mut inner = self.inner.lock();
        inner.fresh.trim(out, log_index);
        let gone: Vec<u64> = inner
            .runs
            .iter()
            .filter(|(_, run)| run.last <= log_index)
            .map(|(first, _)| *first)
            .collect();
        for first in &gone {
            inner.runs.remove(first);
        }
        run::remove(out, &gone);
    }

    /// Returns the number of fresh keys.
    pub fn fresh_keys(&self) -> usize {
        self.inner.lock().fresh.keys()
    }

    /// Returns whether [`KeyIndex::make_run`] should be called: there are `run_keys` fresh keys, or their entries are
    /// too many or span too much of the log.
    pub fn run_is_due(&self, run_keys: usize) -> bool {
        let inner = self.inner.lock();
        let fresh = &inner.fresh;
        fresh.keys() >= run_keys || fresh.entries() >= RUN_ENTRIES || fresh.span() >= RUN_SPAN_MAX
    }

    /// Builds a run from the current fresh keys. Takes tens of milliseconds; entries may be applied concurrently.
    pub fn make_run(&self, kv: &Kv, layout: RunLayout) -> io::Result<()> {
        let entries = self.inner.lock().fresh.oldest(RUN_SPAN_MAX);
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return Ok(());
        };
        let first = first.log_index;
        let run = Run {
            layout,
            last: last.log_index,
            times: entries
                .iter()
                .fold(StoreTimes::NONE, |times, entry| times.union(entry.times)),
        };
        run::write(kv, layout, first, &entries)?;
        let mut out = WriteBatch::default();
        run::put_record(&mut out, first, &run);
        for entry in &entries {
            entry.remove(&mut out);
        }
        kv.write(out)?;
        let mut inner = self.inner.lock();
        inner.fresh.evict(run.last);
        inner.runs.insert(first, run);
        Ok(())
    }

    /// Calls `found` for messages with keys of this hash, newest entry first, until it returns false. Filtering by
    /// `times` is coarse, so messages outside the range may be included. May be slow, because it reads every run that
    /// overlaps `times`.
    pub fn find(
        &self,
        kv: &Kv,
        hash: u64,
        times: StoreTimes,
        mut found: impl FnMut(KeyHit) -> io::Result<bool>,
    ) -> io::Result<()> {
        let (fresh, runs): (Vec<Arc<FreshEntry>>, Vec<(u64, Run)>) = {
            let inner = self.inner.lock();
            let runs = inner.runs.iter().rev().map(|(first, run)| (*first, *run));
            let runs = runs.filter(|(_, run)| run.times.overlaps(&times));
            (inner.fresh.newest_first().collect(), runs.collect())
        };
        // Until the log is purged, the keys of an archived message are also in a run.
        let mut seen = BTreeSet::new();
        let mut found = |hit| Ok(!seen.insert(hit) || found(hit)?);
        for key in fresh.iter().flat_map(|entry| entry.keys.iter().rev()) {
            if key.hash == hash {
                let hit = KeyHit {
                    queue: key.queue,
                    queue_offset: key.queue_offset,
                };
                if !found(hit)? {
                    return Ok(());
                }
            }
        }
        for (first, run) in runs {
            for hit in run::find(kv, first, &run, hash)?.into_iter().rev() {
                if !found(hit)? {
                    return Ok(());
                }
            }
        }
        archived::find(kv, hash, times, found)
    }

    /// Returns up to `max` archived messages with keys of this hash, newest entry first.
    pub fn find_archived(kv: &Kv, hash: u64, max: usize) -> io::Result<Vec<KeyHit>> {
        let mut hits = Vec::new();
        Self::search_archived(kv, hash, |hit| {
            hits.push(hit);
            Ok(hits.len() < max)
        })?;
        Ok(hits)
    }

    /// Calls `found` for archived messages with keys of this hash, newest entry first, until it returns false.
    pub fn search_archived(kv: &Kv, hash: u64, found: impl FnMut(KeyHit) -> io::Result<bool>) -> io::Result<()> {
        let times = StoreTimes {
            oldest: i64::MIN,
            newest: i64::MAX,
        };
        archived::find(kv, hash, times, found)
    }

    /// Like [`Self::search_archived`] for many descending hashes. `found` ends the search for its hash only.
    pub fn search_all_archived(
        kv: &Kv,
        hashes: impl IntoIterator<Item = u64>,
        found: impl FnMut(u64, KeyHit) -> bool,
    ) -> io::Result<()> {
        archived::find_all(kv, hashes, found)
    }

    /// Scans up to `max` keys of archived messages starting at `from`, and deletes those of removed messages. Returns
    /// the key at which to resume (empty at the end) and the number of deleted keys.
    pub fn sweep_archived(
        &self,
        kv: &Kv,
        from: &[u8],
        max: usize,
        is_gone: impl Fn(KeyHit) -> bool,
    ) -> io::Result<(Vec<u8>, usize)> {
        archived::sweep(kv, from, max, is_gone)
    }
}

#[cfg(test)]
mod tests;
