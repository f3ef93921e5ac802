//! Keeps the frames of the entries that were applied last, so that caught-up readers need no decompression.
//!
//! Invariant: it holds only committed entries, which never change. It gets every entry, compressed or not, so that it
//! pins no buffer that the log's tail has dropped.

use std::collections::VecDeque;

use parking_lot::Mutex;

use crate::frames::Frames;

/// The memory of an entry besides the bytes of its frames, and that of each frame.
const ENTRY_BYTES: usize = 192;
const FRAME_BYTES: usize = 8;

pub struct DecodedEntries {
    bytes_max: usize,
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    /// In log order.
    entries: VecDeque<(u64, Frames)>,
    bytes: usize,
}

impl DecodedEntries {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            kept: Mutex::default(),
        }
    }

    /// Adds the next entry. It is kept even if it exceeds the limit by itself.
    pub fn push(&self, log_index: u64, frames: &Frames) {
        let mut kept = self.kept.lock();
        kept.bytes += cost(frames);
        while kept.bytes > self.bytes_max
            && let Some((_, oldest)) = kept.entries.pop_front()
        {
            kept.bytes -= cost(&oldest);
        }
        kept.entries.push_back((log_index, frames.clone()));
    }

    pub fn get(&self, log_index: u64) -> Option<Frames> {
        let entries = &self.kept.lock().entries;
        let at = entries.binary_search_by_key(&log_index, |(index, _)| *index).ok()?;
        Some(entries[at].1.clone())
    }
}

fn cost(frames: &Frames) -> usize {
    ENTRY_BYTES + FRAME_BYTES * frames.len() + frames.bytes_len()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::frames::pack;

    #[test]
    fn the_newest_entries_are_kept_within_the_limit() {
        let entry = |bytes| Frames::parse(pack(&[Bytes::from(vec![7; bytes])])).unwrap();
        let decoded = DecodedEntries::new(2 * cost(&entry(100)));
        let kept = || (0..9).filter(|index| decoded.get(*index).is_some()).collect::<Vec<_>>();
        [1, 2, 4].iter().for_each(|index| decoded.push(*index, &entry(100)));
        assert_eq!(kept(), [2, 4]);
        decoded.push(5, &entry(10_000));
        assert_eq!(kept(), [5]);
        decoded.push(6, &entry(100));
        assert_eq!(kept(), [6]);
    }
}
