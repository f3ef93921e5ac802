//! Takes over the messages that POP consumers left unacknowledged at Apache RocketMQ.
//!
//! There, a pop advances the consumer offset at once, and an expired message is copied to a retry topic that only a pop of
//! the original topic may read. So the link pops as that consumer group, makes the original of each redelivery due here,
//! and then acknowledges. A Flotilla source needs none of this: it reports its unacknowledged messages with its offsets.

use std::collections::BTreeSet;

use flotilla_api::message::{self, MessageView};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::pop::{AckMessageHeader, INIT_MODE_MIN, PopMessageHeader, PopMessageResponse};
use flotilla_api::{names, properties};
use flotilla_cluster_view::RoutingKey;
use flotilla_cluster_view::leader_call;
use flotilla_cluster_view::links::message::split;
use flotilla_cluster_view::links::source::{REQUEST_TIMEOUT, Source, SourceError, is_flotilla};
use flotilla_controller::link::SourceQueue;
use flotilla_errors::Failure;
use flotilla_leader_requests::leader::cutover::calls;
use flotilla_leader_requests::leader::pop::store_dead_letter;
use tracing::warn;

use super::round::{LinkRound, is_active_here};
use super::try_all;
use crate::links::divergence::find_by_unique_key;

/// Pops per master, topic and round.
const POPS_MAX: usize = 64;
/// How long the source hides a message while the link takes it over.
const INVISIBLE_MS: i64 = 30_000;

/// Returns the two names that a POP retry topic can have. The retry mark in a receipt handle is the index plus one.
pub(super) fn retry_topics(group: &str, topic: &str) -> [String; 2] {
    ['_', '+'].map(|separator| format!("{}{group}{separator}{topic}", names::RETRY_PREFIX))
}

/// Returns the queues of a topic's POP retry topics at the source, each with its number of undelivered messages. The source's
/// access rules may hide that number.
pub(super) async fn backlog(
    round: &LinkRound<'_>,
    group: &str,
    topic: &str,
) -> Result<Vec<(SourceQueue, Result<u64, SourceError>)>, SourceError> {
    let mut backlog = Vec::new();
    let linked = round.linked.get(topic);
    let is_apache = linked.is_some_and(|linked| !linked.queues.iter().any(is_flotilla));
    for retry_topic in retry_topics(group, topic) {
        let mut offsets = round.offsets.queues(group, &retry_topic).cloned().unwrap_or_default();
        // A broker that crashes soon after it has created the topic loses the offset there. But the name may also be that
        // of another consumer group's retry topic.
        let owner = names::group_of_retry_topic(&retry_topic).unwrap_or_default();
        if is_apache && !round.link.consumer_groups.contains_key(owner) {
            for queue in round.source_queues(&retry_topic).await? {
                offsets.entry(queue).or_insert(0);
            }
        }
        for (queue, offset) in offsets {
            let end = round.source.max_offset(&retry_topic, &queue).await;
            backlog.push((queue, end.map(|end| (end - offset).max(0).unsigned_abs())));
        }
    }
    Ok(backlog)
}

pub(super) async fn take_over(round: &LinkRound<'_>, group: &str, topics: &BTreeSet<String>) -> Result<(), Failure> {
    for topic in topics {
        for (queue, count) in backlog(round, group, topic).await? {
            if count == Ok(0) {
                continue;
            }
            for _ in 0..POPS_MAX {
                if !pop_once(round, group, topic, &queue.broker_name).await? {
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Returns whether the source may have more messages.
async fn pop_once(round: &LinkRound<'_>, group: &str, topic: &str, master: &str) -> Result<bool, Failure> {
    // After a revert, a pop would take messages from the consumers at the source.
    let link = round
        .broker
        .metadata
        .read(|metadata| metadata.links.get(&round.link.name).cloned());
    if !link.is_some_and(|link| is_active_here(&link, group)) {
        return Ok(false);
    }
    let header = PopMessageHeader {
        consumer_group: group,
        topic,
        // A pop of any queue includes the retries. One queue yields the fewest first deliveries.
        queue: 0,
        max_messages: 32,
        invisible_time: INVISIBLE_MS,
        poll_time: Some(0),
        // The source uses its own clock.
        born_time: Some(0),
        init_mode: Some(INIT_MODE_MIN),
        expression_type: None,
        expression: None,
        order: Some(false),
        attempt: None,
    };
    let mut request = RemotingCommand::request(codes::POP_MESSAGE);
    header.encode(&mut request.fields);
    let popped = round.source.call(master, request, REQUEST_TIMEOUT).await?;
    match popped.code {
        response::SUCCESS => {}
        response::POLLING_TIMEOUT | response::PULL_NOT_FOUND => return Ok(false),
        _ => return Err(Failure::of_response(popped)),
    }
    let header = PopMessageResponse::decode(&popped.fields)?;
    let mut acks = Vec::new();
    for message in split(popped.body.clone())? {
        let view = message::view(&message.wire).map_err(Failure::malformed)?;
        let receipt = Receipt::of(&view, &header, group, topic, master);
        let receipt = receipt.ok_or_else(|| Failure::malformed("the source's pop response has no receipt handle"))?;
        // A first delivery is dropped: the mirror has it.
        if receipt.topic != topic {
            redeliver(round, group, topic, &view, &message.wire).await?;
        }
        acks.push(receipt.acknowledge(&round.source, master, group));
    }
    try_all(acks).await?;
    Ok(true)
}

async fn redeliver(
    round: &LinkRound<'_>,
    group: &str,
    topic: &str,
    retry: &MessageView<'_>,
    wire: &[u8],
) -> Result<(), Failure> {
    let key = properties::get(retry.properties, properties::UNIQUE_KEY).unwrap_or_default();
    let Some(original) = find_by_unique_key(round.broker, topic, key, 0).await?.first else {
        warn!(
            consumer_group = group,
            topic, key, "the mirror lacks a message that the source redelivered; storing it as a dead letter"
        );
        return store_dead_letter(round.broker, group, wire).await;
    };
    let owned = RoutingKey::Queue(topic, original.1);
    let call = calls::TakeOver {
        group: group.to_owned(),
        message: original,
        attempts: retry.reconsume_times.max(1).unsigned_abs(),
    };
    leader_call::call(round.broker, owned, call).await
}

/// What acknowledges a popped message at the source.
#[derive(Debug, PartialEq, Eq)]
struct Receipt {
    /// The topic that stores the message: a retry topic for a redelivery.
    topic: String,
    queue: u32,
    offset: i64,
    handle: String,
}

impl Receipt {
    /// A broker either returns a redelivery under its retry topic, or under the original topic with a ready handle.
    fn of(
        message: &MessageView<'_>,
        popped: &PopMessageResponse<'_>,
        group: &str,
        topic: &str,
        master: &str,
    ) -> Option<Self> {
        let [first, second] = retry_topics(group, topic);
        let topics = [topic, first.as_str(), second.as_str()];
        let (queue, offset) = (message.queue, message.queue_offset);
        let handle = match properties::get(message.properties, properties::POP_CHECK_POINT) {
            Some(handle) => handle.to_owned(),
            None => {
                let mark = topics.iter().position(|name| *name == message.topic)?;
                let prefix = format!("{mark} {queue} ");
                let mut starts = popped.start_offsets?.split(';');
                let start = starts.find_map(|entry| entry.strip_prefix(&prefix))?;
                let (time, invisible, revive) = (popped.pop_time, popped.invisible_time, popped.revive_queue);
                format!("{start} {time} {invisible} {revive} {mark} {master} {queue} {offset}")
            }
        };
        let mark: usize = handle.split(' ').nth(4)?.parse().ok()?;
        Some(Self {
            topic: (*topics.get(mark)?).to_owned(),
            queue,
            offset,
            handle,
        })
    }

    async fn acknowledge(self, source: &Source, master: &str, group: &str) -> Result<(), Failure> {
        let header = AckMessageHeader {
            consumer_group: group,
            topic: &self.topic,
            queue: self.queue.cast_signed(),
            extra_info: &self.handle,
            offset: self.offset,
        };
        let mut request = RemotingCommand::request(codes::ACK_MESSAGE);
        header.encode(&mut request.fields);
        source.call_ok(master, request, REQUEST_TIMEOUT).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    fn receipt(topic: &str, properties: &str) -> Option<(String, String)> {
        let host = SocketAddr::from(([127, 0, 0, 1], 1));
        let message = MessageView {
            size: 0,
            body_crc: 0,
            queue: 0,
            flag: 0,
            queue_offset: 8,
            position: 0,
            sys_flag: 0,
            born_timestamp: 0,
            born_host: host,
            store_timestamp: 0,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: b"",
            topic,
            properties,
        };
        let popped = PopMessageResponse {
            pop_time: 100,
            invisible_time: 30,
            revive_queue: 3,
            rest: 0,
            start_offsets: Some("1 0 6;0 0 7"),
            message_offsets: None,
            order_counts: None,
        };
        Receipt::of(&message, &popped, "G", "T", "b").map(|receipt| (receipt.topic, receipt.handle))
    }

    #[test]
    fn a_redelivery_is_acknowledged_in_its_retry_topic() {
        let expected = |topic: &str, handle: &str| Some((topic.to_owned(), handle.to_owned()));
        assert_eq!(receipt("T", ""), expected("T", "7 100 30 3 0 b 0 8"));
        assert_eq!(receipt("%RETRY%G_T", ""), expected("%RETRY%G_T", "6 100 30 3 1 b 0 8"));
        let ready = "5 100 30 3 2 b 0 8";
        assert_eq!(
            receipt("T", &format!("POP_CK\u{1}{ready}")),
            expected("%RETRY%G+T", ready)
        );
        assert_eq!(receipt("U", ""), None);
    }
}
