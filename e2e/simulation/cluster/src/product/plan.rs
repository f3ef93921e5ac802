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
    /// A POP consumer always fails on some messages, and retries wait on disk.
    Failing,
    // Routine operations.
    Create,
    Change,
    Grow,
    Recreate,
    /// The delivery limit of a consumer group is set, changed or removed.
    DeliveryLimit,
    /// The offsets of the failing consumer are reset.
    Reset,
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
    /// A node returns with an empty disk.
    LostDisk,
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

/// The part of the product on which a seed concentrates. Its features take many times as long as the rest of a seed, and their
/// faults show only in combination. So they are likely in one seed, and rare in the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Focus {
    Routine,
    Disks,
    Nodes,
    Disasters,
    Links,
}

impl Feature {
    fn focus(self) -> Focus {
        match self {
            Self::Backlog | Self::ForeignData | Self::Outage => Focus::Disks,
            Self::Join | Self::LostNode | Self::RaiseReplicas | Self::ChangeControllers => Focus::Nodes,
            Self::Recovery | Self::Restore | Self::Drill | Self::LongDelay => Focus::Disasters,
            Self::Failover | Self::Migration => Focus::Links,
            _ => Focus::Routine,
        }
    }
}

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
    /// Draws a plan. It has the features of `with`, and none of `without`. With a given `focus` it draws none of the other parts.
    pub fn draw(random: &Random, focus: Option<Focus>, with: &[Feature], without: &[Feature]) -> Self {
        let elsewhere = if focus.is_some() { 0 } else { 8 };
        let focus = focus.unwrap_or(random.pick(Focus::value_variants()));
        let mut weights = BTreeMap::new();
        for feature in Feature::value_variants() {
            let percent = match feature.focus() {
                // Only moves make Raft groups depend on each other's state, which a disaster then loses in some of them.
                Focus::Routine if *feature == Feature::Move && focus == Focus::Disasters => 90,
                Focus::Routine => 60,
                own if own == focus => 75,
                _ => elsewhere,
            };
            let is_drawn = random.below(100) < percent;
            let weight = 1 + random.below(WEIGHT_MAX);
            if (is_drawn || with.contains(feature)) && !without.contains(feature) {
                weights.insert(*feature, weight);
            }
        }
        let faults = Fault::USUAL.into_iter().filter(|_| random.one_in(2));
        let faults = faults.map(|(fault, _)| (fault, 1 + random.below(WEIGHT_MAX)));
        let faults = faults.collect();
        // Mostly a recovery, which then meets what the previous one has left.
        let is_repeated = |disaster: &Feature| random.one_in(4) != (*disaster == Feature::Recovery);
        let repeated = DISASTERS.into_iter().filter(is_repeated);
        let mut disasters: Vec<Feature> = DISASTERS.into_iter().chain(repeated).collect();
        disasters.sort_by_cached_key(|_| random.next());
        let procedures = disasters.into_iter().chain(LINKS);
        let has = |feature| weights.contains_key(&feature);
        let replicas = match has(Feature::RaiseReplicas) {
            true => random.pick(&[1, 1, 2]),
            false => REPLICAS,
        };
        // Moving a replica needs a spare node. So does a Raft group that loses all replicas while others have a survivor.
        let has_spare = has(Feature::Evacuate) || has(Feature::Recovery) && random.one_in(2);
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
