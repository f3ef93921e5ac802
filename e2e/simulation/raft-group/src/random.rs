//! The simulator's only source of randomness: a shareable wrapper of the simulated disk's generator, with one stream
//! per purpose.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// A seeded stream of random numbers. Clones share the stream.
#[derive(Clone, Debug)]
pub struct Random(Arc<Mutex<flotilla_virtual_disk::Random>>);

impl Random {
    /// Creates the stream for `seed`.
    pub fn new(seed: u64) -> Self {
        let generator = flotilla_virtual_disk::Random::new(seed ^ 0x9e37_79b9_7f4a_7c15);
        Self(Arc::new(Mutex::new(generator)))
    }

    /// Returns a new stream that is independent of later draws from this one.
    pub fn fork(&self) -> Self {
        Self::new(self.next())
    }

    /// Returns the next number.
    pub fn next(&self) -> u64 {
        self.0.lock().draw()
    }

    /// Returns a number below `bound`, which must not be zero.
    pub fn below(&self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// Returns a number from 1 to `count`, such as that of a node.
    pub fn one_to(&self, count: u16) -> u16 {
        1 + self.below(count.into()) as u16
    }

    /// Returns a duration in this range of milliseconds.
    pub fn millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(range.start + self.below(range.end - range.start))
    }

    /// Picks one of the choices, of which there must be some.
    pub fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    /// Returns true with probability `1 / n`.
    pub fn one_in(&self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Picks a choice with a probability proportional to its weight. Returns `None` if no choice has any.
    pub fn weighted<T: Copy>(&self, choices: &[(T, u64)]) -> Option<T> {
        let total: u64 = choices.iter().map(|(_, weight)| weight).sum();
        let mut left = (total > 0).then(|| self.below(total))?;
        for (choice, weight) in choices {
            match left.checked_sub(*weight) {
                Some(rest) => left = rest,
                None => return Some(*choice),
            }
        }
        None
    }
}
