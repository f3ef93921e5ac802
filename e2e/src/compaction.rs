//! Writes the keys of a compacted topic, and compares what readers get with a map.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::{message, properties};
use serde_json::{Value, json};

use crate::calls::Calls;
use crate::client::{expect, is_transient, number, pull_request, send_request};
use crate::http::Http;
use crate::wait;

/// Keys whose Java hash codes collide, and keys that share the hashes of their words in the key index.
const COLLIDING: [&str; 6] = ["Aa", "BB", "a", "b", "a b", "b a"];
const WRITTEN_WITHIN: Duration = Duration::from_secs(60);
const COMPACTED_WITHIN: Duration = Duration::from_secs(60);

/// Returns the key with this number.
pub fn key(number: usize) -> String {
    COLLIDING
        .get(number)
        .map_or_else(|| format!("key-{number}"), |key| (*key).to_owned())
}

/// Returns the path of a key in the HTTP API.
pub fn key_path(topic: &str, key: &str) -> String {
    format!("/v1/topics/{topic}/keys/{}", key.replace(' ', "%20"))
}

/// Fails unless the response of the HTTP API to a read of `key` has the value, or says that the key is deleted.
pub fn check_value(key: &str, expected: Option<&str>, (status, message): (u16, Value)) -> Result<()> {
    let is_right = match expected {
        Some(value) => status == 200 && message["body_base64"] == BASE64.encode(value),
        None => status == 404,
    };
    ensure!(is_right, "{key:?} should be {expected:?}: {status} {message}");
    Ok(())
}

/// Returns the settings of a topic that is compacted, and loses its tombstones, after a second.
pub fn settings(queues: u32) -> Value {
    json!({ "queues": queues, "compaction": { "lag": "1s", "tombstones": "1s" } })
}

/// Creates a topic with [`settings`].
pub fn create(http: &Http, topic: &str, queues: u32) -> Result<()> {
    http.put_ok(&format!("/v1/topics/{topic}"), &settings(queues)).map(drop)
}

/// Builds a send that sets or deletes a key. The node selects the queue.
pub fn write_request(topic: &str, key: &str, value: Option<&str>) -> RemotingCommand {
    let tombstone = value.is_none().then_some(("TOMBSTONE", "true"));
    let encoded = properties::encode([(properties::KEYS, key)].into_iter().chain(tombstone));
    let mut request = send_request(topic, -1, value.unwrap_or("gone").to_owned());
    request.fields.set("properties", encoded.as_str());
    request
}

/// Fails unless a response of `GET /v1/topics/{topic}/queues` shows one segment per queue, and no more messages than
/// `values` and one last tombstone per queue.
pub fn ensure_compacted(response: &Value, values: usize) -> Result<()> {
    let queues = response["queues"].as_array().context("queues")?;
    let messages: u64 = queues.iter().filter_map(|queue| queue["messages"].as_u64()).sum();
    let is_settled = queues.iter().all(|queue| queue["segments"][1].is_null());
    ensure!(
        is_settled && response["stale"] != true && messages <= (values + queues.len()) as u64,
        "not compacted to {values} values: {response}"
    );
    Ok(())
}

/// Waits until [`ensure_compacted`] holds.
pub fn await_compacted(http: &Http, topic: &str, values: usize) -> Result<()> {
    wait::until(&format!("{topic} is compacted"), COMPACTED_WITHIN, || {
        ensure_compacted(&http.get_ok(&format!("/v1/topics/{topic}/queues"))?, values).map(Some)
    })
}

/// What a reader of all queues from their start ends up with.
#[derive(Debug, Default)]
pub struct Replay {
    pub values: BTreeMap<String, String>,
    /// The number of messages, including superseded ones and tombstones.
    pub messages: usize,
}

impl Replay {
    /// Reads a topic. `call` sends a pull.
    pub fn read(
        topic: &str,
        queues: u32,
        mut call: impl FnMut(RemotingCommand) -> Result<RemotingCommand>,
    ) -> Result<Self> {
        let mut replay = Self::default();
        for queue in 0..queues {
            let mut next = 0;
            loop {
                let answer = call(pull_request(topic, queue.into(), next, Duration::ZERO))?;
                if answer.code == response::PULL_NOT_FOUND {
                    break;
                }
                // Code 21 would make a consumer drop the queue.
                expect(&answer, &[response::SUCCESS, response::PULL_RETRY_IMMEDIATELY])?;
                for stored in message::records(&answer.body) {
                    let stored = stored?;
                    ensure!(stored.queue_offset >= next, "{} after {next}", stored.queue_offset);
                    next = stored.queue_offset + 1;
                    let key = properties::get(stored.properties, properties::KEYS).context("a key")?;
                    let is_value = properties::get(stored.properties, "TOMBSTONE").is_none();
                    let body = String::from_utf8(stored.body.to_vec())?;
                    replay.add(key.to_owned(), is_value.then_some(body));
                }
                next = number(&answer, "nextBeginOffset")?;
            }
        }
        Ok(replay)
    }

    /// Reads a topic with the official client.
    pub fn consume(calls: &Calls, topic: &str) -> Result<Self> {
        let mut replay = Self::default();
        for (key, body) in calls.replay(topic)? {
            replay.add(key, Some(body).filter(|body| !body.is_empty()));
        }
        Ok(replay)
    }

    fn add(&mut self, key: String, value: Option<String>) {
        match value {
            Some(value) => self.values.insert(key, value),
            None => self.values.remove(&key),
        };
        self.messages += 1;
    }
}

/// The expected value of each key.
#[derive(Debug, Default)]
pub struct KeyModel {
    values: BTreeMap<String, Option<String>>,
    /// Keys with a write of unknown outcome, which may still be stored after later writes.
    unknown: BTreeSet<String>,
}

impl KeyModel {
    /// Records the response to a [`write_request`].
    pub fn record(&mut self, key: &str, value: Option<&str>, answer: &RemotingCommand) -> Result<()> {
        if answer.code == response::SERVICE_NOT_AVAILABLE {
            return Ok(());
        }
        if is_transient(answer) {
            self.unknown.insert(key.to_owned());
            return Ok(());
        }
        expect(answer, &[response::SUCCESS])?;
        self.set(key, value);
        Ok(())
    }

    /// Records an acknowledged write.
    pub fn set(&mut self, key: &str, value: Option<&str>) {
        self.values.insert(key.to_owned(), value.map(str::to_owned));
    }

    /// Sets or deletes a key with the official client, and records the outcome.
    pub fn write(&mut self, calls: &Calls, topic: &str, key: &str, value: Option<&str>) -> Result<()> {
        let send = || calls.send(topic, None, &[(key, value.unwrap_or_default())]).map(Some);
        if wait::until("the write is not refused", WRITTEN_WITHIN, send)?.is_some() {
            self.set(key, value);
        } else {
            self.unknown.insert(key.to_owned());
        }
        Ok(())
    }

    /// Returns the keys whose value is certain, including deleted ones.
    pub fn keys(&self) -> Vec<String> {
        let certain = self.values.keys().filter(|key| !self.unknown.contains(*key));
        certain.cloned().collect()
    }

    /// Returns how many keys may have a value.
    pub fn values_max(&self) -> usize {
        self.values.values().flatten().count() + self.unknown.len()
    }

    /// Checks the response to `GET /v1/topics/{topic}/keys/{key}`.
    pub fn check_lookup(&self, key: &str, response: (u16, Value)) -> Result<()> {
        let expected = self.values.get(key).context("an unknown key")?;
        check_value(key, expected.as_deref(), response)
    }

    /// Checks that a reader has every value, and no deleted key.
    pub fn check_replay(&self, replay: &Replay) -> Result<()> {
        let keys = self.keys();
        ensure!(
            2 * keys.len() > self.values.len(),
            "most writes have an unknown outcome"
        );
        for key in keys {
            let (expected, read) = (self.values[&key].as_ref(), replay.values.get(&key));
            ensure!(
                read == expected,
                "{key:?} should be {expected:?}, but a reader has {read:?}"
            );
        }
        Ok(())
    }
}
