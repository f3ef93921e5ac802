//! Finds a topic's newest messages with a tag in one Raft group.
//!
//! Tags have no index of their own, which every send would pay for. The queue index holds each message's tag hash, so a
//! query reads the index of all queues backwards, merged by store time, and reads only the messages whose hash matches.
//! Tiered messages are left out, because the query would download all of them.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};

use bytes::BytesMut;
use flotilla_api::limits::{PULL_BYTES_MAX, TAG_QUERY_SCANNED_MAX};
use flotilla_api::message::peek_properties;
use flotilla_api::properties;
use flotilla_api::tag::java_string_hash;
use flotilla_raft_store::blocking;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::{CopyOutcome, EntryReader};
use flotilla_store::machine::{LocatedMessage, StateReader};

/// Index entries read per lookup.
const PAGE_ENTRIES: i64 = 256;
/// Maximum number of messages with a matching hash that a query keeps and reads. Different tags can have the same hash.
const CANDIDATES_MAX: usize = 1_024;

/// Returns up to `max` messages with the tag that were stored within `stored`, newest first, as a response body.
pub async fn find(
    replica: &Replica,
    topic: &str,
    tag: &str,
    stored: RangeInclusive<i64>,
    max: usize,
) -> io::Result<BytesMut> {
    let (state, name, hash) = (replica.state.clone(), topic.to_owned(), java_string_hash(tag));
    let scan = move || {
        let unread = segments_until(&state, &name, *stored.end())?;
        newest_with_hash(unread, hash, &stored, |queue, from, entries| {
            state.locate(&name, queue, from, entries)
        })
    };
    let candidates = blocking::spawn(scan).await.map_err(io::Error::other)??;
    let (mut body, mut found) = (BytesMut::new(), 0);
    for candidate in candidates {
        let start = body.len();
        let copied = EntryReader::new(replica).copy(&candidate, usize::MAX, &mut body).await;
        if copied? != CopyOutcome::Appended {
            continue;
        }
        if !peek_properties(&body[start..]).is_ok_and(|text| properties::get(text, properties::TAGS) == Some(tag)) {
            body.truncate(start);
            continue;
        }
        found += 1;
        // The node that merges the Raft groups' results drops the last message if it does not fit.
        if found == max || body.len() >= PULL_BYTES_MAX {
            break;
        }
    }
    Ok(body)
}

/// Returns the local messages that were stored up to `end`, as queues with ranges of consecutive offsets.
fn segments_until(state: &StateReader, topic: &str, end: i64) -> io::Result<Vec<(u32, Range<i64>)>> {
    let mut segments = Vec::new();
    for (queue, segment) in state.segments_of(topic) {
        let after = state.offset_by_time(topic, queue, segment.generation, end.saturating_add(1), false)?;
        let gaps = state.gaps(topic, queue, segment.generation);
        let tiered = state.tiered(topic, queue, segment.generation);
        let first = tiered.map_or(segment.min_offset, |tiered| tiered.end);
        segments.extend(gaps.runs(first..after).map(|run| (queue, run)));
    }
    Ok(segments)
}

/// Returns the newest index entries with this tag hash, newest first. `locate` reads a queue's index from an offset.
fn newest_with_hash(
    segments: Vec<(u32, Range<i64>)>,
    hash: i32,
    stored: &RangeInclusive<i64>,
    mut locate: impl FnMut(u32, i64, usize) -> io::Result<Vec<LocatedMessage>>,
) -> io::Result<Vec<LocatedMessage>> {
    // The unread offsets of each segment, by an upper bound on their store times.
    let mut unread = BTreeMap::new();
    for (index, segment) in segments.into_iter().enumerate() {
        unread.insert((*stored.end(), index), segment);
    }
    let (mut candidates, mut scanned) = (BTreeMap::new(), 0);
    while let Some(((newest, index), (queue, offsets))) = unread.pop_last() {
        let oldest_kept = candidates.keys().next().filter(|_| candidates.len() == CANDIDATES_MAX);
        let oldest_wanted = oldest_kept.map_or(*stored.start(), |&(time, _, _)| time);
        if newest < oldest_wanted || scanned >= TAG_QUERY_SCANNED_MAX {
            break;
        }
        if offsets.is_empty() {
            continue;
        }
        let from = offsets.start.max(offsets.end - PAGE_ENTRIES);
        let page = locate(queue, from, usize::try_from(offsets.end - from).unwrap_or_default())?;
        scanned += page.len();
        // The page starts later if compaction has removed its first messages.
        if let Some(first) = page.first() {
            unread.insert((first.store_time, index), (queue, offsets.start..from));
        }
        for entry in page {
            if entry.tag_hash == hash && stored.contains(&entry.store_time) {
                candidates.insert((entry.store_time, entry.log_index, entry.slot), entry);
            }
            if candidates.len() > CANDIDATES_MAX {
                candidates.pop_first();
            }
        }
    }
    Ok(candidates.into_values().rev().collect())
}

#[cfg(test)]
mod tests {
    use flotilla_state::records::QueueId;

    use super::*;

    /// Searches two queues that take turns: offset n of queue q is stored at time 2n + q. Returns the store times of
    /// the matches, and the number of entries read.
    fn search(length: i64, stored: RangeInclusive<i64>, has_tag: impl Fn(i64) -> bool) -> (Vec<i64>, usize) {
        let mut read = 0;
        let locate = |queue: u32, from: i64, entries: usize| {
            read += entries;
            let entry = |queue_offset: i64| {
                let store_time = 2 * queue_offset + i64::from(queue);
                LocatedMessage {
                    queue: QueueId::new(1, queue),
                    queue_offset,
                    log_index: store_time.unsigned_abs(),
                    slot: 0,
                    store_time,
                    tag_hash: i32::from(has_tag(store_time)),
                }
            };
            Ok((from..length).take(entries).map(entry).collect())
        };
        let found = newest_with_hash(vec![(0, 0..length), (1, 0..length), (2, 5..5)], 1, &stored, locate).unwrap();
        (found.iter().map(|entry| entry.store_time).collect(), read)
    }

    #[test]
    fn search_returns_matches_of_all_queues_newest_first_in_time_range() {
        let has_tag = |time: i64| time % 333 == 0;
        assert_eq!(
            search(700, 0..=i64::MAX, has_tag),
            (vec![1_332, 999, 666, 333, 0], 1_400)
        );
        assert_eq!(search(700, 333..=999, has_tag).0, [999, 666, 333]);
    }

    #[test]
    fn a_search_stops_at_enough_matches_at_the_begin_time_or_at_the_limit() {
        let (found, read) = search(1_000_000, 0..=i64::MAX, |_| true);
        let newest: Vec<i64> = (0..2_000_000).rev().take(CANDIDATES_MAX).collect();
        assert_eq!(found, newest);
        assert!(read < 2 * CANDIDATES_MAX, "{read}");
        assert_eq!(search(1_000_000, 1_999_990..=i64::MAX, |_| false).1, 512);
        let (found, read) = search(1_000_000, 0..=i64::MAX, |time| time == 7 || time == 1_001_000);
        assert_eq!(found, [1_001_000]);
        assert!(read < TAG_QUERY_SCANNED_MAX + 256, "{read}");
    }
}
