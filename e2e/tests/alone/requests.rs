//! Requests that outlast a stall of the machine. `make soak` makes one attempt only: see [`flotilla_e2e::retry`].

use std::time::Duration;

use anyhow::{Result, ensure};
use flotilla_e2e::client::{self, Client};
use flotilla_e2e::cluster::Cluster;
use flotilla_e2e::http::Http;
use flotilla_e2e::{retry, time_bound, wait};

/// Sends a message; returns its offset and the number of attempts, each of which may have stored a copy.
pub fn send(client: &mut Client, topic: &str, queue: u32, body: &str) -> Result<(i64, i64)> {
    let mut attempts = 0;
    let attempt = || {
        attempts += 1;
        client.call(client::send_request(topic, queue.into(), body.to_owned()))
    };
    let response = retry::while_transient(attempt, client::is_transient)?;
    client::expect(&response, &[client::SUCCESS])?;
    Ok((client::number(&response, "queueOffset")?, attempts))
}

/// Sends to a queue that ends at `end` and has no other producer. Returns the offset: `end`, unless the send was retried.
pub fn append(client: &mut Client, topic: &str, queue: u32, end: i64, body: &str) -> Result<i64> {
    let (offset, attempts) = send(client, topic, queue, body)?;
    ensure!(
        (end..end + attempts).contains(&offset),
        "offset {offset} after {attempts} attempts, where {end} was next"
    );
    Ok(offset)
}

/// Appends a message and pulls it back; returns the new end of the queue.
pub fn round_trip(client: &mut Client, topic: &str, queue: u32, end: i64) -> i64 {
    let body = format!("message {end}");
    let offset = append(client, topic, queue, end, &body).expect("send");
    assert_eq!(client.pull(topic, queue, offset).expect("pull"), [(offset, body)]);
    offset + 1
}

/// Returns the number of client connections of the first node.
pub fn connections(cluster: &Cluster) -> Result<usize> {
    let metrics = cluster.http(0).metrics()?;
    Ok(metrics.get("flotilla_connections", &[]).unwrap_or_default() as usize)
}

/// Starts a move and waits until it reaches the armed fail point; returns the move's id. A stall can cancel the move before
/// that: then it is requested again.
pub fn move_until(
    cluster: &Cluster,
    http: &Http,
    point: &str,
    limit: Duration,
    start: impl Fn() -> Result<u64>,
) -> Result<u64> {
    let (mut id, mut requests) = (start()?, 1);
    wait::until(&format!("some process reaches {point}"), limit, || {
        if !cluster.is_armed(point) {
            return Ok(Some(()));
        }
        if http.get_ok(&format!("/v1/moves/{id}"))?["state"] == "cancelled" && cluster.is_armed(point) {
            (id, requests) = (start()?, requests + 1);
        }
        Ok(None)
    })?;
    time_bound!(requests == 1, "{requests} moves were needed to reach {point}");
    Ok(id)
}
