//! Indexes the keys of archived messages.
//!
//! These keys have their own records, because runs are removed together with the log, and archived messages outlive it.
//! `topics/archive.rs` in the state defines the records. Each replica independently sweeps the records of removed
//! messages some time later. Until then, such a record resolves to no message.

use std::io;

use flotilla_state::formats::ARCHIVED_KEY;
use flotilla_state::records::{ARCHIVE_KEY, KeyBuilder, QueueId, after_prefix};
use rocksdb::WriteBatch;

use super::{KeyHit, StoreTimes};
use crate::kv::{Cursor, Kv};

/// Calls `found` for messages with keys of this hash, stored within `times`, newest entry first, until it returns false.
pub(super) fn find(
    kv: &Kv,
    hash: u64,
    times: StoreTimes,
    mut found: impl FnMut(KeyHit) -> io::Result<bool>,
) -> io::Result<()> {
    let from = KeyBuilder::new(ARCHIVE_KEY).u64(hash).finish();
    let mut cursor = kv.cursor_uncached(from.clone(), after_prefix(from));
    let mut is_valid = cursor.seek_to_last()?;
    while is_valid {
        let Some((hit, store_time)) = decode_hit(&cursor)? else {
            break;
        };
        if (times.oldest..=times.newest).contains(&store_time) && !found(hit)? {
            break;
        }
        is_valid = cursor.step_back()?;
    }
    Ok(())
}

/// Like [`find`] for many descending `hashes`; `found` ends the search for its hash only. One cursor serves all, which
/// reads the index of each table once instead of once per hash.
pub(super) fn find_all(
    kv: &Kv,
    hashes: impl IntoIterator<Item = u64>,
    mut found: impl FnMut(u64, KeyHit) -> bool,
) -> io::Result<()> {
    let mut cursor = kv.cursor_uncached(vec![ARCHIVE_KEY], after_prefix(vec![ARCHIVE_KEY]));
    let mut is_started = false;
    for hash in hashes {
        let prefix = KeyBuilder::new(ARCHIVE_KEY).u64(hash).finish();
        // The key of the last possible position.
        let last = [&prefix[..], &[u8::MAX; 10]].concat();
        if !is_started || cursor.item().is_some_and(|(key, _)| key > last.as_slice()) {
            cursor.seek_back(&last)?;
            is_started = true;
        }
        while cursor.item().is_some_and(|(key, _)| key.starts_with(&prefix))
            && let Some((hit, _)) = decode_hit(&cursor)?
            && found(hash, hit)
        {
            cursor.step_back()?;
        }
    }
    Ok(())
}

/// Scans up to `max` records starting at the key `from`, and deletes those of removed messages. Returns the key at
/// which to resume (empty at the end) and the number of deleted records.
pub(super) fn sweep(
    kv: &Kv,
    from: &[u8],
    max: usize,
    is_gone: impl Fn(KeyHit) -> bool,
) -> io::Result<(Vec<u8>, usize)> {
    let mut cursor = kv.cursor_uncached(vec![ARCHIVE_KEY], after_prefix(vec![ARCHIVE_KEY]));
    let mut is_valid = match from {
        [] => cursor.seek_to_first()?,
        from => cursor.seek(from)?,
    };
    let mut out = WriteBatch::default();
    for _ in 0..max {
        let (true, Some((hit, _))) = (is_valid, decode_hit(&cursor)?) else {
            break;
        };
        if let Some((key, _)) = cursor.item().filter(|_| is_gone(hit)) {
            out.delete(key);
        }
        is_valid = cursor.step()?;
    }
    let next = cursor
        .item()
        .filter(|_| is_valid)
        .map_or_else(Vec::new, |(key, _)| key.to_vec());
    let removed = out.len();
    if removed > 0 {
        kv.write(out)?;
    }
    Ok((next, removed))
}

/// Decodes the current record into the message that it refers to and its store time.
fn decode_hit(cursor: &Cursor<'_>) -> io::Result<Option<(KeyHit, i64)>> {
    let Some((_, value)) = cursor.item() else {
        return Ok(None);
    };
    let version = value.first().copied().unwrap_or_default();
    ARCHIVED_KEY
        .check(version.into())
        .map_err(|newer| cursor.reject_newer(newer))?;
    let numbers = value
        .get(1..)
        .and_then(|numbers| numbers.as_chunks::<8>().0.as_array::<3>());
    let [queue, queue_offset, store_time] =
        numbers.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "archived key record is corrupt"))?;
    let hit = KeyHit {
        queue: QueueId(u64::from_be_bytes(*queue)),
        queue_offset: i64::from_be_bytes(*queue_offset),
    };
    Ok(Some((hit, i64::from_be_bytes(*store_time))))
}
