//! Requests that many tests make on the way to their subject: builders, and calls that must succeed.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use serde_json::{Value, json};

use crate::client::{Client, SUCCESS, expect};
use crate::http::Http;
use crate::moves;

impl Http {
    /// Like [`Http::put_retrying`], for a request that must create or update its resource. Returns the response body.
    pub fn put_ok(&self, path: &str, body: &Value) -> Result<Value> {
        let (status, response) = self.put_retrying(path, body)?;
        ensure!([200, 201].contains(&status), "PUT {path}: {status} {response}");
        Ok(response)
    }

    /// Like [`Http::post_retrying`], for a request that must get status 200. Returns the response body.
    pub fn post_ok(&self, path: &str, body: &Value) -> Result<Value> {
        let (status, response) = self.post_retrying(path, body)?;
        ensure!(status == 200, "POST {path}: {status} {response}");
        Ok(response)
    }

    /// Returns the members of a consumer group.
    pub fn members(&self, group: &str) -> Result<Vec<Value>> {
        let document = self.get_ok(&format!("/v1/consumer-groups/{group}"))?;
        let members = document["members"].as_array().cloned();
        members.with_context(|| format!("members in {document}"))
    }
}

impl Client {
    /// Like [`Client::call_idempotent`], for a request that must succeed.
    pub fn call_ok(&mut self, request: RemotingCommand) -> Result<RemotingCommand> {
        let response = self.call_idempotent(request)?;
        expect(&response, &[SUCCESS])?;
        Ok(response)
    }
}

/// Moves a queue from `g1` to `g2`, or from any other Raft group to `g1`. Returns its new Raft group.
pub fn move_elsewhere(http: &Http, topic: &str, queue: u32, limit: Duration) -> Result<&'static str> {
    let owners = http.owners(topic)?;
    let source = owners.get(queue as usize).context("no such queue")?;
    let target = if source == "g1" { "g2" } else { "g1" };
    moves::complete(http, topic, queue, target, limit)?;
    Ok(target)
}

/// Builds a request that creates or updates a topic, with only the required fields.
pub fn topic_request(topic: &str, queues: u32, permission: u32) -> RemotingCommand {
    RemotingCommand::request(request::UPDATE_AND_CREATE_TOPIC)
        .with_field("topic", topic)
        .with_field("readQueueNums", queues)
        .with_field("writeQueueNums", queues)
        .with_field("perm", permission)
}

/// Describes a clustering push consumer of one topic, as an entry of a heartbeat's `consumerDataSet`.
pub fn consumer_data(group: &str, topic: &str, expression: &str) -> Value {
    json!({
        "groupName": group, "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING",
        "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET",
        "subscriptionDataSet": [{ "topic": topic, "subString": expression, "subVersion": 1 }],
    })
}

/// Builds the request with which a client leaves a consumer group.
pub fn unregister_request(client_id: &str, group: &str) -> RemotingCommand {
    RemotingCommand::request(request::UNREGISTER_CLIENT)
        .with_field("clientID", client_id)
        .with_field("consumerGroup", group)
}
