//! Divides recent time into buckets of equal length, from which rates are computed.

use std::ops::RangeInclusive;

/// The start of a slot that holds no bucket.
const VACANT: i64 = i64::MIN;

/// A ring of `BUCKETS` values, each for `BUCKET_LENGTH` units of time. The owner chooses the unit and the clock. A bucket
/// starts at a multiple of its length. The ring itself never allocates.
#[derive(Clone, Debug)]
pub struct RateWindow<T, const BUCKET_LENGTH: i64, const BUCKETS: usize> {
    /// The start and the value of each bucket.
    slots: [(i64, T); BUCKETS],
}

impl<T: Default, const BUCKET_LENGTH: i64, const BUCKETS: usize> Default for RateWindow<T, BUCKET_LENGTH, BUCKETS> {
    fn default() -> Self {
        let slots = std::array::from_fn(|_| (VACANT, T::default()));
        Self { slots }
    }
}

impl<T: Default, const BUCKET_LENGTH: i64, const BUCKETS: usize> RateWindow<T, BUCKET_LENGTH, BUCKETS> {
    /// The length of all buckets together.
    pub const LENGTH: i64 = BUCKET_LENGTH * BUCKETS as i64;

    /// Returns the start of the bucket that contains `time`.
    pub fn start_of(time: i64) -> i64 {
        time.div_euclid(BUCKET_LENGTH) * BUCKET_LENGTH
    }

    fn slot_of(time: i64) -> usize {
        time.div_euclid(BUCKET_LENGTH).rem_euclid(BUCKETS as i64) as usize
    }

    /// Returns the times that the window covers if its newest bucket contains `now`.
    pub fn ending_at(now: i64) -> RangeInclusive<i64> {
        Self::start_of(now) + BUCKET_LENGTH - Self::LENGTH..=now
    }

    /// Returns the bucket that contains `time`. A new bucket replaces the one that has its place in the ring.
    pub fn bucket_at(&mut self, time: i64) -> &mut T {
        let slot = &mut self.slots[Self::slot_of(time)];
        if slot.0 != Self::start_of(time) {
            *slot = (Self::start_of(time), T::default());
        }
        &mut slot.1
    }

    /// Returns the bucket that contains `time`, if it exists.
    pub fn get(&self, time: i64) -> Option<&T> {
        let (start, value) = &self.slots[Self::slot_of(time)];
        (*start == Self::start_of(time)).then_some(value)
    }

    /// Returns the start and the value of each bucket that starts in `times`, in no particular order.
    pub fn starting_in(&self, times: RangeInclusive<i64>) -> impl Iterator<Item = (i64, &T)> {
        let buckets = self.slots.iter().map(|(start, value)| (*start, value));
        buckets.filter(move |(start, _)| *start != VACANT && times.contains(start))
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let buckets = self.slots.iter_mut().filter(|(start, _)| *start != VACANT);
        buckets.map(|(_, value)| value)
    }

    /// Removes the buckets outside the window that ends at `now`, including later ones.
    pub fn expire(&mut self, now: i64) {
        for slot in &mut self.slots {
            if slot.0 != VACANT && !Self::ending_at(now).contains(&slot.0) {
                *slot = (VACANT, T::default());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Window = RateWindow<u32, 10, 3>;

    #[test]
    fn buckets_are_reused_and_expire_at_both_ends() {
        assert_eq!(Window::ending_at(5), -20..=5);
        let mut window = Window::default();
        for time in [-1, 0, 9, 10, 20] {
            *window.bucket_at(time) += 1;
        }
        let counts = |window: &Window| [-1, 0, 10, 20].map(|time| window.get(time).copied());
        assert_eq!(counts(&window), [None, Some(2), Some(1), Some(1)]);
        window.expire(19);
        assert_eq!(counts(&window), [None, Some(2), Some(1), None]);
        window.expire(30);
        assert_eq!(counts(&window), [None, None, Some(1), None]);
    }
}
