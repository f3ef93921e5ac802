//! Keeps JVMs under load until their just-in-time compilers are nearly idle and their rates are flat.
//!
//! No fixed duration fits all machines. On two slow cores the compilers still take half of the CPU time after a minute,
//! and a message then costs many times as much as later. Kafka's rate still rises after the compilers have calmed down.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::progress;
use crate::resources::Usage;

/// Part of the names of HotSpot's compiler threads.
const COMPILER_THREAD: &str = " CompilerThre";
/// The JVMs are warm once their compilers take less than this share of their CPU time in a pass.
const COMPILER_SHARE_MAX: f64 = 0.1;
/// A rate is flat once this many passes have not beaten the best earlier one by more than [`GAIN_MAX`].
const FLAT_PASSES: usize = 3;
const GAIN_MAX: f64 = 1.05;
const DURATION_MAX: Duration = Duration::from_secs(3_600);

/// Returns the CPU time of the JVMs' compilers, and their total CPU time.
fn cpu_times(jvms: &[u32]) -> Result<(Duration, Duration)> {
    let mut sums = (Duration::ZERO, Duration::ZERO);
    for &pid in jvms {
        sums.0 += Usage { pid }.thread_cpu_time(COMPILER_THREAD)?;
        sums.1 += Usage { pid }.cpu_time()?;
    }
    Ok(sums)
}

/// Returns whether all rates are flat. It compares the best passes, because a busy machine only makes a pass slower.
fn are_flat(passes: &[Vec<f64>]) -> bool {
    let (earlier, recent) = passes.split_at(passes.len().saturating_sub(FLAT_PASSES));
    let best = |passes: &[Vec<f64>], index: usize| passes.iter().map(|rates| rates[index]).fold(0.0, f64::max);
    let mut indexes = 0..passes.first().map_or(0, Vec::len);
    indexes.all(|index| best(recent, index) < GAIN_MAX * best(earlier, index))
}

/// Repeats `pass` until the processes `jvms` are warm, and for at least `duration_min`. A pass returns the rates that
/// must become flat.
pub(super) fn run(jvms: &[u32], duration_min: Duration, pass: impl Fn() -> Result<Vec<f64>>) -> Result<()> {
    let (begun, mut passes) = (Instant::now(), Vec::new());
    loop {
        let before = cpu_times(jvms)?;
        let rates = pass()?;
        let after = cpu_times(jvms)?;
        let share = after.0.saturating_sub(before.0).div_duration_f64(after.1 - before.1);
        let elapsed = begun.elapsed();
        let state = format!(
            "the compilers take {:.0}% of the CPU time after {elapsed:.0?}, and the rates are {rates:.0?}",
            100.0 * share
        );
        progress::line(format!("warming up: {state}"));
        passes.push(rates);
        if share < COMPILER_SHARE_MAX && are_flat(&passes) && elapsed >= duration_min {
            return Ok(());
        }
        ensure!(
            elapsed < duration_min + DURATION_MAX,
            "the JVMs did not warm up: {state}; use a faster or idle machine"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_flat_after_three_passes_without_a_new_peak() {
        let is_flat = |rates: &[f64]| are_flat(&rates.iter().map(|rate| vec![50.0, *rate]).collect::<Vec<_>>());
        assert!(!is_flat(&[90.0, 90.0, 90.0]));
        assert!(!is_flat(&[16.0, 20.0, 25.0, 25.0, 25.0]));
        assert!(!is_flat(&[80.0, 90.0, 70.0, 60.0]), "slow passes hide the rise");
        assert!(is_flat(&[16.0, 90.0, 93.0, 60.0, 91.0]));
        assert!(are_flat(&[Vec::new()]), "a fixed rate needs no passes");
    }
}
