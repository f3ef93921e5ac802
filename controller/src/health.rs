//! Finds the risks in a cluster that works: too few replicas, disks over their limit, and operations that make no
//! progress. This module is pure: the caller passes the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::features::Feature;
use crate::metadata::{Metadata, RaftGroup};
use crate::observed::{Observed, Room};
use crate::placement;
use crate::spread::Sites;

/// How long an operation may make no progress before it is reported.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);

const FREE_SPACE: &str = "Enlarge a disk, shorten retention, or add a node.";
const FREE_INODES: &str = "Delete other programs' files from it, or enlarge it; `df -i` shows the inodes.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WarningKind {
    TooFewReplicas,
    DiskOverLimit,
    NoProgress,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    pub kind: WarningKind,
    /// The Raft group, node or topic; empty for the whole cluster.
    pub subject: String,
    pub message: String,
    pub remedy: String,
}

/// An operation that has not ended.
struct Operation {
    /// Tells it from all others, including earlier ones with the same subject.
    key: String,
    /// Increases while it advances.
    progress: (u64, u64),
    timeout: Duration,
    warning: Warning,
}

impl Operation {
    fn new(key: String, subject: &str, message: String, remedy: impl Into<String>) -> Self {
        let warning = Warning {
            kind: WarningKind::NoProgress,
            subject: subject.to_owned(),
            message,
            remedy: remedy.into(),
        };
        Self {
            key,
            progress: (0, 0),
            timeout: STALL_TIMEOUT,
            warning,
        }
    }

    fn at(self, progress: (u64, u64)) -> Self {
        Self { progress, ..self }
    }

    fn reported_after(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }
}

/// Remembers the best progress of each operation, and when it was reached. A copy that keeps starting over does not
/// advance.
#[derive(Debug, Default)]
pub struct HealthTracker(BTreeMap<String, ((u64, u64), Instant)>);

impl HealthTracker {
    /// Records the progress of the operations, and returns all warnings.
    pub fn observe(
        &mut self,
        metadata: &Metadata,
        observed: &Observed,
        sites: &Sites<'_>,
        now: Instant,
    ) -> Vec<Warning> {
        let living: BTreeSet<String> = observed.nodes.keys().cloned().collect();
        let room = Room::of(metadata, observed, &living);
        let (mut warnings, mut operations) = (Vec::new(), queue_moves(metadata));
        for number in metadata.groups.keys() {
            if let Some(recovery) = recovery(metadata, observed, *number) {
                operations.push(recovery);
                continue;
            }
            warnings.extend(too_few_replicas(metadata, observed, &room, *number));
            operations.extend(member_changes(metadata, observed, *number));
            operations.extend(missing_targets(metadata, observed, sites, &room, *number));
        }
        operations.extend(drains(metadata).chain(missing_groups(metadata)));
        let full = observed.nodes.iter().filter(|(_, status)| status.over_limit);
        warnings.extend(full.map(|(node, status)| {
            let (problem, remedy) = match status.lacks_inodes {
                true => ("out of inodes", FREE_INODES),
                false => ("over its limit", FREE_SPACE),
            };
            Warning {
                kind: WarningKind::DiskOverLimit,
                subject: node.clone(),
                message: format!("The disk of {node} is {problem}."),
                remedy: remedy.to_owned(),
            }
        }));
        let before = std::mem::take(&mut self.0);
        for operation in operations {
            let known = before
                .get(&operation.key)
                .filter(|(best, _)| *best >= operation.progress);
            let (best, since) = known.copied().unwrap_or((operation.progress, now));
            self.0.insert(operation.key, (best, since));
            if now.saturating_duration_since(since) >= operation.timeout {
                warnings.push(operation.warning);
            }
        }
        warnings
    }
}

/// Returns why no node can take a new replica of a Raft group, and what to do about it.
fn obstacle(room: &Room<'_>, number: u16, group: &RaftGroup) -> Option<(String, &'static str)> {
    let others: Vec<&str> = room.nodes().filter(|node| group.on(node).is_none()).collect();
    if others.is_empty() {
        return Some(("no running node is left for it".to_owned(), "Start or add a node."));
    }
    let bytes = room.size(number);
    let has_room = others.iter().any(|node| room.fits(number, node));
    (!has_room).then(|| (format!("no node has room for its {bytes} bytes"), FREE_SPACE))
}

fn too_few_replicas(metadata: &Metadata, observed: &Observed, room: &Room<'_>, number: u16) -> Option<Warning> {
    let (group, policy) = (&metadata.groups[&number], metadata.cluster.policy.replicas);
    let (name, replicas) = (&group.name, observed.voters(number, group).len());
    if replicas >= policy {
        return None;
    }
    let add = format!("Run `flotilla raft-group add-replica {name} NODE`.");
    let (reason, remedy) = if let Some(learner) = observed.learners(number, group).first() {
        let reason = format!("the one on {} is still being copied", learner.node);
        (reason, "Wait for the copy.".to_owned())
    } else if group.replicas_max.is_some_and(|max| max <= replicas) {
        ("an operator has removed one".to_owned(), add)
    } else if let Some((reason, remedy)) = obstacle(room, number, group) {
        (format!("it needs another, but {reason}"), remedy.to_owned())
    } else if !metadata.cluster.allows(Feature::ReplicaMoves) {
        ("none is added until the upgrade is finished".to_owned(), add)
    } else {
        let reason = "replicas are added one at a time";
        (reason.to_owned(), "Wait for the copies.".to_owned())
    };
    Some(Warning {
        kind: WarningKind::TooFewReplicas,
        subject: name.clone(),
        message: format!("{name} has {replicas} of {policy} replicas: {reason}."),
        remedy,
    })
}

/// Returns the copies to a Raft group's replicas, or else the membership change that waits for no copy.
fn member_changes(metadata: &Metadata, observed: &Observed, number: u16) -> Vec<Operation> {
    let group = &metadata.groups[&number];
    let (name, learners) = (&group.name, observed.learners(number, group));
    let copies = group.staying().filter_map(|member| {
        let (node, key) = (&member.node, format!("copy {}", member.id));
        let status = observed.replica(number, member).cloned().unwrap_or_default();
        if status.lacking_bytes > 0 {
            let lacking = status.lacking_bytes;
            let message = format!("The refill of {name} on {node} lacks {lacking} bytes of disk space.");
            let remedy = format!("Enlarge the disk of {node}, shorten retention, or evacuate the node.");
            return Some(Operation::new(key, name, message, remedy).reported_after(Duration::ZERO));
        }
        if !learners.contains(&member) && status.fetched_bytes.is_none() {
            return None;
        }
        let message = format!("The copy of {name} to {node} makes no progress.");
        let command = match metadata.cluster.allows(Feature::ReplicaMoves) {
            true => format!("node evacuate {node}"),
            false => format!("raft-group add-replica {name} OTHER --replaces {node}"),
        };
        let remedy = format!("Start {node} or read its log. If it will not return, run `flotilla {command}`.");
        let progress = (status.last_index, status.fetched_bytes.unwrap_or(0));
        Some(Operation::new(key, name, message, remedy).at(progress))
    });
    let mut operations: Vec<Operation> = copies.collect();
    if learners.is_empty() && group.is_changing() {
        let key = format!("members {number} {:?}", group.members_epoch);
        let message = format!("The change of the members of {name} makes no progress.");
        let remedy =
            format!("Check with `flotilla raft-group describe {name}` that it has a leader, and read that node's log.");
        operations.push(Operation::new(key, name, message, remedy));
    }
    operations
}

/// Returns the replicas of a Raft group that have to move, but have nowhere to go.
fn missing_targets(
    metadata: &Metadata,
    observed: &Observed,
    sites: &Sites<'_>,
    room: &Room<'_>,
    number: u16,
) -> Vec<Operation> {
    let group = &metadata.groups[&number];
    let (name, replace_after_ms) = (&group.name, metadata.cluster.policy.replace_after_ms);
    let stranded = group.staying().filter_map(|member| {
        let node = &member.node;
        let (cause, timeout) = if metadata.is_evacuating(node) {
            ("evacuated", Duration::ZERO)
        } else if replace_after_ms > 0 && !observed.nodes.contains_key(node) {
            ("lost", Duration::from_millis(replace_after_ms))
        } else {
            return None;
        };
        let (reason, remedy) = obstacle(room, number, group)?;
        let message = format!("The replica of {name} cannot leave the {cause} node {node}: {reason}.");
        Some(Operation::new(format!("target {}", member.id), name, message, remedy).reported_after(timeout))
    });
    let mut operations: Vec<Operation> = stranded.collect();
    if sites.lacks_room(number, group, room) {
        let bytes = room.size(number);
        let message =
            format!("Replicas of {name} share a machine or zone: no node elsewhere has room for {bytes} bytes.");
        operations
            .push(Operation::new(format!("spread {number}"), name, message, FREE_SPACE).reported_after(Duration::ZERO));
    }
    operations
}

fn missing_groups(metadata: &Metadata) -> Option<Operation> {
    let (replicas, nodes) = (metadata.cluster.policy.replicas, metadata.nodes.len());
    let (message, remedy) = if metadata.groups.is_empty() && nodes < replicas {
        let message = format!("The cluster cannot store messages: {nodes} of {replicas} nodes have registered.");
        (
            message,
            "Start more nodes, or lower `policy.replicas` on the controllers.",
        )
    } else if placement::lacks_room_for_groups(metadata) {
        let message = format!("A Raft group cannot be created: fewer than {replicas} nodes have room.");
        (message, FREE_SPACE)
    } else {
        return None;
    };
    Some(Operation::new("groups".to_owned(), "", message, remedy).reported_after(Duration::ZERO))
}

fn recovery(metadata: &Metadata, observed: &Observed, number: u16) -> Option<Operation> {
    let (recovery, name) = (metadata.recovery_of(number)?, metadata.group_name(number));
    let downloaded = observed.nodes.values().filter_map(|node| node.downloaded.get(&number));
    let progress = (recovery.step as u64, downloaded.sum());
    let message = format!("The recovery or restore of {name} makes no progress.");
    let remedy =
        "Run `flotilla cluster recover` or `flotilla restore status`, and read the log of the node that it names.";
    Some(
        Operation::new(
            format!("recovery {number} {}", recovery.replica),
            &name,
            message,
            remedy,
        )
        .at(progress),
    )
}

fn queue_moves(metadata: &Metadata) -> Vec<Operation> {
    let in_flight = metadata.moves.iter().filter(|(_, known)| known.is_in_flight());
    let operations = in_flight.map(|(id, known)| {
        let (topic, queue) = (&known.topic, known.queue);
        let (from, to) = (metadata.group_name(known.from), metadata.group_name(known.to));
        let message = format!("The move of queue {queue} of {topic} from {from} to {to} makes no progress.");
        let remedy = "Check with `flotilla raft-group list` that both Raft groups have a leader.";
        Operation::new(format!("move {id}"), topic, message, remedy)
    });
    operations.collect()
}

/// Iterates over the drains with queues left to move. Queues that are pinned to draining groups stay on purpose, and a
/// compacted queue waits for its compaction lag.
fn drains(metadata: &Metadata) -> impl Iterator<Item = Operation> {
    let is_draining = |number: &u16| metadata.groups.get(number).is_some_and(|group| group.draining);
    let any_drains = metadata.groups.keys().any(is_draining);
    let mut left: BTreeMap<u16, u64> = BTreeMap::new();
    for topic in metadata.topics.values().filter(|_| any_drains) {
        for (open, queue) in topic.queues.iter().filter_map(|segments| segments.last()).zip(0..) {
            let pins = topic.pins_of(queue);
            let may_leave = || (pins.is_empty() || !pins.iter().all(is_draining)) && !topic.is_copying_keys(queue);
            if is_draining(&open.group) && may_leave() {
                *left.entry(open.group).or_default() += 1;
            }
        }
    }
    left.into_iter().map(|(number, queues)| {
        let name = metadata.group_name(number);
        let message = format!("The drain of {name} makes no progress; {queues} queues are left.");
        let remedy =
            format!("`flotilla queue list-moves` shows why. `flotilla raft-group reopen {name}` cancels the drain.");
        Operation::new(format!("drain {number}"), &name, message, remedy).at((u64::MAX - queues, 0))
    })
}

#[cfg(test)]
#[path = "health_test.rs"]
mod tests;
