//! Records the ranges of a queue's offsets that were skipped and hold no message: see `skip.rs`.
//!
//! The cost of every operation depends on the number of gaps, never on their length.

use std::ops::Range;

use crate::codec::{Decoder, Encoder, Malformed};
use crate::limits::GAPS_MAX;

/// Skipped ranges of queue offsets. They ascend, and are neither empty nor adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gaps(Vec<Range<i64>>);

impl Gaps {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the gaps in ascending order.
    pub fn ranges(&self) -> &[Range<i64>] {
        &self.0
    }

    /// Returns the first offset at or after `offset` that was not skipped.
    pub fn at_or_after(&self, offset: i64) -> i64 {
        self.around(offset).map_or(offset, |gap| gap.end)
    }

    /// Returns the last offset at or before `offset` that was not skipped, or -1 if there is none.
    pub fn at_or_before(&self, offset: i64) -> i64 {
        self.around(offset).map_or(offset, |gap| gap.start - 1)
    }

    fn around(&self, offset: i64) -> Option<&Range<i64>> {
        self.0.iter().find(|gap| gap.contains(&offset))
    }

    /// Splits `offsets` into the non-empty ranges between the gaps, in ascending order.
    pub fn runs(&self, offsets: Range<i64>) -> impl DoubleEndedIterator<Item = Range<i64>> {
        let runs = (0..=self.0.len()).map(move |next| {
            let start = next.checked_sub(1).map_or(i64::MIN, |previous| self.0[previous].end);
            let end = self.0.get(next).map_or(i64::MAX, |gap| gap.start);
            start.max(offsets.start)..end.min(offsets.end)
        });
        runs.filter(|run| !run.is_empty())
    }

    /// Counts the offsets in `offsets` that were not skipped.
    pub fn count(&self, offsets: Range<i64>) -> i64 {
        self.runs(offsets).map(|run| run.end.saturating_sub(run.start)).sum()
    }

    /// Returns the first of the last `count` offsets in `offsets` that were not skipped, or the start of `offsets` if
    /// there are fewer.
    pub fn start_of_last(&self, offsets: Range<i64>, mut count: i64) -> i64 {
        for run in self.runs(offsets.clone()).rev() {
            if run.end - run.start >= count {
                return run.end - count;
            }
            count -= run.end - run.start;
        }
        offsets.start
    }

    /// Returns whether [`Gaps::push`] would have to drop a gap that ends after `min_offset`.
    pub(crate) fn is_full(&self, min_offset: i64) -> bool {
        self.0.len() >= GAPS_MAX && self.0[0].end > min_offset
    }

    /// Adds a non-empty gap after all others. Drops the oldest gap at the limit.
    pub(crate) fn push(&mut self, gap: Range<i64>) {
        match self.0.last_mut() {
            Some(last) if last.end == gap.start => last.end = gap.end,
            _ => self.0.push(gap),
        }
        if self.0.len() > GAPS_MAX {
            self.0.remove(0);
        }
    }

    /// Returns the end of the last gap, or 0 if there is none.
    pub(crate) fn end(&self) -> i64 {
        self.0.last().map_or(0, |gap| gap.end)
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.list(&self.0, |out, gap| {
            out.i64(gap.start).i64(gap.end);
        });
    }

    /// Decodes at least one gap. Frames and records without gaps have an earlier version.
    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Self, Malformed> {
        let ranges = from.list(GAPS_MAX, |from| Ok(from.i64()?..from.i64()?))?;
        let gaps: Self = ranges.iter().cloned().collect();
        match gaps.0 == ranges && ranges.first().is_some_and(|first| first.start >= 0) {
            true => Ok(gaps),
            false => Err(Malformed),
        }
    }
}

/// Collects the union of ranges, which may overlap and come in any order.
impl FromIterator<Range<i64>> for Gaps {
    fn from_iter<I: IntoIterator<Item = Range<i64>>>(ranges: I) -> Self {
        let mut ranges: Vec<Range<i64>> = ranges.into_iter().filter(|range| !range.is_empty()).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            if touches {
                kept.end = kept.end.max(next.end);
            }
            touches
        });
        Self(ranges)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn gap_queries_match_offset_list_model(
            ranges in prop::collection::vec((0_i64..40, 0_i64..6), 0..8),
            from in 0_i64..50,
            to in 0_i64..50,
            last in 1_i64..10,
        ) {
            let ranges: Vec<Range<i64>> = ranges.into_iter().map(|(start, length)| start..start + length).collect();
            let gaps: Gaps = ranges.iter().cloned().collect();
            let is_used = |offset: &i64| !ranges.iter().any(|range| range.contains(offset));
            let used: Vec<i64> = (from..to).filter(is_used).collect();
            prop_assert_eq!(gaps.runs(from..to).flatten().collect::<Vec<_>>(), used.clone());
            prop_assert_eq!(gaps.count(from..to), used.len() as i64);
            prop_assert_eq!(Some(gaps.at_or_after(from)), (from..99).find(is_used));
            prop_assert_eq!(Some(gaps.at_or_before(from)), (-1..=from).rfind(is_used));
            let start = used.iter().rev().nth(last as usize - 1).copied();
            prop_assert_eq!(gaps.start_of_last(from..to, last), start.unwrap_or(from));

            let mut out = Encoder::new();
            gaps.encode(&mut out);
            let decoded = Gaps::decode(&mut Decoder::new(out.as_slice())).ok();
            prop_assert_eq!(decoded, Some(gaps).filter(|gaps| !gaps.is_empty()));
        }
    }
}
