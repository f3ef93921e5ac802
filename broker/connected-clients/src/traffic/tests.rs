use std::time::Duration;

use super::*;

fn one(bytes: u64) -> TrafficAmount {
    TrafficAmount { messages: 1, bytes }
}

/// Returns the flow of these numbers of messages, each of 10 bytes.
fn flow(messages_in: u64, messages_out: u64) -> TrafficFlow {
    let amount = |messages| TrafficAmount {
        messages,
        bytes: 10 * messages,
    };
    TrafficFlow {
        incoming: amount(messages_in),
        outgoing: amount(messages_out),
    }
}

fn messages(recent: RecentTraffic) -> [u64; 3] {
    [recent.minute, recent.hour, recent.day].map(|counted| counted.amount.messages)
}

#[test]
fn old_traffic_expires_from_each_window() {
    let begun = Instant::now();
    let stats = TrafficStats::new(begun);
    let at = |seconds| begun + Duration::from_secs(seconds);
    for second in 0..7_200 {
        stats.record_incoming("T", &[(MessageType::Normal, 3)], at(second));
    }
    let now = at(7_199);
    let recent = stats.topic_incoming(Some("T"), now).unwrap();
    assert_eq!(messages(recent), [60, 3_600, 7_200]);
    assert_eq!(recent.day.amount.bytes, 3 * 7_200);
    assert_eq!((recent.minute.seconds, recent.day.seconds), (60.0, 7_200.0));
    assert_eq!(messages(stats.topic_incoming(None, now).unwrap()), [60, 3_600, 7_200]);
    let later = stats.topic_incoming(Some("T"), at(7_199 + 1_800)).unwrap();
    assert_eq!(messages(later), [0, 1_800, 7_200]);
    let next_day = stats.topic_incoming(Some("T"), at(7_199 + 90_000)).unwrap();
    assert_eq!(messages(next_day), [0, 0, 0]);
    assert_eq!(stats.topic_incoming(Some("U"), now), None);
}

#[test]
fn consumer_groups_are_counted_separately() {
    let begun = Instant::now();
    let stats = TrafficStats::new(begun);
    stats.record_outgoing("A", "T", one(1), TrafficAmount::default(), begun);
    stats.record_outgoing("B", "T", one(1), TrafficAmount::default(), begun);
    stats.record_outgoing("A", "T", one(1), TrafficAmount::default(), begun);
    assert_eq!(messages(stats.group_outgoing("A", "T", begun).unwrap()), [2, 2, 2]);
    assert_eq!(messages(stats.total_outgoing(begun)), [3, 3, 3]);
    assert_eq!(stats.group_outgoing("A", "U", begun), None);
}

#[test]
fn take_delta_returns_new_traffic_once() {
    let begun = Instant::now();
    let stats = TrafficStats::new(begun);
    for topic in ["T", "T", "U"] {
        stats.record_incoming(topic, &[(MessageType::Normal, 10)], begun);
    }
    for group in ["A", "B", "B"] {
        stats.record_outgoing(group, "T", one(10), TrafficAmount::default(), begun);
    }
    stats.record_send_back("A", "T", begun);
    let new = stats.take_delta();
    assert_eq!(new.all, flow(3, 3));
    let topics = [("T", flow(2, 3)), ("U", flow(1, 0))];
    assert_eq!(new.topics, topics.map(|(name, flow)| (name.to_owned(), flow)).into());
    assert_eq!(stats.take_delta(), TrafficDelta::default());
    stats.record_incoming("U", &[(MessageType::Normal, 10)], begun);
    assert_eq!(stats.take_delta().topics, [("U".to_owned(), flow(1, 0))].into());
    assert_eq!(messages(stats.topic_incoming(Some("U"), begun).unwrap()), [2, 2, 2]);
}

#[test]
fn counters_are_bounded_and_idle_ones_are_evicted() {
    let begun = Instant::now();
    let stats = TrafficStats::new(begun);
    for number in 0..COUNTED_MAX + 5 {
        stats.record_incoming(&number.to_string(), &[(MessageType::Normal, 1)], begun);
    }
    assert_eq!(stats.tables.lock().incoming.len(), COUNTED_MAX);
    assert!(stats.take_delta().is_truncated);
    stats.record_incoming("0", &[(MessageType::Normal, 1)], begun);
    assert!(!stats.take_delta().is_truncated, "it already has a counter");
    let all = stats.topic_incoming(None, begun).unwrap();
    assert_eq!(all.day.amount.messages, COUNTED_MAX as u64 + 6);
    let later = begun + Duration::from_secs(100_000);
    stats.record_outgoing("G", "new", one(1), TrafficAmount::default(), later);
    assert_eq!(messages(stats.group_outgoing("G", "new", later).unwrap()), [1, 1, 1]);
    assert_eq!(stats.tables.lock().counted, 1, "idle counters were evicted");
}

#[test]
fn totals_are_removed_with_their_topic_or_consumer_group() {
    let begun = Instant::now();
    let stats = TrafficStats::new(begun);
    for topic in ["kept", "deleted"] {
        stats.record_incoming(topic, &[(MessageType::Normal, 10), (MessageType::Fifo, 2_000)], begun);
        stats.record_transaction(topic, None, begun);
        for group in ["kept", "deleted"] {
            stats.record_outgoing(group, topic, one(10), TrafficAmount::default(), begun);
            stats.record_outgoing(group, topic, one(20), one(20), begun);
            stats.record_dead_letter(group, topic, begun);
            stats.record_send_back(group, topic, begun);
        }
    }
    let totals = |seconds| {
        stats.totals(
            |name| name == "kept",
            |name| name == "kept",
            begun + Duration::from_secs(seconds),
        )
    };
    assert_eq!(
        totals(0).deliveries.len(),
        2,
        "a group without a record is still consuming"
    );
    let later = totals(70);
    let [(topic, stored)] = &later.topics[..] else {
        panic!("{later:?}")
    };
    let sizes: Vec<_> = stored
        .sizes
        .iter()
        .map(|(kind, sizes)| (kind.label(), sizes.sum))
        .collect();
    assert_eq!(
        (&**topic, sizes, stored.rollbacks),
        ("kept", vec![("normal", 10), ("fifo", 2_000)], 1)
    );
    let expected = DeliveryTotals {
        delivered: TrafficAmount { messages: 2, bytes: 30 },
        retried: one(20),
        dead_letters: 1,
    };
    assert_eq!(later.deliveries, [("kept".into(), "kept".into(), expected)]);
    assert_eq!(stats.tables.lock().counted, 3);
}
