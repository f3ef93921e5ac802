//! Moves the old messages of tiered topics to the bucket.
//!
//! The leader reads a topic's oldest local messages in log order, from the archive or the log, uploads them as one object,
//! reads that back, and logs an [`Offload`]. It may fail at any point: apply accepts only an offload that continues the
//! previous one, and the leading controller deletes the objects of the others. `log_reclaim.rs` then frees the log files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::OnReplica;
use flotilla_config::StorageSettings;
use flotilla_controller::features::Feature;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::blocking;
use flotilla_raft_store::frames::FRAMES_MAX;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::EntryReader;
use flotilla_replica::propose;
use flotilla_replica::tiers::Backlog;
use flotilla_replica::tiers::name::ObjectName;
use flotilla_replica::tiers::object::ObjectBuilder;
use flotilla_state::limits::BLOCKS_PER_OBJECT_MAX;
use flotilla_state::topics::tiers::Offload;
use flotilla_state::{Command, Refusal, Reply};
use flotilla_store::machine::{LocatedMessage, TieredTopic, UnarchivedMessages};
use flotilla_store::queue_index::InBucket;
use tokio::time::Instant;
use tracing::debug;

use crate::bucket_proof;
use crate::disk_pressure;

/// Pause between rounds while no topic has more to upload.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A topic is checked ten times per local retention time, and at least this often.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Pause of a topic after a failure.
const FAILURE_BACKOFF: Duration = Duration::from_secs(5);
/// Uploads that are this late no longer keep log files from being archived.
const STALL_MS: u64 = 600_000;
/// Messages that are too few for an object are uploaded anyway once they are this late.
const SMALL_OBJECT_DELAY_MS: i64 = 3_600_000;
/// Messages that are located at a time.
const PAGE_MESSAGES: usize = 8_192;
/// Whole entries are read if at least one in this many of their frames belongs to the topic.
const DENSE_FRAMES_PER_MESSAGE_MAX: usize = 8;
/// Maximum queues whose archived messages are read ahead concurrently.
const ARCHIVE_READERS_MAX: u32 = 64;
/// An object takes as much memory as this many objects of the backup, with which it shares a limit.
const UPLOAD_PERMITS: u32 = 2;

/// What the leader remembers about a topic between rounds.
struct Progress {
    /// The local retention that `check_at` was chosen for.
    local_ms: u64,
    check_at: Instant,
    /// Due messages that were too few for an object, so that they are not read again in every round.
    counted: Option<Counted>,
    backlog: Backlog,
}

/// The size of a topic's messages after one entry and up to another.
#[derive(Clone, Copy)]
struct Counted {
    after: u64,
    upto: u64,
    bytes: u64,
    oldest_store_time: Option<i64>,
}

impl Counted {
    fn plus(self, more: &ObjectBuilder) -> Self {
        Self {
            after: self.after,
            upto: self.upto.max(more.object().last_log_index),
            bytes: self.bytes + more.bytes(),
            oldest_store_time: self
                .oldest_store_time
                .or((more.bytes() > 0).then(|| more.object().oldest_store_time)),
        }
    }

    /// Returns whether the messages, which are due if stored up to `due_ms`, should become an object now.
    fn is_ready(self, bytes_min: u64, due_ms: i64) -> bool {
        self.oldest_store_time
            .is_some_and(|oldest| self.bytes >= bytes_min || oldest <= due_ms - SMALL_OBJECT_DELAY_MS)
    }
}

/// Returns whether uploads have reached the log file that starts at the entry `log_index`, and will soon take more of
/// the messages that are `left` in it.
pub async fn is_emptying(replica: &Replica, left: &[UnarchivedMessages], log_index: u64) -> io::Result<bool> {
    let uids: BTreeSet<u64> = left.iter().map(|left| left.uid).collect();
    let (now_ms, is_uploading) = (replica.clock.now_ms(), replica.tiering_backlog.lock().bytes > 0);
    let is_emptying = replica.read_state(move |state| {
        for topic in state.tiered_topics() {
            let Some(local_ms) = topic.local_retention_ms.filter(|_| uids.contains(&topic.uid)) else {
                continue;
            };
            let after = state.tiered_to(topic.id)?;
            if after < log_index {
                continue;
            }
            let is_soon = match state.stored_after(&topic.name, topic.uid, after, 1) {
                Ok(next) => next.first().is_some_and(|next| {
                    let age_ms = u64::try_from(now_ms - next.store_time).unwrap_or(0);
                    is_upload_expected(age_ms, local_ms, is_uploading)
                }),
                // An upload has just ended.
                Err(error) if InBucket::block_of(&error).is_some() => true,
                Err(error) => return Err(error),
            };
            if is_soon {
                return Ok(true);
            }
        }
        Ok(false)
    });
    is_emptying.await
}

/// Returns false if a topic's oldest local message is long overdue, because the bucket is down or too few messages follow.
fn is_upload_expected(age_ms: u64, local_ms: u64, is_uploading: bool) -> bool {
    let timeout_ms = if is_uploading { STALL_MS } else { STALL_MS.min(local_ms) };
    age_ms.saturating_sub(local_ms) <= timeout_ms
}

/// Uploads at most one object per topic and round. Holds the progress by topic uid.
#[derive(Default)]
pub struct Tiering(BTreeMap<u64, Progress>);

impl Task<OnReplica> for Tiering {
    const SCHEDULE: Schedule = Schedule::every(POLL_INTERVAL, "tiering")
        .on_leader()
        .requires(Feature::Tiering)
        .retries_within(FAILURE_BACKOFF.saturating_mul(2));

    async fn round(&mut self, scope: &Arc<OnReplica>) -> Outcome {
        let OnReplica { broker, replica } = &**scope;
        let topics = &mut self.0;
        let (mut earlier, mut next, mut errors) = (std::mem::take(topics), Next::Interval, Vec::new());
        for topic in replica.state.tiered_topics() {
            let Some(local_ms) = topic.local_retention_ms else {
                continue;
            };
            let known = earlier.remove(&topic.uid).filter(|known| known.local_ms == local_ms);
            let progress = topics.entry(topic.uid).or_insert(known.unwrap_or(Progress {
                local_ms,
                check_at: Instant::now(),
                counted: None,
                backlog: Backlog::default(),
            }));
            if Instant::now() < progress.check_at {
                continue;
            }
            let due_ms = replica.clock.now_ms().saturating_sub_unsigned(local_ms);
            let pause = match offload_next(broker, replica, &topic, due_ms, progress).await {
                Ok(true) => {
                    next = Next::NOW;
                    Duration::ZERO
                }
                Ok(false) => Duration::from_millis(local_ms / 10).min(CHECK_INTERVAL_MAX),
                Err(error) => {
                    let name = &topic.name;
                    errors.push(format!(
                        "failed to move messages to the bucket; those of {name} stay local: {error:#}"
                    ));
                    FAILURE_BACKOFF
                }
            };
            progress.check_at = Instant::now() + pause;
        }
        *replica.tiering_backlog.lock() = Backlog {
            bytes: topics.values().map(|topic| topic.backlog.bytes).sum(),
            due_since_ms: topics.values().filter_map(|topic| topic.backlog.due_since_ms).min(),
        };
        next.despite(errors)
    }

    fn suspend(&mut self, scope: &OnReplica) {
        self.0.clear();
        *scope.replica.tiering_backlog.lock() = Backlog::default();
    }
}

/// Moves the topic's oldest local messages to the bucket, if enough were stored up to `due_ms`. Returns true if it did.
async fn offload_next(
    broker: &Arc<Broker>,
    replica: &Replica,
    topic: &TieredTopic,
    due_ms: i64,
    progress: &mut Progress,
) -> anyhow::Result<bool> {
    let _memory = broker.replicas.uploads.objects.acquire_many(UPLOAD_PERMITS).await?;
    let Some(builder) = next_object(broker, replica, topic, due_ms, &mut progress.counted).await? else {
        progress.backlog = Backlog::default();
        return Ok(false);
    };
    let (first_log_index, last_log_index) = (builder.object().first_log_index, builder.object().last_log_index);
    progress.backlog = Backlog {
        bytes: builder.bytes(),
        due_since_ms: Some(
            builder
                .object()
                .oldest_store_time
                .saturating_add_unsigned(progress.local_ms),
        ),
    };
    let bucket = bucket_proof::bucket(broker)?;
    let (cluster_id, is_owner) = broker.metadata.read(|metadata| {
        let status = &metadata.storage;
        (
            metadata.cluster.id.clone(),
            !status.conflict && !status.tokens.is_empty(),
        )
    });
    ensure!(
        is_owner,
        "the cluster has not confirmed that it owns its directory in the bucket; `flotilla storage status` says why"
    );
    let name = ObjectName {
        cluster_id: &cluster_id,
        group: replica.number,
        uid: topic.uid,
        first_log_index,
        last_log_index,
        nonce: rand::random(),
    };
    let name = name.to_string();
    let finish = match broker.directory.allows(Feature::Compression) {
        true => ObjectBuilder::finish_compressed,
        false => ObjectBuilder::finish,
    };
    let (object, blocks, parts) = blocking::spawn(move || finish(builder, name)).await?;
    bucket.put_parts(&object.name, parts.clone()).await?;
    bucket_proof::confirm_object(broker, &object.name, parts).await?;
    debug!(group = replica.name, topic = %topic.name, object = object.name, "uploaded tiered messages");
    let command = Command::Offload(Offload {
        topic: topic.name.to_string(),
        uid: topic.uid,
        object,
        blocks,
    });
    let has_hints = broker.directory.allows(Feature::IndexHints);
    match propose::with_hints(replica, vec![command], has_hints).await?.first() {
        Some(Reply::Done | Reply::Refused(Refusal::TopicNotExist)) => Ok(true),
        Some(Reply::Refused(refusal)) => bail!("the topic changed during the upload: {refusal}"),
        reply => bail!("unexpected reply {reply:?}"),
    }
}

/// Returns the topic's next object, unless too few messages are due.
async fn next_object(
    broker: &Broker,
    replica: &Replica,
    topic: &TieredTopic,
    due_ms: i64,
    counted: &mut Option<Counted>,
) -> anyhow::Result<Option<ObjectBuilder>> {
    // No log behind a tiered topic's oldest local message can be deleted to make room.
    let has_room = disk_pressure::reported(broker, replica).is_none();
    let (id, bytes_min) = (
        topic.id,
        if has_room {
            broker.settings.storage.object_bytes_min
        } else {
            0
        },
    );
    let after = replica.read_state(move |state| state.tiered_to(id)).await?;
    if let Some(known) = counted.take().filter(|known| known.after == after) {
        let more = gather(replica, topic, known.upto, due_ms).await?;
        if !known.plus(&more).is_ready(bytes_min, due_ms) && !is_full(&more) {
            *counted = Some(known.plus(&more));
            return Ok(None);
        }
    }
    let builder = gather(replica, topic, after, due_ms).await?;
    let none = Counted {
        after,
        upto: after,
        bytes: 0,
        oldest_store_time: None,
    };
    if !none.plus(&builder).is_ready(bytes_min, due_ms) && !is_full(&builder) {
        *counted = Some(none.plus(&builder));
        return Ok(None);
    }
    Ok(Some(builder))
}

/// Returns whether one more entry might not fit.
fn is_full(builder: &ObjectBuilder) -> bool {
    builder.bytes() >= StorageSettings::TIERED_OBJECT_BYTES || builder.blocks() + FRAMES_MAX > BLOCKS_PER_OBJECT_MAX
}

/// Returns whether a topic's messages, grouped by entry, fill enough of the log to read all of it. Otherwise each of many
/// topics that share their entries would read the messages of all others.
fn is_dense(entries: &[&[LocatedMessage]]) -> bool {
    let lasts = || entries.iter().filter_map(|entry| entry.last());
    let (Some(first), Some(last)) = (lasts().next(), lasts().next_back()) else {
        return false;
    };
    let messages: usize = entries.iter().map(|entry| entry.len()).sum();
    // The index does not tell how many frames follow the topic's last one.
    let frames: usize = lasts().map(|last| usize::from(last.slot) + 1).sum();
    last.log_index - first.log_index < 2 * entries.len() as u64 && frames <= messages * DENSE_FRAMES_PER_MESSAGE_MAX
}

/// Reads the topic's messages in whole entries after the entry `after`, until one is not due or the object is full.
async fn gather(replica: &Replica, topic: &TieredTopic, mut after: u64, due_ms: i64) -> anyhow::Result<ObjectBuilder> {
    let (mut builder, freed) = (ObjectBuilder::default(), replica.state.freed());
    // The log is read ahead by entry, the archive by queue.
    let mut log = EntryReader::new(replica);
    let mut archives: BTreeMap<u32, EntryReader<'_>> = BTreeMap::new();
    loop {
        let (name, uid) = (topic.name.clone(), topic.uid);
        let page = replica.read_state(move |state| state.stored_after(&name, uid, after, PAGE_MESSAGES));
        let page: Vec<LocatedMessage> = page.await?;
        let entries: Vec<&[LocatedMessage]> = page.chunk_by(|one, next| one.log_index == next.log_index).collect();
        if let Some(last) = page.last().filter(|_| is_dense(&entries)) {
            log.prefetch_up_to(last.log_index);
        }
        for entry in entries {
            if is_full(&builder) || entry.iter().any(|located| located.store_time > due_ms) {
                return Ok(builder);
            }
            for located in entry {
                let queue = located.queue.queue();
                let reader = match located.log_index <= freed {
                    true => archives
                        .entry(queue % ARCHIVE_READERS_MAX)
                        .or_insert_with(|| EntryReader::new(replica)),
                    false => &mut log,
                };
                let message = reader.message(located).await?;
                let message = message.context("the oldest messages expired while they were read")?;
                builder.push(&topic.name, located, &message, || {
                    let segment = replica.state.segment_at(&topic.name, queue, located.queue_offset)?;
                    Some((segment.generation, segment.max_offset))
                });
                after = located.log_index;
                // Cached reads never yield by themselves.
                tokio::task::coop::consume_budget().await;
            }
        }
        if page.len() < PAGE_MESSAGES {
            return Ok(builder);
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_state::records::QueueId;

    use super::*;

    #[test]
    fn topic_is_dense_only_if_it_fills_enough_of_log() {
        let is_dense = |log_indexes: &[u64], slots: &[u16]| {
            let located = |log_index, slot| LocatedMessage {
                queue: QueueId(0),
                queue_offset: 0,
                log_index,
                slot,
                store_time: 0,
                tag_hash: 0,
            };
            let entry = |log_index: &u64| slots.iter().map(|slot| located(*log_index, *slot)).collect();
            let entries: Vec<Vec<_>> = log_indexes.iter().map(entry).collect();
            is_dense(&entries.iter().map(Vec::as_slice).collect::<Vec<_>>())
        };
        assert!(is_dense(&[1, 2, 4], &[0]) && is_dense(&[1, 2, 4], &[3, 15]));
        assert!(!is_dense(&[1, 2, 4], &[3, 100]) && !is_dense(&[1, 2, 40], &[0]) && !is_dense(&[], &[]));
    }

    #[test]
    fn small_object_is_ready_when_overdue_or_without_minimum_size() {
        let few = Counted {
            after: 0,
            upto: 1,
            bytes: 10,
            oldest_store_time: Some(5),
        };
        assert!(!few.is_ready(11, SMALL_OBJECT_DELAY_MS + 4));
        assert!(few.is_ready(11, SMALL_OBJECT_DELAY_MS + 5) && few.is_ready(0, 5));
        assert!(
            !Counted {
                oldest_store_time: None,
                ..few
            }
            .is_ready(0, i64::MAX)
        );
    }

    #[test]
    fn log_file_waits_for_overdue_upload_until_stall_timeout() {
        let day = 86_400_000;
        for is_uploading in [false, true] {
            assert!(is_upload_expected(0, day, is_uploading));
            assert!(is_upload_expected(day + STALL_MS, day, is_uploading));
            assert!(!is_upload_expected(day + STALL_MS + 1, day, is_uploading));
        }
        assert!(is_upload_expected(3_000, 1_000, true) && !is_upload_expected(3_000, 1_000, false));
    }
}
