//! Builds requests for light queues, and checks what their consumers receive.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_api::properties;
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use serde_json::{Value, json};

use crate::client::{Client, bound_request, number, pull_request, pulled, send_request};
use crate::cluster::Cluster;
use crate::http::Http;
use crate::requests::consumer_group_request;
use crate::wait;

const DELIVERED_WITHIN: Duration = Duration::from_secs(20);

/// Creates a lite topic.
pub fn create(http: &Http, topic: &str, queues: u32) -> Result<()> {
    let settings = json!({ "queues": queues, "type": "lite" });
    http.put_ok(&format!("/v1/topics/{topic}"), &settings).map(drop)
}

/// Creates a consumer group that is bound to a lite topic, with more `attributes`.
pub fn bind(cluster: &Cluster, group: &str, topic: &str, attributes: &[(&str, &str)]) -> Result<()> {
    let mut settings = json!({ "attributes": { "+lite.bind.topic": topic } });
    for (name, value) in attributes {
        settings["attributes"][format!("+{name}")] = json!(value);
    }
    cluster
        .client(0)?
        .call_ok(consumer_group_request(group, settings))
        .map(drop)
}

fn with_property(topic: &str, property: (&str, &str), body: &str) -> RemotingCommand {
    let mut request = send_request(topic, 0, body.to_owned());
    request.fields.set("properties", properties::encode([property]));
    request
}

/// Builds a send to a light queue of a lite topic. The node replaces the queue number.
pub fn lite_request(topic: &str, name: &str, body: &str) -> RemotingCommand {
    let mut request = with_property(topic, (properties::LITE_TOPIC, name), body);
    request.fields.set("queueId", -1_i64);
    request
}

/// Builds a send to queue 0 of a topic, and to a comma-separated list of LMQs.
pub fn dispatch_request(topic: &str, list: &str, body: &str) -> RemotingCommand {
    with_property(topic, (properties::INNER_MULTI_DISPATCH, list), body)
}

/// Returns the bodies of all messages in an LMQ, which were sent to `topic`.
pub fn read_lmq(client: &mut Client, name: &str, topic: &str) -> Result<Vec<String>> {
    let end = client.call_ok(bound_request(request::GET_MAX_OFFSET, name, 0))?;
    let (end, mut next, mut bodies) = (number(&end, "offset")?, 0, Vec::new());
    while next < end {
        let answer = client.call_idempotent(pull_request(name, 0, next, Duration::ZERO))?;
        bodies.extend(pulled(&answer, topic, 0)?.into_iter().map(|(_, body)| body));
        let after = number(&answer, "nextBeginOffset")?;
        ensure!(after > next, "{name} stays at {next} of {end}: {answer:?}");
        next = after;
    }
    Ok(bodies)
}

/// Returns the bodies in the response to an HTTP receive, and the request that acknowledges them.
pub fn received(response: &Value) -> Result<(Vec<String>, Value)> {
    let items = response["items"].as_array().with_context(|| response.to_string())?;
    let mut bodies = Vec::new();
    for item in items {
        let encoded = item["body_base64"].as_str().context("body_base64")?;
        bodies.push(String::from_utf8(BASE64.decode(encoded)?)?);
    }
    let handles: Vec<&Value> = items.iter().map(|item| &item["handle"]).collect();
    Ok((bodies, json!({ "handles": handles })))
}

/// Receives and acknowledges the messages of a light queue over HTTP until `last` has arrived, and returns their bodies.
pub fn receive_until(http: &Http, topic: &str, group: &str, name: &str, last: &str) -> Result<Vec<String>> {
    let mut delivered: Vec<String> = Vec::new();
    wait::until(&format!("{last} arrives in {name}"), DELIVERED_WITHIN, || {
        let wanted = json!({ "group": group, "light_queue": name, "max": 32, "invisible": "10s" });
        let (bodies, handles) = received(&http.post_retrying(&format!("/v1/topics/{topic}/receive"), &wanted)?.1)?;
        if !bodies.is_empty() {
            delivered.extend(bodies);
            http.post_retrying(&format!("/v1/topics/{topic}/acks"), &handles)?;
        }
        Ok(delivered.iter().any(|body| body == last).then_some(()))
    })?;
    Ok(delivered)
}

/// Fails unless the first deliveries of the acknowledged messages of one light queue are complete and in order. Other
/// messages are ignored: a send whose outcome is unknown may be stored at any time.
pub fn check_order(name: &str, acknowledged: &[String], delivered: &[String]) -> Result<()> {
    let mut missing: BTreeSet<&String> = acknowledged.iter().collect();
    let first: Vec<&String> = delivered.iter().filter(|body| missing.remove(body)).collect();
    ensure!(
        first.iter().copied().eq(acknowledged),
        "{name} delivered {delivered:?} for {acknowledged:?}"
    );
    Ok(())
}
