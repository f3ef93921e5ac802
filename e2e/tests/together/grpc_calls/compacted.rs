//! Tests that gRPC sends to a compacted topic reach the queue in which a lookup expects their key.

use anyhow::Result;
use flotilla_api::grpc::{Code, SendMessageRequest};
use flotilla_bench::caller::Caller;
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::compaction::{self, key_path};
use flotilla_e2e::grpc_requests::{message, message_with};

use super::{TOPIC, expect, run};

fn batch(keys: &[&str]) -> SendMessageRequest {
    let one = |key: &&str| message_with(TOPIC, "value", |system| system.keys = vec![(*key).to_owned()]).messages;
    SendMessageRequest {
        messages: keys.iter().flat_map(one).collect(),
    }
}

#[test]
fn a_key_selects_its_queue_and_a_batch_stays_in_one() -> Result<()> {
    let cluster = Cluster::steady(1)?;
    let http = cluster.http(0);
    compaction::create(&http, TOPIC, 2)?;
    run(async {
        let caller = &Caller::connect(cluster.grpc(0), "keys".to_owned()).await?;
        expect(caller, "SendMessage", &message(TOPIC, "no key"), Code::BadRequest).await?;
        // The queue of a letter is its character code modulo 2.
        expect(caller, "SendMessage", &batch(&["a"]), Code::Ok).await?;
        expect(caller, "SendMessage", &batch(&["b", "d"]), Code::Ok).await?;
        expect(caller, "SendMessage", &batch(&["e", "f"]), Code::BadRequest).await
    })?;
    for (key, status) in [("a", 200), ("b", 200), ("d", 200), ("e", 404), ("f", 404)] {
        assert_eq!(http.get(&key_path(TOPIC, key))?.0, status, "{key}");
    }
    Ok(())
}
