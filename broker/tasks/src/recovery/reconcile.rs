//! Executes the last step of a Raft group's recovery, on the replica that was forced.
//!
//! Each round compares the replica's state with the current metadata and repairs the first kind of difference that it
//! finds. A round that finds none skips the offsets and reports that the group is done. The task keeps no state of its
//! own, so it resumes after a crash by running another round.

use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::OnReplica;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::features::Feature;
use flotilla_controller::link::LinkPhase;
use flotilla_controller::metadata::{Metadata, Segment, Topic};
use flotilla_controller::queue_move::{MoveOutcome, QueueMove};
use flotilla_controller::recovery::{GroupRecovery, RecoverySource, RecoveryStep};
use flotilla_controller::state::{Command as ControllerCommand, FIRST_GENERATION};
use flotilla_process::fail_point;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::{Replica, propose};
use flotilla_state::limits::OFFSETS_PER_COMMAND_MAX;
use flotilla_state::{Command, OffsetSkip, OffsetUpdate, Reply, State};
use tokio::time::timeout;
use tracing::{info, warn};

use super::queries::{Arrival, Consumers, calls, query};
use super::segments::{TopicRepair, earlier_segments};
use crate::queue_moves;

/// How long another Raft group may take to log a command.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

/// Reconciles a forced replica until its recovery is done. Holds why it is not done yet.
#[derive(Default)]
pub struct Reconciliation(String);

impl Task<OnReplica> for Reconciliation {
    const SCHEDULE: Schedule = Schedule::every(ROUND_INTERVAL, "recovery").during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let leadership = replica.group.leadership();
        let Err(reason) = round(broker, replica).await else {
            return Ok(Next::Never);
        };
        // Not a failure: in a restore, a Raft group waits here for the slowest download.
        if reason != self.0 {
            info!(group = replica.name, reason, "recovery of Raft group is not done yet");
            self.0 = reason;
        }
        // The first round usually comes just before the replica has elected itself.
        let _ = timeout(ROUND_INTERVAL, replica.group.leadership_changed(&leadership)).await;
        Ok(Next::NOW)
    }
}

/// Runs one round. An error says why another is needed.
async fn round(broker: &Arc<Broker>, replica: &Arc<Replica>) -> Result<(), String> {
    if !topic_changes::catch_up(broker).await {
        return Err("no controller is reachable".to_owned());
    }
    let metadata = broker.metadata.snapshot();
    let recovery = metadata.recovery_of(replica.number);
    let Some(recovery) = recovery.filter(|recovery| recovery.replica == replica.id) else {
        return Ok(());
    };
    if metadata
        .recovering_groups()
        .any(|(_, other)| other.step == RecoveryStep::Download)
    {
        return Err("other Raft groups are still being downloaded".to_owned());
    }
    replica.group.read_index().await.map_err(|error| error.to_string())?;
    let with_starts = relist_segments(broker, replica, &metadata).await?;
    repair_segments(broker, replica, &with_starts).await?;
    settle_moves(broker, replica, &metadata).await?;
    reopen_queues(broker, replica, &metadata).await?;
    skip_overlaps(broker, replica, &metadata).await?;
    fail_point::reached(fail_point::RECOVERY_RECONCILED);
    skip_offsets(replica, &metadata, recovery).await?;
    fail_point::reached(fail_point::RECOVERY_SKIPPED);
    // A restore point is a consistent cut, so it lacks no consumer offsets.
    if recovery.source != RecoverySource::Backup {
        restore_consumer_offsets(broker, replica, &metadata).await?;
    }
    let done = ControllerCommand::AdvanceRecovery {
        group: replica.number,
        replica: replica.id,
        step: RecoveryStep::Done,
    };
    propose_to_controllers(broker, done).await
}

async fn propose_to_controllers(broker: &Broker, command: ControllerCommand) -> Result<(), String> {
    let proposed = broker.controllers.propose(command).await;
    proposed.map(drop).map_err(|error| error.to_string())
}

fn with_repair<T>(replica: &Replica, metadata: &Metadata, topic: &Topic, read: impl FnOnce(TopicRepair<'_>) -> T) -> T {
    let now_ms = replica.clock.now_ms();
    replica.state.with(|state| {
        read(TopicRepair {
            metadata,
            topic,
            raft_group: replica.number,
            state,
            now_ms,
        })
    })
}

/// Lists the segments of a compacted queue again from which this Raft group had copied keys that the survivor lacks. Their
/// own survivors may still hold them, and would otherwise delete them as unlisted.
///
/// Returns the metadata with the real starts of the segments for which there was nothing to list.
async fn relist_segments(broker: &Arc<Broker>, replica: &Replica, metadata: &Metadata) -> Result<Metadata, String> {
    let (mut relisted, mut with_starts) = (0, metadata.clone());
    for topic in metadata
        .topics
        .values()
        .filter(|_| metadata.cluster.allows(Feature::Completeness))
    {
        for (queue, first) in with_repair(replica, metadata, topic, |repair| repair.lacking_keys()) {
            let mut held = Vec::new();
            for raft_group in metadata.groups.keys() {
                let (topic, uid) = (topic.config.name.clone(), topic.id);
                held.extend(query(broker, *raft_group, calls::Segments { topic, uid, queue }).await?);
            }
            let start = lost_start(broker, metadata, topic, queue, first).await?;
            let mut earlier = earlier_segments(first, held);
            let Some(last) = earlier.last_mut() else {
                if let Some(topic) = with_starts.topics.get_mut(&topic.config.name).filter(|_| start > 0) {
                    Arc::make_mut(topic).queues[queue as usize][0].start = start;
                }
                continue;
            };
            last.end = last.end.max(Some(start));
            let relist = ControllerCommand::RelistSegments {
                topic: topic.config.name.clone(),
                topic_id: topic.id,
                queue,
                generation: first.generation,
                earlier,
            };
            propose_to_controllers(broker, relist).await?;
            relisted += 1;
        }
    }
    match relisted {
        0 => Ok(with_starts),
        _ => Err(format!(
            "{relisted} compacted queues lacked the keys of earlier segments"
        )),
    }
}

/// Returns where a compacted queue's `first` segment started, if the survivor lacks its opening, and otherwise 0. The metadata
/// forgets that offset once the keys are copied, but the record of the move or the Raft group that the queue left may have it.
async fn lost_start(
    broker: &Arc<Broker>,
    metadata: &Metadata,
    topic: &Topic,
    queue: u32,
    first: Segment,
) -> Result<i64, String> {
    // A mirror copies the lost messages again, at the same offsets.
    let is_mirrored = topic.config.attributes.link_phase() == Some(LinkPhase::Mirroring.name());
    let generation = first.generation;
    if first.start != i64::MAX || generation == FIRST_GENERATION || is_mirrored {
        return Ok(0);
    }
    let mut moves = metadata.moves.values();
    let arrival = moves.find(|known| (known.topic_id, known.queue, known.generation) == (topic.id, queue, generation));
    let mut start = arrival.and_then(|known| known.end_offset).unwrap_or_default();
    let can_ask = metadata.cluster.allows(Feature::RepeatedRecovery);
    for raft_group in metadata.groups.keys().filter(|_| can_ask) {
        let departure = calls::Departure {
            topic: topic.config.name.clone(),
            uid: topic.id,
            queue,
            generation,
        };
        start = start.max(query(broker, *raft_group, departure).await?);
    }
    // No segment may be empty.
    Ok(start.min(first.end.map_or(i64::MAX, |end| end - 1)))
}

/// Logs the assignments, reservations, openings and seals that the replica lacks.
async fn repair_segments(broker: &Broker, replica: &Replica, metadata: &Metadata) -> Result<(), String> {
    let mut repaired = 0;
    for topic in metadata.topics.values() {
        let commands = with_repair(replica, metadata, topic, |repair| repair.commands());
        repaired += usize::from(!commands.is_empty());
        topic_changes::propose_commands(replica, commands).await?;
    }
    match repaired {
        0 => Ok(()),
        _ => Err(format!("{} lacked segments of {repaired} topics", broker.node)),
    }
}

/// Ends the moves out of this Raft group, and waits for those into it, which their sources end. No new ones start.
async fn settle_moves(broker: &Arc<Broker>, replica: &Arc<Replica>, metadata: &Metadata) -> Result<(), String> {
    let mut unsettled = 0;
    for (id, known) in &metadata.moves {
        if !known.is_in_flight() || ![known.from, known.to].contains(&replica.number) {
            continue;
        }
        unsettled += 1;
        if known.from == replica.number {
            settle_move(broker, replica, *id, known).await?;
        }
    }
    match unsettled {
        0 => Ok(()),
        _ => Err(format!("{unsettled} queue moves were in flight")),
    }
}

async fn settle_move(broker: &Arc<Broker>, replica: &Arc<Replica>, id: u64, known: &QueueMove) -> Result<(), String> {
    let successor = replica.state.moved_to(&known.topic, known.queue);
    let is_sealed = successor.is_some_and(|successor| successor.generation == known.generation);
    let arrival = calls::Arrival {
        topic: known.topic.clone(),
        uid: known.topic_id,
        queue: known.queue,
        generation: known.generation,
    };
    let outcome = match query(broker, known.to, arrival).await? {
        // Once the move is published, the next round repeats its seal if that was lost.
        Arrival::Opened(start) => MoveOutcome::Opened {
            end_offset: start,
            writer_pause_ms: None,
            bytes_copied: 0,
        },
        Arrival::Pending if is_sealed => {
            queue_moves::resume(broker, replica, id).await;
            return Ok(());
        }
        Arrival::Pending | Arrival::Barred => MoveOutcome::Cancelled {
            reason: format!("{} was recovered", replica.name),
        },
    };
    let now_ms = broker.clock.now_ms();
    propose_to_controllers(broker, ControllerCommand::EndMove { id, outcome, now_ms }).await
}

async fn reopen_queues(broker: &Broker, replica: &Replica, metadata: &Metadata) -> Result<(), String> {
    let mut reopened = 0;
    for topic in metadata.topics.values() {
        for command in with_repair(replica, metadata, topic, |repair| repair.reopenings()) {
            propose_to_controllers(broker, command).await?;
            reopened += 1;
        }
    }
    match reopened {
        0 => Ok(()),
        _ => Err(format!("{reopened} queues were sealed for cancelled moves")),
    }
}

async fn skip_overlaps(broker: &Arc<Broker>, replica: &Replica, metadata: &Metadata) -> Result<(), String> {
    for topic in metadata.topics.values() {
        for (raft_group, skip) in with_repair(replica, metadata, topic, |repair| repair.overlaps()) {
            let skipped = queue_moves::propose_in_group(broker, raft_group, &skip, STEP_TIMEOUT).await;
            skipped.map_err(|failure| failure.to_string())?;
        }
    }
    Ok(())
}

async fn skip_offsets(replica: &Replica, metadata: &Metadata, recovery: &GroupRecovery) -> Result<(), String> {
    let skip = OffsetSkip {
        ends: Vec::new(),
        // No other recovery forces a replica with this id, so the gap is added once.
        recovery: replica.id,
        gap: i64::try_from(recovery.offset_gap).unwrap_or(i64::MAX),
    };
    let skip = match metadata.cluster.allows(Feature::RepeatedRecovery) {
        true => Command::SkipAndRenumber(skip),
        false => Command::SkipOffsets(skip),
    };
    match propose::reply(replica, &skip).await {
        Ok(Reply::Done) => Ok(()),
        Ok(Reply::Refused(refusal)) => Err(format!("failed to skip offsets: {refusal}")),
        Ok(other) => Err(format!("failed to skip offsets: unexpected reply {other:?}")),
        Err(failure) => Err(format!("failed to skip offsets: {failure}")),
    }
}

/// Starts the consumer groups of a topic at the first retained message of each queue in which they have no offset. A
/// client would otherwise start at the end, and skip what arrived before it connects.
async fn restore_consumer_offsets(broker: &Arc<Broker>, replica: &Replica, metadata: &Metadata) -> Result<(), String> {
    let mut consumers = Consumers::new();
    for raft_group in metadata.groups.keys() {
        for (topic, groups) in query(broker, *raft_group, calls::Consumers {}).await? {
            consumers.entry(topic).or_default().extend(groups);
        }
    }
    for (name, groups) in &consumers {
        let Some(topic) = metadata.topic(name) else { continue };
        for group in groups {
            let missing = replica.state.with(|state| missing_offsets(state, topic, group));
            for updates in missing.chunks(OFFSETS_PER_COMMAND_MAX) {
                let update = Command::UpdateConsumerOffsets(updates.to_vec());
                let reply = propose::reply(replica, &update).await;
                if let Reply::Refused(refusal) = reply.map_err(|failure| failure.to_string())? {
                    warn!(group = replica.name, topic = name, consumer_group = group, %refusal, "failed to restore consumer offsets");
                }
            }
        }
    }
    Ok(())
}

fn missing_offsets(state: &State, topic: &Topic, group: &str) -> Vec<OffsetUpdate> {
    let name = &topic.config.name;
    let Some(local) = state.topics.get(name).filter(|local| local.uid == topic.id) else {
        return Vec::new();
    };
    let missing = local.queues().filter_map(|(queue, _)| {
        let first = topic.queues.get(queue as usize)?.first()?;
        let retained = local.segment(queue, first.generation);
        let update = OffsetUpdate {
            group: group.to_owned(),
            topic: name.clone(),
            queue,
            offset: retained.map_or(first.start, |segment| segment.min_offset),
        };
        state
            .consumer_offsets
            .get(group, name, queue)
            .is_none()
            .then_some(update)
    });
    missing.collect()
}
