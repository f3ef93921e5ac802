//! Reports the segments of a topic's queues in one Raft group.

use std::collections::BTreeMap;
use std::ops::Range;

use flotilla_controller::planning::Rate;
use flotilla_replica::Replica;
use serde::{Deserialize, Serialize};

use super::load;

/// The offset ranges of a topic's segments in one Raft group.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SegmentBounds {
    /// By queue number: generation, minimum and maximum offset of each segment.
    pub queues: BTreeMap<u32, Vec<(u32, i64, i64)>>,
    /// Incoming rate by queue number.
    #[serde(default)]
    pub rates: BTreeMap<u32, Rate>,
    /// Skipped offsets by queue number, for queues that have any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gaps: BTreeMap<u32, Vec<Range<i64>>>,
    /// By queue number: the generation of each segment, and the number of messages that compaction has removed from it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub compacted: BTreeMap<u32, Vec<(u32, i64)>>,
    /// For each segment with tiered messages: the queue number, the offset after them, and their size.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tiered: Vec<(u32, i64, u64)>,
}

/// Returns the [`SegmentBounds`] of a topic in a replica.
pub fn bounds(replica: &Replica, topic: &str) -> SegmentBounds {
    let mut bounds = SegmentBounds {
        rates: load::of_topic(replica, topic),
        ..SegmentBounds::default()
    };
    for (queue, segment) in replica.state.segments_of(topic) {
        let gaps = replica.state.gaps(topic, queue, segment.generation);
        if !gaps.is_empty() {
            bounds.gaps.entry(queue).or_default().extend_from_slice(gaps.ranges());
        }
        if let Some(tiered) = replica.state.tiered(topic, queue, segment.generation) {
            bounds.tiered.push((queue, tiered.end, tiered.bytes));
        }
        if let Some(compacted) = replica.state.compacted_segment(topic, queue, segment.generation) {
            let removed = (segment.generation, compacted.removed);
            bounds.compacted.entry(queue).or_default().push(removed);
        }
        let segment = (segment.generation, segment.min_offset, segment.max_offset);
        bounds.queues.entry(queue).or_default().push(segment);
    }
    bounds
}
