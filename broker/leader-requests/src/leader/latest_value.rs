//! Finds the latest message of a key in one segment of a compacted topic.

use std::io;

use flotilla_api::message::peek_properties;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::EntryReader;
use flotilla_state::compacted_keys;
use flotilla_store::machine::{CompactedSegment, LocatedMessage};

/// Candidates fetched per lookup in the key index. The first is normally the message.
const CANDIDATES_MAX: usize = 64;

/// Returns the key of a message in wire form.
pub fn key_of_message(message: &[u8]) -> Option<&str> {
    compacted_keys::key_of(peek_properties(message).ok()?)
}

/// Locates the newest message with this key, which may be a tombstone. Messages only move from the log to the archive, so
/// the log is searched first.
pub async fn find(replica: &Replica, segment: &CompactedSegment, key: &str) -> io::Result<Option<LocatedMessage>> {
    let end = segment.bounds.successor.map_or(i64::MAX, |_| segment.bounds.max_offset);
    let (mut reader, mut before) = (EntryReader::new(replica), end);
    'log: loop {
        let (of, wanted) = (segment.clone(), key.to_owned());
        let found = replica.read_state(move |state| state.uncompacted_with_key(&of, &wanted, before, CANDIDATES_MAX));
        let candidates = found.await?;
        for &offset in &candidates {
            let (topic, queue) = (&segment.step.topic, segment.step.queue);
            let located = replica.state.locate_async(topic, queue, offset, 1).await?.pop();
            let located = located.filter(|located| located.queue_offset == offset);
            let message = match &located {
                Some(located) => reader.message(located).await?,
                None => None,
            };
            match message {
                Some(message) if key_of_message(&message) == Some(key) => return Ok(located),
                Some(_) => before = offset,
                // Compaction has removed it meanwhile, perhaps for a message that is newer than all candidates.
                None if has_advanced(replica, segment, offset).await? => {
                    before = end;
                    continue 'log;
                }
                None => {
                    return Err(io::Error::other(format!(
                        "the message at offset {offset} is unavailable"
                    )));
                }
            }
        }
        if candidates.len() < CANDIDATES_MAX {
            break;
        }
    }
    let (segment, key) = (segment.clone(), key.to_owned());
    let offsets = segment.bounds.start..end;
    let archived = replica.read_state(move |state| state.archived_with_key(&segment, offsets, &key, key_of_message));
    Ok(archived.await?.map(|archived| archived.located))
}

/// Returns whether compaction has passed an offset, so that another search will not find it again.
async fn has_advanced(replica: &Replica, segment: &CompactedSegment, offset: i64) -> io::Result<bool> {
    let id = segment.id;
    let progress = replica.read_state(move |state| state.stored_progress(id)).await?;
    Ok(progress.next > offset)
}
