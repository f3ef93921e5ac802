//! Caches large log entries that were recently read from disk as a whole, because they have no blocks.
//!
//! A pull reads only a few messages of such an entry, and the next pull continues in the same entry.
//!
//! Invariant: only applied entries are cached, and applied entries never change.

use std::collections::VecDeque;

use flotilla_raft_store::frames::Frames;
use parking_lot::Mutex;

/// Smaller entries are not cached: reading one again takes a few microseconds.
const ENTRY_BYTES_MIN: usize = 64 << 10;

#[derive(Debug)]
pub struct EntryCache {
    bytes_max: usize,
    /// In LRU order: the most recently used entry is last.
    entries: Mutex<VecDeque<CachedEntry>>,
}

#[derive(Debug)]
struct CachedEntry {
    log_index: u64,
    frames: Frames,
    /// Whether the entry was used since the last [`EntryCache::evict_unused`].
    is_used: bool,
}

impl EntryCache {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            entries: Mutex::default(),
        }
    }

    pub fn get(&self, log_index: u64) -> Option<Frames> {
        let mut entries = self.entries.lock();
        let index = entries.iter().rposition(|entry| entry.log_index == log_index)?;
        let mut entry = entries.remove(index)?;
        entry.is_used = true;
        let frames = entry.frames.clone();
        entries.push_back(entry);
        Some(frames)
    }

    /// Caches the entry if it has several frames, is large enough, and fits into the cache.
    pub fn offer(&self, log_index: u64, frames: &Frames) {
        if frames.len() < 2 || !(ENTRY_BYTES_MIN..=self.bytes_max).contains(&frames.bytes_len()) {
            return;
        }
        let mut entries = self.entries.lock();
        // Two readers may have read the same entry concurrently.
        entries.retain(|entry| entry.log_index != log_index);
        entries.push_back(CachedEntry {
            log_index,
            frames: frames.clone(),
            is_used: true,
        });
        let mut bytes: usize = entries.iter().map(|entry| entry.frames.bytes_len()).sum();
        while bytes > self.bytes_max {
            bytes -= entries
                .pop_front()
                .expect("a cache over its limit is not empty")
                .frames
                .bytes_len();
        }
    }

    /// Evicts the entries that were not used since the last call.
    pub fn evict_unused(&self) {
        let mut entries = self.entries.lock();
        entries.retain_mut(|entry| std::mem::take(&mut entry.is_used));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use flotilla_raft_store::frames::pack;

    use super::*;

    fn entry(frames: usize, bytes_each: usize) -> Frames {
        Frames::parse(pack(&vec![Bytes::from(vec![7; bytes_each]); frames])).unwrap()
    }

    fn kept(cache: &EntryCache) -> Vec<u64> {
        cache.entries.lock().iter().map(|entry| entry.log_index).collect()
    }

    #[test]
    fn large_entries_are_cached_until_unused_or_over_capacity() {
        let large = entry(2, ENTRY_BYTES_MIN);
        let cache = EntryCache::new(2 * large.bytes_len());
        for useless in [entry(2, 100), entry(1, ENTRY_BYTES_MIN), entry(5, ENTRY_BYTES_MIN)] {
            cache.offer(9, &useless);
        }
        assert!(cache.get(9).is_none());
        [1, 2, 2].iter().for_each(|index| cache.offer(*index, &large));
        assert_eq!(cache.get(1).map(|frames| frames.len()), Some(2));
        cache.offer(3, &large);
        assert_eq!(kept(&cache), [1, 3]);
        cache.evict_unused();
        cache.get(1);
        cache.evict_unused();
        assert_eq!(kept(&cache), [1]);
    }
}
