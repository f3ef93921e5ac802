//! Builds the remoting requests that create topics and consumer groups, and that join and leave a group.

use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use serde_json::{Value, json};

/// Builds a request that creates or updates a topic, with only the required fields.
pub fn topic_request(topic: &str, queues: u32, permission: u32) -> RemotingCommand {
    RemotingCommand::request(request::UPDATE_AND_CREATE_TOPIC)
        .with_field("topic", topic)
        .with_field("readQueueNums", queues)
        .with_field("writeQueueNums", queues)
        .with_field("perm", permission)
}

/// Builds a request that creates or updates a consumer group, with these settings beside the defaults.
pub fn consumer_group_request(group: &str, mut settings: Value) -> RemotingCommand {
    settings["groupName"] = json!(group);
    RemotingCommand::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(settings.to_string())
}

/// Builds a heartbeat with these entries in its `consumerDataSet` and `producerDataSet`.
pub fn heartbeat_request(client_id: &str, consumers: &[Value], producers: &[Value]) -> RemotingCommand {
    let body = json!({ "clientID": client_id, "consumerDataSet": consumers, "producerDataSet": producers });
    RemotingCommand::request(request::HEART_BEAT).with_body(body.to_string())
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
