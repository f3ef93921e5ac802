//! Determines the consumption status of a message: which consumer groups have consumed it, and after how many retries.

use std::sync::Arc;

use flotilla_api::filter::Filter;
use flotilla_api::http::{ConsumerGroup, Message, MessageQuery, Messages};
use flotilla_api::remoting::bodies::{ConsumerConnection, MessageModel};
use flotilla_api::{names, properties};
use flotilla_cluster_view::{Broker, Origin};
use flotilla_http::problem::Problem;
use flotilla_http::response::ReadResult;
use flotilla_http::{consumer_groups, messages, topics};
use flotilla_request_handlers::consumer_stats;
use flotilla_state::Gaps;
use maud::{Html, html};

use super::humanize::counted;
use super::links;
use super::list::table;
use super::text::text;

/// Maximum number of consumer groups checked.
const CONSUMER_GROUPS_MAX: usize = 20;
/// Maximum number of retry copies counted; the default retry limit of RocketMQ clients.
const RETRIES_MAX: usize = 16;

/// The status of a message in one consumer group.
pub struct GroupConsumption {
    group: ConsumerGroup,
    state: ConsumptionState,
    /// The number of retries, and the id of the latest copy.
    retries: Option<(usize, String)>,
    /// The message is in the dead-letter queue.
    is_dead_lettered: bool,
    /// The retry or dead-letter topic could not be read, so there may be more copies.
    may_lack_copies: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum ConsumptionState {
    /// The consumer offset is past the message.
    Consumed,
    /// The consumer offset is past the message, which does not match the subscription's filter.
    FilteredOut,
    /// The consumer offset is this many messages before the message. Messages after that offset may have been consumed
    /// too.
    Pending(i64),
    /// The message is pending, but does not match the subscription's filter.
    WillFilterOut,
    /// The group has consumed the topic before, but no consumer is connected.
    Offline,
    /// Consumers are connected, but do not subscribe to the topic.
    NotSubscribed,
    /// Every consumer receives all messages and tracks its own offsets.
    Broadcast,
    /// The offsets or the members could not be read.
    Unknown,
}

/// Returns the status of a message in the consumer groups of its topic, and the total number of these groups.
pub async fn fetch(broker: &Arc<Broker>, message: &Message) -> Result<(Vec<GroupConsumption>, usize), Problem> {
    let found = consumer_groups::of_topic(broker, &message.topic, CONSUMER_GROUPS_MAX).await?;
    let (groups, all) = found.value;
    let queues = topics::queues(broker, &message.topic).await?.value.queues;
    let gaps = queues
        .get(message.queue as usize)
        .map(topics::gaps_of)
        .unwrap_or_default();
    let mut readers = Vec::with_capacity(groups.len());
    // Query sequentially, because copies are fetched with their bodies.
    for group in groups {
        let clients = consumer_stats::members(broker, &group.name, &Origin::local(broker)).await;
        let clients = clients
            .map(|clients| clients.filter(|clients| !clients.connections.is_empty()))
            .ok();
        let retries = copies(broker, names::retry_topic(&group.name), message, RETRIES_MAX).await;
        let dead = copies(broker, names::dlq_topic(&group.name), message, 1).await;
        let queue = group.queues.iter();
        let mut queue = queue.filter(|queue| queue.topic == message.topic && queue.queue == message.queue);
        let consumer_offset = queue.next().and_then(|queue| queue.consumer_offset);
        readers.push(GroupConsumption {
            state: match clients {
                Some(clients) if !found.stale => state(message, &gaps, consumer_offset, clients.as_ref()),
                _ => ConsumptionState::Unknown,
            },
            group,
            may_lack_copies: retries.stale || dead.stale,
            retries: retries.value,
            is_dead_lettered: dead.value.is_some(),
        });
    }
    Ok((readers, all))
}

/// Returns the number of copies of a message in another topic and the id of the newest. Copies keep the producer's
/// unique key. The result is stale if there may be more.
async fn copies(
    broker: &Arc<Broker>,
    topic: String,
    message: &Message,
    max: usize,
) -> ReadResult<Option<(usize, String)>> {
    let key = message.properties.get(properties::UNIQUE_KEY);
    let Some(key) = key.filter(|_| topic != message.topic && broker.directory.topic(&topic).is_some()) else {
        return ReadResult::fresh(None);
    };
    let query = MessageQuery {
        topic: Some(topic),
        key: Some(key.clone()),
        max: Some(max),
        ..MessageQuery::default()
    };
    let Ok(ReadResult {
        value: Messages::List(found),
        stale,
    }) = messages::find(broker, query).await
    else {
        return ReadResult::stale(None);
    };
    let newest = found.items.first();
    let value = newest.map(|newest| (found.items.len(), newest.message_id.clone()));
    ReadResult { value, stale }
}

fn state(
    message: &Message,
    gaps: &Gaps,
    consumer_offset: Option<i64>,
    clients: Option<&ConsumerConnection>,
) -> ConsumptionState {
    let is_past = consumer_offset.is_some_and(|offset| offset > message.offset);
    let subscription = clients.and_then(|clients| clients.subscriptions.get(&message.topic));
    let encoded = || {
        let all = message.properties.iter();
        properties::encode(all.map(|(name, value)| (name.as_str(), value.as_str())))
    };
    let is_wanted = subscription.is_none_or(|wanted| {
        // A filter that cannot be parsed matches everything here.
        let filter = Filter::parse(Some(&wanted.expression_type), &wanted.sub_string);
        filter.ok().is_none_or(|filter| filter.matches(&encoded()))
    });
    match (is_past, clients, subscription) {
        (_, Some(clients), _) if clients.message_model == MessageModel::Broadcasting => ConsumptionState::Broadcast,
        (true, ..) if is_wanted => ConsumptionState::Consumed,
        (true, ..) => ConsumptionState::FilteredOut,
        (false, None, _) => ConsumptionState::Offline,
        (false, Some(_), None) => ConsumptionState::NotSubscribed,
        (false, Some(_), Some(_)) if !is_wanted => ConsumptionState::WillFilterOut,
        (false, ..) => ConsumptionState::Pending(gaps.count(consumer_offset.unwrap_or_default()..message.offset)),
    }
}

/// Renders the status of a message in each consumer group.
pub fn render((readers, all): &(Vec<GroupConsumption>, usize)) -> Html {
    let rows = html! {
        @for reader in readers {
            tr {
                th scope="row" { (links::consumer_group(&reader.group.name)) }
                td { (render_state(&reader.state)) }
                td { (retries(reader)) }
            }
        }
    };
    html! {
        h2 { "Consumption status" }
        @if readers.is_empty() { p.empty { "No consumer group reads this topic." } }
        @else { (table("Consumer groups", &["Consumer group", "State", "Retries"], &rows)) }
        @if *all > readers.len() { p { "And " (counted((all - readers.len()) as u64, "more consumer group")) "." } }
    }
}

fn render_state(state: &ConsumptionState) -> Html {
    let (kind, state) = match state {
        ConsumptionState::Consumed => ("well", "consumed".to_owned()),
        ConsumptionState::FilteredOut => ("open", "filtered out".to_owned()),
        ConsumptionState::Pending(0) => ("open", "pending: at the consumer offset".to_owned()),
        ConsumptionState::Pending(before) => (
            "open",
            format!("pending: {} past the consumer offset", counted(*before, "message")),
        ),
        ConsumptionState::WillFilterOut => ("open", "will be filtered out".to_owned()),
        ConsumptionState::Offline => ("weak", "pending: no consumer is connected".to_owned()),
        ConsumptionState::NotSubscribed => ("weak", "pending: no consumer subscribes to the topic".to_owned()),
        ConsumptionState::Unknown => ("weak", "unknown".to_owned()),
        ConsumptionState::Broadcast => ("open", "broadcast: each consumer tracks its own offsets".to_owned()),
    };
    html! { span.state.(kind) { (text(&state)) } }
}

fn retries(reader: &GroupConsumption) -> Html {
    html! {
        @if let Some((times, newest)) = &reader.retries {
            a href=(links::message_address(newest)) { (counted(*times as u64, "time")) }
        }
        @if reader.is_dead_lettered {
            " " span.state.weak { "dead-lettered" } " " a href=(links::dead_letters_address(&reader.group.name)) { "Dead letters" }
        }
        @if reader.may_lack_copies {
            " " span.state.weak { @if reader.retries.is_some() { "possibly more" } @else { "unknown" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_api::remoting::bodies::SubscriptionData;

    use super::*;

    fn clients(topic: &str, tags: &str) -> ConsumerConnection {
        let subscription = SubscriptionData {
            topic: topic.to_owned(),
            sub_string: tags.to_owned(),
            expression_type: "TAG".to_owned(),
            ..SubscriptionData::default()
        };
        ConsumerConnection {
            message_model: MessageModel::Clustering,
            subscriptions: [(topic.to_owned(), subscription)].into(),
            ..ConsumerConnection::default()
        }
    }

    #[test]
    fn unreadable_retries_are_shown_as_unknown() {
        let reader = |may_lack_copies| GroupConsumption {
            group: ConsumerGroup::default(),
            state: ConsumptionState::Consumed,
            retries: None,
            is_dead_lettered: false,
            may_lack_copies,
        };
        assert_eq!(retries(&reader(false)).into_string(), "");
        assert!(retries(&reader(true)).into_string().contains("unknown"));
    }

    #[test]
    fn message_is_classified_as_consumed_filtered_or_pending() {
        let message = Message {
            topic: "orders".to_owned(),
            offset: 7,
            properties: [(properties::TAGS.to_owned(), "a".to_owned())].into(),
            ..Message::default()
        };
        let gaps: Gaps = std::iter::once(1..3).collect();
        let state =
            |consumer_offset, clients: Option<&ConsumerConnection>| state(&message, &gaps, consumer_offset, clients);
        let (all, a, b) = (
            clients("orders", "*"),
            clients("orders", "a || c"),
            clients("orders", "b"),
        );
        assert_eq!(state(Some(8), None), ConsumptionState::Consumed);
        assert_eq!(state(Some(8), Some(&a)), ConsumptionState::Consumed);
        assert_eq!(state(Some(8), Some(&b)), ConsumptionState::FilteredOut);
        assert_eq!(state(Some(7), Some(&all)), ConsumptionState::Pending(0));
        assert_eq!(state(Some(4), Some(&a)), ConsumptionState::Pending(3));
        assert_eq!(state(Some(0), Some(&a)), ConsumptionState::Pending(5));
        assert_eq!(state(None, Some(&b)), ConsumptionState::WillFilterOut);
        assert_eq!(state(Some(7), None), ConsumptionState::Offline);
        assert_eq!(
            state(None, Some(&clients("others", "*"))),
            ConsumptionState::NotSubscribed
        );
        let mut unreadable = clients("orders", "b");
        for wanted in unreadable.subscriptions.values_mut() {
            wanted.expression_type = "OTHER".to_owned();
        }
        assert_eq!(state(Some(8), Some(&unreadable)), ConsumptionState::Consumed);
        let broadcast = ConsumerConnection {
            message_model: MessageModel::Broadcasting,
            ..all
        };
        assert_eq!(state(None, Some(&broadcast)), ConsumptionState::Broadcast);
    }
}
