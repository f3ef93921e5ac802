//! Decides what the compaction of a segment does next, and which messages survive it. Does no I/O.

use std::collections::HashSet;
use std::ops::Range;

use flotilla_api::message::MessageView;
use flotilla_controller::metadata::Segment;
use flotilla_state::compacted_keys::key_of;
use flotilla_store::machine::CompactedSegment;

/// The next step for a local segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The metadata does not show the segment yet.
    Wait,
    /// Removes the local segments before this generation, which the metadata no longer lists.
    Forget(u32),
    /// Copies the survivors among these offsets from an earlier segment. Without one, there are no such messages.
    Copy(Option<Segment>, Range<i64>),
    /// Makes the copies readable.
    Adopt,
    /// Removes the segments up to this generation from the metadata.
    Drop(u32),
    /// Compacts the segment's own messages. Tombstones stay while an earlier segment may hold values of their keys.
    Compact { removes_tombstones: bool },
}

/// Returns the next step for `segment`, given its queue's segments in the metadata.
pub fn next_step(segment: &CompactedSegment, listed: &[Segment]) -> Step {
    let (generation, start) = (segment.bounds.generation, segment.bounds.start);
    let Some(place) = listed.iter().position(|known| known.generation == generation) else {
        return match listed.first() {
            Some(first) if generation < first.generation => Step::Forget(first.generation),
            _ => Step::Wait,
        };
    };
    let (earlier, is_open) = (&listed[..place], segment.bounds.successor.is_none());
    if segment.follows_local && earlier.iter().all(|known| known.group != listed[place].group) {
        return Step::Forget(generation);
    }
    if segment.can_adopt {
        let from = segment.progress.next;
        let source = earlier.iter().rfind(|known| known.start <= from).or(earlier.first());
        let end = source.and_then(|source| source.end);
        let end = end.filter(|end| *end > from && source != earlier.last());
        return match from < start {
            true => Step::Copy(source.copied(), from..end.unwrap_or(start).min(start)),
            false => Step::Adopt,
        };
    }
    match earlier.last() {
        Some(last) if start == 0 => Step::Drop(last.generation),
        last => Step::Compact {
            removes_tombstones: is_open && last.is_none(),
        },
    }
}

/// Returns whether each message is the last of its key. A message without a key, which only a link can store, stays.
pub fn survivors(messages: &[MessageView<'_>]) -> Vec<bool> {
    let mut seen = HashSet::new();
    let newest_first = messages.iter().rev();
    let mut survives: Vec<bool> = newest_first
        .map(|message| key_of(message.properties).is_none_or(|key| seen.insert(key)))
        .collect();
    survives.reverse();
    survives
}

#[cfg(test)]
mod tests {
    use flotilla_controller::testing::adjacent_segments as listed;
    use flotilla_controller::topic::Compaction;
    use flotilla_state::records::QueueId;
    use flotilla_state::topics::SegmentId;
    use flotilla_state::topics::compaction::CompactionProgress;
    use flotilla_state::{MoveStep, Successor};
    use flotilla_store::machine::SegmentBounds;

    use super::*;

    /// An open segment of generation 5 without progress.
    fn local(start: i64, can_adopt: bool) -> CompactedSegment {
        CompactedSegment {
            step: MoveStep {
                topic: "T".to_owned(),
                uid: 1,
                queue: 0,
                generation: 5,
            },
            id: SegmentId {
                queue: QueueId(0),
                generation: 5,
            },
            settings: Compaction::default(),
            bounds: SegmentBounds {
                generation: 5,
                start,
                min_offset: start,
                max_offset: 200,
                min_store_time: 0,
                successor: None,
            },
            compacted_to: start,
            progress: CompactionProgress::default(),
            can_adopt,
            follows_local: false,
            pending: 0,
            removed: 0,
        }
    }

    fn compact(removes_tombstones: bool) -> Step {
        Step::Compact { removes_tombstones }
    }

    #[test]
    fn moved_queue_is_copied_adopted_and_dropped_before_tombstone_removal() {
        let mut moved = local(100, true);
        assert_eq!(next_step(&moved, &listed(&[(1, 1, 0)])), Step::Wait);
        let three = listed(&[(1, 1, 0), (2, 3, 40), (5, 2, 100)]);
        assert_eq!(next_step(&moved, &three), Step::Copy(Some(three[0]), 0..40));
        moved.progress.next = 40;
        assert_eq!(next_step(&moved, &three), Step::Copy(Some(three[1]), 40..100));
        assert_eq!(next_step(&moved, &three[2..]), Step::Copy(None, 40..100));
        moved.progress.next = 100;
        assert_eq!(next_step(&moved, &three), Step::Adopt);
        assert_eq!(next_step(&local(0, false), &three), Step::Drop(2));
        assert_eq!(next_step(&local(0, false), &listed(&[(5, 2, 0)])), compact(true));
    }

    #[test]
    fn a_sealed_segment_keeps_its_tombstones_until_it_is_forgotten() {
        let mut sealed = local(0, false);
        sealed.bounds.successor = Some(Successor {
            generation: 6,
            group: 2,
            start: 200,
        });
        assert_eq!(next_step(&sealed, &listed(&[(5, 1, 0)])), compact(false));
        assert_eq!(next_step(&sealed, &listed(&[(6, 2, 0)])), Step::Forget(6));
    }

    #[test]
    fn an_older_local_segment_is_forgotten_only_if_it_is_not_listed() {
        let mut returned = local(100, false);
        returned.follows_local = true;
        assert_eq!(
            next_step(&returned, &listed(&[(2, 2, 0), (5, 1, 100)])),
            Step::Forget(5)
        );
        assert_eq!(next_step(&returned, &listed(&[(2, 1, 0), (5, 1, 100)])), compact(false));
    }
}
