//! Compacts the queues of compacted topics, while the replica leads.
//!
//! A *pass* reads the next messages that are older than the topic's lag (`source.rs`), drops those that a later one in the
//! pass supersedes, and archives the others in place of their predecessors (`pass.rs`). After a move, passes start at the
//! queue's first offset in the old Raft group, so that the old segment can be dropped. The next step always follows from
//! the state and the metadata (`plan.rs`), so a new leader resumes where the last one stopped.

mod pass;
mod plan;
mod source;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_cluster_view::OnReplica;
use flotilla_cluster_view::RoutingKey;
use flotilla_cluster_view::leader_call::call_leader;
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::metadata::Metadata;
use flotilla_controller::state::Command as ControllerCommand;
use flotilla_errors::Failure;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_replica::Replica;
use flotilla_state::topics::compaction::CompactAction;
use flotilla_state::{Command, MoveStep};
use flotilla_store::machine::CompactedSegment;
use plan::Step;
pub use source::serve;
use source::{PASS_BYTES_MAX, PassInput, PassQuery};
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::needed_disks::NeededDisks;

/// Interval between rounds, unless a segment has more to do.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Takes one step per segment and round.
#[derive(Default)]
pub struct Compaction {
    /// The offset before which this leader has removed all tombstones, by topic uid, queue and generation. Without it,
    /// every search for expired tombstones would pass the RocksDB deletion markers of all earlier ones.
    tombstone_starts: HashMap<(u64, u32, u32), i64>,
    disks: NeededDisks,
}

impl Task<OnReplica> for Compaction {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "compaction").on_reconciled_leader();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        // Only the segments that this round visits keep their entries.
        let known = std::mem::take(&mut self.tombstone_starts);
        // During a recovery, the metadata may lack a segment whose keys only a lost replica had copied.
        if !replica.clock.allows_expiry() || broker.metadata.read(Metadata::is_recovering) {
            return Ok(Next::Interval);
        }
        let (mut next, mut errors) = (Next::Interval, Vec::new());
        for segment in replica.state.compacted_segments() {
            let started = Instant::now();
            let id = (segment.step.uid, segment.step.queue, segment.step.generation);
            let mut tombstones_from = known.get(&id).copied().unwrap_or_default();
            let taken = take_step(broker, replica, &segment, &mut tombstones_from, &mut self.disks).await;
            self.tombstone_starts.insert(id, tombstones_from);
            match taken {
                Ok(false) => {}
                Ok(true) => {
                    next = Next::NOW;
                    // Leaves a fifth of the time to other users of the disk. A step also waits for each of its log entries.
                    sleep(started.elapsed() / 4).await;
                }
                Err(_) if !replica.group.is_leader() => break,
                Err(error) => {
                    broker.metrics.compaction_errors.inc();
                    let MoveStep { topic, queue, .. } = &segment.step;
                    errors.push(format!("failed to compact queue {queue} of {topic}: {error}"));
                }
            }
        }
        next.despite(errors)
    }

    fn suspend(&mut self, _: &OnReplica) {
        self.tombstone_starts.clear();
    }
}

/// Returns true if the segment may have more to do at once.
async fn take_step(
    broker: &Arc<Broker>,
    replica: &Replica,
    segment: &CompactedSegment,
    tombstones_from: &mut i64,
    disks: &mut NeededDisks,
) -> io::Result<bool> {
    let step = &segment.step;
    let topic = broker.directory.topic(&step.topic).filter(|topic| topic.id == step.uid);
    let listed = topic.as_ref().and_then(|topic| topic.queues.get(step.queue as usize));
    let query = |generation, offsets| PassQuery {
        segment: MoveStep {
            generation,
            ..step.clone()
        },
        offsets,
        lag_ms: segment.settings.lag_ms,
    };
    match listed.map_or(Step::Wait, |listed| plan::next_step(segment, listed)) {
        Step::Wait => Ok(false),
        Step::Forget(generation) => {
            let forget = Command::ForgetSegments(MoveStep {
                generation,
                ..step.clone()
            });
            let proposed = replica.group.propose(vec![forget.encode()]).await;
            proposed.map(|_| false).map_err(io::Error::other)
        }
        Step::Copy(earlier, offsets) => {
            let (from, to) = (offsets.start, offsets.end);
            let input = match earlier {
                Some(earlier) => read_from_group(broker, earlier.group, query(earlier.generation, offsets)).await?,
                None => PassInput {
                    body: Bytes::new(),
                    next: to,
                },
            };
            let has_more = input.next == to || is_cut_short(&input);
            Ok(input.next > from && archive(broker, replica, segment, input, disks).await? && has_more)
        }
        Step::Adopt => pass::propose_alone(replica, segment, CompactAction::Adopt, Vec::new()).await,
        Step::Drop(generation) => {
            let command = ControllerCommand::DropSegment {
                topic: step.topic.clone(),
                topic_id: step.uid,
                queue: step.queue,
                generation,
            };
            let reply = broker.controllers.propose(command).await;
            let reply = reply.map_err(|error| io::Error::other(format!("failed to drop the old segment: {error}")))?;
            let (topic, queue, messages) = (&step.topic, step.queue, segment.progress.messages);
            info!(
                group = replica.name,
                topic, queue, messages, "copied the keys of a moved queue"
            );
            topic_changes::wait_for_epoch(broker, reply.epoch()).await;
            Ok(false)
        }
        Step::Compact { removes_tombstones } => {
            let has_tombstones = removes_tombstones && segment.progress.tombstones > 0;
            if has_tombstones && pass::remove_tombstones(replica, segment, tombstones_from).await? {
                return Ok(true);
            }
            let offsets = segment.compacted_to..segment.bounds.max_offset;
            let input = source::read(replica, &query(step.generation, offsets)).await?;
            let has_more = is_cut_short(&input);
            Ok(input.next > segment.compacted_to && archive(broker, replica, segment, input, disks).await? && has_more)
        }
    }
}

/// Reads from a sealed segment of another Raft group.
async fn read_from_group(broker: &Arc<Broker>, raft_group: u16, query: PassQuery) -> io::Result<PassInput> {
    // Waiting for an election would hold up the other segments of this round.
    let input = match broker.leaderships.of(raft_group).leader {
        Some(_) => call_leader(broker, RoutingKey::Group(raft_group), &query).await,
        None => Err(Failure::NotLeader { leader: None }),
    };
    let name = broker.directory.group_name(raft_group);
    input.map_err(|failure| io::Error::other(format!("failed to read the earlier segment in {name}: {failure}")))
}

/// Returns whether a pass may have ended at its size limit. Otherwise it is better to let more messages gather, because
/// those that are superseded within a pass are never archived.
fn is_cut_short(input: &PassInput) -> bool {
    input.body.len() > PASS_BYTES_MAX / 4
}

async fn archive(
    broker: &Broker,
    replica: &Replica,
    segment: &CompactedSegment,
    input: PassInput,
    disks: &mut NeededDisks,
) -> io::Result<bool> {
    // Every replica writes the survivors to the log, to the state, and again when it merges the state's files.
    let bytes = 3 * input.body.len() as u64;
    if let Some(node) = disks.without_reclaim_room(broker, replica, bytes.max(1)) {
        let reason = format!("{node} lacks the disk space to archive messages; free up space on that node");
        return Err(io::Error::other(reason));
    }
    pass::archive(replica, segment, input).await
}
