//! The result of one or more seeds.

use std::collections::BTreeMap;
use std::fmt;

use flotilla_group_simulator::trial;
use serde::{Deserialize, Serialize};

/// The start of the names of the counters that record coverage.
pub const REACHED: &str = "reached ";

/// The result of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    /// Event counters by name.
    pub counts: BTreeMap<String, u64>,
    /// The features and faults that the seed has chosen, if it chooses any.
    pub plan: String,
    /// Simulated time in milliseconds.
    pub simulated_ms: u64,
    /// Invariant violations.
    pub violations: Vec<String>,
    /// Digest of all events; equal for equal seeds and builds.
    pub digest: u64,
}

impl Summary {
    /// Adds `count` to the counter `name`.
    pub fn count(&mut self, name: &str, count: u64) {
        *self.counts.entry(name.to_owned()).or_default() += count;
    }

    /// Returns the value of the counter `name`.
    pub fn counted(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or_default()
    }

    /// Returns the counters, except the hundreds that only record coverage.
    pub fn figures(&self) -> impl Iterator<Item = (&String, &u64)> {
        self.counts.iter().filter(|(name, _)| !name.starts_with(REACHED))
    }

    /// Merges another run. The resulting digest covers both, in this order.
    pub fn add(&mut self, other: Self) {
        for (name, count) in other.counts {
            self.count(&name, count);
        }
        self.simulated_ms += other.simulated_ms;
        self.violations.extend(other.violations);
        self.digest = self.digest.rotate_left(5) ^ other.digest;
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for violation in &self.violations {
            writeln!(f, "violation: {violation}")?;
        }
        if !self.plan.is_empty() {
            writeln!(f, "plan: {}", self.plan)?;
        }
        let counts = self.figures().map(|(name, count)| format!("{name} {count}"));
        let counts = counts.collect::<Vec<_>>().join(", ");
        writeln!(f, "{} simulated s: {counts}", self.simulated_ms / 1000)?;
        write!(f, "digest {:016x}", self.digest)
    }
}

impl From<trial::Summary> for Summary {
    fn from(trial: trial::Summary) -> Self {
        let mut summary = Self {
            violations: trial.violations.clone(),
            digest: trial.digest,
            simulated_ms: trial.simulated_ms,
            ..Self::default()
        };
        // What a mix of faults does not have is not told.
        for (name, count) in trial.counts().into_iter().filter(|(_, count)| *count > 0) {
            summary.count(name, count as u64);
        }
        summary
    }
}
