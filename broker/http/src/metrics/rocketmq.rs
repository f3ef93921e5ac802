//! Renders the metrics by topic and consumer group (`families.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use flotilla_api::names::{DLQ_PREFIX, RETRY_PREFIX, is_system_group, is_system_topic};
use flotilla_api::remoting::bodies::ConsumeType;
use flotilla_api::remoting::language;
use flotilla_cluster_view::Broker;
use flotilla_connected_clients::totals::{DeliveryTotals, SIZE_BOUNDS, TRANSACTION_BOUNDS, TopicTotals, TrafficAmount};
use flotilla_controller::metadata::Metadata;
use flotilla_state::waiting::WaitingId;

use super::backlog::{Backlog, Backlogs};
use super::exposition::{Family, Series, put_label, put_labels};
use super::families;

/// Waiting messages read per lock acquisition. The lock blocks the Raft group's apply.
const WAITING_PER_LOCK: usize = 4_096;
/// RocketMQ's number for version 4.0.0-SNAPSHOT. From there on, each patch level has a snapshot and a release.
const VERSION_4: i32 = 212;

/// Appends all metrics to `out`.
pub fn render(broker: &Broker, metadata: &Metadata, backlogs: &Backlogs<'_>, out: &mut String) {
    let mut common = String::new();
    put_label(&mut common, "cluster", &broker.cluster);
    put_label(&mut common, "node_id", &broker.node);
    put_label(&mut common, "node_type", "broker");
    // Not the snapshot: a topic that was created since then would lose its first counts.
    let totals = broker.clients.traffic.totals(
        |topic| broker.directory.any_topic(topic).is_some(),
        |group| metadata.subscription_groups.contains_key(group),
        Instant::now(),
    );
    let mut page = Page { out, common };
    page.stored(&totals.topics);
    page.delivered(&totals.deliveries);
    page.backlogs(&backlogs.found);
    page.transactions(&totals.topics, &half_messages(broker));
    page.connections(broker);
    page.begin(families::TOPICS).put(&[], metadata.user_topic_count());
    page.begin(families::CONSUMER_GROUPS)
        .put(&[], metadata.subscription_groups.len());
    page.begin(families::OMITTED_BACKLOGS).put(&[], backlogs.omitted);
    page.begin(families::UNCOUNTED).put(&[], totals.uncounted);
}

/// A metric, and the function that selects its value.
type Part<T, V> = (Family, fn(T) -> V);

struct Page<'a> {
    out: &'a mut String,
    common: String,
}

impl Page<'_> {
    fn begin(&mut self, family: Family) -> Series<'_> {
        Series::begin(self.out, family, &self.common)
    }

    fn stored(&mut self, topics: &[(Arc<str>, TopicTotals)]) {
        let topics = topics.iter().filter(|(topic, _)| !holds_copies(topic));
        let all = topics.flat_map(|(topic, totals)| {
            let labels = move |message_type| [&**topic, message_type, flag(is_system_topic(topic))];
            totals
                .sizes
                .iter()
                .map(move |(kind, sizes)| (labels(kind.label()), sizes))
        });
        let all: Vec<_> = all.collect();
        let mut series = self.begin(families::MESSAGES_IN);
        all.iter().for_each(|(labels, sizes)| series.put(labels, sizes.count()));
        let mut series = self.begin(families::BYTES_IN);
        all.iter().for_each(|(labels, sizes)| series.put(labels, sizes.sum));
        let mut series = self.begin(families::MESSAGE_SIZE);
        all.iter()
            .for_each(|(labels, sizes)| series.put_histogram(labels, &SIZE_BOUNDS, sizes));
    }

    fn delivered(&mut self, deliveries: &[(Arc<str>, Arc<str>, DeliveryTotals)]) {
        let parts: [Part<TrafficAmount, u64>; 2] = [
            (families::MESSAGES_OUT, |amount| amount.messages),
            (families::BYTES_OUT, |amount| amount.bytes),
        ];
        for (family, part) in parts {
            let mut series = self.begin(family);
            for (topic, group, totals) in deliveries.iter().filter(|(topic, ..)| !holds_copies(topic)) {
                let (all, retried) = (part(totals.delivered), part(totals.retried));
                for (is_retry, value) in [(false, all - retried), (true, retried)] {
                    if value > 0 {
                        series.put(&[group, topic, is_system(group, topic), flag(is_retry)], value);
                    }
                }
            }
        }
        let mut series = self.begin(families::DEAD_LETTERS);
        for (topic, group, totals) in deliveries.iter().filter(|(.., totals)| totals.dead_letters > 0) {
            series.put(&[group, topic, is_system(group, topic)], totals.dead_letters);
        }
    }

    fn backlogs(&mut self, backlogs: &[(&str, String, Backlog)]) {
        let parts: [Part<Backlog, i64>; 6] = [
            (families::LAG, |backlog| backlog.ready + backlog.in_flight),
            (families::READY, |backlog| backlog.ready),
            (families::IN_FLIGHT, |backlog| backlog.in_flight),
            (families::LAG_LATENCY, |backlog| backlog.lag_ms),
            (families::LAG_LATENCY_WITH_UNIT, |backlog| backlog.lag_ms),
            (families::QUEUEING_LATENCY, |backlog| backlog.queueing_ms),
        ];
        let encoded = backlogs.iter().map(|(group, topic, backlog)| {
            let mut labels = String::new();
            put_labels(
                &mut labels,
                families::LAG,
                &[
                    group,
                    topic,
                    is_system(group, topic),
                    flag(topic.starts_with(RETRY_PREFIX)),
                ],
            );
            (labels, *backlog)
        });
        let encoded: Vec<_> = encoded.collect();
        for (family, part) in parts {
            let mut series = self.begin(family);
            for (labels, backlog) in &encoded {
                series.put_encoded(labels, part(*backlog));
            }
        }
    }

    fn transactions(&mut self, topics: &[(Arc<str>, TopicTotals)], undecided: &HalfMessages) {
        let ended = topics
            .iter()
            .filter(|(_, totals)| totals.commits.count() + totals.rollbacks > 0);
        let ended: Vec<_> = ended.map(|(topic, totals)| ([&**topic], totals)).collect();
        let mut series = self.begin(families::COMMITS);
        ended
            .iter()
            .for_each(|(topic, totals)| series.put(topic, totals.commits.count()));
        let mut series = self.begin(families::ROLLBACKS);
        ended
            .iter()
            .for_each(|(topic, totals)| series.put(topic, totals.rollbacks));
        let mut series = self.begin(families::FINISH_LATENCY);
        for (topic, totals) in &ended {
            series.put_histogram(topic, &TRANSACTION_BOUNDS, &totals.commits);
        }
        let mut series = self.begin(families::HALF_MESSAGES);
        undecided
            .iter()
            .for_each(|(topic, (count, _))| series.put(&[topic], count));
        for (topic, _) in ended.iter().filter(|([topic], _)| !undecided.contains_key(*topic)) {
            series.put(topic, 0);
        }
        let mut series = self.begin(families::HALF_MESSAGE_AGE);
        undecided
            .iter()
            .for_each(|(topic, (_, age_ms))| series.put(&[topic], age_ms / 1_000));
    }

    fn connections(&mut self, broker: &Broker) {
        let (mut producers, mut consumers) = (BTreeMap::<_, usize>::new(), BTreeMap::<_, usize>::new());
        broker.clients.connections.for_each_client(|seen, connection, _| {
            let client = (seen.language, seen.version, connection.is_grpc());
            if !seen.producer_groups.is_empty() {
                *producers.entry(client).or_default() += seen.producer_groups.len();
            }
            for group in &seen.consumer_groups {
                let mode = match seen.consume_types.get(group) {
                    Some(ConsumeType::Actively) => "pull",
                    Some(ConsumeType::Pop) => "pop",
                    Some(ConsumeType::Passively) | None => "push",
                };
                *consumers.entry((group.clone(), mode, client)).or_default() += 1;
            }
        });
        // Several numbers can have one name, and two series must not have the same labels.
        let (mut by_labels, mut series) = (BTreeMap::<_, usize>::new(), self.begin(families::PRODUCERS));
        for (client, count) in producers {
            *by_labels.entry(client_labels(client)).or_default() += count;
        }
        for ((language, version, protocol), count) in by_labels {
            series.put(&[&language, &version, protocol], count);
        }
        let (mut by_labels, mut series) = (BTreeMap::<_, usize>::new(), self.begin(families::CONSUMERS));
        for ((group, mode, client), count) in consumers {
            *by_labels.entry((group, mode, client_labels(client))).or_default() += count;
        }
        for ((group, mode, (language, version, protocol)), count) in by_labels {
            series.put(
                &[
                    &group,
                    &language,
                    &version,
                    mode,
                    protocol,
                    flag(is_system_group(&group)),
                ],
                count,
            );
        }
    }
}

/// By topic: the number of undecided transactions, and the age of the oldest in milliseconds.
type HalfMessages = BTreeMap<Arc<str>, (usize, i64)>;

fn half_messages(broker: &Broker) -> HalfMessages {
    let (mut found, now_ms) = (HalfMessages::new(), broker.clock.now_ms());
    for replica in broker.replicas.leading() {
        let (mut left, mut from) = replica.state.with(|state| {
            // Skip older delayed messages, unless some half messages have no checks left and so are not in this index.
            let (checked, undecided) = (|| state.waiting.checks().map(|(_, id)| id), state.waiting.undecided());
            let first = checked().min().filter(|_| checked().count() == undecided);
            (undecided, first.or(Some(WaitingId::default())))
        });
        while let Some(first) = from.filter(|_| left > 0) {
            from = replica.state.with(|state| {
                let mut waiting = state.waiting.from(first);
                let some = waiting.by_ref().take(WAITING_PER_LOCK);
                for (_, half) in some.filter(|(_, message)| message.what.is_undecided()) {
                    left = left.saturating_sub(1);
                    if let Some(topic) = state.topics.by_id(half.queue.topic()) {
                        let (count, age_ms) = found.entry(topic.name.clone()).or_default();
                        (*count, *age_ms) = (*count + 1, (*age_ms).max(now_ms - half.since_ms));
                    }
                }
                waiting.next().map(|(id, _)| id)
            });
        }
    }
    found
}

/// Returns the labels `language`, `version` and `protocol_type`.
fn client_labels((language, version, is_grpc): (u8, i32, bool)) -> (String, String, &'static str) {
    let version = match version.checked_sub(VERSION_4).filter(|since| *since >= 0 && !is_grpc) {
        Some(since) => {
            let (patches, suffix) = (since / 2, if since % 2 == 0 { "_snapshot" } else { "" });
            format!("v{}_{}_{}{suffix}", 4 + patches / 100, patches / 10 % 10, patches % 10)
        }
        None => "unknown".to_owned(),
    };
    let protocol = if is_grpc { "grpc" } else { "remoting" };
    (language::name(language).to_ascii_lowercase(), version, protocol)
}

/// Retries and dead letters are copies of messages that were counted in their own topic.
fn holds_copies(topic: &str) -> bool {
    topic.starts_with(RETRY_PREFIX) || topic.starts_with(DLQ_PREFIX)
}

fn is_system(consumer_group: &str, topic: &str) -> &'static str {
    flag(is_system_group(consumer_group) || is_system_topic(topic))
}

fn flag(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_labels_match_rocketmq_names() {
        let names = [407, 474, 475, 0, i32::MIN].map(|version| client_labels((0, version, false)).1);
        assert_eq!(names, ["v4_9_7", "v5_3_1_snapshot", "v5_3_1", "unknown", "unknown"]);
    }
}
