//! Tracks the memory usage of all processes during a run.

use std::fmt::Write as _;

use anyhow::Result;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::resources::{Usage, mib};
use flotilla_e2e::samples::median;

/// What a node may grow by for what it knows of more messages, whatever else it holds.
const GROWTH_BYTES_MAX: u64 = 64 << 20;
/// Fewer looks say nothing about growth.
const LOOKS_MIN: usize = 16;

/// The largest node at each look. The age of a process differs from look to look, since they are killed: the largest is
/// mostly one that has lived for some time.
#[derive(Default)]
pub struct Memory {
    largest: Vec<u64>,
}

impl Memory {
    /// Looks at every process that runs; says what it saw.
    pub fn look(&mut self, cluster: &Cluster) -> Result<String> {
        let mut told = String::new();
        let mut largest = 0;
        for node in cluster.nodes().iter().filter(|node| node.is_running()) {
            let bytes = Usage::of(cluster, &node.name)?.resident_bytes()?;
            largest = largest.max(bytes);
            write!(told, "{} {} ", node.name, mib(bytes))?;
        }
        for controller in cluster.controllers().iter().filter(|one| one.is_running()) {
            let bytes = Usage::of(cluster, &controller.name)?.resident_bytes()?;
            write!(told, "{} {} ", controller.name, mib(bytes))?;
        }
        self.largest.push(largest);
        Ok(told)
    }

    /// How much more the largest node has in the last quarter of the run than in the second one, if the run was long enough
    /// to tell.
    pub fn growth_bytes(&self) -> Option<u64> {
        let quarter = self.largest.len() / 4;
        let is_long = self.largest.len() >= LOOKS_MIN;
        is_long.then(|| {
            let early = median(&self.largest[quarter..2 * quarter]);
            median(&self.largest[self.largest.len() - quarter..]).saturating_sub(early)
        })
    }

    /// Whether it stayed flat, as far as can be told.
    pub fn is_flat(&self) -> bool {
        self.growth_bytes().is_none_or(|bytes| bytes <= GROWTH_BYTES_MAX)
    }
}

#[test]
fn memory_growth_is_detected_and_noise_is_ignored() {
    let of = |largest: Vec<u64>| Memory { largest };
    let noisy = of((0..60).map(|look| (100 + 40 * (look % 3)) << 20).collect());
    assert!(noisy.is_flat());
    let leaking = of((0..60).map(|look| (100 + 3 * look) << 20).collect());
    assert!(!leaking.is_flat());
    assert_eq!(of(vec![1; 4]).growth_bytes(), None);
}
