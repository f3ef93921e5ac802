//! A minimal remoting client, independent of the official ones: one connection, one request at a time.
//!
//! It reads the data for the checks from the given node. It never fails over to another address and never retries a
//! send.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use flotilla_api::message;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pull::SYS_COMMIT_OFFSET;
use flotilla_api::remoting::signature::Signer;
use flotilla_client::blocking::{self, BlockingClient};

use crate::history::{Dump, QueueDump};
use crate::{retry, timing, wait};

/// The default request timeout.
pub const CALL: Duration = Duration::from_secs(10);
/// How long a read of a whole topic may wait for a node that lags behind.
const CATCH_UP: Duration = Duration::from_secs(30);
/// Messages asked for at a time.
const PULL_MESSAGES: i32 = 32;

const SEND_MESSAGE: i32 = 10;
const PULL_MESSAGE: i32 = 11;
const QUERY_CONSUMER_OFFSET: i32 = 14;
const UPDATE_CONSUMER_OFFSET: i32 = 15;
/// Request code for the end offset of a queue.
pub const GET_MAX_OFFSET: i32 = 30;
/// Request code for the start offset of a queue.
pub const GET_MIN_OFFSET: i32 = 31;

/// Response code for success.
pub const SUCCESS: i32 = 0;
const SERVICE_NOT_AVAILABLE: i32 = 14;
const NO_NEW_MESSAGE: i32 = 19;
const RETRY_AT_ONCE: i32 = 20;
const NOT_FOUND: i32 = 22;
/// The prefix of the remark in a response whose outcome is unknown.
pub(crate) const UNKNOWN: &str = "[UNKNOWN]";
/// In a pull: it may wait for a message.
const PULL_MAY_WAIT: i32 = 2;
/// In a pull: the request carries its filter.
const PULL_WITH_SUBSCRIPTION: i32 = 4;

/// One connection to one node.
pub struct Client {
    connection: BlockingClient,
    timeout: Duration,
    /// Whether idempotent requests are retried after a transient failure.
    retries: bool,
}

impl Client {
    /// Connects to the remoting port of a local node.
    pub fn connect(port: u16) -> Result<Self> {
        Self::stall_tolerant(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
    }

    /// Connects to a node that is expected to serve. Outside `make soak` the client outlasts a stall: its timeout is
    /// [`timing::timeout`], and it retries reads, offset commits and acknowledgements (see [`retry`]).
    pub fn stall_tolerant(address: SocketAddr) -> Result<Self> {
        let client = Self::connect_to(address, timing::timeout(CALL))?;
        Ok(Self {
            retries: true,
            ..client
        })
    }

    /// Connects to the remoting address of a node. `timeout` applies to the connection attempt and to each call.
    pub fn connect_to(address: SocketAddr, timeout: Duration) -> Result<Self> {
        let stream = blocking::connect(address, timeout).with_context(|| format!("connect to {address}"))?;
        Ok(Self {
            connection: BlockingClient::new(stream, None),
            timeout,
            retries: false,
        })
    }

    /// Signs all subsequent requests.
    pub fn sign_in(&mut self, user: &str, password: &str) {
        self.connection.signer = Some(Signer::new(user, password));
    }

    /// Sends a request and waits for its response.
    pub fn call(&mut self, request: RemotingCommand) -> Result<RemotingCommand> {
        let opaque = self.ask(request)?;
        self.answer(opaque)
    }

    /// Like [`Client::call`], for a request that is safe to repeat.
    pub fn call_idempotent(&mut self, request: RemotingCommand) -> Result<RemotingCommand> {
        let retries = self.retries;
        retry::while_transient(
            || self.call(request.clone()),
            |response| retries && is_transient(response),
        )
    }

    /// Like [`Client::call_idempotent`], for a request that must succeed.
    pub fn call_ok(&mut self, request: RemotingCommand) -> Result<RemotingCommand> {
        let response = self.call_idempotent(request)?;
        expect(&response, &[SUCCESS])?;
        Ok(response)
    }

    /// Sends a request and returns its id.
    pub fn ask(&mut self, request: RemotingCommand) -> Result<i32> {
        self.connection.send(request).context("write the request")
    }

    /// Sends several requests in one write, and waits for their responses.
    pub fn call_together(&mut self, requests: Vec<RemotingCommand>) -> Result<Vec<RemotingCommand>> {
        let asked = self.connection.send_all(requests).context("write the requests")?;
        let mut answers = Vec::new();
        while answers.len() < asked.len() {
            let answer = self.connection.receive(self.timeout).context("wait for answers")?;
            if asked.contains(&answer.opaque) {
                answers.push(answer);
            }
        }
        answers.sort_by_key(|answer| answer.opaque);
        ensure!(answers.iter().map(|answer| answer.opaque).eq(asked), "answered twice");
        Ok(answers)
    }

    /// Sends the requests, 500 at a time. All must succeed.
    pub fn call_all_ok(&mut self, requests: impl Iterator<Item = RemotingCommand>) -> Result<()> {
        let mut requests = requests.peekable();
        while requests.peek().is_some() {
            let responses = self.call_together(requests.by_ref().take(500).collect())?;
            responses.iter().try_for_each(|response| expect(response, &[SUCCESS]))?;
        }
        Ok(())
    }

    /// Waits for the response to the request with id `opaque`.
    pub fn answer(&mut self, opaque: i32) -> Result<RemotingCommand> {
        self.connection
            .response_to(opaque, self.timeout)
            .context("wait for the answer")
    }

    /// Waits for a server request with this code, discarding all others.
    pub fn asked(&mut self, code: i32) -> Result<RemotingCommand> {
        let is_wanted = |frame: &RemotingCommand| !frame.is_response() && frame.code == code;
        self.connection
            .wait_for(self.timeout, is_wanted)
            .context("wait for a request")
    }

    /// Waits for the next server request, other than a notice that the members of a consumer group have changed.
    pub fn next_request(&mut self) -> Result<RemotingCommand> {
        let is_wanted = |frame: &RemotingCommand| {
            !frame.is_response() && frame.code != flotilla_api::remoting::codes::request::NOTIFY_CONSUMER_IDS_CHANGED
        };
        self.connection
            .wait_for(self.timeout, is_wanted)
            .context("wait for a request")
    }

    /// Responds to a server request.
    pub fn reply(&mut self, answer: &RemotingCommand) -> Result<()> {
        self.connection.write(answer).context("write the answer")
    }

    /// Sends one message to a queue; returns its queue offset.
    pub fn send(&mut self, topic: &str, queue: u32, body: &str) -> Result<i64> {
        let request = send_request(topic, queue.into(), Bytes::copy_from_slice(body.as_bytes()));
        let answer = self.call(request)?;
        expect(&answer, &[SUCCESS])?;
        number(&answer, "queueOffset")
    }

    /// Returns the next offset that a queue will assign.
    pub fn max_offset(&mut self, topic: &str, queue: u32) -> Result<i64> {
        self.bound(GET_MAX_OFFSET, topic, queue)
    }

    /// Returns the first readable offset of a queue.
    pub fn min_offset(&mut self, topic: &str, queue: u32) -> Result<i64> {
        self.bound(GET_MIN_OFFSET, topic, queue)
    }

    fn bound(&mut self, code: i32, topic: &str, queue: u32) -> Result<i64> {
        number(&self.call_ok(bound_request(code, topic, queue))?, "offset")
    }

    /// Returns a consumer group's offset in a queue.
    pub fn consumer_offset(&mut self, group: &str, topic: &str, queue: u32) -> Result<Option<i64>> {
        committed(&self.call_idempotent(committed_request(group, topic, queue))?)
    }

    /// Commits a consumer offset and waits for the acknowledgement.
    pub fn set_consumer_offset(&mut self, group: &str, topic: &str, queue: u32, offset: i64) -> Result<()> {
        self.call_ok(commit_request(group, topic, queue, offset)).map(drop)
    }

    /// Appends `messages` messages to every queue, and commits a consumer offset halfway through them.
    pub fn fill(&mut self, topic: &str, queues: u32, group: &str, messages: i64, what: &str) -> Result<()> {
        for queue in 0..queues {
            let end = self.max_offset(topic, queue)?;
            for number in 0..messages {
                let offset = self.send(topic, queue, &format!("{what} queue {queue} number {number}"))?;
                ensure!(offset == end + number, "offset {offset} where {} is next", end + number);
            }
            self.set_consumer_offset(group, topic, queue, end + messages / 2)?;
        }
        Ok(())
    }

    /// Returns all messages of the topic, and the consumer group's offset in each queue.
    pub fn view(&mut self, topic: &str, queues: u32, group: &str) -> Result<(Dump, Vec<Option<i64>>)> {
        let offsets = (0..queues).map(|queue| self.consumer_offset(group, topic, queue));
        let offsets = offsets.collect::<Result<_>>()?;
        Ok((self.dump(topic, queues)?, offsets))
    }

    /// Reads every message of every queue that was in the topic when the read began.
    pub fn dump(&mut self, topic: &str, queues: u32) -> Result<Dump> {
        let mut dump = BTreeMap::new();
        for queue in 0..queues {
            let first_offset = self.min_offset(topic, queue)?;
            let end = self.max_offset(topic, queue)?;
            let mut read = QueueDump {
                first_offset,
                end_offset: end,
                messages: Vec::new(),
            };
            let mut from = first_offset;
            while from < end {
                let what = format!("{topic} {queue} from {from} to {end}");
                let (messages, next) = wait::until(&what, CATCH_UP, || {
                    let answer = self.call_idempotent(pull_request(topic, queue.into(), from, Duration::ZERO))?;
                    let (messages, next) = (pulled(&answer, topic, queue)?, number(&answer, "nextBeginOffset")?);
                    // A pull in a gap at the end of a segment advances without a message.
                    Ok((next > from).then_some((messages, next)))
                })?;
                read.messages
                    .extend(messages.into_iter().filter(|(offset, _)| *offset < end));
                from = next;
            }
            dump.insert(queue, read);
        }
        Ok(Dump(dump))
    }

    /// Pulls offsets and bodies starting at `offset`. The result is empty if there is no message yet.
    pub fn pull(&mut self, topic: &str, queue: u32, offset: i64) -> Result<Vec<(i64, String)>> {
        let answer = self.call_idempotent(pull_request(topic, queue.into(), offset, Duration::ZERO))?;
        pulled(&answer, topic, queue)
    }

    /// Starts a long poll, which is cancelled when the connection closes.
    pub fn begin_pull(mut self, topic: &str, queue: u32, offset: i64, timeout: Duration) -> Result<WaitingPull> {
        let opaque = self.ask(pull_request(topic, queue.into(), offset, timeout))?;
        Ok(WaitingPull {
            client: self,
            opaque,
            topic: topic.to_owned(),
            queue,
        })
    }
}

/// A pending long poll. Dropping it closes the connection.
pub struct WaitingPull {
    client: Client,
    opaque: i32,
    topic: String,
    queue: u32,
}

impl WaitingPull {
    /// Waits for the response and decodes it like [`Client::pull`].
    pub fn finish(mut self) -> Result<Vec<(i64, String)>> {
        let answer = self.client.answer(self.opaque)?;
        pulled(&answer, &self.topic, self.queue)
    }
}

/// Builds a send request. `queue` is not validated, so that tests can send to a queue that does not exist.
pub fn send_request(topic: &str, queue: i64, body: impl Into<Bytes>) -> RemotingCommand {
    RemotingCommand::request(SEND_MESSAGE)
        .with_field("producerGroup", "e2e")
        .with_field("topic", topic)
        .with_field("defaultTopic", "TBW102")
        .with_field("defaultTopicQueueNums", "4")
        .with_field("queueId", queue)
        .with_field("sysFlag", "0")
        .with_field("bornTimestamp", "1700000000000")
        .with_field("flag", "0")
        .with_field("properties", "")
        .with_field("reconsumeTimes", "0")
        .with_body(body)
}

/// Builds the request for a retry after a delay level, or with -1 for a dead letter.
pub fn send_back_request(group: &str, message: &message::MessageView<'_>, delay_level: i32) -> RemotingCommand {
    let id = flotilla_api::properties::get(message.properties, flotilla_api::properties::UNIQUE_KEY);
    RemotingCommand::request(flotilla_api::remoting::codes::request::CONSUMER_SEND_MSG_BACK)
        .with_field("offset", message.position)
        .with_field("originMsgId", id.unwrap_or_default())
        .with_field("group", group)
        .with_field("delayLevel", delay_level)
}

/// Builds a pull request that waits up to `timeout` for a message. Zero disables long polling.
pub fn pull_request(topic: &str, queue: i64, offset: i64, timeout: Duration) -> RemotingCommand {
    let waits = if timeout.is_zero() { 0 } else { PULL_MAY_WAIT };
    let timeout = i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX);
    RemotingCommand::request(PULL_MESSAGE)
        .with_field("consumerGroup", "e2e-reader")
        .with_field("topic", topic)
        .with_field("queueId", queue)
        .with_field("queueOffset", offset)
        .with_field("maxMsgNums", PULL_MESSAGES)
        .with_field("sysFlag", PULL_WITH_SUBSCRIPTION | waits)
        .with_field("commitOffset", "0")
        .with_field("suspendTimeoutMillis", timeout)
        .with_field("subscription", "*")
        .with_field("subVersion", "0")
        .with_field("expressionType", "TAG")
}

/// Adds a consumer offset to a pull, as push consumers do.
pub fn with_offset(mut pull: RemotingCommand, offset: i64) -> RemotingCommand {
    let flags = pull.fields.i64("sysFlag").unwrap_or_default();
    pull.fields.set("sysFlag", flags | i64::from(SYS_COMMIT_OFFSET));
    pull.fields.set("commitOffset", offset);
    pull
}

/// Builds a request for the end offset ([`GET_MAX_OFFSET`]) or start offset ([`GET_MIN_OFFSET`]) of a queue.
pub fn bound_request(code: i32, topic: &str, queue: u32) -> RemotingCommand {
    RemotingCommand::request(code)
        .with_field("topic", topic)
        .with_field("queueId", queue)
}

/// Builds a request that commits a consumer offset.
pub fn commit_request(group: &str, topic: &str, queue: u32, offset: i64) -> RemotingCommand {
    RemotingCommand::request(UPDATE_CONSUMER_OFFSET)
        .with_field("consumerGroup", group)
        .with_field("topic", topic)
        .with_field("queueId", queue)
        .with_field("commitOffset", offset)
}

/// Builds a request that queries a consumer offset.
pub fn committed_request(group: &str, topic: &str, queue: u32) -> RemotingCommand {
    RemotingCommand::request(QUERY_CONSUMER_OFFSET)
        .with_field("consumerGroup", group)
        .with_field("topic", topic)
        .with_field("queueId", queue)
        .with_field("setZeroIfNotFound", "false")
}

/// Decodes the response to [`committed_request`].
pub fn committed(answer: &RemotingCommand) -> Result<Option<i64>> {
    expect(answer, &[SUCCESS, NOT_FOUND])?;
    if answer.code == NOT_FOUND {
        Ok(None)
    } else {
        number(answer, "offset").map(Some)
    }
}

/// Decodes the offsets and bodies in a pull response.
pub fn pulled(answer: &RemotingCommand, topic: &str, queue: u32) -> Result<Vec<(i64, String)>> {
    expect(answer, &[SUCCESS, NO_NEW_MESSAGE, RETRY_AT_ONCE])?;
    if answer.code != SUCCESS {
        return Ok(Vec::new());
    }
    let mut messages = Vec::new();
    for record in message::records(&answer.body) {
        let message = record.context("read a stored message")?;
        ensure!(
            message.topic == topic && message.queue == queue,
            "a message of {} {}",
            message.topic,
            message.queue
        );
        messages.push((
            message.queue_offset,
            String::from_utf8(message.body.to_vec()).context("body")?,
        ));
    }
    Ok(messages)
}

/// Whether the node gave up on the request for lack of a leader or a quorum.
pub fn is_transient(response: &RemotingCommand) -> bool {
    let remark = response.remark.as_deref().unwrap_or_default();
    response.code == SERVICE_NOT_AVAILABLE || remark.starts_with(UNKNOWN)
}

/// Returns an error unless the response has one of these codes.
pub fn expect(answer: &RemotingCommand, codes: &[i32]) -> Result<()> {
    if !codes.contains(&answer.code) {
        bail!("code {}: {}", answer.code, answer.remark.as_deref().unwrap_or_default());
    }
    Ok(())
}

/// Parses a numeric field of a response.
pub fn number(answer: &RemotingCommand, field: &str) -> Result<i64> {
    answer
        .fields
        .i64(field)
        .with_context(|| format!("no {field} in the answer"))
}
