//! Counts what a link's source has yet to deliver: delayed messages, undecided half messages and retries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flotilla_api::message::{self, MessageView};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::{names, properties};
use flotilla_base::error::Failure;
use flotilla_base::retry_policy::LEVEL_SECONDS;
use flotilla_cluster::context::Broker;
use flotilla_cluster::links::source::{PULL_GROUP, Pull, REQUEST_TIMEOUT, json};
use flotilla_controller::link::{Link, SourceQueue};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tracing::debug;

use super::pops;
use super::round::LinkRound;

const GET_TIMER_METRICS: i32 = 61;
/// Lists the offsets of decided half messages.
const DECISION_TOPIC: &str = "RMQ_SYS_TRANS_OP_HALF_TOPIC";
/// The consumer group whose offsets in the half message topics show how far the source has checked them.
const CHECK_GROUP: &str = "CID_RMQ_SYS_TRANS";
/// Messages read from one system queue.
const SCAN_MAX: i64 = 4_096;

/// The pending messages of a source.
#[derive(Debug, Default)]
pub struct Pending {
    by_topic: BTreeMap<String, u64>,
    /// Delayed messages that were not read, which may belong to any topic.
    unassigned: u64,
    /// Whether some kind of message could not be counted.
    is_partial: bool,
}

impl Pending {
    /// Returns `None` if none is known, but some could not be counted.
    pub fn of(&self, topic: &str) -> Option<u64> {
        let known = self.by_topic.get(topic).copied().unwrap_or(0) + self.unassigned;
        (known > 0 || !self.is_partial).then_some(known)
    }

    fn add(&mut self, topic: &str, count: u64) {
        *self.by_topic.entry(topic.to_owned()).or_default() += count;
    }

    fn note(&mut self, counted: Result<(), Failure>) {
        if let Err(failure) = counted {
            debug!(%failure, "failed to count pending messages at the source");
            self.is_partial = true;
        }
    }
}

/// Counts the pending messages. A consumer group's retries count for each of its topics.
pub async fn count(broker: &Arc<Broker>, link: &Link) -> Result<Pending, Failure> {
    Ok(count_in(&LinkRound::fetch(broker, link).await?).await)
}

/// Returns whether a source queue has a message at or after an offset. Its end does not tell: a restore leaves a gap there.
pub(super) async fn has_message(
    round: &LinkRound<'_>,
    topic: &str,
    queue: &SourceQueue,
    mut from: i64,
) -> Result<bool, Failure> {
    let end = round.source.max_offset(topic, queue).await?;
    while from < end {
        let pulled = round.source.pull(pull(topic, queue, from)).await?;
        if !pulled.messages.is_empty() || pulled.next <= from {
            return Ok(true);
        }
        from = pulled.next;
    }
    Ok(false)
}

pub(super) async fn count_in(round: &LinkRound<'_>) -> Pending {
    let mut pending = Pending::default();
    for master in &round.offsets.masters {
        let delayed = count_delayed(round, master, &mut pending).await;
        let is_apache = delayed.is_ok();
        pending.note(delayed);
        if is_apache {
            let undecided = count_undecided(round, master, &mut pending).await;
            pending.note(undecided);
        }
    }
    let groups: Vec<String> = round.offsets.groups().cloned().collect();
    for group in groups {
        let retries = count_retries(round, &group, &mut pending).await;
        pending.note(retries);
    }
    pending
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LevelOffsets {
    #[serde(default)]
    offset_table: BTreeMap<u32, i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TimerMetrics {
    timing_count: BTreeMap<String, TimerCount>,
}

#[derive(Deserialize)]
struct TimerCount {
    count: i64,
}

async fn query<T: DeserializeOwned>(round: &LinkRound<'_>, master: &str, code: i32) -> Result<T, Failure> {
    let request = RemotingCommand::request(code);
    let response = round.source.call_ok(master, request, REQUEST_TIMEOUT).await?;
    Ok(json(&response)?)
}

async fn count_delayed(round: &LinkRound<'_>, master: &str, pending: &mut Pending) -> Result<(), Failure> {
    let levels = query::<LevelOffsets>(round, master, codes::GET_ALL_DELAY_OFFSET)
        .await?
        .offset_table;
    // RocketMQ 4 has no timers.
    if let Ok(timers) = query::<TimerMetrics>(round, master, GET_TIMER_METRICS).await {
        for (topic, timers) in timers.timing_count {
            pending.add(&topic, timers.count.max(0).unsigned_abs());
        }
    }
    // A level has no offset until its first message is due.
    let config = round.source.broker_config(master).await?;
    let configured = config
        .get("messageDelayLevel")
        .map_or(0, |levels| levels.split_whitespace().count());
    let last = levels.keys().next_back().copied().unwrap_or(0);
    for level in 1..=last.max(LEVEL_SECONDS.len().max(configured) as u32) {
        let from = levels.get(&level).copied().unwrap_or(0);
        let queue = source_queue(master, level - 1);
        let (topics, unread) = match scan(round, names::SCHEDULE_TOPIC, &queue, from, real_topic).await {
            Ok(scanned) => scanned,
            // RocketMQ lets nobody read the levels above 18, but reports where they end.
            Err(_) => {
                let end = round.source.max_offset(names::SCHEDULE_TOPIC, &queue).await?;
                (Vec::new(), (end - from).max(0).unsigned_abs())
            }
        };
        topics.iter().for_each(|(_, topic)| pending.add(topic, 1));
        pending.unassigned += unread;
    }
    Ok(())
}

async fn count_undecided(round: &LinkRound<'_>, master: &str, pending: &mut Pending) -> Result<(), Failure> {
    let queue = source_queue(master, 0);
    let [halves_from, decisions_from] = [names::TRANS_HALF_TOPIC, DECISION_TOPIC].map(|topic| {
        let checked = round.offsets.queues(CHECK_GROUP, topic);
        checked.and_then(|queues| queues.get(&queue).copied()).unwrap_or(0)
    });
    let (halves, unread_halves) = scan(round, names::TRANS_HALF_TOPIC, &queue, halves_from, real_topic).await?;
    let (decisions, unread) = scan(round, DECISION_TOPIC, &queue, decisions_from, body_text).await?;
    if unread_halves + unread > 0 {
        return Err(Failure::Unavailable("too many half messages to read".to_owned()));
    }
    let decided = decisions.iter().flat_map(|(_, offsets)| offsets.split(','));
    let decided: BTreeSet<i64> = decided.filter_map(|offset| offset.parse().ok()).collect();
    for (_, topic) in halves.iter().filter(|(offset, _)| !decided.contains(offset)) {
        pending.add(topic, 1);
    }
    Ok(())
}

async fn count_retries(round: &LinkRound<'_>, group: &str, pending: &mut Pending) -> Result<(), Failure> {
    let mut topics = round.offsets.topics(group);
    topics.retain(|topic| round.linked.contains_key(topic));
    if topics.is_empty() {
        return Ok(());
    }
    let retry_topic = names::retry_topic(group);
    let mut count = pending.by_topic.get(&retry_topic).copied().unwrap_or(0);
    let route = round.source.route(&retry_topic).await?;
    for queue in route.map(|route| route.queues).unwrap_or_default() {
        let consumed = round.source.consumer_offset(group, &retry_topic, &queue).await?;
        let end = round.source.max_offset(&retry_topic, &queue).await?;
        count += (end - consumed.unwrap_or(0)).max(0).unsigned_abs();
    }
    for topic in &topics {
        pending.add(topic, count);
        for (_, redeliveries) in pops::backlog(round, group, topic).await {
            pending.add(topic, redeliveries.unwrap_or(0));
            pending.is_partial |= redeliveries.is_none();
        }
    }
    Ok(())
}

fn source_queue(master: &str, queue_id: u32) -> SourceQueue {
    let broker_name = master.to_owned();
    SourceQueue { broker_name, queue_id }
}

fn pull<'a>(topic: &'a str, queue: &'a SourceQueue, offset: i64) -> Pull<'a> {
    Pull {
        group: PULL_GROUP,
        topic,
        queue,
        offset,
        max: 32,
        wait: Duration::ZERO,
    }
}

fn real_topic(message: &MessageView<'_>) -> String {
    let topic = properties::get(message.properties, properties::REAL_TOPIC);
    topic.unwrap_or_default().to_owned()
}

fn body_text(message: &MessageView<'_>) -> String {
    String::from_utf8_lossy(message.body).into_owned()
}

/// Reads a system queue from an offset on. Returns each message's offset and extract, and how many were left unread.
async fn scan(
    round: &LinkRound<'_>,
    topic: &str,
    queue: &SourceQueue,
    mut next: i64,
    extract: fn(&MessageView<'_>) -> String,
) -> Result<(Vec<(i64, String)>, u64), Failure> {
    let end = round.source.max_offset(topic, queue).await?;
    let mut found = Vec::new();
    while next < end && (found.len() as i64) < SCAN_MAX {
        let pulled = round.source.pull(pull(topic, queue, next)).await?;
        if pulled.next <= next {
            break;
        }
        for message in &pulled.messages {
            let view = message::view(&message.wire).map_err(Failure::malformed)?;
            found.push((message.offset, extract(&view)));
        }
        next = pulled.next;
    }
    Ok((found, (end - next).max(0).unsigned_abs()))
}
