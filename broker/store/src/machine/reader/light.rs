//! Reads and sweeps the index of light queues, which has one record per message and name: see `light.rs` in the state.
//!
//! Retention does not delete these records, because they are not adjacent. Readers ignore those outside the retained
//! offsets, and each replica sweeps them some time later. So the digest does not cover them.

use std::io;
use std::ops::Range;

use flotilla_raft_store::blocking;
use flotilla_state::Topic;
use flotilla_state::formats::LIGHT_NAME;
use flotilla_state::light::{index_key, index_prefix, parse_index_key};
use flotilla_state::records::{LIGHT_INDEX, QueueId, after_prefix};
use rocksdb::WriteBatch;
use serde::{Deserialize, Serialize};

use super::StateReader;
use crate::kv::{Cursor, Kv};
use crate::read_scope::{self, ReadScope};

/// Maximum number of messages that a lookup counts, about a second's work.
const COUNTED_MAX: u64 = 5_000_000;

/// Selects light queues in one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LightQuery {
    Names(Vec<LightLookup>),
    /// The first `max` names that start with `prefix` and sort after `after`.
    Page {
        prefix: String,
        after: String,
        max: usize,
    },
}

/// Requests the extent of one light queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LightLookup {
    pub name: String,
    /// Queue offsets from which to count its messages.
    pub count_from: Vec<i64>,
    /// How many of its last offsets to return.
    pub tail: usize,
}

impl LightLookup {
    /// Requests only the first and the last offset.
    pub fn of(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }
}

/// The retained messages of a light queue that has any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LightExtent {
    pub name: String,
    /// The queue offset of the first message.
    pub first: i64,
    /// The queue offset of the last message.
    pub last: i64,
    /// One count for each of [`LightLookup::count_from`].
    pub counts: Vec<u64>,
    /// The last offsets, descending.
    pub tail: Vec<i64>,
}

impl LightExtent {
    /// Adds the messages of the same light queue in another Raft group.
    pub fn merge(&mut self, other: Self) {
        self.first = self.first.min(other.first);
        self.last = self.last.max(other.last);
        for (count, more) in self.counts.iter_mut().zip(other.counts) {
            *count += more;
        }
        self.tail.extend(other.tail);
        self.tail.sort_unstable_by_key(|offset| std::cmp::Reverse(*offset));
    }
}

/// Returns the retained offsets of a queue in this Raft group, ascending.
fn retained(topic: &Topic, queue: u32) -> impl Iterator<Item = Range<i64>> {
    let segments = topic.sealed_of(queue).map(|sealed| &sealed.queue);
    let segments = segments.chain(topic.queue(queue));
    let offsets = segments.map(|segment| segment.min_offset..segment.max_offset);
    offsets.filter(|offsets| !offsets.is_empty())
}

impl StateReader {
    /// Returns the first offset of a light queue at or after `from`, within the segment of `from`, and the end of that
    /// segment. Without such an offset, the light queue has no message between `from` and that end.
    pub async fn next_in_light_queue(
        &self,
        topic: &str,
        queue: u32,
        name: &str,
        from: i64,
    ) -> io::Result<(Option<i64>, i64)> {
        let (id, offsets, last_names) = {
            let memory = self.shared.memory.read();
            let Some((id, segment)) = memory.state.topics.segment_at(topic, queue, from) else {
                return Ok((None, from));
            };
            let offsets = from.max(segment.min_offset)..segment.max_offset;
            (id, offsets, memory.last_names.clone())
        };
        let (shared, owned, wanted) = (self.shared.clone(), name.to_owned(), offsets.clone());
        let stored = read_scope::read(move |scope| {
            let kv = shared.kv()?;
            let mut records = NameRecords::open(&kv, id, &owned, scope);
            records.first_in(&wanted)
        });
        // Readers see an entry before its records are written.
        let found = stored.await?.or_else(|| {
            let mut names = last_names.iter();
            let found = names.find(|one| one.queue == id && offsets.contains(&one.queue_offset) && *one.name == *name);
            found.map(|found| found.queue_offset)
        });
        Ok((found, offsets.end.max(from)))
    }

    /// Returns the selected light queues that have messages in the local segments of a queue. A page is sorted by name.
    /// The messages of an entry that is being applied may be missing.
    pub async fn light_queues(&self, topic: &str, queue: u32, query: LightQuery) -> io::Result<Vec<LightExtent>> {
        let found = self.with(|state| {
            let topic = state.topics.get(topic)?;
            Some((
                QueueId::new(topic.id, queue),
                retained(topic, queue).collect::<Vec<_>>(),
            ))
        });
        let Some((id, offsets)) = found.filter(|(_, offsets)| !offsets.is_empty()) else {
            return Ok(Vec::new());
        };
        let is_short = |lookup: &LightLookup| lookup.count_from.is_empty() && lookup.tail == 0;
        let is_short = matches!(&query, LightQuery::Names(lookups) if lookups.iter().all(is_short));
        let shared = self.shared.clone();
        let read = move |scope: ReadScope| -> io::Result<Vec<LightExtent>> {
            let kv = shared.kv()?;
            run_query(&kv, id, &offsets, &query, scope)
        };
        match is_short {
            true => read_scope::read(read).await,
            false => blocking::spawn(move || read(ReadScope::Disk))
                .await
                .map_err(io::Error::other)?,
        }
    }

    /// Scans up to `max` index records starting at the key `from`, and deletes those of removed messages. Returns the key
    /// at which to resume (empty at the end) and the number of deleted records. Blocking.
    pub fn sweep_light_index(&self, from: &[u8], max: usize) -> io::Result<(Vec<u8>, usize)> {
        let kv = self.shared.kv()?;
        let mut cursor = kv.cursor_uncached(vec![LIGHT_INDEX], after_prefix(vec![LIGHT_INDEX]));
        match from {
            [] => cursor.seek_to_first()?,
            from => cursor.seek(from)?,
        };
        let mut out = WriteBatch::default();
        for _ in 0..max {
            let Some((id, name, offset)) = current(&cursor)? else {
                break;
            };
            let is_retained = self.with(|state| {
                let topic = state.topics.by_id(id.topic());
                topic.is_some_and(|topic| retained(topic, id.queue()).any(|offsets| offsets.contains(&offset)))
            });
            if !is_retained {
                out.delete(index_key(id, name, offset));
            }
            cursor.step()?;
        }
        let next = cursor.item().map_or_else(Vec::new, |(key, _)| key.to_vec());
        let removed = out.len();
        if removed > 0 {
            kv.write(out)?;
        }
        Ok((next, removed))
    }
}

fn run_query(
    kv: &Kv,
    queue: QueueId,
    offsets: &[Range<i64>],
    query: &LightQuery,
    scope: ReadScope,
) -> io::Result<Vec<LightExtent>> {
    let extent = |lookup: &LightLookup| NameRecords::open(kv, queue, &lookup.name, scope).extent(offsets, lookup);
    let mut found = Vec::new();
    match query {
        LightQuery::Names(lookups) => {
            for lookup in lookups {
                found.extend(extent(lookup)?);
            }
        }
        LightQuery::Page { prefix, after, max } => {
            let first = index_prefix(queue, prefix);
            let mut cursor = kv.cursor_with_scope(first.clone(), after_prefix(first.clone()), scope);
            cursor.seek(&first.max(after_name(queue, after)))?;
            while found.len() < *max {
                let Some(lookup) = current(&cursor)?.map(|(_, name, _)| LightLookup::of(name)) else {
                    break;
                };
                found.extend(extent(&lookup)?);
                cursor.seek(&after_name(queue, &lookup.name))?;
            }
        }
    }
    Ok(found)
}

/// Returns a key after all records of a name, and before those of all later names.
fn after_name(queue: QueueId, name: &str) -> Vec<u8> {
    let mut key = index_prefix(queue, name);
    key.push(1);
    key
}

/// Decodes the record at a cursor.
fn current<'a>(cursor: &'a Cursor<'_>) -> io::Result<Option<(QueueId, &'a str, i64)>> {
    let Some((key, value)) = cursor.item() else {
        return Ok(None);
    };
    let version = value.first().copied().unwrap_or_default();
    LIGHT_NAME
        .check(version.into())
        .map_err(|newer| cursor.reject_newer(newer))?;
    let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "light queue index record is corrupt");
    parse_index_key(key).ok_or_else(corrupt).map(Some)
}

/// Reads the index records of one name. Its cursor cannot reach those of other names.
struct NameRecords<'a> {
    cursor: Cursor<'a>,
    queue: QueueId,
    name: &'a str,
}

impl<'a> NameRecords<'a> {
    fn open(kv: &'a Kv, queue: QueueId, name: &'a str, scope: ReadScope) -> Self {
        let cursor = kv.cursor_with_scope(index_key(queue, name, 0), after_name(queue, name), scope);
        Self { cursor, queue, name }
    }

    fn offset(&self) -> io::Result<Option<i64>> {
        Ok(current(&self.cursor)?.map(|(_, _, offset)| offset))
    }

    fn first_in(&mut self, offsets: &Range<i64>) -> io::Result<Option<i64>> {
        self.cursor.seek(&index_key(self.queue, self.name, offsets.start))?;
        Ok(self.offset()?.filter(|offset| offsets.contains(offset)))
    }

    fn extent(&mut self, retained: &[Range<i64>], lookup: &LightLookup) -> io::Result<Option<LightExtent>> {
        let mut firsts = retained.iter().map(|offsets| self.first_in(offsets));
        let Some(first) = firsts.find_map(Result::transpose).transpose()? else {
            return Ok(None);
        };
        let mut extent = LightExtent {
            name: lookup.name.clone(),
            first,
            last: first,
            counts: vec![0; lookup.count_from.len()],
            tail: Vec::new(),
        };
        // One walk from the last message backwards serves all counts.
        let mut counting: Vec<usize> = (0..lookup.count_from.len()).collect();
        counting.sort_unstable_by_key(|index| lookup.count_from[*index]);
        let mut seen = 0;
        'walk: for offsets in retained.iter().rev() {
            self.cursor
                .seek_back(&index_key(self.queue, self.name, offsets.end - 1))?;
            while let Some(offset) = self.offset()?.filter(|offset| offsets.contains(offset)) {
                extent.last = extent.last.max(offset);
                while let Some(index) = counting.pop_if(|index| lookup.count_from[*index] > offset) {
                    extent.counts[index] = seen;
                }
                if extent.tail.len() < lookup.tail {
                    extent.tail.push(offset);
                } else if counting.is_empty() || seen >= COUNTED_MAX {
                    break 'walk;
                }
                seen += 1;
                self.cursor.step_back()?;
            }
        }
        for index in counting {
            extent.counts[index] = seen;
        }
        Ok(Some(extent))
    }
}
