//! Copies waiting messages forward in the log before their entries are trimmed.
//!
//! Half messages older than the retention time are dropped instead: their producers never decided.

use std::io;
use std::time::Instant;

use bytes::Bytes;
use flotilla_replica::Replica;
use flotilla_replica::entry_reader::{self, EntryReader};
use flotilla_replica::propose::frame_with_head;
use flotilla_state::waiting::WaitingChange;
use flotilla_state::{AppendHeader, Command, FrameHead, KeyHashes, Refusal, Reply};
use flotilla_store::machine::WaitingMessage;

/// Messages in one entry.
const MESSAGES_MAX: usize = 256;
/// Bytes in one entry, unless a single message is larger.
const ENTRY_BYTES_MAX: usize = 1024 * 1024;
/// Bytes copied forward before the log is trimmed again.
pub const BYTES_MAX: usize = 64 * 1024 * 1024;
/// Number of messages sampled to estimate the total size, and the maximum from which they are drawn.
const SAMPLES_MAX: usize = 256;
const LISTED_MAX: usize = 16 * 1024;

/// Copies forward about `bytes_max` of the waiting messages in entries up to and including `log_index`. Returns true if
/// none remain there. Undecided half messages stored at or before `expiry_ms` are dropped. To leave disk bandwidth for
/// others, sleeps after each entry for `throttle` times as long as the entry took.
pub async fn forward(
    replica: &Replica,
    log_index: u64,
    expiry_ms: i64,
    bytes_max: usize,
    throttle: u32,
) -> io::Result<bool> {
    let mut bytes = 0;
    loop {
        let started = Instant::now();
        let batch = replica.state.waiting_up_to(log_index, MESSAGES_MAX);
        let room = ENTRY_BYTES_MAX.min(bytes_max.saturating_sub(bytes));
        let frames = frames(replica, &batch, expiry_ms, room).await?;
        if frames.is_empty() {
            return Ok(batch.is_empty());
        }
        bytes += frames.iter().map(Bytes::len).sum::<usize>();
        let proposed = replica.group.propose(frames).await.map_err(io::Error::other)?;
        for reply in proposed.replies {
            if !matches!(reply, Reply::Done | Reply::Refused(Refusal::NotWaiting)) {
                return Err(io::Error::other(format!("unexpected reply {reply:?}")));
            }
        }
        tokio::time::sleep(started.elapsed() * throttle).await;
    }
}

/// Counts the unexpired waiting messages in entries up to `log_index`.
pub async fn count(replica: &Replica, log_index: u64, expiry_ms: i64) -> io::Result<usize> {
    replica
        .read_state(move |state| Ok(state.waiting_count_up_to(log_index, expiry_ms)))
        .await
}

/// Estimates the total size of the `count` waiting messages in entries up to `log_index`.
pub async fn estimate_bytes(replica: &Replica, log_index: u64, count: usize) -> io::Result<u64> {
    let mut reader = EntryReader::new(replica);
    let waiting = replica.state.waiting_up_to(log_index, LISTED_MAX);
    let step = waiting.len().div_ceil(SAMPLES_MAX).max(1);
    let (mut bytes, mut measured) = (0, 0);
    for waiting in waiting.iter().step_by(step) {
        let location = waiting.message.place;
        let frame = reader.frame(location.log_index(), location.slot()).await?;
        bytes += frame.map_or(0, |frame| frame.len() as u64);
        measured += 1;
    }
    Ok(bytes.saturating_mul(count as u64) / measured.max(1))
}

async fn frames(
    replica: &Replica,
    batch: &[WaitingMessage],
    expiry_ms: i64,
    bytes_max: usize,
) -> io::Result<Vec<Bytes>> {
    let mut reader = EntryReader::new(replica);
    let (mut frames, mut bytes) = (Vec::with_capacity(batch.len()), 0);
    for waiting in batch {
        let (id, message) = (waiting.id, &waiting.message);
        if message.what.is_undecided() && message.since_ms <= expiry_ms {
            frames.push(Command::Waiting(WaitingChange::RollBack { id }).encode());
            continue;
        }
        if bytes_max == 0 {
            break;
        }
        let frame = reader.frame(message.place.log_index(), message.place.slot()).await?;
        let append = frame.as_deref().and_then(entry_reader::append);
        let append = append.ok_or_else(|| {
            let what = format!("waiting message not found in log entry {}", message.place.log_index());
            io::Error::new(io::ErrorKind::InvalidData, what)
        })?;
        // An undecided message keeps its age when it is copied, so that it still expires.
        let since_ms = match message.what.is_undecided() {
            true => message.since_ms,
            false => replica.clock.now_ms(),
        };
        bytes += append.message.len();
        if !frames.is_empty() && bytes > bytes_max {
            break;
        }
        let head = FrameHead::Carry { id };
        frames.push(self::frame(&head, append.topic, append.queue, since_ms, append.message));
    }
    Ok(frames)
}

/// Encodes a frame that moves a waiting message. It enters no queue, so it needs no generation, tag or keys.
pub(super) fn frame(head: &FrameHead, topic: &str, queue: u32, since_ms: i64, message: &[u8]) -> Bytes {
    let header = AppendHeader {
        topic,
        queue,
        generation: 0,
        tag_hash: 0,
        store_time: since_ms,
        keys: KeyHashes::none(),
        mark: None,
    };
    frame_with_head(head, &header, message)
}
