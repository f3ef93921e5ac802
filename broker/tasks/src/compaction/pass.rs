//! Turns the messages of a pass, and expired tombstones, into log entries.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use flotilla_api::message::{self, MessageView};
use flotilla_api::positions::Position;
use flotilla_api::tag;
use flotilla_leader_requests::leader::latest_value::key_of_message;
use flotilla_replica::Replica;
use flotilla_replica::propose::frame_with_head;
use flotilla_state::compacted_keys::{hashes_of, is_tombstone, key_of};
use flotilla_state::limits::COMPACTED_PER_COMMAND_MAX;
use flotilla_state::message_frame::Survivor;
use flotilla_state::topics::compaction::{Compact, CompactAction, RemovedMessage};
use flotilla_state::{AppendHeader, Command, FrameHead, Refusal, Reply};
use flotilla_store::machine::{ArchivedMessage, CompactedSegment, StateReader};

use super::plan;
use super::source::{PASS_BYTES_MAX, PassInput};

/// Maximum bytes of survivors in one entry, unless a single message is larger.
const ENTRY_BYTES_MAX: usize = 256 * 1024;

/// The part of a pass that goes into one log entry.
#[derive(Default)]
struct PassEntry {
    /// The offset after the last message that it passes.
    to: i64,
    frames: Vec<Bytes>,
    bytes: usize,
    removed: Vec<RemovedMessage>,
}

/// Archives the survivors of a pass, each in place of the archived message with its key. Returns false if the segment has
/// changed since its snapshot was taken.
pub async fn archive(replica: &Replica, segment: &CompactedSegment, input: PassInput) -> io::Result<bool> {
    let entries = with_stored(replica, segment, move |state, segment| prepare(state, segment, &input)).await?;
    let Some(entries) = entries else { return Ok(false) };
    let mut basis = segment.progress.entry;
    for entry in entries {
        let (to, now_ms) = (entry.to, replica.clock.now_ms());
        let command = Compact {
            segment: segment.step.clone(),
            basis,
            action: match segment.can_adopt {
                true => CompactAction::Copy { to, now_ms },
                false => CompactAction::Advance { to, now_ms },
            },
            removed: entry.removed,
        };
        match propose(replica, command, entry.frames).await? {
            Some(log_index) => basis = log_index,
            None => return Ok(false),
        }
    }
    Ok(true)
}

/// Removes some of the tombstones whose time is over. Returns false if there are none. Searches from the offset
/// `from` on, and advances it past the removed ones.
pub async fn remove_tombstones(replica: &Replica, segment: &CompactedSegment, from: &mut i64) -> io::Result<bool> {
    let (first, now_ms) = (*from, replica.clock.now_ms());
    let expired = with_stored(replica, segment, move |state, segment| {
        let cutoff_ms = now_ms.saturating_sub_unsigned(segment.settings.tombstones_ms);
        let expired = state.expired_tombstones(segment, first, cutoff_ms, COMPACTED_PER_COMMAND_MAX, PASS_BYTES_MAX)?;
        let removed = expired.iter().map(|tombstone| removal(segment, tombstone));
        removed.collect::<io::Result<Vec<_>>>()
    });
    let Some(removed) = expired.await?.filter(|removed| !removed.is_empty()) else {
        return Ok(false);
    };
    let next = removed.last().map_or(first, |last| last.queue_offset + 1);
    let is_done = propose_alone(replica, segment, CompactAction::Expire, removed).await?;
    if is_done {
        *from = next;
    }
    Ok(is_done)
}

/// Proposes a command without survivors. Returns false if the segment has changed since its snapshot was taken.
pub async fn propose_alone(
    replica: &Replica,
    segment: &CompactedSegment,
    action: CompactAction,
    removed: Vec<RemovedMessage>,
) -> io::Result<bool> {
    let command = Compact {
        segment: segment.step.clone(),
        basis: segment.progress.entry,
        action,
        removed,
    };
    Ok(propose(replica, command, Vec::new()).await?.is_some())
}

/// Returns the index of the entry, or `None` if the command is outdated.
async fn propose(replica: &Replica, command: Compact, mut frames: Vec<Bytes>) -> io::Result<Option<u64>> {
    frames.insert(0, Command::Compact(command).encode());
    let proposed = replica.group.propose(frames).await.map_err(io::Error::other)?;
    match proposed.replies.iter().position(|reply| *reply != Reply::Done) {
        None => Ok(Some(proposed.log_id.index)),
        Some(frame) => match &proposed.replies[frame] {
            Reply::Refused(Refusal::TopicNotExist | Refusal::StaleGeneration | Refusal::NotNextToArchive)
                if frame == 0 =>
            {
                Ok(None)
            }
            reply => Err(io::Error::other(format!("unexpected reply {reply:?} to frame {frame}"))),
        },
    }
}

/// Runs `read` on a blocking thread, unless the store is not at the segment's snapshot. The commands that result from an
/// older store would be accepted, but would name the wrong messages.
async fn with_stored<T: Send + 'static>(
    replica: &Replica,
    segment: &CompactedSegment,
    read: impl FnOnce(&StateReader, &CompactedSegment) -> io::Result<T> + Send + 'static,
) -> io::Result<Option<T>> {
    let segment = segment.clone();
    let done = replica.read_state(move |state| {
        let is_current = state.stored_progress(segment.id)? == segment.progress;
        is_current.then(|| read(state, &segment)).transpose()
    });
    done.await
}

/// Divides the survivors into entries, and looks up the messages that they replace.
fn prepare(state: &StateReader, segment: &CompactedSegment, input: &PassInput) -> io::Result<Vec<PassEntry>> {
    let messages: Result<Vec<MessageView<'_>>, _> = message::records(&input.body).collect();
    let messages = messages.map_err(corrupt)?;
    let archived = match segment.can_adopt {
        true => 0..segment.progress.next,
        false => segment.bounds.start..segment.compacted_to,
    };
    let survivors = plan::survivors(&messages);
    let surviving = messages.iter().zip(&survivors).filter(|(_, survives)| **survives);
    let keys: Vec<&str> = surviving.filter_map(|(view, _)| key_of(view.properties)).collect();
    let mut replaced = HashMap::new();
    state.archived_with_keys(segment, archived, &keys, key_of_message, |number, archived| {
        replaced.insert(keys[number], removal(segment, archived)?);
        Ok(())
    })?;
    let (mut entries, mut entry, mut end) = (Vec::new(), PassEntry::default(), 0);
    for (view, survives) in messages.iter().zip(survivors) {
        end += view.size;
        if !survives {
            continue;
        }
        let is_full = entry.frames.len() == COMPACTED_PER_COMMAND_MAX || entry.bytes + view.size > ENTRY_BYTES_MAX;
        if is_full && !entry.frames.is_empty() {
            entries.push(std::mem::take(&mut entry));
        }
        entry
            .removed
            .extend(key_of(view.properties).and_then(|key| replaced.remove(key)));
        let frame = survivor_frame(segment, view, &input.body[end - view.size..end])?;
        entry.frames.push(frame);
        entry.bytes += view.size;
        entry.to = view.queue_offset + 1;
    }
    entry.to = input.next;
    entries.push(entry);
    Ok(entries)
}

fn removal(segment: &CompactedSegment, archived: &ArchivedMessage) -> io::Result<RemovedMessage> {
    let properties = message::peek_properties(&archived.message).map_err(corrupt)?;
    let hashes = hashes_of(&segment.step.topic, segment.step.queue, properties);
    Ok(RemovedMessage {
        queue_offset: archived.located.queue_offset,
        position: (archived.located.log_index, archived.located.slot),
        bytes: u32::try_from(archived.message.len()).unwrap_or(u32::MAX),
        is_tombstone: is_tombstone(properties),
        key_hashes: hashes.as_slice().to_vec(),
    })
}

fn survivor_frame(segment: &CompactedSegment, view: &MessageView<'_>, message: &[u8]) -> io::Result<Bytes> {
    let position = Position::from_i64(view.position).ok_or_else(|| corrupt("a message has no position"))?;
    let head = FrameHead::Survivor(Survivor {
        queue_offset: view.queue_offset,
        position: (position.log_index(), position.slot()),
        is_tombstone: is_tombstone(view.properties),
    });
    let step = &segment.step;
    let header = AppendHeader {
        topic: &step.topic,
        queue: step.queue,
        generation: step.generation,
        tag_hash: tag::tag_hash(view.properties),
        store_time: view.store_timestamp,
        keys: hashes_of(&step.topic, step.queue, view.properties),
        mark: None,
    };
    Ok(frame_with_head(&head, &header, message))
}

fn corrupt(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
