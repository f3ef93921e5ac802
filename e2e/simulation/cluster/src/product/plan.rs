//! Chooses the features and faults of one seed, and how often each occurs.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use flotilla_group_simulator::random::Random;

use super::model::CLOCKS_APART_MS;
use crate::cluster::Layout;
use crate::faults::Fault;

/// A part of the product, an incident or a fault of the bucket that a seed may include.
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
    /// Delays that outlast refills, trims and procedures.
    LongDelay,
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
    MoveReplica,
    CancelReplicaMove,
    /// The cluster starts at the previous feature level, and an operator finishes the upgrade at some point.
    Upgrade,
    // Incidents.
    Join,
    /// A node never returns.
    LostNode,
    /// A node is down while logs are trimmed.
    Outage,
    /// The cluster starts with fewer replicas, and perhaps with one node.
    RaiseReplicas,
    /// Controllers are added and removed.
    ChangeControllers,
    /// Producers fill the disks with messages that are kept or delayed.
    Backlog,
    /// Other programs fill a disk.
    ForeignData,
    FlippedBit,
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
/// The other features that take many times as long as the rest of a seed.
const SLOW: [Feature; 8] = [
    Feature::Join,
    Feature::LongDelay,
    Feature::ChangeControllers,
    Feature::LostNode,
    Feature::Outage,
    Feature::RaiseReplicas,
    Feature::Backlog,
    Feature::ForeignData,
];
const WEIGHT_MAX: u64 = 4;
/// `policy.replicas`, at the latest when the site has settled.
pub const REPLICAS: usize = 3;
/// The size of a node's disk, if the plan fills it.
pub const DISK_BYTES: u64 = 32 << 20;

#[derive(Clone, Debug)]
pub struct Plan {
    /// The included features, with their relative frequencies.
    weights: BTreeMap<Feature, u64>,
    pub(super) faults: Vec<(Fault, u64)>,
    /// In the order in which they run.
    pub(super) procedures: Vec<Feature>,
    /// `policy.replicas` at the start.
    pub(super) replicas: usize,
    nodes: u16,
}

impl Plan {
    /// Draws a plan. It has the features of `with`, and none of `without`.
    pub fn draw(random: &Random, with: &[Feature], without: &[Feature]) -> Self {
        let mut weights = BTreeMap::new();
        for feature in Feature::value_variants() {
            let is_slow = DISASTERS.contains(feature) || LINKS.contains(feature) || SLOW.contains(feature);
            let is_drawn = random.below(100) < if is_slow { 20 } else { 60 };
            let weight = 1 + random.below(WEIGHT_MAX);
            if (is_drawn || with.contains(feature)) && !without.contains(feature) {
                weights.insert(*feature, weight);
            }
        }
        let faults = Fault::USUAL.into_iter().filter(|_| random.one_in(2));
        let faults = faults.map(|(fault, _)| (fault, 1 + random.below(WEIGHT_MAX)));
        let faults = faults.collect();
        let repeated = DISASTERS
            .into_iter()
            .chain([Feature::Recovery])
            .filter(|_| random.one_in(2));
        let mut disasters: Vec<Feature> = DISASTERS.into_iter().chain(repeated).collect();
        disasters.sort_by_cached_key(|_| random.next());
        let procedures = disasters.into_iter().chain(LINKS);
        let has = |feature| weights.contains_key(&feature);
        let replicas = match has(Feature::RaiseReplicas) {
            true => random.pick(&[1, 1, 2]),
            false => REPLICAS,
        };
        // Moving a replica needs a spare node.
        let has_spare = has(Feature::Evacuate);
        let is_trial = replicas == 1 && random.one_in(2);
        Self {
            faults,
            procedures: procedures.filter(|feature| has(*feature)).collect(),
            replicas,
            nodes: if is_trial { 1 } else { 3 + u16::from(has_spare) },
            weights,
        }
    }

    /// Returns the main site at its start.
    pub fn layout(&self) -> Layout {
        let fills_disks = self.has_any(&[Feature::Backlog, Feature::ForeignData]);
        Layout {
            disk_bytes: fills_disks.then_some(DISK_BYTES),
            ..Layout::of(self.nodes)
        }
    }

    /// Returns how far the clocks of two nodes may differ, in milliseconds.
    pub(super) fn clocks_apart_ms(&self) -> u64 {
        CLOCKS_APART_MS * u64::from(self.faults.iter().any(|(fault, _)| *fault == Fault::ClockJump))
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
        write!(f, "{} nodes, {} replicas, ", self.nodes, self.replicas)?;
        write!(f, "features {weights:?}, faults {faults:?}, procedures {procedures:?}")
    }
}
