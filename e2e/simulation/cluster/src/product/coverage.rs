//! Counts the states that a campaign should reach: each feature, and each pair of features in one seed.

use std::collections::BTreeSet;

use clap::ValueEnum as _;

use super::Feature;
use crate::summary::{REACHED, Summary};

/// Names the states of a seed in which these features took effect.
pub(super) fn states(reached: &BTreeSet<Feature>) -> Vec<String> {
    let pairs = reached.iter().flat_map(|one| {
        reached.range(one..).map(move |other| match one == other {
            true => format!("{REACHED}{one:?}"),
            false => format!("{REACHED}{one:?} with {other:?}"),
        })
    });
    pairs.collect()
}

/// Returns the states that no seed of a campaign has reached.
pub fn missed(campaign: &Summary) -> Vec<String> {
    let mut states = states(&Feature::value_variants().iter().copied().collect());
    states.retain(|state| campaign.counted(state) == 0);
    states
}
