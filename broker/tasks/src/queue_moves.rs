//! Executes the moves of queues out of the Raft groups that this node leads.
//!
//! The target group *reserves* the generation, the source group *seals* its segment, which is the point of no return,
//! and the target *opens* the generation with the queue's state. The outcome is then reported to the controllers, and
//! the source discards the state. Most of a large state is sent before the seal (`queue_moves/copy.rs`).
//! `broker/state/src/topics/moves.rs` defines the steps. The next step always follows from the source's state and the metadata, so
//! a new leader resumes where the last one stopped, and no controller is needed between seal and open. If the target
//! cannot accept the queue, the move is cancelled before the seal: in the source's log, then in the target's, then at
//! the controllers.
//!
//! This module also drops segments that retention has emptied, at the controllers first, and releases reservations of
//! moves whose cancellation never reached this group.

mod copy;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use copy::{PART_BYTES, StateCopy};
use flotilla_cluster_view::OnReplica;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::feed::Feed;
use flotilla_controller::metadata::Metadata;
use flotilla_controller::queue_move::MoveOutcome;
use flotilla_controller::state::{Command as ControllerCommand, Refusal};
use flotilla_errors::Failure;
use flotilla_process::fail_point;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::Replica;
use flotilla_replica::offset_commits::OffsetCommits;
use flotilla_state::key_queues;
use flotilla_state::topics::moves::SealedSegment;
use flotilla_state::{Assignment, Command, MoveStep, QueueState, Reply, State};
use flotilla_transport::peer::controllers::ControllerError;
use futures_util::stream::{FuturesUnordered, StreamExt};
use steps::propose_locally;
pub use steps::{propose_in_group, relay, serve};
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

/// The largest state of a queue that one command carries.
pub(super) const STATE_BYTES_PER_COMMAND_MAX: usize = PART_BYTES;
/// Maximum concurrent moves per priority and group. More would not finish sooner in total, and would lengthen each
/// queue's write pause.
const CONCURRENT_MOVES_MAX: usize = 6;
/// Maximum rounds of sending state changes before the seal. A queue whose consumer state keeps changing faster moves
/// with a longer pause.
const COPY_ROUNDS_MAX: usize = 4;
/// How long the target may take to reserve before the move is cancelled.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to try to notify the target of a cancellation. The notification is optional.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of one attempt at a required step.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Backoff between attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Interval between checks for moves that no event announced.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks for empty segments.
const DROP_INTERVAL: Duration = Duration::from_secs(10);

/// A move to execute.
#[derive(Clone, Debug)]
struct MoveTask {
    step: MoveStep,
    to: u16,
    /// The move's id at the controllers, until they know the outcome.
    id: Option<u64>,
    priority: MovePriority,
}

/// Priority of a move, highest first. Each priority has its own concurrency limit, so none waits for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MovePriority {
    /// The queue accepts no writes.
    Sealed,
    /// The source still accepts writes.
    Requested,
    /// The target accepts writes, and the outcome has to be reported to the controllers.
    Opened,
}

impl MovePriority {
    fn of(sealed: &SealedSegment) -> Self {
        match sealed.delivered {
            false => Self::Sealed,
            true => Self::Opened,
        }
    }
}

impl MoveTask {
    /// Identifies the queue, which has at most one task at a time.
    fn key(&self) -> (u64, u32) {
        (self.step.uid, self.step.queue)
    }
}

/// Executes the moves of the leader's queues. A round lasts while any is pending.
pub struct Moves;

impl Task<OnReplica> for Moves {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "queue-moves")
        .and_on_metadata_change()
        .on_leader()
        .during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let mut epochs = broker.metadata.subscribe();
        let mut in_flight = FuturesUnordered::new();
        // Queues with a task in flight, and the task's initial priority.
        let mut busy: BTreeMap<(u64, u32), MovePriority> = BTreeMap::new();
        // Tasks in backoff, and when to retry them. Other tasks run in the meantime.
        let mut backoff: BTreeMap<(u64, u32), Instant> = BTreeMap::new();
        loop {
            let now = Instant::now();
            backoff.retain(|_, until| *until > now);
            let mut tasks = pending_moves(&broker.metadata, replica);
            if tasks.is_empty() && busy.is_empty() {
                return Ok(Next::Interval);
            }
            tasks.sort_by_key(|task| (task.priority, task.id));
            for task in tasks {
                let key = task.key();
                let running = busy.values().filter(|priority| **priority == task.priority).count();
                if running >= CONCURRENT_MOVES_MAX || busy.contains_key(&key) || backoff.contains_key(&key) {
                    continue;
                }
                busy.insert(key, task.priority);
                in_flight.push(async move { (task.key(), execute_move(broker, replica, &task).await) });
            }
            tokio::select! {
                Some((key, ended)) = in_flight.next() => {
                    busy.remove(&key);
                    if !ended {
                        backoff.insert(key, Instant::now() + RETRY_BACKOFF);
                    }
                }
                Ok(()) = epochs.changed() => {}
                () = sleep_until(backoff.values().min().copied().unwrap_or(now + POLL_INTERVAL)) => {}
            }
        }
    }
}

pub struct Cleanup;

impl Task<OnReplica> for Cleanup {
    const SCHEDULE: Schedule = Schedule::every(DROP_INTERVAL, "segment-cleanup")
        .delayed()
        .on_leader()
        .during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        release_stale_reservations(broker, replica).await;
        drop_segments(broker, replica).await;
        Ok(Next::Interval)
    }
}

/// Returns the moves to execute: those requested by the controllers, and those that this group sealed, which may be
/// unknown elsewhere.
fn pending_moves(feed: &Feed, replica: &Replica) -> Vec<MoveTask> {
    let mut tasks: Vec<MoveTask> = feed.read(|metadata| {
        let moves = metadata.moves.iter();
        let wanted = moves.filter(|(_, wanted)| wanted.is_in_flight() && wanted.from == replica.number);
        let wanted = wanted.map(|(id, wanted)| MoveTask {
            step: MoveStep {
                topic: wanted.topic.clone(),
                uid: wanted.topic_id,
                queue: wanted.queue,
                generation: wanted.generation,
            },
            to: wanted.to,
            id: Some(*id),
            priority: MovePriority::Requested,
        });
        wanted.collect()
    });
    let known = tasks.iter().map(|task| (task.key(), task.step.generation));
    let known: BTreeSet<_> = known.collect();
    replica.state.with(|state| {
        for task in &mut tasks {
            if let Some(sealed) = sealed_for(state, &task.step) {
                task.priority = MovePriority::of(sealed);
            }
        }
        let undelivered = state.topics.undelivered();
        // The copy of the metadata may still show an earlier move of the queue.
        let unknown = undelivered.filter(|(topic, queue, sealed)| !known.contains(&((topic.uid, *queue), sealed.next)));
        tasks.extend(unknown.map(|(topic, queue, sealed)| MoveTask {
            step: MoveStep {
                topic: topic.config.name.clone(),
                uid: topic.uid,
                queue,
                generation: sealed.next,
            },
            to: sealed.to,
            id: None,
            priority: MovePriority::Sealed,
        }));
    });
    tasks
}

/// Returns the segment that was sealed for this move, if any.
fn sealed_for<'a>(state: &'a State, step: &MoveStep) -> Option<&'a SealedSegment> {
    let topic = state.topics.get(&step.topic).filter(|topic| topic.uid == step.uid)?;
    let mut segments = topic.sealed_of(step.queue);
    segments.find(|sealed| sealed.next == step.generation)
}

fn sealed(replica: &Replica, step: &MoveStep) -> Option<SealedSegment> {
    replica.state.with(|state| sealed_for(state, step).cloned())
}

/// Advances the move `id` out of a Raft group that is being recovered, and therefore runs no [`Moves`].
pub(super) async fn resume(broker: &Arc<Broker>, replica: &Arc<Replica>, id: u64) {
    let tasks = pending_moves(&broker.metadata, replica);
    if let Some(task) = tasks.iter().find(|task| task.id == Some(id)) {
        execute_move(broker, replica, task).await;
    }
}

/// Advances a move as far as possible. Returns true if it ended.
async fn execute_move(broker: &Arc<Broker>, replica: &Arc<Replica>, task: &MoveTask) -> bool {
    let begun = Instant::now();
    let outcome = advance(broker, replica, task).await;
    let MoveStep {
        topic,
        queue,
        generation,
        ..
    } = &task.step;
    let to = broker.directory.group_name(task.to);
    match outcome {
        Ok(MoveResult::Moved { end, pause }) => {
            broker.metrics.queue_moves.with_label_values(&["done"]).inc();
            broker.metrics.queue_move_seconds.observe(begun.elapsed().as_secs_f64());
            if let Some(pause) = pause {
                let pause = Duration::from_millis(pause);
                broker.metrics.writer_pause_seconds.observe(pause.as_secs_f64());
            }
            info!(
                group = replica.name,
                to,
                topic,
                queue,
                generation,
                end,
                ?pause,
                "moved queue"
            );
        }
        Ok(MoveResult::Cancelled(reason)) => {
            broker.metrics.queue_moves.with_label_values(&["cancelled"]).inc();
            warn!(
                group = replica.name,
                to, topic, queue, generation, reason, "queue move could not complete and was cancelled"
            );
        }
        Err(reason) => {
            debug!(
                group = replica.name,
                to, topic, queue, generation, reason, "queue move is blocked; retrying"
            );
            return false;
        }
    }
    true
}

enum MoveResult {
    /// `pause` is the time from seal to open in milliseconds, if this call measured it.
    Moved {
        end: i64,
        pause: Option<u64>,
    },
    Cancelled(String),
}

/// Performs the remaining steps of a move. The caller retries after an error.
async fn advance(broker: &Arc<Broker>, replica: &Arc<Replica>, task: &MoveTask) -> Result<MoveResult, String> {
    // A new leader may not have applied everything yet.
    replica.group.read_index().await.map_err(|error| error.to_string())?;
    let copied = broker.metrics.segment_bytes();
    let copied_before = copied.get();
    let mut copy = None;
    let ended = match sealed(replica, &task.step) {
        Some(ended) => ended,
        None => {
            let MoveStep { topic, queue, .. } = &task.step;
            if replica.state.generation(topic, *queue).is_none() {
                // The assignment has to come first. If the topic was deleted, the controllers end its moves.
                return Err("the queue is not open here yet".to_owned());
            }
            fail_point::reached(fail_point::MOVE_STARTED);
            copy = match prepare(broker, replica, task).await {
                Ok(copy) => copy,
                Err(reason) => return cancel_move(broker, replica, task, reason).await,
            };
            // Log pending offset commits first; otherwise they could reach the target after newer ones.
            let settled = OffsetCommits::read_barrier(replica).await;
            settled.map_err(|failure| failure.to_string())?;
            fail_point::reached(fail_point::BEFORE_SEAL);
            let seal = Command::Seal {
                step: task.step.clone(),
                to: task.to,
                now_ms: broker.clock.now_ms(),
            };
            let sealing = propose_locally(replica, &seal).await;
            // Log the offsets that came since then, too.
            replica.offset_commits.propose_now();
            match sealing {
                Ok(_) => {}
                Err(Failure::Final { remark, .. }) => return cancel_move(broker, replica, task, remark).await,
                Err(other) => return Err(other.to_string()),
            }
            fail_point::reached(fail_point::SEALED);
            sealed(replica, &task.step).ok_or_else(|| "the seal is not applied".to_owned())?
        }
    };
    let end = ended.queue.max_offset;
    let mut pause = None;
    if !ended.delivered {
        // The seal is final, so the leader retries until the target has opened the queue.
        let opened = open(broker, replica, task, copy).await;
        opened.map_err(|error| error.to_string())?;
        pause = u64::try_from(broker.clock.now_ms() - ended.at_ms).ok();
        fail_point::reached(fail_point::OPEN_CONFIRMED);
        let delivered = Command::Delivered(task.step.clone());
        while propose_locally(replica, &delivered)
            .await
            .map_err(|error| error.to_string())?
            == Reply::Unfinished
        {}
    }
    let outcome = MoveOutcome::Opened {
        end_offset: end,
        writer_pause_ms: pause,
        bytes_copied: copied.get() - copied_before,
    };
    end_move(broker, task, outcome).await?;
    Ok(MoveResult::Moved { end, pause })
}

/// Opens the next segment in the target group, with the queue's state.
async fn open(
    broker: &Arc<Broker>,
    replica: &Replica,
    task: &MoveTask,
    copy: Option<StateCopy>,
) -> Result<(), Failure> {
    propagate_growth(broker, replica, task).await?;
    let copy = match copy {
        None if has_large_state(replica, task) => Some(StateCopy::new()),
        copy => copy,
    };
    let MoveStep { topic, queue, .. } = &task.step;
    let sealed = |state: &State| Some((state.opening(&task.step)?, state.pops.pages_of_queue(topic, *queue)));
    let (mut opening, pages) = replica
        .state
        .with(sealed)
        .ok_or_else(|| Failure::Unknown("it is open already".to_owned()))?;
    opening.state = opening.state.leaving(replica.number);
    if let Some(mut copy) = copy {
        let uncopied = QueueState {
            last_store_time: opening.state.last_store_time,
            gaps: std::mem::take(&mut opening.state.gaps),
            ..QueueState::default()
        };
        let known = std::mem::replace(&mut opening.state, uncopied);
        copy.send_changes(broker, task, known).await?;
        copy.send_pages(broker, replica, task, pages).await?;
        opening.copied = Some(copy.copied());
    }
    propose_in_group(broker, task.to, &Command::Open(opening), ATTEMPT_TIMEOUT).await
}

/// Makes the target apply every growth of the topic that this group has applied. Its leader's metadata may be stale,
/// and the queue must keep rejecting the ordering keys that have left it.
async fn propagate_growth(broker: &Arc<Broker>, replica: &Replica, task: &MoveTask) -> Result<(), Failure> {
    let name = &task.step.topic;
    let applied = replica.state.with(|state| {
        let topic = state.topics.get(name).filter(|topic| topic.uid == task.step.uid)?;
        key_queues::growths(&topic.config).next()?;
        Some(Assignment {
            config: topic.config.clone(),
            uid: topic.uid,
            // One below, so that the real assignment still opens its queues.
            version: topic.version.saturating_sub(1),
            created_ms: topic.created_ms,
            open: Vec::new(),
        })
    });
    let Some(applied) = applied else {
        return Ok(());
    };
    let assignment = match broker.directory.topic(name) {
        Some(topic) if topic.id == applied.uid && topic.config.queues >= applied.config.queues => {
            topic_changes::assignment(&topic, task.to).unwrap_or_else(|| topic_changes::settings_of(&topic))
        }
        // This node's metadata is stale too, and a sealed queue must not wait for a controller.
        _ => applied,
    };
    match propose_in_group(broker, task.to, &Command::AssignTopic(assignment), ATTEMPT_TIMEOUT).await {
        // A group at its queue limit rejects this permanently, but the sealed queue must still open.
        Err(Failure::Final { .. }) => Ok(()),
        outcome => outcome,
    }
}

fn has_large_state(replica: &Replica, task: &MoveTask) -> bool {
    let MoveStep { topic, queue, .. } = &task.step;
    // Only a copy carries the pages of waiting retries.
    let is_large = |state: &State| {
        state.bytes_of_queue(topic, *queue) > PART_BYTES || !state.pops.pages_of_queue(topic, *queue).is_empty()
    };
    replica.state.with(is_large)
}

fn state_of(replica: &Replica, task: &MoveTask) -> QueueState {
    let MoveStep { topic, queue, .. } = &task.step;
    let known = replica.state.with(|state| state.state_of_queue(topic, *queue));
    known.leaving(replica.number)
}

/// Reserves the queue in the target group and sends a large state in advance. An error is the reason to cancel the
/// move.
async fn prepare(broker: &Arc<Broker>, replica: &Replica, task: &MoveTask) -> Result<Option<StateCopy>, String> {
    reserve(broker, task).await?;
    if !has_large_state(replica, task) {
        return Ok(None);
    }
    let mut copy = StateCopy::new();
    let mut round = 1;
    loop {
        match copy.send_changes(broker, task, state_of(replica, task)).await {
            Ok(parts) if parts <= 1 || round == COPY_ROUNDS_MAX => return Ok(Some(copy)),
            Ok(_) => {}
            // A consumer group was deleted meanwhile, or an earlier leader is still sending a copy.
            Err(Failure::Final { .. }) if round < COPY_ROUNDS_MAX => copy = StateCopy::new(),
            Err(reason) => {
                let to = broker.directory.group_name(task.to);
                return Err(format!("failed to copy queue state to {to}: {reason}"));
            }
        }
        round += 1;
    }
}

/// Reserves the generation in the target group. An error is the reason to cancel the move.
async fn reserve(broker: &Arc<Broker>, task: &MoveTask) -> Result<(), String> {
    let topic = broker.directory.any_topic(&task.step.topic);
    let topic = topic.filter(|topic| topic.id == task.step.uid);
    let topic = topic.ok_or_else(|| "the topic was deleted".to_owned())?;
    let reserve = Command::Reserve {
        topic: topic_changes::settings_of(&topic),
        queue: task.step.queue,
        generation: task.step.generation,
    };
    let reserved = propose_in_group(broker, task.to, &reserve, RESERVE_TIMEOUT).await;
    reserved.map_err(|reason| {
        let to = broker.directory.group_name(task.to);
        format!("{to} did not reserve the queue: {reason}")
    })
}

/// Cancels an unsealed move: in this group, in the target group, and at the controllers.
async fn cancel_move(
    broker: &Arc<Broker>,
    replica: &Arc<Replica>,
    task: &MoveTask,
    reason: String,
) -> Result<MoveResult, String> {
    let bar = Command::Bar(task.step.clone());
    // If this is refused, either the move was sealed in the meantime and continues, or its topic was deleted and the
    // controllers end it.
    propose_locally(replica, &bar)
        .await
        .map_err(|error| error.to_string())?;
    if let Err(error) = propose_in_group(broker, task.to, &bar, CANCEL_TIMEOUT).await {
        debug!(%error, topic = task.step.topic, queue = task.step.queue, "failed to notify target Raft group of cancelled move");
    }
    let outcome = MoveOutcome::Cancelled { reason: reason.clone() };
    end_move(broker, task, outcome).await?;
    Ok(MoveResult::Cancelled(reason))
}

/// Reports the outcome of a move to the controllers.
async fn end_move(broker: &Arc<Broker>, task: &MoveTask, outcome: MoveOutcome) -> Result<(), String> {
    let Some(id) = task.id else { return Ok(()) };
    let command = ControllerCommand::EndMove {
        id,
        outcome,
        now_ms: broker.clock.now_ms(),
    };
    match broker.controllers.propose(command).await {
        Ok(reply) => {
            // Wait for the local metadata to show the end; otherwise the move would be picked up again.
            topic_changes::wait_for_epoch(broker, reply.epoch()).await;
            Ok(())
        }
        // The move has already ended, and may have been pruned.
        Err(ControllerError::Refused(Refusal::MoveEnded | Refusal::MoveNotExist)) => {
            topic_changes::catch_up(broker).await;
            Ok(())
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Releases the reservations of moves that ended without this group being notified.
async fn release_stale_reservations(broker: &Arc<Broker>, replica: &Arc<Replica>) {
    let reserved: Vec<MoveStep> = replica.state.with(|state| state.topics.reserved().collect());
    let ended = |step: &MoveStep| {
        broker.metadata.read(|metadata| {
            let mut moves = metadata.moves.values().filter(|known| known.is_in_flight());
            !moves.any(|known| known.topic_id == step.uid && known.generation == step.generation)
        })
    };
    let mut reserved: Vec<MoveStep> = reserved.into_iter().filter(|step| ended(step)).collect();
    // The local metadata may be older than the move. The controllers know every move in flight.
    if reserved.is_empty() || !topic_changes::catch_up(broker).await {
        return;
    }
    reserved.retain(ended);
    for step in reserved {
        if let Err(error) = propose_locally(replica, &Command::Bar(step)).await {
            debug!(%error, group = replica.name, "failed to release stale reservation");
        }
    }
}

/// Drops empty sealed segments at the controllers, and removes local segments that they no longer list.
async fn drop_segments(broker: &Arc<Broker>, replica: &Arc<Replica>) {
    // Another Raft group's recovery may yet list a segment of a compacted queue again.
    if broker.metadata.read(Metadata::is_recovering) {
        return;
    }
    let sealed: Vec<(MoveStep, bool)> = replica.state.with(|state| {
        let topics = state.topics.iter();
        let segments = topics.flat_map(|topic| {
            topic.sealed.iter().filter_map(move |((queue, generation), sealed)| {
                let step = MoveStep {
                    topic: topic.config.name.clone(),
                    uid: topic.uid,
                    queue: *queue,
                    generation: *generation,
                };
                let is_empty = sealed.queue.min_offset == sealed.queue.max_offset;
                sealed.delivered.then_some((step, is_empty))
            })
        });
        segments.collect()
    });
    for (step, is_empty) in sealed {
        let topic = broker
            .directory
            .any_topic(&step.topic)
            .filter(|topic| topic.id == step.uid);
        let segments = topic.as_ref().and_then(|topic| topic.queues.get(step.queue as usize));
        let Some(first) = segments.and_then(|segments| segments.first()) else {
            continue;
        };
        if step.generation < first.generation {
            let forget = Command::ForgetSegments(MoveStep {
                generation: first.generation,
                ..step
            });
            if let Err(error) = propose_locally(replica, &forget).await {
                debug!(%error, group = replica.name, "failed to remove dropped segment");
            }
        } else if is_empty && step.generation == first.generation && first.end.is_some() {
            let command = ControllerCommand::DropSegment {
                topic: step.topic,
                topic_id: step.uid,
                queue: step.queue,
                generation: step.generation,
            };
            if let Err(error) = broker.controllers.propose(command).await {
                debug!(%error, group = replica.name, "failed to drop empty segment");
                return;
            }
        }
    }
}
