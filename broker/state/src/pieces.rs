//! Provides a sorted map, stored as a sequence of small sorted chunks, for keys that are mostly inserted and removed in
//! order.
//!
//! With that access pattern, a B-tree would repeatedly split its last node and leave all others half empty.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

pub use crate::deprecated::pieces::*;

/// Maximum number of entries in a chunk.
const CHUNK_MAX: usize = 64;
/// A chunk is shrunk once at most one in this many of its slots is used.
const SHRINK_RATIO: usize = 4;

#[derive(Clone, Debug)]
pub struct ChunkedMap<K, V = ()> {
    /// Non-empty chunks. A chunk's key is at most its smallest key, and greater than every key of the previous chunk.
    chunks: BTreeMap<K, Vec<(K, V)>>,
    len: usize,
}

impl<K, V> Default for ChunkedMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: BTreeMap::new(),
            len: 0,
        }
    }
}

impl<K: Ord + Copy, V> ChunkedMap<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value for a key.
    pub fn get(&self, key: K) -> Option<&V> {
        let (_, chunk) = self.chunks.range(..=key).next_back()?;
        let at = chunk.binary_search_by_key(&key, |(key, _)| *key).ok()?;
        Some(&chunk[at].1)
    }

    /// Returns the smallest key.
    pub fn first(&self) -> Option<K> {
        let (_, chunk) = self.chunks.first_key_value()?;
        chunk.first().map(|(key, _)| *key)
    }

    /// Inserts an entry, or replaces the value of an existing key.
    pub fn insert(&mut self, key: K, value: V) {
        let Some((_, chunk)) = self.chunks.range_mut(..=key).next_back() else {
            self.len += 1;
            return self.insert_between(key, value);
        };
        let at = match chunk.binary_search_by_key(&key, |(key, _)| *key) {
            Ok(at) => {
                chunk[at].1 = value;
                return;
            }
            Err(at) => at,
        };
        self.len += 1;
        if chunk.len() < CHUNK_MAX {
            chunk.insert(at, (key, value));
        } else if at == chunk.len() {
            self.insert_between(key, value);
        } else {
            let mut upper = chunk.split_off(CHUNK_MAX / 2);
            match at.checked_sub(CHUNK_MAX / 2) {
                Some(at) if at > 0 => upper.insert(at, (key, value)),
                _ => chunk.insert(at, (key, value)),
            }
            self.chunks.insert(upper[0].0, upper);
        }
    }

    /// Inserts an entry that belongs after a full chunk or before all chunks. It goes into the next chunk if that is
    /// not full, and otherwise into a new one, so keys inserted in order leave full chunks behind.
    fn insert_between(&mut self, key: K, value: V) {
        let next = self.chunks.range((Bound::Excluded(key), Bound::Unbounded)).next();
        let name = next.filter(|(_, chunk)| chunk.len() < CHUNK_MAX).map(|(name, _)| *name);
        let mut chunk = name.and_then(|name| self.chunks.remove(&name)).unwrap_or_default();
        chunk.insert(0, (key, value));
        self.chunks.insert(key, chunk);
    }

    /// Removes an entry and returns its value.
    pub fn remove(&mut self, key: K) -> Option<V> {
        let (name, chunk) = self.chunks.range_mut(..=key).next_back()?;
        let at = chunk.binary_search_by_key(&key, |(key, _)| *key).ok()?;
        let (_, value) = chunk.remove(at);
        self.len -= 1;
        if chunk.is_empty() {
            let name = *name;
            self.chunks.remove(&name);
        } else if chunk.len() * SHRINK_RATIO <= chunk.capacity() {
            chunk.shrink_to(chunk.len() * 2);
        }
        Some(value)
    }

    /// Iterates over all entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.range(..)
    }

    /// Iterates over the entries whose keys are within `bounds`.
    pub fn range(&self, bounds: impl RangeBounds<K>) -> impl Iterator<Item = (K, &V)> {
        let (from, to) = (bounds.start_bound().cloned(), bounds.end_bound().cloned());
        let first = match from {
            Bound::Included(key) | Bound::Excluded(key) => self.chunks.range(..=key).next_back(),
            Bound::Unbounded => None,
        };
        let first = first.map_or(Bound::Unbounded, |(name, _)| Bound::Included(*name));
        let entries = self.chunks.range((first, Bound::Unbounded));
        let entries = entries.flat_map(|(_, chunk)| chunk.iter().map(|(key, value)| (*key, value)));
        entries
            .skip_while(move |(key, _)| !(from, Bound::Unbounded).contains(key))
            .take_while(move |(key, _)| (Bound::Unbounded, to).contains(key))
    }
}

impl<K: Ord + Copy, V> FromIterator<(K, V)> for ChunkedMap<K, V> {
    fn from_iter<T: IntoIterator<Item = (K, V)>>(entries: T) -> Self {
        let mut chunks = Self::default();
        for (key, value) in entries {
            chunks.insert(key, value);
        }
        chunks
    }
}

/// Compares entries, regardless of how they are divided into chunks.
impl<K: Ord + Copy, V: PartialEq> PartialEq for ChunkedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Ord + Copy, V: Eq> Eq for ChunkedMap<K, V> {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ascending_inserts_leave_little_spare_capacity() {
        let chunks: ChunkedMap<u64> = (0..100_000).map(|key| (key, ())).collect();
        let room: usize = chunks.chunks.values().map(Vec::capacity).sum();
        assert!(room < 100_000 + CHUNK_MAX, "room for {room}");
    }

    #[test]
    fn descending_inserts_share_chunks() {
        let keys = (0..10_000).rev().chain((20_000..30_000).rev());
        let chunks: ChunkedMap<u64> = keys.map(|key| (key, ())).collect();
        assert!(
            chunks.chunks.len() <= 2 * 10_000 / CHUNK_MAX + 2,
            "{}",
            chunks.chunks.len()
        );
    }

    #[test]
    fn sparse_chunks_shrink_after_removals() {
        let mut chunks: ChunkedMap<u64> = (0..100_000).map(|key| (key, ())).collect();
        for key in (0..100_000).filter(|key| key % 50 != 0) {
            chunks.remove(key);
        }
        let room: usize = chunks.chunks.values().map(Vec::capacity).sum();
        assert!(room <= 2_000 * SHRINK_RATIO, "room for {room}");
    }

    proptest! {
        #[test]
        fn chunked_map_matches_btree_map(
            steps in prop::collection::vec((0..600_u64, any::<bool>()), 0..800),
            from in 0..600_u64,
            length in 0..600_u64,
        ) {
            let (mut pieces, mut plain) = (ChunkedMap::default(), BTreeMap::new());
            for (number, (key, comes)) in steps.into_iter().enumerate() {
                if comes || number % 3 == 0 {
                    pieces.insert(key, number);
                    plain.insert(key, number);
                } else {
                    prop_assert_eq!(pieces.remove(key), plain.remove(&key));
                }
                prop_assert_eq!(pieces.get(key), plain.get(&key));
                prop_assert_eq!(pieces.first(), plain.first_key_value().map(|(key, _)| *key));
            }
            prop_assert_eq!(pieces.len(), plain.len());
            prop_assert!(pieces.iter().eq(plain.iter().map(|(key, value)| (*key, value))));
            let bounds = (Bound::Excluded(from), Bound::Included(from + length));
            prop_assert!(pieces.range(bounds).eq(plain.range(bounds).map(|(key, value)| (*key, value))));
            prop_assert_eq!(&pieces, &plain.into_iter().collect());
        }
    }
}
