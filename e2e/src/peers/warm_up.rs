//! Keeps JVMs under load until their just-in-time compilers are nearly idle.
//!
//! No fixed duration fits all machines. On two slow cores the compilers still take half of the CPU time after a minute,
//! and a message then costs many times as much as later.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::progress;
use crate::resources::Usage;

/// Part of the names of HotSpot's compiler threads.
const COMPILER_THREAD: &str = " CompilerThre";
/// The JVMs are warm once their compilers take less than this share of their CPU time in a pass.
const COMPILER_SHARE_MAX: f64 = 0.1;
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

/// Repeats `pass` until the processes `jvms` are warm, and for at least `duration_min`.
pub(super) fn run(jvms: &[u32], duration_min: Duration, pass: impl Fn() -> Result<()>) -> Result<()> {
    let begun = Instant::now();
    loop {
        let before = cpu_times(jvms)?;
        pass()?;
        let after = cpu_times(jvms)?;
        let share = after.0.saturating_sub(before.0).div_duration_f64(after.1 - before.1);
        let elapsed = begun.elapsed();
        let state = format!(
            "the compilers take {:.0}% of the CPU time after {elapsed:.0?}",
            100.0 * share
        );
        progress::line(format!("warming up: {state}"));
        if share < COMPILER_SHARE_MAX && elapsed >= duration_min {
            return Ok(());
        }
        ensure!(
            elapsed < duration_min + DURATION_MAX,
            "the JVMs did not warm up: {state}; use a faster or idle machine"
        );
    }
}
