//! Simulated clients that send, pull, query end offsets and commit offsets, and record the results in a history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_api::properties;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::{
    GET_MAX_OFFSET, GET_MIN_OFFSET, SUCCESS, bound_request, commit_request, committed_request, expect, number,
    pull_request, pulled, send_request,
};
use flotilla_e2e::history::{Dump, EndSample, History, OffsetSample, Outcome, Place, QueueDump, Receive, Send};
use flotilla_group_simulator::random::Random;
use flotilla_virtual_os as os;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::caller::Caller;
use crate::http::{self, items};
use crate::trace::Trace;

/// The topic of plain messages.
pub const TOPIC: &str = "t";
/// The number of queues of [`TOPIC`].
pub const QUEUES: u32 = 6;
/// Clients that send, each for itself.
const SENDERS: u64 = 4;

/// How far a consumer group has come in a queue.
#[derive(Default)]
struct Committing {
    /// The number of the consumer group.
    group: u32,
    /// The last offset that was acknowledged; 0 for none.
    acked: i64,
}

impl Committing {
    fn after(group: u32) -> Self {
        Self {
            group: group + 1,
            acked: 0,
        }
    }
}

/// The state shared by all clients.
#[derive(Clone)]
pub struct Clients {
    /// The recorded history.
    pub history: Arc<Mutex<History>>,
    /// Set to stop all sends.
    pub stop: Arc<Mutex<bool>>,
    /// Number of nodes that clients connect to.
    pub nodes: u16,
    /// The event trace.
    pub trace: Trace,
    /// The source of randomness.
    pub random: Random,
}

impl Clients {
    /// Returns a client of a random node.
    pub fn caller(&self) -> Caller {
        Caller::new(self.random.one_to(self.nodes))
    }

    /// Returns whether sends have been stopped.
    pub fn stopped(&self) -> bool {
        *self.stop.lock()
    }

    /// Starts all clients on the current runtime.
    pub fn start(&self) {
        for sender in 0..SENDERS {
            tokio::spawn(self.clone().send(sender));
        }
        for node in 1..=self.nodes {
            tokio::spawn(self.clone().read(node));
        }
        tokio::spawn(self.clone().ask_ends());
        tokio::spawn(self.clone().commit());
    }

    /// Sends to one queue after another, each message through the same node until that fails.
    async fn send(self, sender: u64) {
        let mut caller = self.caller();
        for message in 0_u64.. {
            sleep(self.random.millis(1..41)).await;
            if self.stopped() {
                return;
            }
            let queue = self.random.below(QUEUES.into()) as u32;
            let value = format!("{sender}/{message}");
            let begin = now();
            let answer = caller.call(send_request(TOPIC, queue.into(), value.clone())).await;
            let failed = answer.is_err();
            let (outcome, told) = flotilla_e2e::traffic::outcome(queue, answer);
            self.trace
                .add(format!("client {sender}"), format!("sent {value} to {queue}: {told}"));
            self.history.lock().sends.push(Send {
                value,
                outcome,
                tries_max: 1,
                begin,
                end: now(),
            });
            if failed || (outcome == Outcome::Failed && self.random.one_in(4)) {
                caller = self.caller();
            }
            if failed {
                sleep(self.random.millis(0..200)).await;
            }
        }
    }

    /// Reads every queue at one node, again and again from where it was.
    async fn read(self, node: u16) {
        let mut caller = Caller::new(node);
        let mut next: BTreeMap<u32, i64> = (0..QUEUES).map(|queue| (queue, 0)).collect();
        while !self.stopped() {
            sleep(self.random.millis(20..120)).await;
            for (queue, offset) in &mut next {
                let Ok(messages) = pull(&mut caller, TOPIC, *queue, *offset).await else {
                    continue;
                };
                let mut history = self.history.lock();
                for (at, value) in messages {
                    *offset = at + 1;
                    let place = Place {
                        queue: *queue,
                        offset: at,
                    };
                    history.receives.push(Receive { place, value });
                }
            }
        }
    }

    /// Asks any node where queues end.
    async fn ask_ends(self) {
        let mut caller = self.caller();
        while !self.stopped() {
            sleep(self.random.millis(10..110)).await;
            let queue = self.random.below(QUEUES.into()) as u32;
            let begin = now();
            match bound(&mut caller, GET_MAX_OFFSET, TOPIC, queue).await {
                Ok(end_offset) => self.history.lock().ends.push(EndSample {
                    queue,
                    end_offset,
                    begin,
                    end: now(),
                }),
                Err(_) => caller = self.caller(),
            }
        }
    }

    /// Commits ever greater offsets, and looks whether they are still there. A commit without an answer may still arrive
    /// after later ones, which is the client's own doing: its consumer group is left alone from then on.
    async fn commit(self) {
        let mut caller = self.caller();
        let mut groups: BTreeMap<u32, Committing> = BTreeMap::new();
        while !self.stopped() {
            sleep(self.random.millis(10..160)).await;
            let queue = self.random.below(QUEUES.into()) as u32;
            let committing = groups.entry(queue).or_default();
            let group = format!("g{}", committing.group);
            let seen = if self.random.one_in(2) {
                let offset = committing.acked + 1;
                let request = commit_request(&group, TOPIC, queue, offset);
                let answer = caller.call(request).await;
                match answer.and_then(|answer| expect(&answer, &[SUCCESS])) {
                    Ok(()) => committing.acked = offset,
                    Err(_) => *committing = Committing::after(committing.group),
                }
                Ok(Some(committing.acked))
            } else {
                committed(&mut caller, &group, TOPIC, queue).await
            };
            let offset = match seen {
                Ok(offset) => offset.unwrap_or(0),
                Err(_) => {
                    caller = self.caller();
                    continue;
                }
            };
            // One line of samples for each queue of each consumer group.
            let queue = queue + QUEUES * committing.group;
            self.history
                .lock()
                .consumer_offsets
                .push(OffsetSample { queue, offset });
        }
    }
}

/// Returns the milliseconds since the simulation began.
pub fn now() -> u64 {
    u64::try_from(os::now().as_millis()).unwrap_or(u64::MAX)
}

/// Builds a send whose property, such as `TIMER_DELAY_MS`, delays its delivery.
pub fn delayed_request(topic: &str, queue: u32, body: &str, (property, value): (&str, u64)) -> RemotingCommand {
    let encoded = properties::encode([(property, value.to_string())]);
    send_request(topic, queue.into(), body.to_owned()).with_field("properties", encoded)
}

async fn pull(caller: &mut Caller, topic: &str, queue: u32, offset: i64) -> Result<Vec<(i64, String)>> {
    let request = pull_request(topic, queue.into(), offset, Duration::ZERO);
    pulled(&caller.call(request).await?, topic, queue)
}

/// Fetches the first or the end offset of a queue, depending on the request code.
pub async fn bound(caller: &mut Caller, code: i32, topic: &str, queue: u32) -> Result<i64> {
    let answer = caller.call(bound_request(code, topic, queue)).await?;
    expect(&answer, &[SUCCESS])?;
    number(&answer, "offset")
}

/// Fetches a consumer group's offset in a queue.
pub async fn committed(caller: &mut Caller, group: &str, topic: &str, queue: u32) -> Result<Option<i64>> {
    let answer = caller.call(committed_request(group, topic, queue)).await?;
    flotilla_e2e::client::committed(&answer)
}

/// Creates a topic, retrying until it exists.
pub async fn create_topic(topic: &str, queues: u32) {
    let path = format!("/v1/topics/{topic}");
    loop {
        let made = http::request(1, "PUT", &path, &json!({ "queues": queues })).await;
        if matches!(made, Ok((200 | 201, _))) {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Reads a whole topic through one node.
pub async fn dump(node: u16, topic: &str, queues: u32) -> Result<Dump> {
    let mut caller = Caller::new(node);
    let mut dump = BTreeMap::new();
    for queue in 0..queues {
        let mut read = QueueDump {
            first_offset: bound(&mut caller, GET_MIN_OFFSET, topic, queue).await?,
            end_offset: bound(&mut caller, GET_MAX_OFFSET, topic, queue).await?,
            messages: Vec::new(),
        };
        while read.next_offset() < read.end_offset {
            let from = read.next_offset();
            let messages = pull(&mut caller, topic, queue, from).await?;
            if messages.is_empty() {
                sleep(Duration::from_millis(20)).await;
                continue;
            }
            let end = read.end_offset;
            read.messages
                .extend(messages.into_iter().filter(|(offset, _)| *offset < end));
            ensure!(read.next_offset() > from, "what came from {from} does not lead on");
        }
        dump.insert(queue, read);
    }
    Ok(Dump(dump))
}

/// Checks that the segments of every queue are contiguous, as reported by one node.
pub async fn check_segments(node: u16) -> Result<()> {
    let path = format!("/v1/topics/{TOPIC}/queues");
    let (status, document) = http::request(node, "GET", &path, &Value::Null).await?;
    let queues: Vec<&Value> = items(&document["queues"]).collect();
    ensure!(
        status == 200 && queues.len() == QUEUES as usize,
        "{path}: {status} {document}"
    );
    for queue in queues {
        let segments = queue["segments"].as_array().map_or(&[][..], Vec::as_slice);
        let follow = |pair: &[Value]| pair[0]["end_offset"] == pair[1]["start_offset"];
        ensure!(segments.windows(2).all(follow), "a gap in {queue}");
    }
    Ok(())
}

/// Waits until a document lists three replicas, all of which are `whole`: a replica whose disk was lost is replaced.
async fn await_three(path: &str, list: &str, whole: impl Fn(&Value) -> bool) {
    loop {
        let told = http::request(1, "GET", path, &Value::Null).await;
        let replicas = told.map(|(_, document)| document[list].as_array().cloned().unwrap_or_default());
        if replicas.is_ok_and(|replicas| replicas.len() == 3 && replicas.iter().all(&whole)) {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until all controllers are voters.
pub async fn await_controllers() {
    await_three("/v1/cluster", "controllers", |replica| replica["voter"] == true).await;
}

/// Returns the digests of a Raft group's replicas at one entry, by node.
pub async fn digests(group: &str) -> Result<BTreeMap<String, (Value, Value)>> {
    let votes = |replica: &Value| replica["role"] != "learner" && replica["leaving"] == false;
    await_three(&format!("/v1/groups/{group}"), "members", votes).await;
    let path = format!("/v1/groups/{group}/digest");
    let (status, document) = http::request(1, "POST", &path, &json!({})).await?;
    ensure!(status == 200, "{path}: {status} {document}");
    let members = items(&document["members"]);
    let digests = members.map(|member| {
        let digest = &member["digest"];
        let node = member["node"].as_str().unwrap_or_default().to_owned();
        (node, (digest["index"].clone(), digest["value"].clone()))
    });
    Ok(digests.collect())
}
