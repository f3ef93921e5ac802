//! Locks on a moved queue can be released and acquired immediately, even while only the old owner knows the queue's new
//! location.

use std::time::Duration;

use flotilla_api::remoting::bodies::{LockBatchRequest, LockBatchResponse, MessageQueue};
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_e2e::client::Client;
use flotilla_e2e::cluster::Shape;
use flotilla_e2e::{moves, timing, wait};

const TOPIC: &str = "locked";
const GROUP: &str = "orderly";
/// Two queues, of which one moves: they are asked for together.
const QUEUES: u32 = 2;
/// The only controller dies before it writes down that the queue moved.
const NOBODY_IS_TOLD: &str = "end-asked";
const MOVED: Duration = Duration::from_secs(20);
/// A lock that is not released expires after this time.
const LOCK_LEASE: Duration = Duration::from_secs(60);

fn ask(client: &mut Client, code: i32, client_id: &str) -> RemotingCommand {
    let queue = |queue| MessageQueue {
        broker_name: "any".to_owned(),
        queue,
        topic: TOPIC.to_owned(),
    };
    let body = LockBatchRequest {
        queues: (0..QUEUES as i32).map(queue).collect(),
        client_id: client_id.to_owned(),
        consumer_group: GROUP.to_owned(),
        only_this_broker: false,
    };
    let asked = RemotingCommand::request(code).with_body(body.to_bytes());
    client.call_ok(asked).expect("success")
}

fn locks(client: &mut Client, client_id: &str) -> usize {
    let answer = ask(client, request::LOCK_BATCH_MQ, client_id);
    LockBatchResponse::from_bytes(&answer.body)
        .expect("a body")
        .queues
        .len()
}

/// A node omits the queues whose leader does not respond in time.
fn assert_locks_all(client: &mut Client, client_id: &str) {
    let limit = timing::timeout_before(Duration::ZERO, LOCK_LEASE);
    wait::at_most(&format!("{client_id} locks every queue"), limit, || {
        Ok((locks(client, client_id) == QUEUES as usize).then_some(()))
    })
    .expect("locks");
}

#[test]
fn locks_are_released_and_acquired_on_a_moved_queue() {
    let mut cluster = Shape::of(3).controllers(1).start().expect("three nodes start");
    let groups = cluster.groups().expect("groups");
    let http = cluster.http(0);
    moves::topic_in(&http, TOPIC, QUEUES, &groups[0]).expect("topic");
    let mut clients: Vec<_> = (0..3).map(|node| cluster.client(node).expect("connect")).collect();
    assert_locks_all(&mut clients[0], "first");
    assert_eq!(locks(&mut clients[1], "second"), 0);

    cluster.arm(NOBODY_IS_TOLD).expect("arm");
    moves::start(&http, TOPIC, 0, &groups[1]).expect("move");
    cluster.await_death(NOBODY_IS_TOLD, MOVED).expect("a death");

    assert_eq!(locks(&mut clients[1], "second"), 0, "they went along");
    ask(&mut clients[2], request::UNLOCK_BATCH_MQ, "first");
    assert_locks_all(&mut clients[1], "second");
    assert_eq!(locks(&mut clients[0], "first"), 0);
}
