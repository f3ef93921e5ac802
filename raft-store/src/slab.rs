//! Allocates large entries from slabs. Such entries stay in the log's tail and leave it in FIFO order.
//!
//! A general allocator retains megabytes for each size class, and entries come in all sizes. Slabs have one size, so
//! the slab vacated by the oldest entries is reused for the newest. Empty slabs are pooled, because the allocator would
//! return their pages to the operating system.

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

/// The size of a slab. A tail uses up to two slabs beyond its entries: the remainders of its oldest and newest slab.
pub const SLAB_BYTES: usize = 2 << 20;
/// A smaller buffer wastes little on its own, and a reader that retained it would pin a whole slab.
const SHARED_BYTES_MIN: usize = 32 << 10;
/// A larger buffer would leave too much of a slab unused.
const SHARED_BYTES_MAX: usize = SLAB_BYTES / 4;
/// The maximum number of empty slabs that a process pools.
pub const EMPTY_MAX: usize = 2;

static EMPTY: Mutex<Vec<BytesMut>> = Mutex::new(Vec::new());

/// Drops an entry's bytes, and pools their slab if it is now empty.
pub(crate) fn recycle(bytes: Bytes) {
    if let Some(slab) = emptied(bytes) {
        let mut empty = EMPTY.lock();
        if empty.len() < EMPTY_MAX {
            empty.push(slab);
        }
    }
}

fn emptied(bytes: Bytes) -> Option<BytesMut> {
    let mut slab = bytes.try_into_mut().ok()?;
    slab.clear();
    (slab.try_reclaim(SLAB_BYTES) && slab.capacity() == SLAB_BYTES).then_some(slab)
}

/// Allocates buffers for one source of entries.
#[derive(Debug, Default)]
pub struct Slab {
    /// The unused rest of the newest slab.
    rest: BytesMut,
    /// Bytes of large buffers allocated before the first slab. A short-lived connection must not pin a slab for a
    /// single entry.
    before: usize,
}

impl Slab {
    /// Returns an empty buffer with a capacity of `bytes`.
    pub fn allocate(&mut self, bytes: usize) -> BytesMut {
        if !(SHARED_BYTES_MIN..=SHARED_BYTES_MAX).contains(&bytes) {
            return BytesMut::with_capacity(bytes);
        }
        if self.before < SLAB_BYTES {
            self.before += bytes;
            return BytesMut::with_capacity(bytes);
        }
        if self.rest.capacity() < bytes {
            let empty = EMPTY.lock().pop();
            self.rest = empty.unwrap_or_else(|| BytesMut::with_capacity(SLAB_BYTES));
        }
        let rest = self.rest.split_off(bytes);
        std::mem::replace(&mut self.rest, rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slab_is_reclaimed_when_its_last_entry_is_released() {
        let mut slab = BytesMut::zeroed(SLAB_BYTES);
        let start = slab.as_ptr();
        let [first, second] = [100, 200].map(|bytes| slab.split_to(bytes).freeze().slice(8..));
        drop(slab);
        assert_eq!(emptied(first), None);
        let empty = emptied(second).expect("the slab");
        assert_eq!((empty.as_ptr(), empty.len(), empty.capacity()), (start, 0, SLAB_BYTES));
        for other in [100, SLAB_BYTES + 1] {
            assert_eq!(emptied(BytesMut::zeroed(other).freeze()), None);
        }
    }

    #[test]
    fn large_buffers_share_a_slab_after_enough_allocations() {
        let mut slab = Slab::default();
        for _ in 0..SLAB_BYTES / SHARED_BYTES_MAX {
            slab.allocate(SHARED_BYTES_MAX);
        }
        assert_eq!(slab.rest.capacity(), 0);
        let first = slab.allocate(SHARED_BYTES_MIN);
        slab.allocate(SHARED_BYTES_MIN - 1);
        slab.allocate(SHARED_BYTES_MAX + 1);
        let second = slab.allocate(SHARED_BYTES_MAX);
        assert_eq!(second.as_ptr(), first.as_ptr().wrapping_add(SHARED_BYTES_MIN));
        for _ in 0..8 {
            let room = slab.allocate(SHARED_BYTES_MAX);
            assert_eq!((room.len(), room.capacity()), (0, SHARED_BYTES_MAX));
        }
    }
}
