//! Shorthands for calling the admin API in tests. They panic on failure.

use std::time::Duration;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::http::{Answer, Http};
use crate::retry;

/// A Raft group that every cluster has.
pub const GROUP: &str = "g1";
/// How long nodes may take to discover each other, and a follower to catch up with its leader.
pub const SOON: Duration = Duration::from_secs(10);

/// Starts a three-node cluster.
pub fn three() -> Cluster {
    Cluster::start(3).expect("three nodes start")
}

/// Starts a three-node cluster for a test that kills no process.
pub fn steady_three() -> Cluster {
    Cluster::steady(3).expect("three nodes start")
}

/// Starts a standalone cluster.
pub fn one() -> Cluster {
    Cluster::standalone().expect("the process starts")
}

/// Returns an admin API client for every node.
pub fn all(cluster: &Cluster) -> Vec<Http> {
    (0..cluster.len()).map(|node| cluster.http(node)).collect()
}

/// Returns the Raft group that owns a queue, and the index of its leader node.
pub fn owner(cluster: &Cluster, topic: &str, queue: usize) -> (String, usize) {
    let group = cluster.owner(topic, queue).expect("the owner of the queue");
    let leader = cluster.leader(&group).expect("one leader");
    (group, leader)
}

/// Returns the loopback address of a port.
pub fn at(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Sends a request and returns the response, regardless of its status.
pub fn ask(http: &Http, method: &str, path: &str, body: &str) -> Answer {
    let body = Some(body).filter(|body| !body.is_empty());
    http.request(method, path, body).expect("the node answers")
}

/// Sends a GET request and requires a response that is not stale.
pub fn get(http: &Http, path: &str) -> Value {
    let is_transient = |(status, body): &(u16, Value)| *status == 503 || body["stale"] == true;
    let (status, body) = retry::while_transient(|| http.get(path), is_transient).expect("read");
    assert_eq!(status, 200, "{path}: {body}");
    assert_eq!(body["stale"], Value::Null, "{path}: {body}");
    body
}

/// Sends one message, which must succeed.
pub fn send(http: &Http, topic: &str, message: Value) -> Value {
    let path = format!("/v1/topics/{topic}/messages");
    http.post_ok(&path, &message).expect("send")
}

/// Returns the messages that match a query.
pub fn found(http: &Http, query: &str) -> Value {
    get(http, &format!("/v1/messages?{query}"))
}

/// Returns the names of all topics.
pub fn topics(http: &Http) -> Vec<Value> {
    let list = get(http, "/v1/topics");
    let topics = list["items"].as_array().expect("items").iter();
    topics.map(|topic| topic["topic"].clone()).collect()
}

/// Returns the first and next offset of every queue.
pub fn queues(http: &Http, topic: &str) -> Vec<(Option<i64>, Option<i64>)> {
    let answer = get(http, &format!("/v1/topics/{topic}/queues"));
    let queues = answer["queues"].as_array().expect("queues").iter();
    queues
        .map(|queue| (queue["min_offset"].as_i64(), queue["max_offset"].as_i64()))
        .collect()
}

/// The offsets of an empty queue.
pub const EMPTY: (Option<i64>, Option<i64>) = (Some(0), Some(0));

/// Returns whether the response is a complete problem document with this status. For a write, it must state that
/// nothing was done.
pub fn is_problem(answer: &Answer, status: u16, write: bool) -> bool {
    let document = answer.json().unwrap_or_default();
    answer.status == status
        && document["status"] == status
        && answer.header("content-type") == "application/problem+json"
        && document["title"].is_string()
        && document["detail"].is_string()
        && (!write || document["outcome"] == "refused")
}
