//! A minimal pop client: one connection that pops, acknowledges and changes invisibility times, with receipt handles
//! built like those of the official client.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::message;
use flotilla_api::remoting::codes::{request, response};
use flotilla_api::remoting::frame::RemotingCommand;
use serde_json::json;

use crate::client::{Client, expect, number};

pub const ANY_QUEUE: i32 = -1;

/// The parameters of a pop request.
#[derive(Clone, Debug)]
pub struct PopAsk {
    /// Consumer group.
    pub group: String,
    pub topic: String,
    /// Queue number, or [`ANY_QUEUE`].
    pub queue: i32,
    /// Maximum number of messages.
    pub max: i32,
    /// The invisibility time.
    pub invisible: Duration,
    /// The long-poll timeout.
    pub poll: Duration,
    /// Whether to start at the first message instead of the end.
    pub from_first: bool,
    /// Filter expression.
    pub tags: String,
    /// The attempt id, for an ordered pop.
    pub attempt: Option<String>,
}

impl PopAsk {
    /// Returns the defaults: up to 32 messages from any queue, from the first message, invisible for a minute, without
    /// long polling.
    pub fn new(topic: &str, group: &str) -> Self {
        Self {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue: ANY_QUEUE,
            max: 32,
            invisible: Duration::from_secs(60),
            poll: Duration::ZERO,
            from_first: true,
            tags: "*".to_owned(),
            attempt: None,
        }
    }

    pub fn request(&self) -> RemotingCommand {
        let ms = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        let request = RemotingCommand::request(request::POP_MESSAGE)
            .with_field("consumerGroup", &self.group)
            .with_field("topic", &self.topic)
            .with_field("queueId", self.queue)
            .with_field("maxMsgNums", self.max)
            .with_field("invisibleTime", ms(self.invisible))
            .with_field("pollTime", ms(self.poll))
            .with_field("bornTime", "0")
            .with_field("initMode", if self.from_first { 0 } else { 1 })
            .with_field("expType", "TAG")
            .with_field("exp", &self.tags)
            .with_field("order", if self.attempt.is_some() { "true" } else { "false" });
        match &self.attempt {
            Some(attempt) => request.with_field("attemptId", attempt),
            None => request,
        }
    }
}

/// A popped message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Popped {
    /// The consumer group.
    pub group: String,
    pub topic: String,
    pub queue: u32,
    /// Its queue offset.
    pub offset: i64,
    /// Number of previous deliveries.
    pub reconsume_times: i32,
    /// The message body.
    pub body: String,
    /// The receipt handle.
    pub handle: String,
}

/// One connection to one node.
pub struct Popper(Client);

impl Popper {
    /// Wraps an existing connection.
    pub fn over(client: Client) -> Self {
        Self(client)
    }

    /// Sends any request.
    pub fn call(&mut self, request: RemotingCommand) -> Result<RemotingCommand> {
        self.0.call(request)
    }

    /// Pops messages. Returns an empty list if there are none.
    pub fn pop(&mut self, ask: &PopAsk) -> Result<Vec<Popped>> {
        let answer = self.0.call(ask.request())?;
        if answer.code == response::POLLING_TIMEOUT {
            ensure!(answer.fields.contains("popTime"), "Java clients need the fields");
            return Ok(Vec::new());
        }
        expect(&answer, &[response::SUCCESS])?;
        popped(ask, &answer)
    }

    /// Acknowledges a message.
    pub fn ack(&mut self, message: &Popped) -> Result<()> {
        self.0.call_ok(ack_request(message, &message.handle)).context("ack")?;
        Ok(())
    }

    /// Changes the invisibility time of a message and updates its handle.
    pub fn change(&mut self, message: &mut Popped, invisible: Duration) -> Result<RemotingCommand> {
        let answer = self.0.call(change_request(message, invisible))?;
        if answer.code == response::SUCCESS {
            message.handle = format!(
                "{} {} {} {} 0 b {} {}",
                message.offset,
                number(&answer, "popTime")?,
                number(&answer, "invisibleTime")?,
                number(&answer, "reviveQid")?,
                message.queue,
                message.offset
            );
        }
        Ok(answer)
    }

    /// Sets the request mode (pull or pop) of a consumer group for a topic.
    pub fn set_mode(&mut self, topic: &str, group: &str, mode: &str) -> Result<()> {
        let body = json!({ "consumerGroup": group, "mode": mode, "popShareQueueNum": 0, "topic": topic });
        let request = RemotingCommand::request(request::SET_MESSAGE_REQUEST_MODE).with_body(body.to_string());
        let answer = self.0.call(request)?;
        expect(&answer, &[response::SUCCESS]).context("mode")
    }
}

/// Builds the request that makes a message visible again after this time.
pub fn change_request(message: &Popped, invisible: Duration) -> RemotingCommand {
    RemotingCommand::request(request::CHANGE_MESSAGE_INVISIBLETIME)
        .with_field("consumerGroup", &message.group)
        .with_field("topic", &message.topic)
        .with_field("queueId", message.queue)
        .with_field("extraInfo", &message.handle)
        .with_field("offset", message.offset)
        .with_field(
            "invisibleTime",
            i64::try_from(invisible.as_millis()).unwrap_or(i64::MAX),
        )
}

/// Builds the request that acknowledges a message with this handle.
pub fn ack_request(message: &Popped, handle: &str) -> RemotingCommand {
    RemotingCommand::request(request::ACK_MESSAGE)
        .with_field("consumerGroup", &message.group)
        .with_field("topic", &message.topic)
        .with_field("queueId", message.queue)
        .with_field("extraInfo", handle)
        .with_field("offset", message.offset)
}

/// Decodes the messages in a pop response, as the official client does.
pub fn popped(ask: &PopAsk, answer: &RemotingCommand) -> Result<Vec<Popped>> {
    let field = |name: &str| answer.fields.get(name).with_context(|| format!("no {name}"));
    let (pop_time, invisible, revive) = (field("popTime")?, field("invisibleTime")?, field("reviveQid")?);
    let starts = by_queue(field("startOffsetInfo")?)?;
    let offsets = by_queue(field("msgOffsetInfo")?)?;
    let mut next: BTreeMap<u32, usize> = BTreeMap::new();
    let mut messages = Vec::new();
    for record in message::records(&answer.body) {
        let message = record.context("read a stored message")?;
        let queue = message.queue;
        let place = next.entry(queue).or_default();
        let listed = offsets.get(&queue).and_then(|offsets| offsets.get(*place)).copied();
        *place += 1;
        ensure!(
            listed == Some(message.queue_offset),
            "{listed:?} is told of {}",
            message.queue_offset
        );
        let start = starts
            .get(&queue)
            .and_then(|starts| starts.first())
            .context("no start")?;
        ensure!(*start <= message.queue_offset, "it starts at {start}");
        messages.push(Popped {
            group: ask.group.clone(),
            topic: message.topic.to_owned(),
            queue,
            offset: message.queue_offset,
            reconsume_times: message.reconsume_times,
            body: String::from_utf8(message.body.to_vec()).context("body")?,
            handle: format!(
                "{start} {pop_time} {invisible} {revive} 0 b {queue} {}",
                message.queue_offset
            ),
        });
    }
    Ok(messages)
}

/// `0 1 100,102;0 0 5` by queue.
fn by_queue(text: &str) -> Result<BTreeMap<u32, Vec<i64>>> {
    let mut all = BTreeMap::new();
    for entry in text.split(';') {
        let ["0", queue, offsets] = entry.split(' ').collect::<Vec<_>>()[..] else {
            anyhow::bail!("{text:?}");
        };
        let offsets: Result<Vec<i64>, _> = offsets.split(',').map(str::parse).collect();
        ensure!(
            all.insert(queue.parse()?, offsets?).is_none(),
            "{text:?}: a queue twice"
        );
    }
    Ok(all)
}
