//! Maintains light queues on a node: registers its clients' subscriptions with new leaders, and removes the sessions,
//! locks, consumer state and index records that nobody needs any more.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use flotilla_base::error::Failure;
use flotilla_base::process::tasks::stopped;
use flotilla_cluster::clients::light::SessionKey;
use flotilla_cluster::context::Broker;
use flotilla_handlers::light::subscriptions;
use flotilla_handlers::offset;
use flotilla_raft_store::blocking;
use flotilla_replica::{Replica, propose};
use flotilla_service::leader::pop::light::LIGHT_BATCHES_IN_FLIGHT_MAX;
use flotilla_state::light::{self, LightCleanup, LightLock};
use flotilla_state::{Command, Reply};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, warn};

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
/// Index records scanned per batch. The sweep continues while more than a tenth of a batch is removed.
const SWEEP_BATCH: usize = 10_000;

/// Runs until `stop`.
pub async fn run(broker: Arc<Broker>, mut stop: watch::Receiver<bool>) {
    tokio::select! {
        () = keep_registered(&broker) => {}
        () = keep_clean(&broker) => {}
        () = keep_swept(&broker) => {}
        () = stopped(&mut stop) => {}
    }
}

async fn keep_registered(broker: &Arc<Broker>) {
    loop {
        sleep(REGISTER_INTERVAL).await;
        subscriptions::register_with_new_leaders(broker).await;
    }
}

async fn keep_clean(broker: &Arc<Broker>) {
    let mut absent: BTreeMap<u16, BTreeSet<LightLock>> = BTreeMap::new();
    loop {
        sleep(CLEANUP_INTERVAL).await;
        broker.clients.light_sessions.expire();
        let mut before = std::mem::take(&mut absent);
        for replica in broker.replicas.leading() {
            let now = locks_without_session(broker, &replica);
            let before = before.remove(&replica.number).unwrap_or_default();
            let unlocks: Vec<Command> = now.intersection(&before).map(unlock).collect();
            absent.insert(replica.number, now);
            if let Err(failure) = clean_up(broker, &replica, &unlocks).await {
                debug!(group = replica.name, ?failure, "failed to clean up light queues");
            }
        }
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
        let first = offset::min_offset(broker, &cleanup.topic, cleanup.queue).await;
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

async fn keep_swept(broker: &Broker) {
    let mut positions: BTreeMap<u16, Vec<u8>> = BTreeMap::new();
    loop {
        sleep(SWEEP_INTERVAL).await;
        let mut before = std::mem::take(&mut positions);
        for replica in broker.replicas.all() {
            let from = before.remove(&replica.number).unwrap_or_default();
            match sweep(broker, &replica, from).await {
                Ok(next) => drop(positions.insert(replica.number, next)),
                Err(error) => warn!(group = replica.name, %error, "failed to sweep the index of light queues"),
            }
        }
    }
}

/// Deletes index records of removed messages, starting at the key `from`. Returns the key at which to resume.
async fn sweep(broker: &Broker, replica: &Arc<Replica>, mut from: Vec<u8>) -> io::Result<Vec<u8>> {
    let mut removed = SWEEP_BATCH;
    // A replica that is being closed waits until nobody holds its state.
    while removed > SWEEP_BATCH / 10 && broker.replicas.contains(replica) {
        let (state, start) = (replica.state.clone(), std::mem::take(&mut from));
        let swept = blocking::spawn(move || state.sweep_light_index(&start, SWEEP_BATCH)).await;
        (from, removed) = swept.map_err(io::Error::other)??;
    }
    Ok(from)
}
