//! Enforces per-topic retention, independently of the other topics in the Raft group. Expires messages older than the
//! topic's time limit, and the oldest messages beyond its size limit.
//!
//! The leader logs the decision for each topic ([`Command::Expire`]), so that the messages disappear for all readers at
//! once. Their disk space is freed with their log files (`log_reclaim.rs`).
//!
//! No index stores message sizes, so the leader reads each message of a size-limited topic once, oldest first. Of
//! tiered messages it knows the size of each object.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use flotilla_cluster_view::Broker;
use flotilla_cluster_view::OnReplica;
use flotilla_controller::features::Feature;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::blocking;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::EntryReader;
use flotilla_replica::propose;
use flotilla_state::Command;
use flotilla_store::machine::{ExpiredMessages, LocatedMessage, ObjectQuery, SizeLimitedTopic, TopicExtent};
use tokio::time::Instant;
use tracing::{debug, info};

use super::topic_bytes::TopicBytes;

/// Interval between expiry checks.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Pause between measuring rounds while unmeasured messages remain.
const ROUND_PAUSE: Duration = Duration::from_millis(20);
/// Budget of one round, in messages and bytes read. Topics share it; each gets at least one entry.
const ROUND_MESSAGES: usize = 8_192;
const ROUND_BYTES: usize = 8 << 20;
/// Maximum queues whose archived messages are read ahead concurrently.
const ARCHIVE_READERS_MAX: u32 = 64;
/// Maximum topics in one entry, and their queues. The last topic may exceed those.
const TOPICS_MAX: usize = 256;
const QUEUES_MAX: usize = 1_024;

/// Measurements of a size-limited topic. They stay valid across leader changes, because committed messages never
/// change.
struct MeasuredTopic {
    /// The topic as it was last seen.
    topic: SizeLimitedTopic,
    bytes: TopicBytes,
    /// The topic's extent when it was last fully measured.
    complete: Option<TopicExtent>,
}

#[derive(Default)]
pub struct TopicRetention {
    measured: Vec<MeasuredTopic>,
    checked_at: Option<Instant>,
}

impl Task<OnReplica> for TopicRetention {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "topic-retention")
        .on_reconciled_leader()
        .requires(Feature::TopicRetention);

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        self.measured = refresh_topics(std::mem::take(&mut self.measured), replica.state.size_limited_topics());
        let mut errors = Vec::new();
        let is_behind = measure_all(replica, &mut self.measured, &mut errors).await;
        if !is_behind || self.checked_at.is_none_or(|at| at.elapsed() >= POLL_INTERVAL) {
            self.checked_at = Some(Instant::now());
            if let Err(error) = expire_messages(broker, replica, &self.measured).await {
                errors.push(format!("failed to enforce topic retention: {error}"));
            }
        }
        match is_behind {
            true => Next::After(ROUND_PAUSE).despite(errors),
            false => Next::Interval.despite(errors),
        }
    }
}

/// Returns measurements for `topics`, reusing those whose limit and queues are unchanged.
fn refresh_topics(before: Vec<MeasuredTopic>, topics: Vec<SizeLimitedTopic>) -> Vec<MeasuredTopic> {
    let key = |topic: &SizeLimitedTopic| (topic.uid, topic.bytes_max, topic.queues);
    let mut before: BTreeMap<_, _> = before.into_iter().map(|known| (key(&known.topic), known)).collect();
    let renew = |topic: SizeLimitedTopic| match before.remove(&key(&topic)) {
        Some(known) => MeasuredTopic { topic, ..known },
        None => MeasuredTopic {
            bytes: TopicBytes::new(topic.bytes_max),
            topic,
            complete: None,
        },
    };
    topics.into_iter().map(renew).collect()
}

/// Measures more messages of each topic. Returns true if unmeasured messages remain.
async fn measure_all(replica: &Replica, measured: &mut [MeasuredTopic], errors: &mut Vec<String>) -> bool {
    // The size of the log does not bound that of a topic, because entries are compressed.
    let mut wanted: Vec<&mut MeasuredTopic> = measured.iter_mut().collect();
    wanted.retain(|known| known.complete != Some(known.topic.extent));
    let (topics, mut is_behind) = (wanted.len(), false);
    for known in wanted {
        match measure(replica, known, topics).await {
            Ok(true) => known.complete = Some(known.topic.extent),
            Ok(false) => is_behind = true,
            Err(error) => errors.push(format!("failed to measure the size of {}: {error}", known.topic.topic)),
        }
    }
    is_behind
}

/// Measures the next messages of a topic that shares the budget among `topics` topics. Returns true if none remain.
async fn measure(replica: &Replica, known: &mut MeasuredTopic, topics: usize) -> io::Result<bool> {
    let (enough, bytes_max) = (ROUND_MESSAGES.div_ceil(topics), ROUND_BYTES.div_ceil(topics));
    if let Some(id) = replica.state.tiered_topic_id(&known.topic.topic) {
        let query = ObjectQuery::From(known.bytes.measured_to() + 1);
        let objects = replica
            .read_state(move |state| state.objects(id, &query, enough))
            .await?;
        for object in &objects {
            // Messages that were measured before their upload must not count twice.
            let is_new = object.first_log_index > known.bytes.measured_to();
            let bytes = if is_new { object.message_bytes } else { 0 };
            // An object expires with its last entry, so it stays until its last byte is over the limit.
            let earlier = match object.first_log_index < object.last_log_index {
                true => bytes.saturating_sub(1),
                false => 0,
            };
            known.bytes.add(object.first_log_index, earlier);
            known.bytes.add(object.last_log_index, bytes - earlier);
        }
        if !objects.is_empty() {
            return Ok(false);
        }
    }
    let name = known.topic.topic.clone();
    let (uid, after) = (known.topic.uid, known.bytes.measured_to());
    // This reads the queue index, so keep it off the threads that serve clients.
    let next = replica.read_state(move |state| state.stored_after(&name, uid, after, enough));
    let next: Vec<LocatedMessage> = next.await?;
    let freed = replica.state.freed();
    // The log is read ahead by entry, the archive by queue.
    let mut readers: BTreeMap<Option<u32>, EntryReader<'_>> = BTreeMap::new();
    let (mut read_bytes, mut entry_bytes) = (0, 0);
    for (index, located) in next.iter().enumerate() {
        let source = (located.log_index <= freed).then_some(located.queue.queue() % ARCHIVE_READERS_MAX);
        let reader = readers.entry(source).or_insert_with(|| EntryReader::new(replica));
        let read_before = reader.read_bytes();
        match reader.message(located).await {
            Ok(message) => entry_bytes += message.map_or(0, |message| message.len() as u64),
            // Count the message as empty, so that corruption cannot block the limit forever.
            Err(error) => {
                debug!(group = replica.name, log_index = located.log_index, %error, "failed to measure message size")
            }
        }
        read_bytes += reader.read_bytes() - read_before;
        let ends_entry = next
            .get(index + 1)
            .is_none_or(|later| later.log_index != located.log_index);
        if ends_entry {
            known.bytes.add(located.log_index, std::mem::take(&mut entry_bytes));
            if read_bytes >= bytes_max {
                return Ok(false);
            }
        }
    }
    Ok(next.len() < enough)
}

async fn expire_messages(broker: &Broker, replica: &Arc<Replica>, measured: &[MeasuredTopic]) -> io::Result<()> {
    let (reader, default_ms) = (replica.clone(), broker.retention().ms);
    // This reads the queue index, so keep it off the threads that serve clients.
    let expired = blocking::spawn(move || match reader.clock.allows_expiry() {
        true => reader.state.expired(reader.clock.now_ms(), default_ms),
        false => Ok(Vec::new()),
    });
    let mut expired = expired.await.map_err(io::Error::other)??;
    for MeasuredTopic { topic, bytes, .. } in measured {
        if let Some(log_index) = bytes.over_to().filter(|over_to| *over_to >= topic.first_log_index) {
            expired.push(ExpiredMessages {
                topic: topic.topic.clone(),
                uid: topic.uid,
                log_index,
            });
        }
    }
    let expired = replica.read_state(move |state| {
        let mut effective = Vec::new();
        for messages in expired {
            if state.can_expire(&messages.topic, messages.log_index)? {
                effective.push(messages);
            }
        }
        Ok(effective)
    });
    let expired: Vec<ExpiredMessages> = expired.await?;
    let has_hints = broker.directory.allows(Feature::IndexHints);
    let (mut commands, mut queues) = (Vec::new(), 0);
    for (index, ExpiredMessages { topic, uid, log_index }) in expired.iter().enumerate() {
        info!(group = replica.name, %topic, log_index, "expiring messages beyond the topic's retention");
        commands.push(Command::Expire {
            topic: topic.to_string(),
            uid: *uid,
            log_index: *log_index,
        });
        queues += replica.state.segments_of(topic).len();
        if commands.len() == TOPICS_MAX || queues >= QUEUES_MAX || index + 1 == expired.len() {
            // Ignore rejections: they concern topics that were deleted in the meantime.
            propose::with_hints(replica, std::mem::take(&mut commands), has_hints).await?;
            queues = 0;
        }
    }
    Ok(())
}
