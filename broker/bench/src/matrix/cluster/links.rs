//! Links a benchmark cluster to another one.

use serde_json::json;

use super::{LocalCluster, START_TIMEOUT};

impl LocalCluster {
    /// Mirrors a topic of `source`, with a link of the same name.
    pub(crate) fn link(&self, source: &LocalCluster, topic: &str) -> anyhow::Result<()> {
        let settings = json!({ "source": [source.name_server(0)], "topics": [topic] });
        let path = format!("/v1/links/{topic}");
        let response = self
            .api(0)
            .call_within(START_TIMEOUT, "PUT", &path, &settings.to_string())?;
        anyhow::ensure!(response.status == 201, "failed to create the link: {response:?}");
        Ok(())
    }

    /// Returns the number of messages in all queues of a topic.
    pub(crate) fn stored(&self, topic: &str) -> anyhow::Result<u64> {
        Ok(self
            .queues(topic)?
            .iter()
            .filter_map(|queue| queue["max_offset"].as_u64())
            .sum())
    }
}
