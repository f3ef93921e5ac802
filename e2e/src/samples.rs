//! Repeated measurements.

/// A stall spoils one sample, a slow program most of them. Without samples it is zero.
pub fn median<T: Copy + Default + Ord>(samples: &[T]) -> T {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}
