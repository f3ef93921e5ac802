//! Counts the states that a campaign should reach: each feature, each pair of features in one seed, and some events.

use std::collections::BTreeSet;

use clap::ValueEnum;

use super::Feature;
use crate::summary::{REACHED, Summary};

/// A situation that no request proves by succeeding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Event {
    FinishedMove,
    CompactedMessage,
    ExpiredMessage,
    StaleSurvivor,
    NoSurvivor,
    CurrentSurvivorBesideEmptyGroup,
    PeriodicPointRestored,
    RefusedAdoption,
    CrashOfSecondSite,
    LateMessage,
    DetachRefusedForWaitingMessage,
    RepeatedRecovery,
    RecoveryDuringDrill,
    DelayOutlastedRecovery,
    DelayOutlastedRestore,
    LostMoveTarget,
    LoweredReplicas,
    SingleController,
    SendRefusedForSpace,
    DiskWithoutSpace,
    DelayedBacklogArrived,
    /// A delayed one, while its topic kept it.
    KeptBacklogArrived,
    FlippedLogBit,
    FlippedIndexBit,
    FlippedTableBit,
}

/// Names the states of a seed in which these features took effect.
pub(super) fn states(reached: &BTreeSet<Feature>, events: &BTreeSet<Event>) -> Vec<String> {
    let pairs = reached.iter().flat_map(|one| {
        reached.range(one..).map(move |other| match one == other {
            true => format!("{REACHED}{one:?}"),
            false => format!("{REACHED}{one:?} with {other:?}"),
        })
    });
    pairs
        .chain(events.iter().map(|event| format!("{REACHED}{event:?}")))
        .collect()
}

/// Returns the states that no seed of a campaign has reached.
pub fn missed(campaign: &Summary) -> Vec<String> {
    let features = Feature::value_variants().iter().copied().collect();
    let mut states = states(&features, &Event::value_variants().iter().copied().collect());
    states.retain(|state| campaign.counted(state) == 0);
    states
}
