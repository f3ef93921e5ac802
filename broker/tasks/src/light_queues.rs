//! Maintains light queues on a node: registers its clients' subscriptions with new leaders, and removes the sessions,
//! locks, consumer state and index records that nobody needs any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use flotilla_cluster_view::{Broker, OnReplica};
use flotilla_connected_clients::light::SessionKey;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::pop::light::LIGHT_BATCHES_IN_FLIGHT_MAX;
use flotilla_leader_requests::queue_offsets;
use flotilla_leader_requests::requests::offsets::QueueBound;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::log_id::LogId;
use flotilla_replica::{Replica, propose};
use flotilla_request_handlers::light::subscriptions;
use flotilla_state::light::{LightCleanup, LightLock};
use flotilla_state::{Command, Reply, light};

/// How often the node checks whether the leaders of subscribed topics have changed.
const REGISTER_INTERVAL: Duration = Duration::from_millis(500);
/// The interval of cleanups. A lock is released if its holder was absent at two in a row, so this must exceed the 30 s
/// after which a client repeats its set.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(40);
/// How long an unacknowledged batch stays in flight after its invisible time, unless there are too many.
const ABANDONED_AFTER_MS: i64 = 3_600_000;
/// Commands per log entry.
const COMMANDS_MAX: usize = 512;
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a whole batch of live records. A pass over a large index then costs an idle node hardly any CPU time.
const SWEEP_BACKOFF: Duration = Duration::from_secs(60);
/// Index records scanned per batch. The sweep continues while more than a tenth of a batch is removed.
const SWEEP_BATCH: usize = 10_000;

pub struct Registration;

impl Task<Broker> for Registration {
    const SCHEDULE: Schedule = Schedule::every(REGISTER_INTERVAL, "light-registration").during_restore();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        subscriptions::register_with_new_leaders(broker).await;
        Ok(Next::Interval)
    }
}

/// Holds the locks whose holders were absent in the last round, by Raft group.
#[derive(Default)]
pub struct Cleanup(BTreeMap<u16, BTreeSet<LightLock>>);

impl Task<Broker> for Cleanup {
    const SCHEDULE: Schedule = Schedule::every(CLEANUP_INTERVAL, "light-cleanup")
        .delayed()
        .during_restore()
        .quiet();

    async fn round(&mut self, broker: &Arc<Broker>) -> Outcome {
        broker.clients.light_sessions.expire();
        let (mut before, mut outcome) = (std::mem::take(&mut self.0), Ok(Next::Interval));
        for replica in broker.replicas.leading() {
            let now = locks_without_session(broker, &replica);
            let before = before.remove(&replica.number).unwrap_or_default();
            let unlocks: Vec<Command> = now.intersection(&before).map(unlock).collect();
            self.0.insert(replica.number, now);
            if let Err(failure) = clean_up(broker, &replica, &unlocks).await {
                outcome = Err(format!("failed to clean up the light queues of {}: {failure}", replica.name).into());
            }
        }
        outcome
    }
}

fn locks_without_session(broker: &Broker, replica: &Replica) -> BTreeSet<LightLock> {
    let has_session = |lock: &LightLock| {
        let (consumer_group, name) = light::split(&lock.group);
        let key = SessionKey {
            raft_group: replica.number,
            topic: &lock.topic,
            consumer_group,
            client_id: Some(&lock.client_id),
        };
        let session = broker.clients.light_sessions.get(key);
        session.is_some_and(|session| session.has(name.unwrap_or_default()))
    };
    let locks = replica.state.with(|state| state.light_locks());
    locks.into_iter().filter(|lock| !has_session(lock)).collect()
}

fn unlock(lock: &LightLock) -> Command {
    Command::UnlockQueues {
        group: lock.group.clone(),
        client_id: lock.client_id.clone(),
        queues: vec![(lock.topic.clone(), lock.queue)],
    }
}

/// Releases locks, then removes abandoned batches and the consumer offsets that retention has passed.
async fn clean_up(broker: &Arc<Broker>, replica: &Replica, unlocks: &[Command]) -> Result<(), Failure> {
    for some in unlocks.chunks(COMMANDS_MAX) {
        propose::batch(replica, some).await?;
    }
    for mut cleanup in cleanups(replica, broker.clock.now_ms()) {
        // The first segment may be in a Raft group that is down. That must not keep abandoned batches in flight.
        let first = queue_offsets::bound(broker, &cleanup.topic, cleanup.queue, QueueBound::First).await;
        cleanup.first_offset = first.unwrap_or(0);
        let mut is_needed = replica.state.with(|state| state.needs_light_cleanup(&cleanup));
        let command = Command::CleanUpLight(cleanup);
        while is_needed {
            is_needed = propose::one(replica, &command).await? == Reply::Unfinished;
        }
    }
    Ok(())
}

/// Returns a cleanup for each open queue of a lite topic, without its first offset.
fn cleanups(replica: &Replica, now_ms: i64) -> Vec<LightCleanup> {
    replica.state.with(|state| {
        let is_crowded = state.pops.holders() > LIGHT_BATCHES_IN_FLIGHT_MAX / 2;
        let topics = state.topics.iter();
        let topics = topics.filter(|topic| topic.config.is_lite() && state.light_offsets() > 0);
        let queues = topics.flat_map(|topic| topic.queues().map(move |(queue, _)| (topic, queue)));
        let cleanups = queues.map(|(topic, queue)| LightCleanup {
            topic: topic.config.name.clone(),
            uid: topic.uid,
            queue,
            first_offset: 0,
            expired_before_ms: now_ms - if is_crowded { 0 } else { ABANDONED_AFTER_MS },
        });
        cleanups.collect()
    })
}

/// Deletes index records of removed messages.
#[derive(Default)]
pub struct Sweep {
    /// The key at which the pass resumes. Empty between passes.
    from: Vec<u8>,
    /// The last applied entry when the latest pass began. Only a later entry can remove more messages.
    begun_after: Option<LogId>,
}

impl Task<OnReplica> for Sweep {
    const SCHEDULE: Schedule = Schedule::every(SWEEP_INTERVAL, "light-index-sweep")
        .delayed()
        .during_restore();

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let (replica, applied) = (&scope.replica, scope.replica.state.applied());
        if self.from.is_empty() && self.begun_after == applied {
            return Ok(Next::Interval);
        }
        // After a failure, the next round begins a new pass.
        let Self { from, begun_after } = std::mem::take(self);
        let begun_after = if from.is_empty() { applied } else { begun_after };
        let swept = replica.read_state(move |state| state.sweep_light_index(&from, SWEEP_BATCH));
        let (from, removed) = swept.await.context("failed to sweep the index of light queues")?;
        *self = Self { from, begun_after };
        Ok(match removed {
            0 if !self.from.is_empty() => Next::After(SWEEP_BACKOFF),
            _ if removed > SWEEP_BATCH / 10 => Next::NOW,
            _ => Next::Interval,
        })
    }
}
