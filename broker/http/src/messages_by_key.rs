//! Lists the messages with a key in all Raft groups of a topic, newest first.

use std::cmp::Reverse;
use std::sync::Arc;

use flotilla_api::http::Message;
use flotilla_cluster_view::Broker;
use futures_util::future::join_all;

use super::execute::read;
use super::leader_handlers::messages::KeyMatches;
use super::leader_handlers::requests::reads;
use super::problem::Problem;
use super::response::ReadResult;
use super::topics;

/// Selects messages by key.
#[derive(Clone, Copy, Default)]
pub struct KeyFilter<'a> {
    pub topic: &'a str,
    pub key: &'a str,
    pub queue: Option<u32>,
    /// The earliest store time, in Unix milliseconds.
    pub since: Option<i64>,
    /// The latest store time, in Unix milliseconds.
    pub until: Option<i64>,
}

/// The result of a search.
#[derive(Default)]
pub struct KeyedMessages {
    pub messages: Vec<Message>,
    /// A limit ended the list. The other messages are not newer than its last one.
    pub has_more: bool,
    /// Some tiered messages were not searched.
    pub lacks_tiered: bool,
    /// A Raft group could not be searched.
    pub lacks_groups: bool,
}

impl KeyedMessages {
    /// Returns whether messages may be missing, for any reason.
    pub fn is_incomplete(&self) -> bool {
        self.has_more || self.lacks_tiered || self.lacks_groups
    }
}

/// Returns up to `max` messages, or fewer if they are large.
pub async fn find(
    broker: &Arc<Broker>,
    filter: KeyFilter<'_>,
    max: usize,
) -> Result<ReadResult<KeyedMessages>, Problem> {
    // One more message tells a full list from one that is cut.
    let mut found = search(broker, filter, max + 1).await?;
    found.value.has_more |= found.value.messages.len() > max;
    found.value.messages.truncate(max);
    Ok(found)
}

/// Asks each Raft group for up to `max` messages. If one fails and nothing else is found, the failure is the result.
pub(crate) async fn search(
    broker: &Arc<Broker>,
    filter: KeyFilter<'_>,
    max: usize,
) -> Result<ReadResult<KeyedMessages>, Problem> {
    let topic = topics::find(&broker.directory, filter.topic)?;
    if let Some(queue) = filter.queue.filter(|queue| *queue as usize >= topic.queues.len()) {
        return Err(Problem::not_found(format!(
            "queue {queue} of {} does not exist",
            filter.topic
        )));
    }
    let part = reads::Key {
        topic: filter.topic.to_owned(),
        key: filter.key.to_owned(),
        max,
        since: Some(filter.since.map_or(-1, |since| since.max(0))),
        until: filter.until,
        queue: filter.queue,
    };
    let (mut parts, mut stale, mut failure) = (Vec::new(), false, None);
    let groups = broker.directory.groups_of(&topic);
    for found in join_all(groups.iter().map(|group| read(broker, *group, &part))).await {
        match found {
            Ok(found) => {
                stale |= found.stale;
                parts.push(found.value);
            }
            Err(problem) => (stale, failure) = (true, Some(problem)),
        }
    }
    let mut value = merge(parts, filter, max);
    value.lacks_groups = failure.is_some();
    match failure.filter(|_| value.messages.is_empty()) {
        Some(problem) => Err(problem),
        None => Ok(ReadResult { value, stale }),
    }
}

/// Merges the parts of the Raft groups, each of at most `max` messages. The list ends where the first of them is cut, so
/// that a search that continues from its last message skips none.
fn merge(parts: Vec<KeyMatches>, filter: KeyFilter<'_>, max: usize) -> KeyedMessages {
    let (mut all, mut since) = (KeyedMessages::default(), filter.since);
    for part in parts {
        let (items, is_cut) = match part {
            KeyMatches::Complete(items) => (items, false),
            KeyMatches::Partial { items, is_cut } => {
                all.lacks_tiered |= !is_cut;
                (items, is_cut)
            }
        };
        // Leaders before release 0.5.0 do not report a cut, and ignore `until` and `queue`.
        if is_cut || items.len() >= max {
            all.has_more = true;
            since = since.max(items.iter().map(|message| message.stored_at).min());
        }
        all.messages.extend(items);
    }
    all.messages.retain(|message| {
        Some(message.stored_at) >= since
            && filter.until.is_none_or(|until| message.stored_at <= until)
            && filter.queue.is_none_or(|queue| message.queue == queue)
    });
    all.messages.sort_by_key(|message| Reverse(message.stored_at));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored_at(times: &[i64]) -> Vec<Message> {
        let message = |stored_at: &i64| Message {
            stored_at: *stored_at,
            ..Message::default()
        };
        times.iter().map(message).collect()
    }

    #[test]
    fn list_ends_where_the_part_with_large_messages_is_cut() {
        let cut = KeyMatches::Partial {
            items: stored_at(&[9, 6]),
            is_cut: true,
        };
        let parts = vec![cut, KeyMatches::Complete(stored_at(&[8, 2]))];
        let all = merge(parts, KeyFilter::default(), 5);
        assert_eq!(all.messages, stored_at(&[9, 8, 6]));
        assert!(all.has_more && !all.lacks_tiered);
    }

    #[test]
    fn full_part_of_an_earlier_release_is_filtered_and_counts_as_cut() {
        let filter = KeyFilter {
            until: Some(8),
            ..KeyFilter::default()
        };
        let all = merge(vec![KeyMatches::Complete(stored_at(&[9, 8]))], filter, 2);
        assert_eq!((all.messages, all.has_more), (stored_at(&[8]), true));
    }
}
