//! Changes the topics and consumer groups of a running cluster.

use anyhow::{Result, ensure};
use flotilla_api::remoting::codes::request;
use flotilla_api::remoting::frame::RemotingCommand;
use serde_json::{Value, json};

use crate::http::Http;

impl Http {
    /// Changes the settings of a topic that must exist.
    pub fn update_topic(&self, topic: &str, settings: &Value) -> Result<()> {
        let (status, response) = self.put_retrying(&format!("/v1/topics/{topic}"), settings)?;
        ensure!(status == 200, "update {topic} with {settings}: {status} {response}");
        Ok(())
    }

    /// Deletes a topic that must exist.
    pub fn delete_topic(&self, topic: &str) -> Result<()> {
        let response = self.request("DELETE", &format!("/v1/topics/{topic}"), None)?;
        ensure!(response.status == 204, "delete {topic}: {response:?}");
        Ok(())
    }
}

/// Builds a request that creates or updates a consumer group, with these settings beside the defaults.
pub fn consumer_group_request(group: &str, mut settings: Value) -> RemotingCommand {
    settings["groupName"] = json!(group);
    RemotingCommand::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(settings.to_string())
}
