//! Tests lookups: offsets by time, messages by key, and trim points.

use super::*;

#[test]
fn offset_by_time_returns_lower_and_upper_boundaries() {
    let mut node = Node::temporary();
    node.apply(&[assign_topic("A", 2)]);
    for time in [10, 20, 20, 30] {
        node.apply(&[message("A", 0, time, "k"), message("A", 0, time, "k")]);
    }
    let lower = |time| node.reader.offset_by_time("A", 0, 1, time, false).unwrap();
    let upper = |time| node.reader.offset_by_time("A", 0, 1, time, true).unwrap();
    assert_eq!(
        [
            lower(0),
            lower(10),
            lower(11),
            lower(20),
            lower(21),
            lower(30),
            lower(31)
        ],
        [0, 0, 2, 2, 6, 6, 8]
    );
    assert_eq!(
        [upper(0), upper(10), upper(19), upper(20), upper(30), upper(31)],
        [0, 1, 1, 5, 7, 7]
    );
    assert_eq!(
        node.reader.offset_by_time("A", 1, 1, 5, false).unwrap(),
        0,
        "an empty queue"
    );
    assert_eq!(node.reader.offset_by_time("A", 1, 1, 5, true).unwrap(), 0);
    assert_eq!(
        node.reader.offset_by_time("X", 0, 1, 5, false).unwrap(),
        0,
        "an unknown one"
    );
}

#[test]
fn store_times_of_many_messages_equal_single_lookups() {
    let mut node = Node::temporary();
    node.apply(&[assign_topic("A", 3), assign_topic("B", 1)]);
    for time in 1..=40 {
        let a = |queue| message("A", queue, time, "k");
        node.apply(&[a(0), a(0), a(2)]);
        node.apply(&[message("B", 0, time, "k")]);
    }
    // Adjacent offsets are found by steps, distant ones by seeks.
    for stride in [1, 3, 29] {
        let queues = [("B", 0), ("A", 2), ("A", 1), ("A", 0), ("unknown", 0)].into_iter();
        let offsets = || (0..83).rev().step_by(stride).chain([0, 0]);
        let wanted = queues.flat_map(|(topic, queue)| offsets().map(move |offset| (topic, queue, offset)));
        let wanted: Vec<_> = wanted.collect();
        let single = |&(topic, queue, offset)| Some(located(&node.reader, topic, queue, offset, 1).first()?.3);
        let expected: Vec<_> = wanted.iter().map(single).collect();
        assert!(expected.contains(&Some(1)) && expected.contains(&None));
        assert_eq!(node.reader.store_times(&wanted), expected);
    }
}

#[test]
fn lookup_by_time_follows_arrival_order_after_clock_set_back() {
    const AHEAD: i64 = 900_000_000;
    let mut node = Node::temporary();
    node.apply(&[assign_topic("A", 1)]);
    for time in [100_000, 110_000, AHEAD, 120_000] {
        node.apply(&[message("A", 0, time, "k")]);
    }
    assert!(node.reader.with(|state| state.runs_ahead(130_000)));
    node.apply(&[Command::SetBack { now_ms: 130_000 }.encode()]);
    assert!(!node.reader.with(|state| state.runs_ahead(130_000)));
    for time in [140_000, 150_000] {
        node.apply(&[message("A", 0, time, "k")]);
    }
    let times: Vec<i64> = located(&node.reader, "A", 0, 0, 10).iter().map(|at| at.3).collect();
    assert_eq!(times, [100_000, 110_000, AHEAD, AHEAD, 140_000, 150_000]);
    let since = |reader: &StateReader, time| reader.offset_by_time("A", 0, 1, time, false).unwrap();
    let expected = [
        (0, 0),
        (105_000, 1),
        (120_000, 2),
        (130_001, 4),
        (145_000, 5),
        (150_001, 6),
    ];
    for (time, offset) in expected {
        assert_eq!(since(&node.reader, time), offset, "since {time}");
    }
    // What came under a wrong time is as old as what came next to it.
    assert_eq!(trim_point(&node.reader, 131_000), Some((6, true)));
    node.machine.flush().unwrap();
    let mut node = node.reopen();
    assert_eq!(since(&node.reader, 145_000), 5);
    assert_eq!(node.apply(&[message("A", 0, 160_000, "k")]), [appended(6, 160_000)]);
    node.apply(&[trim(6)]);
    assert!(node.reader.with(|state| state.set_back().is_empty()));
}

#[test]
fn key_lookup_returns_newest_first_within_time_range() {
    let mut node = Node::temporary();
    node.apply(&[assign_topic("A", 2), assign_topic("B", 1)]);
    node.apply(&[
        message("A", 0, 10, "x"),
        message("A", 1, 10, "x"),
        message("B", 0, 10, "x"),
    ]);
    node.apply(&[message("A", 1, 20, "x"), message("A", 1, 20, "y")]);
    let find = |node: &Node, begin, end, max| {
        let found = node.reader.find_by_key("A", "x", begin, end, max).unwrap();
        found
            .iter()
            .map(|f| (f.queue, f.located.queue_offset, f.located.log_index))
            .collect::<Vec<_>>()
    };
    assert_eq!(find(&node, 0, i64::MAX, 10), [(1, 1, 3), (1, 0, 2), (0, 0, 2)]);
    assert_eq!(find(&node, 0, i64::MAX, 1), [(1, 1, 3)]);
    assert_eq!(find(&node, 0, 15, 10), [(1, 0, 2), (0, 0, 2)]);
    node.apply(&[trim(2)]);
    assert_eq!(
        find(&node, 0, i64::MAX, 10),
        [(1, 1, 3)],
        "trimmed messages are not found"
    );
    let again = Assignment {
        uid: 2,
        ..assignment("A", 2, &[(0, 0), (1, 0)])
    };
    node.apply(&[delete_topic("A", 1), assign(again)]);
    assert_eq!(
        find(&node, 0, i64::MAX, 10),
        [],
        "nor those of a topic of the same name"
    );
}

#[test]
fn every_key_is_found_once_across_many_runs() {
    let mut node = Node::temporary();
    node.apply(&[assign_topic("A", 1)]);
    let keys: Vec<String> = (0..200).map(|n| format!("key {n}")).collect();
    for (n, key) in (0..).zip(&keys) {
        node.apply(&[message("A", 0, n, key), message("A", 0, n, "all")]);
        if n == 100 {
            node = node.reopen();
        }
    }
    let find = |key: &str| {
        let found = node.reader.find_by_key("A", key, 0, i64::MAX, 1_000).unwrap();
        found.iter().map(|found| found.located.queue_offset).collect::<Vec<_>>()
    };
    for (n, key) in (0..).zip(&keys) {
        assert_eq!(find(key), [2 * n]);
    }
    assert_eq!(find("all"), (0..200).rev().map(|n| 2 * n + 1).collect::<Vec<_>>());
    assert!(tables(&node.directory.join("live")).len() > 20, "runs were made");
}

/// The trim point of queues kept for 900 ms, and whether messages lie in or before it.
fn trim_point(reader: &StateReader, now_ms: i64) -> Option<(u64, bool)> {
    let point = reader.trim_point(now_ms, 900).unwrap();
    point.map(|point| (point.log_index, point.forgets))
}

#[test]
fn the_trim_point_is_the_entry_before_the_oldest_message_to_keep() {
    let mut node = Node::temporary();
    let mut long = assignment("L", 1, &[(0, 0)]);
    long.config.retention_ms = Some(1_000_000);
    node.apply(&[assign_topic("A", 1), assign(long)]);
    for time in [100, 200, 300] {
        node.apply(&[message("A", 0, time, "k")]);
    }
    assert_eq!(
        trim_point(&node.reader, 1_000),
        Some((1, false)),
        "the oldest message is just within"
    );
    assert_eq!(trim_point(&node.reader, 1_001), Some((2, true)));
    assert_eq!(trim_point(&node.reader, 1_201), Some((4, true)), "nothing is kept");
    node.apply(&[message("L", 0, 300, "k")]);
    assert_eq!(
        trim_point(&node.reader, 5_000),
        Some((4, true)),
        "the other topic keeps for longer"
    );
    node.apply(&[trim(4)]);
    assert_eq!(trim_point(&node.reader, 5_000), None);
}

#[test]
fn retention_applies_per_topic() {
    let mut node = Node::temporary();
    let mut short = assignment("S", 3, &[(0, 0), (1, 0)]);
    short.config.retention_ms = Some(1_000);
    short.config.retention_bytes = Some(300);
    node.apply(&[assign_topic("A", 1), assign(short.clone())]);
    for time in [1_000, 2_000, 3_000] {
        node.apply(&[message("A", 0, time, "k"), message("S", 0, time, "k")]);
        node.apply(&[message("S", 1, time, "k")]);
    }
    let expired = |node: &Node, now_ms| node.reader.expired(now_ms, 1_000_000).unwrap();
    assert_eq!(expired(&node, 2_000), []);
    let expected = ExpiredMessages {
        topic: "S".into(),
        uid: 1,
        log_index: 5,
    };
    assert_eq!(expired(&node, 3_500), std::slice::from_ref(&expected));
    assert_eq!(
        node.apply(&[expire("S", 2, 5)]),
        [Reply::Refused(Refusal::TopicNotExist)],
        "one made again under that name keeps its own"
    );
    assert_eq!(node.apply(&[expire("S", 1, 5)]), [Reply::Done]);
    assert_eq!(expired(&node, 3_500), []);
    let begins = |node: &Node, topic, queue| node.reader.queue_bounds(topic, queue).unwrap().min_offset;
    let bounds = |node: &Node| [begins(node, "A", 0), begins(node, "S", 0), begins(node, "S", 1)];
    assert_eq!(bounds(&node), [0, 2, 2]);
    assert_eq!(located(&node.reader, "S", 0, 0, 9), [(2, 6, 1, 3_000)]);
    assert!(node.reader.find_by_key("S", "k", 0, 2_500, 9).unwrap().is_empty());

    let limited = |node: &Node| {
        let [limited] = <[_; 1]>::try_from(node.reader.size_limited_topics()).unwrap();
        limited
    };
    let before = limited(&node);
    // Two of its three queues are here.
    assert_eq!((before.bytes_max, before.first_log_index), (200, 6));
    short.config.retention_bytes = Some(150);
    short.version += 1;
    node.apply(&[assign(short)]);
    let lower = limited(&node);
    assert_eq!((lower.bytes_max, lower.extent), (100, before.extent));
    node.apply(&[message("S", 1, 4_000, "k")]);
    assert_ne!(limited(&node).extent, before.extent);

    node.machine.flush().unwrap();
    assert_eq!(bounds(&node.reopen()), [0, 2, 2]);
}

#[test]
fn stored_after_lists_messages_of_all_queues_in_log_order() {
    let mut node = Node::temporary();
    let mut limited = assignment("S", 3, &[(0, 0), (1, 0), (2, 0)]);
    limited.config.retention_bytes = Some(300);
    node.apply(&[assign(limited)]);
    // Entries 2 to 5, with so many messages for queues 0 and 1.
    for (first, second) in [(100, 0), (0, 70), (1, 2), (1, 0)] {
        let mut frames = vec![message("S", 0, 1_000, "k"); first];
        frames.extend(vec![message("S", 1, 1_000, "k"); second]);
        node.apply(&frames);
    }
    assert_eq!(
        node.reader.size_limited_topics()[0].bytes_max,
        300,
        "the empty queue counts"
    );
    let entries = |uid, after, enough| -> Vec<(u64, usize)> {
        let found = node.reader.stored_after("S", uid, after, enough).unwrap();
        let entries = found.chunk_by(|one, next| one.log_index == next.log_index);
        entries.map(|entry| (entry[0].log_index, entry.len())).collect()
    };
    assert_eq!(entries(1, 0, 1_000), [(2, 100), (3, 70), (4, 3), (5, 1)]);
    assert_eq!(entries(1, 0, 100), [(2, 100)]);
    assert_eq!(entries(1, 2, 71), [(3, 70), (4, 3)], "entries are whole");
    assert_eq!(entries(1, 4, 1), [(5, 1)]);
    assert!(entries(1, 5, 1).is_empty());
    assert!(entries(2, 0, 1).is_empty(), "another topic of that name");

    node.apply(&[1, 0, 2, 0, 1].map(|queue| message("S", queue, 1_000, "k")));
    let found = node.reader.stored_after("S", 1, 5, 1).unwrap();
    assert!(found.iter().map(|located| located.slot).eq(0..5), "{found:?}");
}
