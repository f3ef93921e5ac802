//! Looks up stored messages in one Raft group.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::BytesMut;
use flotilla_api::http::{Items, Message, Messages};
use flotilla_api::message as wire;
use flotilla_api::message_id;
use flotilla_api::positions::Position;
use flotilla_api::properties;
use flotilla_cluster_view::Broker;
use flotilla_conversions::message_body::{Decompressor, PLAIN_BODY_BYTES_MAX};
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::message::find;
use flotilla_leader_requests::leader::offset;
use flotilla_leader_requests::leader::waiting_message::{self, Found};
use flotilla_raft_store::blocking;
use flotilla_replica::Replica;
use flotilla_replica::cold::KeySearch;
use flotilla_replica::entry_reader::{CopyOutcome, EntryReader};
use flotilla_store::machine::LocatedMessage;
use serde::{Deserialize, Serialize};

use crate::problem::Problem;

/// Maximum number of messages per response.
pub const MESSAGES_MAX: usize = 100;
/// Maximum stored bytes per response.
pub const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum total decompressed size of the bodies in a list. Further bodies are returned as stored.
const LIST_DECOMPRESSED_BYTES_MAX: usize = 16 << 20;
/// Maximum number of messages with a key that are examined to find those of one queue.
const QUEUE_CANDIDATES_MAX: usize = 1_024;

/// Returns the message at a position, if the replica has it.
pub async fn at_position(replica: &Replica, position: i64) -> Result<Option<Message>, Problem> {
    let Some(position) = Position::from_i64(position) else {
        return Ok(None);
    };
    match find(replica, position).await? {
        Some(Found::Delivered(located)) => Ok(read_located(replica, vec![located], PLAIN_BODY_BYTES_MAX).await?.pop()),
        Some(Found::Sent(sent)) => describe_sent(replica, &sent).await,
        None => Ok(None),
    }
}

/// Returns the waiting message with a unique key, and whether the search stopped at its limit.
pub async fn waiting_with_key(replica: &Replica, topic: &str, key: &str) -> Result<(Option<Message>, bool), Problem> {
    match waiting_message::with_unique_key(replica, topic, key).await? {
        (Some(sent), _) => Ok((describe_sent(replica, &sent).await?, false)),
        (None, is_cut) => Ok((None, is_cut)),
    }
}

async fn describe_sent(replica: &Replica, sent: &[u8]) -> Result<Option<Message>, Problem> {
    let stored = wire::StoredMessage {
        queue_offset: -1,
        ..wire::decode(sent).map_err(|error| Failure::corrupt(&error))?
    };
    Ok(describe(replica, vec![stored], PLAIN_BODY_BYTES_MAX).await?.pop())
}

/// Returns the message at a queue offset, or up to `max` messages starting there.
pub async fn by_offset(
    broker: &Broker,
    replica: &Replica,
    topic: &str,
    queue: u32,
    offset: i64,
    max: Option<usize>,
) -> Result<Messages, Problem> {
    let bounds = offset::segment_at(&broker.directory, replica, topic, queue, offset);
    let bounds = bounds.map_err(|_| Problem::not_found(format!("queue {queue} of {topic} does not exist")))?;
    let not_found = || {
        let (min, max) = (bounds.min_offset, bounds.max_offset);
        Problem::not_found(format!(
            "no message at queue offset {offset}: the queue holds offsets {min} to {max} (exclusive)"
        ))
    };
    if max.is_none() && !(bounds.min_offset..bounds.max_offset).contains(&offset) {
        return Err(not_found());
    }
    let next = replica.state.next_readable(topic, queue, offset);
    if max.is_none() && next > offset {
        return Err(Problem::not_found(format!(
            "no message at queue offset {offset}: a recovery skipped it; read from offset {next}"
        )));
    }
    let wanted = max.unwrap_or(1).clamp(1, MESSAGES_MAX);
    let located = replica
        .locate(topic, queue, offset.max(bounds.min_offset), wanted)
        .await;
    let located = located.map_err(|error| Problem::from(Failure::storage(&error)))?;
    if let Some(next) = located
        .first()
        .map(|located| located.queue_offset)
        .filter(|next| max.is_none() && *next > offset)
    {
        return Err(Problem::not_found(format!(
            "no message at queue offset {offset}: it was removed; read from offset {next}"
        )));
    }
    let decompressed_max = max.map_or(PLAIN_BODY_BYTES_MAX, |_| LIST_DECOMPRESSED_BYTES_MAX);
    let mut found = read_located(replica, located, decompressed_max).await?;
    if max.is_some() {
        Ok(Messages::List(Items::all(found)))
    } else {
        found.pop().map(Messages::One).ok_or_else(not_found)
    }
}

/// The messages with a key in one Raft group.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum KeyMatches {
    Complete(Vec<Message>),
    /// Some messages were not searched.
    Partial {
        items: Vec<Message>,
        /// The search stopped at a limit on its results. Otherwise it omitted tiered messages. Releases before 0.5.0
        /// neither send nor read it.
        #[serde(default)]
        is_cut: bool,
    },
}

/// Returns the messages with a key.
pub async fn with_key(
    replica: &Replica,
    topic: &str,
    key: &str,
    (since, until): (Option<i64>, Option<i64>),
    queue: Option<u32>,
    max: usize,
) -> Result<KeyMatches, Problem> {
    let stored = since.unwrap_or(0).max(0)..=until.unwrap_or(i64::MAX);
    if stored.is_empty() {
        return Ok(KeyMatches::Complete(Vec::new()));
    }
    let oldest_first = since >= Some(0) && until.is_none();
    let candidates_max = queue.map_or(max, |_| QUEUE_CANDIDATES_MAX);
    let search = Box::pin(replica.find_by_key(topic, key, stored, candidates_max, oldest_first)).await;
    let KeySearch { found, is_partial } = search.map_err(|error| Failure::storage(&error))?;
    let candidates = found.len();
    let found = found
        .into_iter()
        .filter(|found| queue.is_none_or(|queue| queue == found.queue));
    let mut located: Vec<_> = found.map(|found| found.located).collect();
    let matches = located.len();
    located.truncate(max);
    let mut messages = read_located(replica, located, LIST_DECOMPRESSED_BYTES_MAX).await?;
    let is_cut = candidates >= candidates_max || messages.len() < matches;
    // The index stores hashes, so check the message's actual keys.
    messages.retain(|message| {
        let unique_key = message.properties.get(properties::UNIQUE_KEY);
        message.keys.iter().chain(unique_key).any(|known| known == key)
    });
    Ok(match (is_partial || is_cut) && since.is_some() {
        true => KeyMatches::Partial {
            items: messages,
            is_cut,
        },
        false => KeyMatches::Complete(messages),
    })
}

/// Reads stored messages and decompresses their bodies, up to a limit on the total size.
pub(super) async fn read_located(
    replica: &Replica,
    located: Vec<LocatedMessage>,
    decompressed_max: usize,
) -> Result<Vec<Message>, Problem> {
    let storage = |error: std::io::Error| Problem::from(Failure::storage(&error));
    let mut reader = EntryReader::new(replica);
    let mut messages = Vec::with_capacity(located.len());
    let mut bytes = 0;
    for located in located {
        let mut copy = BytesMut::new();
        if bytes > RESPONSE_BYTES_MAX
            || reader.copy(&located, usize::MAX, &mut copy).await.map_err(storage)? != CopyOutcome::Appended
        {
            continue;
        }
        bytes += copy.len();
        let stored = wire::decode(&copy)
            .map_err(|error| storage(std::io::Error::new(std::io::ErrorKind::InvalidData, error.to_string())))?;
        messages.push(stored);
    }
    describe(replica, messages, decompressed_max).await
}

async fn describe(
    replica: &Replica,
    messages: Vec<wire::StoredMessage>,
    decompressed_max: usize,
) -> Result<Vec<Message>, Problem> {
    let group = replica.name.clone();
    // Decompression is CPU-bound.
    let shown = blocking::spawn(move || {
        let mut decompressor = Decompressor::new(decompressed_max);
        let shown = messages
            .into_iter()
            .map(|stored| to_api_message(group.clone(), stored, &mut decompressor));
        shown.collect::<Vec<Message>>()
    });
    shown
        .await
        .map_err(|error| Failure::storage(&std::io::Error::other(error)).into())
}

/// Returns the keys in the encoded properties of a message.
pub(super) fn keys_of(encoded: &str) -> Vec<String> {
    let keys = properties::get(encoded, properties::KEYS)
        .unwrap_or_default()
        .split(' ');
    keys.filter(|key| !key.is_empty()).map(str::to_owned).collect()
}

/// Converts a stored message to its API form. `group` is the name of the Raft group that stores it.
pub fn to_api_message(group: String, stored: wire::StoredMessage, decompressor: &mut Decompressor) -> Message {
    let body = decompressor.body(stored.sys_flag, &stored.body);
    Message {
        message_id: message_id::encode(stored.store_host, stored.position),
        topic: stored.topic,
        queue: stored.queue,
        offset: stored.queue_offset,
        body_base64: BASE64.encode(body),
        tag: properties::get(&stored.properties, properties::TAGS).map(str::to_owned),
        keys: keys_of(&stored.properties),
        light_queue: properties::get(&stored.properties, properties::LITE_TOPIC).map(str::to_owned),
        properties: properties::decode(&stored.properties),
        born_at: stored.born_timestamp,
        stored_at: stored.store_timestamp,
        group,
        stale: false,
    }
}
