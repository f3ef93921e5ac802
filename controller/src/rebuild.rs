//! Decides what metadata new controllers start from after the old ones were lost, given the reports of the nodes.
//!
//! The newest copy wins. A node saves its copy a moment after it acts on a change, so after a crash the Raft groups can
//! be ahead of every copy. What they have applied is merged in: they would otherwise delete the newer topics, and the
//! writes to a moved queue would be routed to its sealed segment.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeFrom;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::features::Feature;
use crate::metadata::{Metadata, Segment, Topic};
use crate::placement;
use crate::queue_move::{MoveState, QueueMove};
use crate::state::{FIRST_GENERATION, MARGIN, QueueCounts};
use crate::timeline::Revision;
use crate::topic::TopicConfig;

/// A request of an empty controller to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeRequest {
    /// Returns a [`NodeReport`].
    Report,
    /// Returns the node's [`Metadata`].
    Copy,
}

/// What a node knows about the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    pub node: String,
    pub cluster_id: String,
    /// The version of its copy.
    pub revision: Revision,
    /// Its open replicas that have a log, by the number of the Raft group.
    pub replicas: BTreeMap<u16, ReplicaReport>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// Whether the replica leads and has applied every committed entry.
    pub is_current: bool,
    /// The topics in which the replica is ahead of its node's copy.
    pub topics: Vec<AppliedTopic>,
}

/// A topic as a Raft group has applied it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedTopic {
    pub id: u64,
    /// The epoch of the assignment.
    pub epoch: u64,
    pub created_ms: i64,
    pub config: TopicConfig,
    /// The segments that the Raft group knows to have been opened, here or elsewhere, with their queue numbers. Their
    /// ends are not set.
    pub segments: Vec<(u32, Segment)>,
    /// The moves out of the Raft group that are sealed, and not known to be open.
    pub sealed: Vec<SealedMove>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedMove {
    pub queue: u32,
    /// The Raft group and the generation of the next segment.
    pub to: u16,
    pub generation: u32,
    /// When the segment was sealed, in milliseconds since the Unix epoch.
    pub sealed_ms: i64,
}

/// Why the controllers cannot be rebuilt, or not yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "waiting for the metadata of {0}; start each of these nodes, or list it in `restore.lost_nodes` \
         (`restore.lostNodes` in the Helm chart) if its volume is lost"
    )]
    Missing(String),
    #[error("node {0} belongs to another cluster than the newest copy of the metadata; correct `restore.nodes`")]
    OtherCluster(String),
    #[error(
        "the metadata of {0} is from another history than the newest copy: some nodes followed controllers that were \
         restored from a backup; stop the nodes whose changes you give up, and list them in `restore.lost_nodes` \
         (`restore.lostNodes` in the Helm chart)"
    )]
    Diverged(String),
    #[error(
        "topic {topic} has a segment in Raft group g{group}, which the newest copy of the metadata does not know; start a \
         node that has a newer copy, or restore the cluster from a backup"
    )]
    UnknownGroup { topic: String, group: u16 },
}

/// Returns the metadata to start from. `copy` is the newest among the nodes that sent `reports`.
pub fn plan(mut copy: Metadata, reports: &[NodeReport], lost_nodes: &[String]) -> Result<Metadata, Obstacle> {
    if let Some(other) = reports.iter().find(|report| report.cluster_id != copy.cluster.id) {
        return Err(Obstacle::OtherCluster(other.node.clone()));
    }
    let answered = |name: &String| reports.iter().any(|report| report.node == *name);
    let missing = copy
        .nodes
        .keys()
        .filter(|name| !answered(name) && !lost_nodes.contains(*name));
    if let Some(missing) = list(missing) {
        return Err(Obstacle::Missing(missing));
    }
    let diverged = reports.iter().filter(|report| !copy.descends_from(report.revision));
    if let Some(diverged) = list(diverged.map(|report| &report.node)) {
        return Err(Obstacle::Diverged(diverged));
    }
    complete(&mut copy, reports)?;
    // The replicas of a lost node may have applied assignments and moves that the result lacks, so they must not return.
    if copy.cluster.allows(Feature::Recovery) {
        let silent = copy.nodes.iter().filter(|(name, _)| !answered(name));
        let volumes: Vec<String> = silent.map(|(_, node)| node.volume.clone()).collect();
        for volume in volumes {
            if let Some(oldest) = copy.ban_to_lift() {
                copy.banned_volumes.remove(&oldest);
            }
            copy.banned_volumes.insert(volume, copy.epoch);
        }
    }
    Ok(copy)
}

/// Returns the Raft groups that could have a leader, but have none among the reports. Their logs may hold assignments
/// that no replica has applied yet.
pub fn electing_groups(copy: &Metadata, reports: &[NodeReport]) -> Vec<u16> {
    let electing = copy.groups.iter().filter(|(number, group)| {
        let replicas = || reports.iter().filter_map(|report| report.replicas.get(*number));
        2 * replicas().count() > group.members.len() && !replicas().any(|replica| replica.is_current)
    });
    electing.map(|(number, _)| *number).collect()
}

fn list<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names: Vec<&str> = names.map(String::as_str).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// Merges what the Raft groups have applied into `metadata`.
fn complete(metadata: &mut Metadata, reports: &[NodeReport]) -> Result<(), Obstacle> {
    let replicas = reports.iter().flat_map(|report| &report.replicas);
    let replicas = replicas.filter(|(number, _)| !metadata.ended_groups.contains(*number));
    let mut by_name: BTreeMap<&str, Vec<&AppliedTopic>> = BTreeMap::new();
    for topic in replicas.flat_map(|(_, replica)| &replica.topics) {
        by_name.entry(&topic.config.name).or_default().push(topic);
    }
    let copy_epoch = metadata.epoch;
    let epochs = by_name.values().flatten().map(|topic| topic.epoch);
    metadata.epoch = epochs.fold(copy_epoch, u64::max) + 1;
    let counts = QueueCounts::of(metadata.user_topics().map(Arc::as_ref));
    let mut move_ids = metadata.moves.keys().next_back().unwrap_or(&0) + u64::from(MARGIN)..;
    for (name, applied) in by_name {
        let Some(mut topic) = newest_settings(metadata.topics.get(name), &applied, copy_epoch) else {
            continue;
        };
        let applied: Vec<&AppliedTopic> = applied.into_iter().filter(|applied| applied.id == topic.id).collect();
        check_groups(metadata, &applied)?;
        add_segments(&mut topic, &applied);
        place_unopened_queues(metadata, &counts, &mut topic);
        align_moves(metadata, &topic, &applied, &mut move_ids);
        metadata.align_link(&mut topic);
        // Above every applied assignment, so that each Raft group takes the result.
        topic.epoch = metadata.epoch;
        metadata.topics.insert(name.to_owned(), Arc::new(topic));
    }
    Ok(())
}

/// Returns the topic with its newest settings, or `None` if the copy is right not to have it.
fn newest_settings(known: Option<&Arc<Topic>>, applied: &[&AppliedTopic], copy_epoch: u64) -> Option<Topic> {
    let known = known.map(|known| Topic::clone(known));
    let newest = applied.iter().max_by_key(|applied| applied.epoch);
    let Some(newest) = newest.filter(|newest| newest.epoch > copy_epoch) else {
        return known;
    };
    let config = newest.config.clone();
    Some(match known.filter(|known| known.id == newest.id) {
        Some(known) => Topic { config, ..known },
        None => Topic {
            id: newest.id,
            epoch: newest.epoch,
            created_ms: newest.created_ms,
            config,
            pinned: Vec::new(),
            pinned_queues: BTreeMap::new(),
            queues: Vec::new(),
        },
    })
}

fn check_groups(metadata: &Metadata, applied: &[&AppliedTopic]) -> Result<(), Obstacle> {
    let is_known = |group: &u16| metadata.groups.contains_key(group) || metadata.ended_groups.contains(group);
    for topic in applied {
        let opened = topic.segments.iter().map(|(_, segment)| segment.group);
        let mut groups = opened.chain(topic.sealed.iter().map(|sealed| sealed.to));
        if let Some(group) = groups.find(|group| !is_known(group)) {
            let topic = topic.config.name.clone();
            return Err(Obstacle::UnknownGroup { topic, group });
        }
    }
    Ok(())
}

/// Appends the segments that are newer than the last known one of their queue.
fn add_segments(topic: &mut Topic, applied: &[&AppliedTopic]) {
    topic.queues.resize(topic.config.queues as usize, Vec::new());
    let mut opened: Vec<(u32, Segment)> = applied.iter().flat_map(|topic| topic.segments.clone()).collect();
    opened.sort_by_key(|(_, segment)| segment.generation);
    for (queue, next) in opened {
        let Some(segments) = topic.queues.get_mut(queue as usize) else {
            continue;
        };
        // This segment has copied the keys of the earlier ones, which their Raft groups may have removed.
        if next.start == 0 && topic.config.is_compacted() {
            segments.retain(|known| known.generation >= next.generation);
            if let Some(known) = segments.first_mut().filter(|known| known.generation == next.generation) {
                known.start = 0;
            }
        }
        match segments.last_mut() {
            Some(last) if last.generation >= next.generation => continue,
            Some(last) if last.start < next.start => last.end = Some(next.start),
            // An empty segment is dropped, as at the end of a move.
            _ => drop(segments.pop()),
        }
        segments.push(next);
    }
}

/// Places the new queues that no Raft group has opened.
fn place_unopened_queues(metadata: &Metadata, counts: &QueueCounts, topic: &mut Topic) {
    let unopened = topic.queues.iter().filter(|segments| segments.is_empty()).count();
    let groups = placement::place_queues(metadata, counts, &topic.queues, unopened, &topic.pinned);
    for (segments, group) in topic
        .queues
        .iter_mut()
        .filter(|segments| segments.is_empty())
        .zip(groups)
    {
        segments.push(Segment {
            generation: FIRST_GENERATION,
            group,
            start: 0,
            end: None,
        });
    }
}

/// Removes the running moves of a topic that its Raft groups have passed, and records those that they have sealed, so
/// that the source finishes and reports them.
fn align_moves(metadata: &mut Metadata, topic: &Topic, applied: &[&AppliedTopic], ids: &mut RangeFrom<u64>) {
    let source = |queue: u32, generation: u32| {
        let open = topic.open_segment(queue).filter(|open| open.generation < generation);
        open.map(|open| open.group)
    };
    let mut sealed: Vec<SealedMove> = applied.iter().flat_map(|topic| topic.sealed.clone()).collect();
    sealed.retain(|sealed| source(sealed.queue, sealed.generation).is_some());
    sealed.sort_by_key(|sealed| sealed.generation);
    sealed.dedup();
    let sealed_queues: BTreeSet<u32> = sealed.iter().map(|sealed| sealed.queue).collect();
    metadata.moves.retain(|_, known| {
        let is_pending = known.topic_id == topic.id
            && source(known.queue, known.generation) == Some(known.from)
            && !sealed_queues.contains(&known.queue);
        known.topic != topic.config.name || !known.is_in_flight() || is_pending
    });
    for (sealed, id) in sealed.into_iter().zip(ids) {
        let resumed = source(sealed.queue, sealed.generation).map(|from| QueueMove {
            topic: topic.config.name.clone(),
            topic_id: topic.id,
            queue: sealed.queue,
            from,
            to: sealed.to,
            generation: sealed.generation,
            state: MoveState::Preparing,
            reason: "resumed after the controllers were rebuilt".to_owned(),
            started_ms: sealed.sealed_ms,
            ended_ms: None,
            end_offset: None,
            writer_pause_ms: None,
            bytes_copied: 0,
        });
        metadata.moves.extend(resumed.map(|resumed| (id, resumed)));
    }
}

#[cfg(test)]
#[path = "rebuild_test.rs"]
mod tests;
