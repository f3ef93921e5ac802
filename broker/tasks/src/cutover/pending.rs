//! Counts what a link's source has yet to deliver: delayed messages, undecided half messages and retries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_api::message::MessageView;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::{names, properties};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::links::source::{
    GET_TIMER_METRICS, REQUEST_TIMEOUT, SourceError, is_flotilla, json, pull_group,
};
use flotilla_config::DEFAULT_LEVEL_SECONDS;
use flotilla_controller::link::{Link, SourceQueue};
use flotilla_errors::Failure;
use flotilla_request_handlers::link_gate::TimerMetrics;
use flotilla_request_handlers::topic_admin::EXACT_FIELD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tracing::debug;

use super::pops;
use super::round::LinkRound;
use crate::links::pull::pull_at;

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
    /// Messages that were not read, which may belong to any topic.
    unassigned: u64,
    /// Whether some kind of message could not be counted.
    is_partial: bool,
    /// A failure that may pass, so that another count could find more.
    pub(super) error: Option<SourceError>,
}

impl Pending {
    /// Returns `None` if none is known, but some could not be counted.
    pub fn of(&self, topic: &str) -> Option<u64> {
        let known = self.addressed_to(topic) + self.unassigned;
        (known > 0 || !self.is_partial).then_some(known)
    }

    /// Returns how many messages are known to wait for a topic, without those that were not read.
    pub(super) fn addressed_to(&self, topic: &str) -> u64 {
        self.by_topic.get(topic).copied().unwrap_or(0)
    }

    fn add(&mut self, topic: &str, count: u64) {
        *self.by_topic.entry(topic.to_owned()).or_default() += count;
    }

    fn note(&mut self, counted: Result<(), SourceError>) {
        let Err(error) = counted else { return };
        debug!(%error, "failed to count pending messages at the source");
        self.is_partial = true;
        if !is_withheld(&error) {
            self.error = Some(error);
        }
    }
}

/// Returns whether the source will never answer such a request.
fn is_withheld(error: &SourceError) -> bool {
    use response::{NO_PERMISSION, REQUEST_CODE_NOT_SUPPORTED, TOPIC_NOT_EXIST};
    matches!(
        error,
        SourceError::Refused {
            code: REQUEST_CODE_NOT_SUPPORTED | NO_PERMISSION | TOPIC_NOT_EXIST,
            ..
        }
    )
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
        let pull = pull_at(pull_group(topic), topic, queue, from);
        let pulled = round.source.pull(pull).await?;
        if !pulled.messages.is_empty() || pulled.next <= from {
            return Ok(true);
        }
        from = pulled.next;
    }
    Ok(false)
}

pub(super) async fn count_in(round: &LinkRound<'_>) -> Pending {
    let mut pending = Pending::default();
    let masters = &round.offsets.masters;
    if round.linked.values().any(|topic| topic.queues.iter().any(is_flotilla)) {
        // Each node reports all kinds of waiting messages of its whole cluster.
        if let Some(master) = masters.first() {
            let waiting = count_timers(round, master, &mut pending).await;
            pending.note(waiting);
        }
    } else {
        for master in masters {
            let delayed = count_delayed(round, master, &mut pending).await;
            // Flotilla has no delay levels to report, and a link without topics has no queue names to recognize it by.
            if let Err(SourceError::Refused { code, .. }) = delayed
                && code == response::REQUEST_CODE_NOT_SUPPORTED
                && round.linked.is_empty()
            {
                let waiting = count_timers(round, master, &mut pending).await;
                pending.note(waiting);
                break;
            }
            pending.note(delayed);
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

async fn query<T: DeserializeOwned>(round: &LinkRound<'_>, master: &str, code: i32) -> Result<T, SourceError> {
    let request = RemotingCommand::request(code).with_field(EXACT_FIELD, "true");
    let response = round.source.call_ok(master, request, REQUEST_TIMEOUT).await?;
    json(&response)
}

async fn count_timers(round: &LinkRound<'_>, master: &str, pending: &mut Pending) -> Result<(), SourceError> {
    for (topic, timers) in query::<TimerMetrics>(round, master, GET_TIMER_METRICS)
        .await?
        .timing_count
    {
        pending.add(&topic, timers.count.max(0).unsigned_abs());
    }
    Ok(())
}

async fn count_delayed(round: &LinkRound<'_>, master: &str, pending: &mut Pending) -> Result<(), SourceError> {
    let levels = query::<LevelOffsets>(round, master, codes::GET_ALL_DELAY_OFFSET)
        .await?
        .offset_table;
    let config = round.source.broker_config(master).await?;
    // RocketMQ 4 has no timers.
    if config.get("timerWheelEnable").is_some_and(|enabled| enabled == "true") {
        let timers = count_timers(round, master, pending).await;
        pending.note(timers);
    }
    // A level has no offset until its first message is due.
    let configured = config
        .get("messageDelayLevel")
        .map_or(0, |levels| levels.split_whitespace().count());
    let last = levels.keys().next_back().copied().unwrap_or(0);
    for level in 1..=last.max(DEFAULT_LEVEL_SECONDS.len().max(configured) as u32) {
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

async fn count_undecided(round: &LinkRound<'_>, master: &str, pending: &mut Pending) -> Result<(), SourceError> {
    let queue = source_queue(master, 0);
    let [halves_from, decisions_from] = [names::TRANS_HALF_TOPIC, DECISION_TOPIC].map(|topic| {
        let checked = round.offsets.queues(CHECK_GROUP, topic);
        checked.and_then(|queues| queues.get(&queue).copied()).unwrap_or(0)
    });
    let (halves, unread_halves) = scan(round, names::TRANS_HALF_TOPIC, &queue, halves_from, real_topic).await?;
    let (decisions, _) = scan(round, DECISION_TOPIC, &queue, decisions_from, body_text).await?;
    pending.unassigned += unread_halves;
    let decided = decisions.iter().flat_map(|(_, offsets)| offsets.split(','));
    let decided: BTreeSet<i64> = decided.filter_map(|offset| offset.parse().ok()).collect();
    for (_, topic) in halves.iter().filter(|(offset, _)| !decided.contains(offset)) {
        pending.add(topic, 1);
    }
    Ok(())
}

async fn count_retries(round: &LinkRound<'_>, group: &str, pending: &mut Pending) -> Result<(), SourceError> {
    let mut topics = round.offsets.topics(group);
    topics.retain(|topic| round.linked.contains_key(topic));
    if topics.is_empty() {
        return Ok(());
    }
    let retry_topic = names::retry_topic(group);
    let mut count = pending.addressed_to(&retry_topic);
    for queue in round.source_queues(&retry_topic).await? {
        let consumed = round.source.consumer_offset(group, &retry_topic, &queue).await?;
        let end = round.source.max_offset(&retry_topic, &queue).await?;
        count += (end - consumed.unwrap_or(0)).max(0).unsigned_abs();
    }
    for topic in &topics {
        pending.add(topic, count);
        for (_, redeliveries) in pops::backlog(round, group, topic).await? {
            let counted = redeliveries.map(|count| pending.add(topic, count));
            pending.note(counted);
        }
    }
    Ok(())
}

fn source_queue(master: &str, queue_id: u32) -> SourceQueue {
    let broker_name = master.to_owned();
    SourceQueue { broker_name, queue_id }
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
) -> Result<(Vec<(i64, String)>, u64), SourceError> {
    let end = round.source.max_offset(topic, queue).await?;
    let mut found = Vec::new();
    while next < end && (found.len() as i64) < SCAN_MAX {
        let pull = pull_at(pull_group(topic), topic, queue, next);
        let pulled = round.source.pull(pull).await?;
        if pulled.next <= next {
            break;
        }
        for message in &pulled.messages {
            found.push((message.offset, extract(&message.view()?)));
        }
        next = pulled.next;
    }
    Ok((found, (end - next).max(0).unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unsupported_or_forbidden_count_request_does_not_block() {
        let refused = |code| SourceError::Refused {
            code,
            remark: String::new(),
        };
        for (error, blocks) in [
            (refused(response::REQUEST_CODE_NOT_SUPPORTED), false),
            (refused(response::NO_PERMISSION), false),
            (refused(response::SYSTEM_BUSY), true),
            (SourceError::NoResponse("timeout".to_owned()), true),
        ] {
            let mut pending = Pending::default();
            pending.note(Err(error));
            assert_eq!((pending.of("t"), pending.error.is_some()), (None, blocks));
        }
    }
}
