//! Deduplicates messages that another node forwarded to this Raft group.
//!
//! The node that received a message from a client (the *ingress*) assigns it a sequence number before forwarding it. If
//! the leader fails before it responds, the ingress resends the message with the same number, and apply replies with
//! the location of the original. The last [`SEQUENCES_PER_INGRESS`] numbers of each ingress process are retained.
//!
//! Invariant: no two messages are stored under the same retained sequence number of an ingress. A resent message whose
//! number is no longer retained is rejected, because it is unknown whether it was stored. The messages of a batch share
//! a number and an entry, so only the first one is recorded.

use std::borrow::Cow;
use std::collections::BTreeMap;

use flotilla_raft_store::invariant::CheckResult;
use flotilla_raft_store::must_hold;

use super::codec::{Decoder, Encoder, Malformed, NumberEncoding};
use super::effects::{Effects, ForwardedItem, LogSlot, StoredAt};
use super::records::{self, KeyBuilder};
pub use crate::deprecated::forwarded::*;

/// Sequence numbers retained per ingress. Exceeds the number of sends that an ingress may have in flight.
pub const SEQUENCES_PER_INGRESS: u64 = 4_096;
/// Maximum number of tracked ingress processes. The least recently active one is evicted first.
pub const INGRESSES_MAX: usize = 64;
pub(super) const RECORD_VERSION: u8 = 1;
/// Version of the per-entry record that uses [`NumberEncoding::Deltas`].
pub(super) const WITH_DELTAS_VERSION: u8 = 2;
const TABLE: &str = "forwarded";
/// Maximum number of items in one record, which covers all frames of an entry.
const ITEMS_MAX: usize = 4_096;
const HEAD_BYTES: usize = 5;
/// Size of an item with fixed-width integers. Deltas are usually smaller.
const ITEM_BYTES: usize = 34;

/// The sequence number that an ingress assigned to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardMark {
    /// Identifies the ingress process: a random number chosen at its start.
    pub ingress: u64,
    /// The sequence number. The messages of a batch share one.
    pub sequence: u64,
    /// The message's index in its batch.
    pub part: u16,
    /// Whether the ingress has sent this number before.
    pub repeated: bool,
}

impl ForwardMark {
    /// Returns the mark of the send that comes `count` positions later in a bundle.
    pub fn after(self, count: u64) -> Self {
        Self {
            sequence: self.sequence.wrapping_add(count),
            ..self
        }
    }

    /// Encodes the mark byte of a frame: 0 for no mark, 1 for a first attempt, 2 for a retry.
    pub fn byte(mark: Option<&Self>) -> u8 {
        match mark {
            None => 0,
            Some(mark) => 1 + u8::from(mark.repeated),
        }
    }

    /// Decodes the mark byte. Returns whether the message is a retry, or `None` if it has no mark.
    pub fn repeated_in(byte: u8) -> Result<Option<bool>, Malformed> {
        match byte {
            0 => Ok(None),
            1 | 2 => Ok(Some(byte == 2)),
            _ => Err(Malformed),
        }
    }
}

/// The result of looking up a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SequenceStatus {
    /// Not stored yet.
    New,
    /// Already stored at this location.
    Stored(StoredAt),
    /// Too old to determine whether it was stored.
    Forgotten,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct SequenceWindow {
    ring: Vec<Option<(u64, StoredAt)>>,
    /// The log index of the newest sequence number.
    newest: u64,
    /// Lower numbers may have been stored before this window was created.
    first: u64,
    /// The log index and slot at which the window was created.
    since: LogSlot,
}

impl SequenceWindow {
    fn new(first: u64, since: LogSlot) -> Self {
        Self {
            ring: vec![None; SEQUENCES_PER_INGRESS as usize],
            newest: 0,
            first,
            since,
        }
    }

    fn ring_index(sequence: u64) -> usize {
        (sequence % SEQUENCES_PER_INGRESS) as usize
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forwarded {
    windows: BTreeMap<u64, SequenceWindow>,
    /// Set once an ingress has been evicted: from then on, an unknown ingress may be an evicted one.
    dropped: bool,
    /// The count of retained sequence numbers per log entry.
    kept: BTreeMap<u64, u32>,
}

impl Forwarded {
    /// Estimates the cost of [`Forwarded::check`]. Empty ring cells are cheap.
    pub(super) fn weight(&self) -> usize {
        self.windows.len() * SEQUENCES_PER_INGRESS as usize / 16
    }

    pub(super) fn check(&self) -> CheckResult {
        let ingresses = self.windows.len();
        must_hold!(
            ingresses <= INGRESSES_MAX,
            TABLE,
            "all",
            "{ingresses} ingresses are tracked, but the limit is {INGRESSES_MAX}"
        );
        let mut kept: BTreeMap<u64, u32> = BTreeMap::new();
        for (ingress, window) in &self.windows {
            for (index, item) in window.ring.iter().enumerate() {
                let Some((sequence, stored)) = item else { continue };
                let (expected, since) = (SequenceWindow::ring_index(*sequence), window.since);
                must_hold!(
                    expected == index,
                    TABLE,
                    (ingress, sequence),
                    "stored at ring index {index}, expected {expected}"
                );
                let position = stored.log_slot();
                must_hold!(
                    position >= since,
                    TABLE,
                    (ingress, sequence),
                    "stored at {position:?}, before the window start {since:?}"
                );
                *kept.entry(stored.log_index).or_default() += 1;
            }
        }
        let other = self.kept.iter().find(|(entry, count)| kept.get(*entry) != Some(*count));
        let same = other.is_none() && kept.len() == self.kept.len();
        must_hold!(
            same,
            TABLE,
            "entries",
            "{} entries have reference counts, {} are referenced; first mismatch: {other:?}",
            self.kept.len(),
            kept.len()
        );
        Ok(())
    }

    /// Looks up whether the message with this mark was already stored.
    pub fn seen(&self, mark: &ForwardMark) -> SequenceStatus {
        let Some(window) = self.windows.get(&mark.ingress) else {
            return if self.dropped && mark.repeated {
                SequenceStatus::Forgotten
            } else {
                SequenceStatus::New
            };
        };
        if mark.repeated && mark.sequence < window.first {
            return SequenceStatus::Forgotten;
        }
        match window.ring[SequenceWindow::ring_index(mark.sequence)] {
            Some((sequence, stored)) if sequence == mark.sequence => SequenceStatus::Stored(StoredAt {
                slot: stored.slot.saturating_add(mark.part),
                queue_offset: stored.queue_offset + i64::from(mark.part),
                ..stored
            }),
            Some((sequence, _)) if sequence > mark.sequence && mark.repeated => SequenceStatus::Forgotten,
            _ => SequenceStatus::New,
        }
    }

    /// Records where the first message of a sequence number was stored.
    pub(super) fn stored(&mut self, mark: &ForwardMark, stored: StoredAt, effects: &mut Effects) {
        if !self.windows.contains_key(&mark.ingress) {
            self.admit(mark, stored.log_slot(), effects);
        }
        let item = ForwardedItem {
            ingress: mark.ingress,
            sequence: mark.sequence,
            stored,
        };
        if let Some(emptied) = self.keep(&item) {
            if let Some(entry) = emptied {
                effects.delete(entry_key(entry));
            }
            if effects.forwarded.is_empty() {
                effects.forwarded.reserve(effects.frames);
            }
            effects.forwarded.push(item);
        }
    }

    /// Starts tracking an ingress, evicting another at the limit, and persists the set of tracked ingresses.
    fn admit(&mut self, mark: &ForwardMark, since: LogSlot, effects: &mut Effects) {
        if self.windows.len() >= INGRESSES_MAX {
            let oldest = self.windows.iter().min_by_key(|(id, window)| (window.newest, **id));
            if let Some(id) = oldest.map(|(id, _)| *id)
                && let Some(window) = self.windows.remove(&id)
            {
                self.dropped = true;
                for (_, stored) in window.ring.into_iter().flatten() {
                    if let Some(entry) = self.release(stored.log_index) {
                        effects.delete(entry_key(entry));
                    }
                }
            }
        }
        let first = if self.dropped { mark.sequence } else { 0 };
        self.windows.insert(mark.ingress, SequenceWindow::new(first, since));
        let mut out = Encoder::starting(&[RECORD_VERSION]);
        out.bool(self.dropped);
        let windows: Vec<_> = self.windows.iter().collect();
        out.list(&windows, |out, (id, window)| {
            out.u64(**id)
                .u64(window.first)
                .u64(window.since.log_index)
                .u16(window.since.slot);
        });
        effects.put(KeyBuilder::new(records::INGRESSES).finish(), out.finish());
    }

    /// Retains a sequence number. Returns `None` if the number is too old, and otherwise the log index, if any, whose
    /// last retained number it displaced.
    fn keep(&mut self, item: &ForwardedItem) -> Option<Option<u64>> {
        let window = self.windows.get_mut(&item.ingress)?;
        if item.stored.log_slot() < window.since {
            return None;
        }
        let cell = &mut window.ring[SequenceWindow::ring_index(item.sequence)];
        if cell.is_some_and(|(sequence, _)| sequence > item.sequence) {
            return None;
        }
        let evicted = cell.replace((item.sequence, item.stored));
        window.newest = window.newest.max(item.stored.log_index);
        *self.kept.entry(item.stored.log_index).or_default() += 1;
        Some(evicted.and_then(|(_, stored)| self.release(stored.log_index)))
    }

    /// Releases one sequence number of an entry. Returns the log index if that was its last.
    fn release(&mut self, log_index: u64) -> Option<u64> {
        let kept = self.kept.get_mut(&log_index)?;
        *kept -= 1;
        if *kept > 0 {
            return None;
        }
        self.kept.remove(&log_index);
        Some(log_index)
    }

    pub(super) fn load_ingresses(&mut self, value: &[u8]) -> Result<(), Malformed> {
        let mut from = Decoder::new(value);
        if from.u8()? != RECORD_VERSION {
            return Err(Malformed);
        }
        self.dropped = from.bool()?;
        let windows = from.list(INGRESSES_MAX, |from| {
            let (id, first) = (from.u64()?, from.u64()?);
            let since = LogSlot {
                log_index: from.u64()?,
                slot: from.u16()?,
            };
            Ok((id, SequenceWindow::new(first, since)))
        })?;
        from.finish()?;
        self.windows = windows.into_iter().collect();
        Ok(())
    }

    /// Loads the record of an entry. Records are loaded in log order, so later numbers displace earlier ones as they
    /// did originally.
    pub(super) fn load_entry(&mut self, mut key: Decoder<'_>, value: &[u8]) -> Result<(), Malformed> {
        let log_index = key.u64()?;
        key.finish()?;
        for item in decode_items(log_index, value)? {
            // Items from before an ingress was evicted are skipped, even if it returned later.
            self.keep(&item);
        }
        Ok(())
    }
}

fn entry_key(log_index: u64) -> Vec<u8> {
    KeyBuilder::new(records::FORWARDED).u64(log_index).finish()
}

/// Returns the key and value of the record that holds an entry's sequence numbers.
pub fn entry_record(log_index: u64, items: &[ForwardedItem], numbers: NumberEncoding) -> (Vec<u8>, Vec<u8>) {
    (entry_key(log_index), encode_items(items, numbers))
}

/// Normalizes a record's value to fixed-width integers for the digest, because replicas switch to deltas at different
/// entries.
pub fn for_digest<'a>(key: &[u8], value: &'a [u8]) -> Result<Cow<'a, [u8]>, Malformed> {
    Ok(match (key, value) {
        ([records::FORWARDED, ..], [WITH_DELTAS_VERSION, ..]) => {
            encode_items(&decode_items(0, value)?, NumberEncoding::Whole).into()
        }
        _ => value.into(),
    })
}

fn encode_items(items: &[ForwardedItem], numbers: NumberEncoding) -> Vec<u8> {
    let mut out = Encoder::with_room(HEAD_BYTES + ITEM_BYTES * items.len());
    out.u8(match numbers {
        NumberEncoding::Whole => RECORD_VERSION,
        NumberEncoding::Deltas => WITH_DELTAS_VERSION,
    });
    let mut last = [0; 5];
    out.list(items, |out, item| {
        let ForwardedItem {
            ingress,
            sequence,
            stored,
        } = *item;
        let (offset, time) = (stored.queue_offset as u64, stored.store_time as u64);
        match numbers {
            NumberEncoding::Whole => out.u64(ingress).u64(sequence).u16(stored.slot).u64(offset).u64(time),
            NumberEncoding::Deltas => out.deltas(&mut last, [ingress, sequence, stored.slot.into(), offset, time]),
        };
    });
    out.finish()
}

fn decode_items(log_index: u64, value: &[u8]) -> Result<Vec<ForwardedItem>, Malformed> {
    let mut from = Decoder::new(value);
    let (version, mut last) = (from.u8()?, [0; 5]);
    if ![RECORD_VERSION, WITH_DELTAS_VERSION].contains(&version) {
        return Err(Malformed);
    }
    let items = from.list(ITEMS_MAX, |from| {
        let [ingress, sequence, slot, offset, time] = match version {
            RECORD_VERSION => [from.u64()?, from.u64()?, from.u16()?.into(), from.u64()?, from.u64()?],
            _ => from.deltas(&mut last)?,
        };
        let stored = StoredAt {
            log_index,
            slot: u16::try_from(slot).map_err(|_| Malformed)?,
            queue_offset: offset as i64,
            store_time: time as i64,
        };
        Ok(ForwardedItem {
            ingress,
            sequence,
            stored,
        })
    })?;
    from.finish().map(|()| items)
}

#[cfg(test)]
#[path = "forwarded_test.rs"]
mod repeat_tests;

#[cfg(test)]
mod tests {
    use super::super::effects::RecordChange;
    use super::*;

    #[derive(Default)]
    struct Bench {
        state: Forwarded,
        records: BTreeMap<Vec<u8>, Vec<u8>>,
    }

    pub(super) fn mark(ingress: u64, sequence: u64) -> ForwardMark {
        ForwardMark {
            ingress,
            sequence,
            part: 0,
            repeated: false,
        }
    }

    fn at(log_index: u64, slot: u16) -> StoredAt {
        StoredAt {
            log_index,
            slot,
            queue_offset: log_index as i64 * 10 + i64::from(slot),
            store_time: 5,
        }
    }

    impl Bench {
        fn entry(&mut self, log_index: u64, marks: &[ForwardMark]) {
            let mut effects = Effects::default();
            for (mark, slot) in marks.iter().zip(0..) {
                self.state.stored(mark, at(log_index, slot), &mut effects);
            }
            for change in effects.records {
                match change {
                    RecordChange::Put { key, value } => drop(self.records.insert(key, value)),
                    RecordChange::Delete { key } => drop(self.records.remove(&key)),
                    RecordChange::DeleteRange { .. } => unreachable!("no ranges here"),
                }
            }
            if !effects.forwarded.is_empty() {
                let numbers = [NumberEncoding::Whole, NumberEncoding::Deltas][log_index as usize % 2];
                let (key, value) = entry_record(log_index, &effects.forwarded, numbers);
                self.records.insert(key, value);
            }
        }

        fn check_records(&self) {
            let mut loaded = Forwarded::default();
            for (key, value) in &self.records {
                let mut rest = Decoder::new(key);
                match rest.u8().unwrap() {
                    records::INGRESSES => loaded.load_ingresses(value).unwrap(),
                    _ => loaded.load_entry(rest, value).unwrap(),
                }
            }
            assert_eq!(loaded, self.state);
        }
    }

    #[test]
    fn both_record_versions_match_golden_bytes_and_share_a_digest() {
        let items = [(9, 0), (8, 1)].map(|(sequence, slot)| ForwardedItem {
            ingress: 3,
            sequence,
            stored: at(7, slot),
        });
        let [three, five, eight, nine, first, second] = [3, 5, 8, 9, 70, 71].map(u64::to_be_bytes);
        let whole = [
            [&[1, 0, 0, 0, 2][..], &three, &nine, &[0, 0], &first, &five].concat(),
            [&three[..], &eight, &[0, 1], &second, &five].concat(),
        ];
        let (whole, deltas) = (whole.concat(), vec![2, 0, 0, 0, 2, 6, 18, 0, 140, 1, 10, 0, 1, 2, 2, 0]);
        for (numbers, bytes) in [(NumberEncoding::Whole, &whole), (NumberEncoding::Deltas, &deltas)] {
            let (key, value) = entry_record(7, &items, numbers);
            assert_eq!(&value, bytes);
            assert_eq!(decode_items(7, &value), Ok(items.to_vec()));
            assert_eq!(for_digest(&key, &value), Ok(whole.clone().into()));
        }
        assert_eq!(for_digest(&[records::TOPIC], &deltas), Ok(deltas.clone().into()));
    }

    #[test]
    fn duplicate_sequence_returns_stored_position() {
        let mut bench = Bench::default();
        bench.entry(7, &[mark(1, 10), mark(1, 11), mark(2, 10)]);
        assert_eq!(bench.state.seen(&mark(1, 11)), SequenceStatus::Stored(at(7, 1)));
        assert_eq!(bench.state.seen(&mark(2, 10)), SequenceStatus::Stored(at(7, 2)));
        assert_eq!(bench.state.seen(&mark(1, 12)), SequenceStatus::New);
        assert_eq!(bench.state.seen(&mark(3, 10)), SequenceStatus::New);
        let third_of_batch = ForwardMark { part: 2, ..mark(1, 10) };
        assert_eq!(
            bench.state.seen(&third_of_batch),
            SequenceStatus::Stored(StoredAt {
                slot: 2,
                queue_offset: 72,
                ..at(7, 0)
            })
        );
        bench.check_records();
    }

    #[test]
    fn expired_sequence_is_reported_forgotten_only_on_retry() {
        let mut bench = Bench::default();
        bench.entry(1, &[mark(1, 5)]);
        bench.entry(2, &[mark(1, 5 + SEQUENCES_PER_INGRESS)]);
        let again = ForwardMark {
            repeated: true,
            ..mark(1, 5)
        };
        assert_eq!(bench.state.seen(&again), SequenceStatus::Forgotten);
        assert_eq!(bench.state.seen(&mark(1, 5)), SequenceStatus::New);
        assert!(
            !bench.records.contains_key(&entry_key(1)),
            "nothing of the entry is kept"
        );
        bench.entry(3, &[mark(1, 5)]);
        assert_eq!(
            bench.state.seen(&again),
            SequenceStatus::Forgotten,
            "too old to be kept"
        );
        bench.check_records();
    }

    #[test]
    fn least_recently_active_ingress_is_evicted_at_capacity() {
        let mut bench = Bench::default();
        for ingress in 0..INGRESSES_MAX as u64 {
            bench.entry(ingress + 1, &[mark(ingress, 1), mark((ingress + 1) % 3, 100 + ingress)]);
        }
        bench.entry(1_000, &[mark(999, 1)]);
        bench.check_records();
        let again = ForwardMark {
            repeated: true,
            ..mark(3, 1)
        };
        assert_eq!(
            bench.state.seen(&again),
            SequenceStatus::Forgotten,
            "it may have been stored"
        );
        assert_eq!(bench.state.seen(&mark(999, 1)), SequenceStatus::Stored(at(1_000, 0)));
    }
}
