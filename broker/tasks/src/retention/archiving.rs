//! Copies messages from the log into the archive (`broker/state/src/topics/archive.rs`).
//!
//! Queues share their entries, so their messages are merged into log order. Each entry is then read at most once.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Instant;

use bytes::Bytes;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::{self, EntryReader};
use flotilla_replica::propose::frame_with_head;
use flotilla_state::{AppendHeader, ArchivedPosition, FrameHead, KeyHashes, Refusal, Reply};
use flotilla_store::machine::{LocatedMessage, UnarchivedMessages};

/// Maximum messages in one entry.
const MESSAGES_MAX: usize = 256;
/// Maximum bytes in one entry, unless a single message is larger.
const ENTRY_BYTES_MAX: usize = 256 * 1024;
/// To leave disk bandwidth for others, each entry is followed by a sleep of this many times its duration.
pub const THROTTLE_FACTOR: u32 = 4;
/// Messages that are located ahead in all queues together, but at least one in each.
const LOCATED_MAX: usize = 65_536;
/// Messages that are merged at a time.
const PAGE_MESSAGES: usize = 4_096;
/// Entries that are at most this far apart are read together with those between them.
const READ_DISTANCE_MAX: u64 = 8;

/// Copies the messages into the archive.
pub async fn archive(replica: &Replica, all: &[UnarchivedMessages]) -> io::Result<()> {
    let mut messages = LogOrder::new(replica, all).await?;
    let mut reader = EntryReader::new(replica);
    let mut entry = ArchiveBatch::new(replica);
    loop {
        let page = messages.next_page().await?;
        if page.is_empty() {
            return entry.propose().await;
        }
        for run in page.chunk_by(|(_, one), (_, next)| next.log_index <= one.log_index + READ_DISTANCE_MAX) {
            reader.prefetch_up_to(run[run.len() - 1].1.log_index);
            for (left, located) in run {
                // Without its entry, the message has expired or left the log in the meantime.
                if let Some(frame) = reader.frame(located.log_index, located.slot).await? {
                    entry.push(archive_frame(left, located, &frame)?).await?;
                }
            }
        }
    }
}

/// Locates up to `max` of these messages, starting at the offset `from`. Omits those that no longer exist.
pub async fn locate(
    replica: &Replica,
    left: &UnarchivedMessages,
    from: i64,
    max: usize,
) -> io::Result<Vec<LocatedMessage>> {
    // The topic may have been re-created in the meantime.
    let uid = replica.state.topic_identity(&left.topic).map(|(uid, _)| uid);
    if uid != Some(left.uid) || from >= left.offsets.end {
        return Ok(Vec::new());
    }
    let max = usize::try_from(left.offsets.end - from).map_or(max, |count| count.min(max));
    let mut located = replica.locate(&left.topic, left.queue, from, max).await?;
    located.retain(|located| located.queue_offset < left.offsets.end);
    Ok(located)
}

/// Merges the messages of many queues by position. Those of one queue stay in offset order, as apply requires.
struct LogOrder<'a> {
    replica: &'a Replica,
    all: &'a [UnarchivedMessages],
    /// The next messages of each range, keyed by the first one's position and the range's index in `all`.
    next: BTreeMap<(u64, u16, usize), VecDeque<LocatedMessage>>,
}

impl<'a> LogOrder<'a> {
    async fn new(replica: &'a Replica, all: &'a [UnarchivedMessages]) -> io::Result<Self> {
        let next = BTreeMap::new();
        let mut order = Self { replica, all, next };
        for (range, left) in all.iter().enumerate() {
            order.refill(range, left.offsets.start).await?;
        }
        Ok(order)
    }

    /// Returns the next messages, each with its range. The result is empty at the end.
    async fn next_page(&mut self) -> io::Result<Vec<(&'a UnarchivedMessages, LocatedMessage)>> {
        let mut page = Vec::new();
        while page.len() < PAGE_MESSAGES
            && let Some(((_, _, range), mut batch)) = self.next.pop_first()
            && let Some(located) = batch.pop_front()
        {
            page.push((&self.all[range], located));
            match batch.is_empty() {
                true => self.refill(range, located.queue_offset + 1).await?,
                false => self.insert(range, batch),
            }
        }
        Ok(page)
    }

    async fn refill(&mut self, range: usize, from: i64) -> io::Result<()> {
        let max = (LOCATED_MAX / self.all.len()).clamp(1, MESSAGES_MAX);
        let batch = locate(self.replica, &self.all[range], from, max).await?;
        self.insert(range, batch.into());
        // Cached lookups never yield by themselves.
        tokio::task::coop::consume_budget().await;
        Ok(())
    }

    fn insert(&mut self, range: usize, batch: VecDeque<LocatedMessage>) {
        if let Some(first) = batch.front() {
            self.next.insert((first.log_index, first.slot, range), batch);
        }
    }
}

/// Batches messages of one or more queues into log entries, and throttles their proposals.
struct ArchiveBatch<'a> {
    replica: &'a Replica,
    frames: Vec<Bytes>,
    bytes: usize,
    started: Instant,
}

impl<'a> ArchiveBatch<'a> {
    fn new(replica: &'a Replica) -> Self {
        Self {
            replica,
            frames: Vec::new(),
            bytes: 0,
            started: Instant::now(),
        }
    }

    async fn push(&mut self, frame: Bytes) -> io::Result<()> {
        if self.frames.len() == MESSAGES_MAX || self.bytes + frame.len() > ENTRY_BYTES_MAX {
            self.propose().await?;
        }
        self.bytes += frame.len();
        self.frames.push(frame);
        Ok(())
    }

    async fn propose(&mut self) -> io::Result<()> {
        if self.frames.is_empty() {
            return Ok(());
        }
        let frames = std::mem::take(&mut self.frames);
        let proposed = self.replica.group.propose(frames).await.map_err(io::Error::other)?;
        for reply in proposed.replies {
            match reply {
                // A rejection means that the topic was deleted or the segment dropped.
                Reply::Done | Reply::Refused(Refusal::TopicNotExist | Refusal::StaleGeneration) => {}
                reply => return Err(io::Error::other(format!("unexpected reply {reply:?}"))),
            }
        }
        tokio::time::sleep(self.started.elapsed() * THROTTLE_FACTOR).await;
        (self.bytes, self.started) = (0, Instant::now());
        Ok(())
    }
}

/// Builds the frame that copies a message into the archive.
fn archive_frame(left: &UnarchivedMessages, located: &LocatedMessage, frame: &[u8]) -> io::Result<Bytes> {
    let append = entry_reader::append(frame).ok_or_else(|| {
        let what = "queue index points to a frame that is not a message";
        io::Error::new(io::ErrorKind::InvalidData, what)
    })?;
    let mut keys = KeyHashes::none();
    append.keys().for_each(|key| keys.push(key));
    let header = AppendHeader {
        topic: &left.topic,
        queue: left.queue,
        generation: left.generation,
        tag_hash: located.tag_hash,
        store_time: located.store_time,
        keys,
        mark: None,
    };
    let head = FrameHead::Archive(ArchivedPosition {
        uid: left.uid,
        queue_offset: located.queue_offset,
        log_index: located.log_index,
        slot: located.slot,
    });
    Ok(frame_with_head(&head, &header, append.message))
}
