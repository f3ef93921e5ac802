//! Serves RECALL_MESSAGE, which cancels a delayed message by the handle returned for its send.
//!
//! The handle has RocketMQ's format (`RecallMessageHandle`): URL-safe Base64 of `v1 topic broker time key`. Clients
//! parse it and may build their own. In handles issued by Flotilla, the message's position follows the unique key. For
//! other handles, all Raft groups are searched for a message with that time and key.
//!
//! As in RocketMQ, recalling a missing message succeeds as long as its delivery time has not come.

use std::io;
use std::ops::ControlFlow;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use flotilla_api::positions::Position;
use flotilla_cluster_view::Broker;
use flotilla_errors::{ErrorKind, Failure};
use flotilla_replica::entry_reader::EntryReader;
use flotilla_replica::{Replica, entry_reader, propose};
use flotilla_state::waiting::paged::{PagedChange, PagedKey, PagedRead};
use flotilla_state::waiting::{WaitKind, WaitingChange, WaitingId};
use flotilla_state::{Command, Refusal, Reply};
use flotilla_store::machine::StateReader;

use super::send_kind::DELAY_MAX_MS;
use super::waiting_message::unique_key;
use crate::requests::stored_message::Recall;

/// Maximum length of a handle; the names in it are bounded.
const HANDLE_BYTES_MAX: usize = 2_048;

/// How far the time in a client-built handle may differ from the due time, because RocketMQ rounds to seconds.
const TIME_TOLERANCE_MS: i64 = 1_000;
/// Messages per batch when searching by time and key.
const SEARCH_BATCH_MAX: usize = 1_024;

/// Attempts at a recall whose message changes between the search and the command.
const ATTEMPTS: usize = 4;

/// A decoded recall handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecallHandle {
    /// The destination topic.
    pub topic: String,
    /// The time after which the message cannot be recalled, in Unix milliseconds.
    pub until_ms: i64,
    /// The message's unique key.
    pub key: String,
    /// The position at which the message was first stored, if Flotilla issued the handle.
    pub position: Option<Position>,
}

impl RecallHandle {
    /// Encodes the handle for clients.
    pub fn encode(&self, broker_name: &str) -> String {
        let Self {
            topic,
            until_ms,
            key,
            position,
        } = self;
        let position = position.map(|position| format!("@{:x}", position.as_i64()));
        let position = position.unwrap_or_default();
        URL_SAFE.encode(format!("v1 {topic} {broker_name} {until_ms} {key}{position}"))
    }

    /// Decodes a handle from a client. Returns `None` if it is invalid.
    pub fn decode(text: &str) -> Option<Self> {
        if text.len() > HANDLE_BYTES_MAX {
            return None;
        }
        let plain = String::from_utf8(URL_SAFE.decode(text).ok()?).ok()?;
        let mut parts = plain.split(' ');
        if parts.next()? != "v1" {
            return None;
        }
        let (topic, _broker, until_ms) = (parts.next()?, parts.next()?, parts.next()?);
        let key = parts.next()?;
        if key.is_empty() || parts.next().is_some() {
            return None;
        }
        let ours = key.rsplit_once('@').and_then(|(key, position)| {
            let position = i64::from_str_radix(position, 16).ok()?;
            Some((key, Position::from_i64(position)?))
        });
        let (key, position) = ours.map_or((key, None), |(key, position)| (key, Some(position)));
        Some(Self {
            topic: topic.to_owned(),
            until_ms: until_ms.parse().ok()?,
            key: key.to_owned(),
            position,
        })
    }

    /// Rejects a handle whose message is already due, or whose time exceeds the maximum delay.
    pub fn check_time(&self, now_ms: i64) -> Result<(), Failure> {
        let left = self.until_ms.saturating_sub(now_ms);
        // With 1 ms left, the message is due.
        match (2..=DELAY_MAX_MS + TIME_TOLERANCE_MS).contains(&left) {
            true => Ok(()),
            false => Err(illegal(
                "recall failed, the delivery time has passed or is too far ahead",
            )),
        }
    }
}

/// Recalls the message if it is waiting in this Raft group. Returns its unique key.
pub async fn recall(broker: &Broker, replica: &Replica, request: &Recall<'_>) -> Result<String, Failure> {
    let handle = decode_handle(request)?;
    handle.check_time(broker.clock.now_ms())?;
    // Include messages that a previous leader accepted.
    replica.group.read_index().await?;
    for _ in 0..ATTEMPTS {
        let Some(command) = recall_command(replica, &handle).await? else {
            return Ok(handle.key);
        };
        match propose::reply(replica, &command).await? {
            // It was delivered, recalled, or moved between memory and disk concurrently.
            Reply::Refused(Refusal::NotWaiting) => handle.check_time(broker.clock.now_ms())?,
            Reply::Refused(refusal) => return Err(refusal.into()),
            _ => return Ok(handle.key),
        }
    }
    let remark = "recall failed, the message changed concurrently; try again";
    Err(Failure::new(ErrorKind::Overloaded, remark))
}

/// Returns the command that recalls the message, if it is waiting in this Raft group.
async fn recall_command(replica: &Replica, handle: &RecallHandle) -> Result<Option<Command>, Failure> {
    let in_memory = |id| Command::Waiting(WaitingChange::Recall { id });
    if let Some(id) = find(replica, handle).await? {
        return Ok(Some(in_memory(id)));
    }
    let wanted = handle.clone();
    let paged = replica.read_state(move |state| find_paged(state, &wanted)).await;
    match paged.map_err(|error| Failure::storage(&error))? {
        Some(read) => Ok(Some(Command::Paged(PagedChange::Recall(read)))),
        // It may have been paged in between the two searches.
        None => Ok(find(replica, handle).await?.map(in_memory)),
    }
}

/// Searches the messages that are paged out.
fn find_paged(state: &StateReader, handle: &RecallHandle) -> io::Result<Option<PagedRead>> {
    let position = handle.position;
    let (first, last) = match position.map(|position| WaitingId::new(position.log_index(), position.slot())) {
        Some(id) => ((handle.until_ms - 1, id), (handle.until_ms - 1, id)),
        None => (
            (handle.until_ms - TIME_TOLERANCE_MS - 1, WaitingId(0)),
            (handle.until_ms + TIME_TOLERANCE_MS, WaitingId::MAX),
        ),
    };
    let mut found = None;
    for queue in state.paged_queues(&handle.topic) {
        let key = |(due_ms, id)| PagedKey { queue, due_ms, id };
        state.scan_paged(key(first)..=key(last), |paged, log_index| {
            if paged.kind != WaitKind::Time || unique_key(paged.message) != Some(&handle.key) {
                return ControlFlow::Continue(());
            }
            found = Some(PagedRead {
                key: paged.key,
                log_index,
            });
            ControlFlow::Break(())
        })?;
        if found.is_some() {
            break;
        }
    }
    Ok(found)
}

/// Returns the id of the message that a handle names, if it is waiting in memory.
async fn find(replica: &Replica, handle: &RecallHandle) -> Result<Option<WaitingId>, Failure> {
    let mut reader = EntryReader::new(replica);
    if let Some(position) = handle.position {
        let id = WaitingId::new(position.log_index(), position.slot());
        // The position could be forged, or used again after a recovery, so check the topic and the key too.
        let waiting = replica.state.waiting(id).filter(|waiting| {
            waiting.message.what == WaitKind::Time
                && *waiting.topic == *handle.topic
                && waiting.message.due_ms < handle.until_ms
        });
        let Some(waiting) = waiting else { return Ok(None) };
        return Ok(has_key(&mut reader, waiting.message.place, &handle.key)
            .await?
            .then_some(id));
    }
    let until_ms = handle.until_ms.saturating_add(TIME_TOLERANCE_MS);
    let mut after = (handle.until_ms.saturating_sub(TIME_TOLERANCE_MS + 1), WaitingId(0));
    loop {
        let waiting = replica
            .state
            .delayed_between(&handle.topic, after, until_ms, SEARCH_BATCH_MAX);
        let Some(last) = waiting.last() else { return Ok(None) };
        after = (last.message.due_ms, last.id);
        for waiting in waiting
            .into_iter()
            .filter(|waiting| waiting.message.what == WaitKind::Time)
        {
            if has_key(&mut reader, waiting.message.place, &handle.key).await? {
                return Ok(Some(waiting.id));
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Returns whether the waiting message at `location` has this unique key.
async fn has_key(reader: &mut EntryReader<'_>, location: WaitingId, key: &str) -> Result<bool, Failure> {
    let frame = reader.frame(location.log_index(), location.slot()).await;
    let frame = frame.map_err(|error| Failure::storage(&error))?;
    Ok(frame.as_deref().and_then(entry_reader::message).and_then(unique_key) == Some(key))
}

pub fn decode_handle(request: &Recall<'_>) -> Result<RecallHandle, Failure> {
    let handle = RecallHandle::decode(request.handle).filter(|handle| handle.topic == request.topic);
    handle.ok_or_else(|| illegal("recall failed, handle is invalid"))
}

pub fn illegal(remark: &str) -> Failure {
    Failure::new(ErrorKind::IllegalOperation, remark)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handle() -> RecallHandle {
        RecallHandle {
            topic: "T".to_owned(),
            until_ms: 1_700_000_000_001,
            key: "7F000001".to_owned(),
            position: Position::new(3, 40, 2),
        }
    }

    #[test]
    fn recall_handle_round_trips() {
        let text = handle().encode("flotilla");
        let plain = String::from_utf8(URL_SAFE.decode(&text).unwrap()).unwrap();
        assert!(plain.starts_with("v1 T flotilla 1700000000001 7F000001@"), "{plain}");
        assert_eq!(RecallHandle::decode(&text), Some(handle()));
    }

    #[test]
    fn client_built_handle_has_key_but_no_position() {
        let text = "djEgVCBicm9rZXItYSAxNzAwMDAwMDAwMDAwIDdGMDAwMDAx";
        let built = RecallHandle {
            until_ms: 1_700_000_000_000,
            position: None,
            ..handle()
        };
        assert_eq!(RecallHandle::decode(text), Some(built.clone()));
        assert_eq!(built.encode("broker-a"), text);
        let odd = RecallHandle::decode(&URL_SAFE.encode("v1 T b 1 K@z")).unwrap();
        assert_eq!((odd.key.as_str(), odd.position), ("K@z", None));
    }

    #[test]
    fn malformed_recall_handle_is_rejected() {
        for plain in [
            "",
            "v1",
            "v2 T b 1 K@5",
            "v1 T b x K@5",
            "v1 T b 1 ",
            "v1 T b 1 K@5 more",
        ] {
            assert_eq!(RecallHandle::decode(&URL_SAFE.encode(plain)), None, "{plain:?}");
        }
        assert_eq!(RecallHandle::decode("not base64!"), None);
        assert_eq!(RecallHandle::decode(&"A".repeat(HANDLE_BYTES_MAX + 4)), None);
    }
}
