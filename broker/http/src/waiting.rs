//! Lists waiting messages: delayed messages and half messages of transactions.

use std::sync::Arc;

use flotilla_api::http::{Items, WaitingMessage, WaitingQuery};
use flotilla_cluster::context::Broker;

use super::execute::read_all;
use super::leader_handlers::requests::reads;
use super::problem::Problem;
use super::response::ReadResult;
use super::topics;

/// Maximum number of messages returned.
pub const LISTED_MAX: usize = 256;

/// Returns a topic's waiting messages from all Raft groups, oldest first; with `undecided`, only half messages.
pub async fn list(
    broker: &Arc<Broker>,
    topic: &str,
    query: WaitingQuery,
) -> Result<ReadResult<Items<WaitingMessage>>, Problem> {
    topics::find(&broker.directory, topic)?;
    let max = query.max.unwrap_or(LISTED_MAX).clamp(1, LISTED_MAX);
    let part = reads::Waiting {
        topic: topic.to_owned(),
        undecided: query.undecided,
        max,
    };
    // Query all Raft groups: a message waits in the group that accepted it, even if its queue has moved since.
    let groups: Vec<u16> = broker.directory.group_numbers();
    Ok(read_all(broker, &groups, &part).await.map(|found| {
        let mut messages: Vec<WaitingMessage> = found.into_iter().flatten().collect();
        messages.sort_by_key(|message| message.born_at);
        messages.truncate(max);
        Items::all(messages)
    }))
}
