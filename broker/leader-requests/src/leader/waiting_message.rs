//! Finds a delayed or half message by an id that its send, a transaction check or the waiting list has handed out.
//!
//! Such an id names a position in the log at which the message waited. Delivery stores the message again, at a position of
//! its own.

use std::io;
use std::ops::ControlFlow;

use bytes::BytesMut;
use flotilla_api::message::{patch, peek_properties};
use flotilla_api::positions::Position;
use flotilla_api::properties;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_replica::entry_reader::{CopyOutcome, EntryReader};
use flotilla_replica::{Replica, entry_reader};
use flotilla_state::records::QueueId;
use flotilla_state::waiting::paged::{PagedKey, PagedMessage};
use flotilla_state::waiting::{WaitKind, WaitingId};
use flotilla_state::{Append, FrameHead, message_frame};
use flotilla_store::machine::{LocatedMessage, StateReader, WaitingMessage};

/// Messages that a search reads from the log, and from those that are paged out. Neither has an index by id or key.
const LOG_SCAN_MAX: usize = 10_000;
const PAGED_SCAN_MAX: usize = 100_000;
const PAGED_SCAN_BYTES_MAX: usize = 256 << 20;

/// What an id leads to.
pub enum Found {
    /// The message as it was sent, in wire form. Its queue offset is its [`WaitingId`], as in the response to its send.
    Sent(BytesMut),
    Delivered(LocatedMessage),
}

/// Finds the message that waits or waited at `position`. As in RocketMQ, one that was rolled back or recalled is found too,
/// while the log has it. So is one that another Raft group has delivered.
pub async fn at(replica: &Replica, position: Position) -> Result<Option<Found>, Failure> {
    match find_at(replica, position)
        .await
        .map_err(|error| Failure::storage(&error))?
    {
        (None, true) => Err(Failure::new(
            ErrorKind::NotFound,
            "the message is in no queue, and too many delayed messages wait on disk to search them all",
        )),
        (found, _) => Ok(found),
    }
}

/// Also returns whether the search stopped at its limit.
async fn find_at(replica: &Replica, position: Position) -> io::Result<(Option<Found>, bool)> {
    let (place, mut reader) = (id_of(position), EntryReader::new(replica));
    if let Some(waiting) = replica.state.waiting(place)
        && let Some(sent) = in_memory(replica, &mut reader, &waiting).await?
    {
        return Ok((Some(Found::Sent(sent)), false));
    }
    if replica
        .state
        .applied()
        .is_none_or(|applied| applied.index < position.log_index())
    {
        return Ok((None, false));
    }
    let Some(frame) = reader.frame(position.log_index(), position.slot()).await? else {
        let (found, is_cut) = paged(replica, None, move |paged| paged.key.id == place).await?;
        return Ok((found.map(Found::Sent), is_cut));
    };
    let Some((id, append)) = waiting_frame(&frame, place) else {
        return Ok((None, false));
    };
    let topic = replica.state.with(|state| {
        let topic = state.topics.get(append.topic)?;
        Some((topic.created_ms, topic.config.retention_ms))
    });
    // The frame may be that of a deleted topic with the same name.
    let Some((_, retention_ms)) = topic.filter(|(created_ms, _)| *created_ms <= append.store_time) else {
        return Ok((None, false));
    };
    if replica.state.waiting(id).is_none() {
        if let Some(located) = delivered(replica, &mut reader, &append, id).await? {
            return Ok((Some(Found::Delivered(located)), false));
        }
        let age_ms = u64::try_from(replica.clock.now_ms() - append.store_time).unwrap_or(0);
        if retention_ms.is_some_and(|retention_ms| age_ms > retention_ms) {
            let (found, is_cut) = paged(replica, Some(append.topic), move |paged| paged.key.id == id).await?;
            return Ok((found.map(Found::Sent), is_cut));
        }
    }
    as_sent(replica.number, id, append.message, append.store_time).map(|sent| (Some(Found::Sent(sent)), false))
}

/// Searches the waiting messages of a topic for this unique key, half messages first. Also returns whether the search
/// stopped at its limit.
pub async fn with_unique_key(replica: &Replica, topic: &str, key: &str) -> Result<(Option<BytesMut>, bool), Failure> {
    let search = async {
        let name = topic.to_owned();
        let kinds = [WaitKind::is_undecided, WaitKind::is_deliverable];
        let scans =
            replica.read_state(move |state| Ok(kinds.map(|wanted| state.waiting_for(&name, LOG_SCAN_MAX, wanted))));
        let [halves, delayed] = scans.await?;
        let is_cut = halves.len().max(delayed.len()) == LOG_SCAN_MAX;
        let mut reader = EntryReader::new(replica);
        for waiting in halves.iter().chain(&delayed) {
            let sent = in_memory(replica, &mut reader, waiting).await?;
            if sent.as_deref().and_then(unique_key) == Some(key) {
                return Ok((sent, false));
            }
            tokio::task::coop::consume_budget().await;
        }
        let key = key.to_owned();
        let (found, is_paged_cut) = paged(replica, Some(topic), move |paged| {
            unique_key(paged.message) == Some(&key)
        })
        .await?;
        Ok((found, is_cut || is_paged_cut))
    };
    search.await.map_err(|error: io::Error| Failure::storage(&error))
}

/// Returns the waiting message that was first stored at `position`, or was carried there.
pub(super) async fn state_at(replica: &Replica, position: Position) -> Result<Option<WaitingMessage>, Failure> {
    if let Some(waiting) = replica.state.waiting(id_of(position)) {
        return Ok(Some(waiting));
    }
    let frame = EntryReader::new(replica)
        .frame(position.log_index(), position.slot())
        .await;
    let frame = frame.map_err(|error| Failure::storage(&error))?;
    let id = frame.and_then(|frame| Some(waiting_frame(&frame, id_of(position))?.0));
    Ok(id.and_then(|id| replica.state.waiting(id)))
}

pub(super) fn unique_key(message: &[u8]) -> Option<&str> {
    properties::get(peek_properties(message).ok()?, properties::UNIQUE_KEY)
}

fn id_of(position: Position) -> WaitingId {
    WaitingId::new(position.log_index(), position.slot())
}

/// Returns the id and the message of a frame at `place` that makes a message wait there.
fn waiting_frame(frame: &[u8], place: WaitingId) -> Option<(WaitingId, Append<'_>)> {
    let (head, append) = message_frame::carries_message(frame).then(|| message_frame::parse(frame).ok())??;
    match head? {
        FrameHead::Wait { .. } | FrameHead::WaitPaged { .. } => Some((place, append)),
        FrameHead::Carry { id } => Some((id, append)),
        FrameHead::PageIn { read, .. } => Some((read.key.id, append)),
        _ => None,
    }
}

async fn in_memory(
    replica: &Replica,
    reader: &mut EntryReader<'_>,
    waiting: &WaitingMessage,
) -> io::Result<Option<BytesMut>> {
    let place = waiting.message.place;
    let frame = reader.frame(place.log_index(), place.slot()).await?;
    let message = frame.as_deref().and_then(entry_reader::message);
    let sent = message.map(|message| as_sent(replica.number, waiting.id, message, waiting.message.since_ms));
    sent.transpose()
}

/// Returns the copy that the delivery of a waiting message has stored in this Raft group.
async fn delivered(
    replica: &Replica,
    reader: &mut EntryReader<'_>,
    sent: &Append<'_>,
    id: WaitingId,
) -> io::Result<Option<LocatedMessage>> {
    /// A producer's retries and a consumer's copies have the same unique key.
    const CANDIDATES_MAX: usize = 8;
    let Some(key) = unique_key(sent.message) else {
        return Ok(None);
    };
    let search = replica.find_by_key(sent.topic, key, sent.store_time..=i64::MAX, CANDIDATES_MAX, true);
    for found in Box::pin(search).await?.found {
        let mut copy = BytesMut::new();
        // The index stores only hashes.
        if found.located.log_index > id.log_index()
            && reader.copy(&found.located, usize::MAX, &mut copy).await? == CopyOutcome::Appended
            && unique_key(&copy) == Some(key)
        {
            return Ok(Some(found.located));
        }
    }
    Ok(None)
}

/// Searches the paged messages of a topic, or of all. Every queue gets an equal share of the limit, from its earliest
/// message on. Also returns whether a queue has more.
async fn paged(
    replica: &Replica,
    topic: Option<&str>,
    is_wanted: impl Fn(&PagedMessage<'_>) -> bool + Send + 'static,
) -> io::Result<(Option<BytesMut>, bool)> {
    let queues: Vec<QueueId> = match topic {
        Some(topic) => replica.state.paged_queues(topic),
        None => (replica.state).with(|state| state.waiting.paged.queues().map(|(queue, _)| queue).collect()),
    };
    let [share, share_bytes] = [PAGED_SCAN_MAX, PAGED_SCAN_BYTES_MAX].map(|max| max.div_ceil(queues.len().max(1)));
    let raft_group = replica.number;
    let search = move |state: &StateReader| {
        let (mut found, mut is_cut) = (None, false);
        for queue in queues {
            let (mut scanned, mut bytes) = (0, 0);
            state.scan_paged(PagedKey::first(queue, i64::MIN).onwards(), |paged, _| {
                (scanned, bytes) = (scanned + 1, bytes + paged.message.len());
                if is_wanted(paged) {
                    found = Some(as_sent(raft_group, paged.key.id, paged.message, paged.since_ms));
                }
                match found.is_some() || scanned > share || bytes > share_bytes {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            })?;
            if let Some(found) = found {
                return Ok((Some(found?), false));
            }
            is_cut |= scanned > share || bytes > share_bytes;
        }
        Ok((None, is_cut))
    };
    replica.read_state(search).await
}

fn as_sent(raft_group: u16, id: WaitingId, message: &[u8], store_time: i64) -> io::Result<BytesMut> {
    let position = Position::new(raft_group, id.log_index(), id.slot());
    let position = position.ok_or_else(|| io::Error::other("the id of a waiting message is no position"))?;
    let mut sent = BytesMut::from(message);
    patch::set_queue_offset(&mut sent, id.0.cast_signed())
        .and_then(|()| patch::set_position(&mut sent, position.as_i64()))
        .and_then(|()| patch::set_store_timestamp(&mut sent, store_time))
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(sent)
}
