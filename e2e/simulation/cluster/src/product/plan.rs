//! Chooses the features and faults of one seed, and how often each occurs.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use flotilla_group_simulator::random::Random;

use crate::faults::Fault;

/// A part of the product, or a fault of the bucket, that a seed may include.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Feature {
    // Kinds of topics. Every seed has an ordinary one.
    Fifo,
    Compacted,
    Lite,
    Priority,
    Expiring,
    Tiered,
    // Kinds of messages and consumers.
    Delayed,
    Transactional,
    Lmq,
    Pull,
    Pop,
    /// The pull consumer sends messages back.
    Retries,
    DeadLetters,
    // Routine operations.
    Create,
    Change,
    Grow,
    Recreate,
    /// The delivery limit of a consumer group is set, changed or removed.
    DeliveryLimit,
    Move,
    Drain,
    Evacuate,
    Backup,
    // Faults of the bucket.
    BucketOutage,
    CorruptUploads,
    MissingMount,
    // Procedures.
    Recovery,
    Restore,
    Drill,
    Failover,
    Migration,
    /// Follows a failover.
    Failback,
}

/// The procedures that replace the main site or return to it.
const DISASTERS: [Feature; 3] = [Feature::Recovery, Feature::Restore, Feature::Drill];
const LINKS: [Feature; 2] = [Feature::Failover, Feature::Migration];
const WEIGHT_MAX: u64 = 4;

#[derive(Clone, Debug)]
pub struct Plan {
    /// The included features, with their relative frequencies.
    weights: BTreeMap<Feature, u64>,
    pub(super) faults: Vec<(Fault, u64)>,
    /// In the order in which they run.
    pub(super) procedures: Vec<Feature>,
}

impl Plan {
    /// Draws a plan. It has the features of `with`, and none of `without`.
    pub fn draw(random: &Random, with: &[Feature], without: &[Feature]) -> Self {
        let mut weights = BTreeMap::new();
        for feature in Feature::value_variants() {
            // A procedure takes many times as long as the rest of a seed.
            let is_procedure = DISASTERS.contains(feature) || LINKS.contains(feature);
            let is_drawn = random.below(100) < if is_procedure { 30 } else { 60 };
            let weight = 1 + random.below(WEIGHT_MAX);
            if (is_drawn || with.contains(feature)) && !without.contains(feature) {
                weights.insert(*feature, weight);
            }
        }
        let faults = Fault::USUAL.into_iter().filter(|_| random.one_in(2));
        let faults = faults.map(|(fault, _)| (fault, 1 + random.below(WEIGHT_MAX)));
        let mut disasters = DISASTERS;
        disasters.sort_by_cached_key(|_| random.next());
        let procedures = disasters.into_iter().chain(LINKS);
        Self {
            faults: faults.collect(),
            procedures: procedures.filter(|feature| weights.contains_key(feature)).collect(),
            weights,
        }
    }

    /// Returns the number of nodes of the main site. An evacuation needs a spare one.
    pub fn nodes(&self) -> u16 {
        3 + u16::from(self.has(Feature::Evacuate))
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.weights.contains_key(&feature)
    }

    pub(super) fn has_any(&self, features: &[Feature]) -> bool {
        features.iter().any(|feature| self.has(*feature))
    }

    /// Picks one of these features by weight, or `None` with the weight `of_none`.
    pub(super) fn pick(&self, random: &Random, among: &[Feature], of_none: u64) -> Option<Feature> {
        let included = self.weights.iter().filter(|(feature, _)| among.contains(feature));
        let choices = included.map(|(feature, weight)| (Some(*feature), *weight));
        random.weighted(&choices.chain([(None, of_none)]).collect::<Vec<_>>())?
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (weights, faults, procedures) = (&self.weights, &self.faults, &self.procedures);
        write!(f, "features {weights:?}, faults {faults:?}, procedures {procedures:?}")
    }
}
