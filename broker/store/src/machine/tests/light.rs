//! Tests the index of light queues.

use flotilla_api::message::{MessageParts, encode};
use flotilla_api::properties;

use super::*;

/// Returns a node whose lite topic has one message for each of `names`, each in an entry of its own.
fn with_messages(names: &[&str]) -> Node {
    let (mut node, mut topic) = (Node::temporary(), assignment("L", 1, &[(0, 0)]));
    topic.config.set_lite();
    node.apply(&[assign(topic)]);
    for name in names {
        node.apply(&[named_message(name)]);
    }
    node
}

fn named_message(name: &str) -> Bytes {
    let address = "127.0.0.1:1".parse().unwrap();
    let parts = MessageParts {
        topic: "L",
        queue: 0,
        flag: 0,
        sys_flag: 0,
        born_timestamp: 1,
        born_host: address,
        store_timestamp: 0,
        store_host: address,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: b"body",
        properties: &properties::encode([(properties::LITE_TOPIC, name)]),
        queue_offset: 0,
        position: 0,
    };
    let mut wire = bytes::BytesMut::new();
    encode(&parts, &mut wire).unwrap();
    append_header("L", 0, 10).frame(&wire)
}

async fn page(node: &Node, prefix: &str, after: &str) -> Vec<String> {
    let (prefix, after) = (prefix.to_owned(), after.to_owned());
    let query = LightQuery::Page { prefix, after, max: 2 };
    let found = node.reader.light_queues("L", 0, query).await.unwrap().into_iter();
    found
        .map(|one| format!("{} {}-{}", one.name, one.first, one.last))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn light_queues_are_found_counted_and_listed_by_name() {
    let node = with_messages(&["a", "ab", "b", "a", "ab", "a"]);
    for (name, from, expected) in [("a", 0, Some(0)), ("a", 1, Some(3)), ("b", 3, None), ("c", 0, None)] {
        let found = node.reader.next_in_light_queue("L", 0, name, from).await.unwrap();
        assert_eq!(found, (expected, 6), "{name} from {from}");
    }
    let lookup = LightLookup {
        count_from: vec![0, 3, 6],
        tail: 2,
        ..LightLookup::of("a")
    };
    let found = node.reader.light_queues("L", 0, LightQuery::Names(vec![lookup]));
    let found = found.await.unwrap().remove(0);
    assert_eq!((found.counts, found.tail), (vec![3, 2, 0], vec![5, 3]));
    assert_eq!(page(&node, "", "").await, ["a 0-5", "ab 1-4"]);
    assert_eq!(page(&node, "", "ab").await, ["b 2-2"]);
    assert_eq!(page(&node, "a", "a").await, ["ab 1-4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn light_queue_lookup_reads_no_records_of_other_names() {
    let node = with_messages(&["a", "b", "c"]);
    // A reader that reaches one of these records fails.
    let (id, mut out) = (
        node.reader.with(|state| state.topics.get("L").unwrap().id),
        WriteBatch::default(),
    );
    for (name, offset) in [("a", 1), ("c", 0)] {
        let mut key = flotilla_state::light::index_key(QueueId::new(id, 0), name, offset);
        key.extend([0xff; 9]);
        out.put(key, [1]);
    }
    node.machine.shared.kv().unwrap().write(out).unwrap();
    assert_eq!(
        node.reader.next_in_light_queue("L", 0, "b", 0).await.unwrap().0,
        Some(1)
    );
    assert_eq!(node.reader.next_in_light_queue("L", 0, "b", 2).await.unwrap().0, None);
    assert_eq!(page(&node, "b", "").await, ["b 1-1"]);
    assert!(node.reader.next_in_light_queue("L", 0, "a", 1).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_removed_messages_are_ignored_and_swept() {
    let mut node = with_messages(&["a", "b", "b"]);
    assert_eq!(node.reader.sweep_light_index(&[], 10).unwrap(), (Vec::new(), 0));
    // The first two messages are in entries 2 and 3.
    node.apply(&[trim(3)]);
    assert_eq!(page(&node, "", "").await, ["b 2-2"]);
    assert_eq!(node.reader.sweep_light_index(&[], 10).unwrap().1, 2);
    node.apply(&[delete_topic("L", 1)]);
    node.reader.sweep_light_index(&[], 10).unwrap();
    assert_eq!(node.reader.sweep_light_index(&[], 0).unwrap(), (Vec::new(), 0));
}
