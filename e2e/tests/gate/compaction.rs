//! A compacted topic keeps the latest value of each key, and its queue takes them along when it moves.

use std::time::Duration;

use flotilla_e2e::cluster::Shape;
use flotilla_e2e::compaction::{self, KeyModel, Replay, key_path, write_request};
use flotilla_e2e::moves::move_elsewhere;

const TOPIC: &str = "prices";

#[test]
fn only_the_latest_values_remain_after_a_move() -> anyhow::Result<()> {
    let cluster = Shape::of(1).groups_per_node(2).steady_leaders().start()?;
    let (http, mut client, mut model) = (cluster.http(0), cluster.client(0)?, KeyModel::default());
    compaction::create(&http, TOPIC, 1)?;
    for (key, value) in [("a", Some("1")), ("b", Some("2")), ("a", None), ("b", Some("3"))] {
        model.record(key, value, &client.call_idempotent(write_request(TOPIC, key, value))?)?;
    }
    move_elsewhere(&http, TOPIC, 0, Duration::from_secs(20))?;
    // One message: the value of b, which is also the last.
    compaction::await_compacted(&http, TOPIC, 0)?;
    let replay = Replay::read(TOPIC, 1, |pull| client.call_idempotent(pull))?;
    assert_eq!(replay.messages, 1);
    model.check_replay(&replay)?;
    for key in model.keys() {
        model.check_lookup(&key, http.get(&key_path(TOPIC, &key))?)?;
    }
    Ok(())
}
