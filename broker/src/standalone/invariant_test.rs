//! Tests that a replica whose state violates an invariant stops serving and reports why, while the others continue. It
//! is first reloaded from disk, then re-created from the others, and stays closed if neither helps.

use flotilla_replica::Replica;
use serde_json::json;
use tokio::runtime::Runtime;

use super::test_support::{Client, get, until};
use super::*;

const GROUP: u16 = 1;

#[test]
fn invariant_violation_stops_only_the_affected_replica() {
    break_one_replica(&Client::RETRYING);
}

#[test]
#[ignore = "a time bound: make soak"]
fn no_request_fails_while_a_replica_violates_an_invariant_in_real_time() {
    break_one_replica(&Client {
        retry_for: Duration::ZERO,
    });
}

fn break_one_replica(client: &Client) {
    let directory = tempfile::tempdir().unwrap();
    let runtime = Runtime::new().unwrap();
    let options = StandaloneOptions::for_test(directory.path().join("data"), 1, 3);
    let cluster = runtime.block_on(Standalone::start(&options)).unwrap();
    let nodes: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| (node.broker(), node.ports().http))
        .collect();
    let leader = until("a leader", || {
        nodes.iter().find(|(broker, _)| broker.leaderships.led(GROUP).is_some())
    });
    let http = format!("http://127.0.0.1:{}", leader.1);
    client.put(&format!("{http}/v1/topics/T"), &json!({ "queues": 1 }));
    // Returns the end of the queue.
    let send = || {
        let receipt = client.post(&format!("{http}/v1/topics/T/messages"), &json!({ "body": "x" }));
        receipt["offset"].as_i64().unwrap() + 1
    };
    let end = send();

    let (follower, port) = nodes.iter().find(|(_, port)| *port != leader.1).unwrap();
    let has = |end: i64| {
        let replica = follower.replicas.get(GROUP)?;
        let bounds = replica.state.queue_bounds("T", 0)?;
        (bounds.max_offset >= end).then_some(replica)
    };
    until("the follower has the message", || has(end))
        .state
        .inject_violation();
    let end = send();
    let again = until("it is reopened from disk", || has(end));
    let first_id = again.id;
    assert!(follower.replicas.stopped().is_empty());
    drop(again);

    let violate = |replica: &Replica| {
        replica.state.inject_violation();
        send();
    };
    until("it is rebuilt from the others", || {
        let replica = follower.replicas.get(GROUP)?;
        if replica.id != first_id {
            return Some(());
        }
        violate(&replica);
        None
    });
    until("it has all messages", || {
        let bounds = leader.0.replicas.get(GROUP).unwrap().state.queue_bounds("T", 0);
        has(bounds.unwrap().max_offset)
    });

    let reason = until("it stays closed", || {
        if let Some(replica) = follower.replicas.get(GROUP) {
            violate(&replica);
        }
        follower.replicas.stopped().remove(&GROUP)
    });
    assert!(
        reason.contains("is being applied, but the log is trimmed up to 18446744073709551615"),
        "{reason}"
    );
    let not_ready = until("it is not ready", || {
        let (status, text) = get(&format!("http://127.0.0.1:{port}/readyz"));
        (status == 503).then_some(text)
    });
    assert!(not_ready.contains(&reason), "{not_ready}");
    let metrics = get(&format!("http://127.0.0.1:{port}/metrics")).1;
    for line in [
        "flotilla_replicas_stopped 1\n",
        "flotilla_replicas_renewed_total 1\n",
        "flotilla_raft_closed{group=\"g1\"} 1\n",
    ] {
        assert!(metrics.contains(line), "{line}{metrics}");
    }
    send();
    runtime.block_on(cluster.stop());
}
