//! Serves the metrics history. Each node retains its own ([`flotilla_cluster_view::history`]), and any node can
//! aggregate those of all nodes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_api::http::{History, HistoryMinute, HistoryQuery};
use flotilla_cluster_view::calls::{self, PeerCall};
use flotilla_cluster_view::history::{HistoryScope, MINUTE_MS, RECENT_BUCKET_MS};
use flotilla_cluster_view::{Broker, sampling};
use flotilla_controller::features::Feature;
use flotilla_raft_store::blocking;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::problem::Problem;
use super::response::ReadResult;

/// Timeout for fetching another node's history. Console pages wait for it.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The bucket length of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// One minute, for the last hours.
    Minute,
    /// A few seconds, for the last minutes. Has no consumer lag, and no data of nodes before release 0.3.0.
    Recent,
}

impl Resolution {
    /// Returns the bucket length in milliseconds.
    pub fn bucket_ms(self) -> i64 {
        match self {
            Self::Minute => MINUTE_MS,
            Self::Recent => RECENT_BUCKET_MS,
        }
    }
}

/// The buckets that a query selects.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// The earliest start of a bucket, in Unix milliseconds.
    pub since_ms: i64,
    pub resolution: Resolution,
}

/// One element of the response to [`PeerCall::History`].
#[derive(Serialize)]
struct PeerMinute {
    #[serde(flatten)]
    minute: HistoryMinute,
    /// The recent history, on the last element only. Release 0.2.0 neither sends nor reads this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    recent: Option<Vec<HistoryMinute>>,
}

/// Reads only the recent history of a [`PeerMinute`].
#[derive(Deserialize)]
struct PeerRecent {
    recent: Option<Vec<HistoryMinute>>,
}

/// `GET /v1/history`.
pub async fn find(broker: &Arc<Broker>, query: HistoryQuery) -> Result<ReadResult<History>, Problem> {
    let window = Window {
        since_ms: query.since.unwrap_or_default(),
        resolution: Resolution::Minute,
    };
    let found = match (&query.topic, &query.consumer_group, &query.node) {
        (None, None, None) => of_cluster(broker, HistoryScope::Node, window).await,
        (Some(topic), None, None) => {
            ensure_exists(broker.directory.topic(topic).is_some(), "topic", topic)?;
            of_cluster(broker, HistoryScope::Topic(topic), window).await
        }
        (None, Some(group), None) => {
            ensure_exists(
                broker.directory.subscription_group(group).is_some(),
                "consumer group",
                group,
            )?;
            of_cluster(broker, HistoryScope::ConsumerGroup(group), window).await
        }
        (None, None, Some(node)) => {
            let is_known = broker.metadata.read(|metadata| metadata.nodes.contains_key(node));
            ensure_exists(is_known, "node", node)?;
            of_nodes(broker, vec![node.clone()], HistoryScope::Node, window).await
        }
        _ => {
            return Err(Problem::malformed(
                "specify at most one of topic, consumer_group and node",
            ));
        }
    };
    Ok(ReadResult::fresh(found))
}

fn ensure_exists(is_known: bool, what: &str, name: &str) -> Result<(), Problem> {
    match is_known {
        true => Ok(()),
        false => Err(Problem::missing(what, name)),
    }
}

/// Aggregates the history of all nodes.
pub async fn of_cluster(broker: &Broker, about: HistoryScope<'_>, window: Window) -> History {
    let nodes = broker
        .metadata
        .read(|metadata| metadata.nodes.keys().cloned().collect());
    of_nodes(broker, nodes, about, window).await
}

/// Aggregates the history of the given nodes.
pub async fn of_nodes(broker: &Broker, nodes: Vec<String>, about: HistoryScope<'_>, window: Window) -> History {
    let responses = join_all(nodes.iter().map(|node| fetch(broker, node, about, window))).await;
    let silent = nodes.iter().zip(&responses).filter(|(_, response)| response.is_none());
    History {
        missing: silent.map(|(node, _)| node.clone()).collect(),
        minutes: blocking::in_place(|| aggregate(responses.into_iter().flatten())),
        stale: false,
    }
}

async fn fetch(broker: &Broker, node: &str, about: HistoryScope<'_>, window: Window) -> Option<Vec<HistoryMinute>> {
    let Window { since_ms, resolution } = window;
    if node == broker.node {
        // Take a sample first, so that the current bucket is up to date.
        sampling::sample_node(broker);
        return Some(blocking::in_place(|| match resolution {
            Resolution::Minute => broker.history.query(about, since_ms),
            Resolution::Recent => broker.history.query_recent(about, since_ms),
        }));
    }
    if !broker.directory.allows(Feature::History) || !broker.peers.is_live(node) {
        return None;
    }
    let call = PeerCall::History { about, since_ms };
    let response = calls::call_node(broker, node, &call, Instant::now() + FETCH_TIMEOUT).await;
    decode(&response.ok()?, resolution)
}

/// Serves a history request from another node.
pub fn serve(broker: &Broker, about: HistoryScope<'_>, since_ms: i64) -> Bytes {
    sampling::sample_node(broker);
    let history = &broker.history;
    blocking::in_place(|| encode(history.query(about, since_ms), history.query_recent(about, since_ms)))
}

fn encode(minutes: Vec<HistoryMinute>, recent: Vec<HistoryMinute>) -> Bytes {
    let elements = minutes.into_iter().map(|minute| PeerMinute { minute, recent: None });
    let mut elements: Vec<PeerMinute> = elements.collect();
    if let Some(last) = elements.last_mut() {
        last.recent = Some(recent);
    }
    serde_json::to_vec(&elements).map_or_else(|_| Bytes::new(), Bytes::from)
}

/// Returns `None` if the response is malformed or lacks the resolution.
fn decode(response: &[u8], resolution: Resolution) -> Option<Vec<HistoryMinute>> {
    match resolution {
        Resolution::Minute => serde_json::from_slice(response).ok(),
        Resolution::Recent => serde_json::from_slice::<Vec<PeerRecent>>(response).ok()?.pop()?.recent,
    }
}

/// Sums the histories of several nodes, bucket by bucket.
fn aggregate(parts: impl Iterator<Item = Vec<HistoryMinute>>) -> Vec<HistoryMinute> {
    let mut minutes: BTreeMap<i64, HistoryMinute> = BTreeMap::new();
    for minute in parts.flatten() {
        match minutes.entry(minute.at) {
            Entry::Vacant(entry) => _ = entry.insert(minute),
            Entry::Occupied(mut sum) => add(sum.get_mut(), minute),
        }
    }
    minutes.into_values().collect()
}

fn add(sum: &mut HistoryMinute, part: HistoryMinute) {
    let add = |sum: &mut Option<u64>, part: Option<u64>| {
        if let Some(part) = part {
            *sum.get_or_insert_default() += part;
        }
    };
    sum.nodes += part.nodes;
    add(&mut sum.messages_in, part.messages_in);
    add(&mut sum.bytes_in, part.bytes_in);
    add(&mut sum.messages_out, part.messages_out);
    add(&mut sum.bytes_out, part.bytes_out);
    add(&mut sum.leads, part.leads);
    add(&mut sum.lag, part.lag);
    for (topic, queues) in part.queues {
        let known = sum.queues.entry(topic).or_default();
        for (queue, lag) in queues {
            let before = known.get(&queue).copied().unwrap_or_default();
            known.insert(queue, lag.max(before));
            // Both nodes led the queue during that minute, so count its lag once.
            sum.lag = sum.lag.map(|sum| sum - lag.min(before));
        }
    }
    (sum.disk_used_bytes, sum.disk_size_bytes) = (None, None);
}

#[cfg(test)]
mod tests {
    use flotilla_cluster_view::replies;
    use serde_json::json;

    use super::*;

    const MINUTE: i64 = 60_000;

    fn came_in(minute: i64, messages: u64) -> HistoryMinute {
        HistoryMinute {
            at: minute * MINUTE,
            nodes: 1,
            messages_in: Some(messages),
            disk_used_bytes: Some(5),
            ..HistoryMinute::default()
        }
    }

    fn left(lag: u64, queues: &[(u32, u64)]) -> HistoryMinute {
        HistoryMinute {
            nodes: 1,
            lag: Some(lag),
            queues: match queues {
                [] => BTreeMap::new(),
                queues => [("T".to_owned(), queues.iter().copied().collect())].into(),
            },
            ..HistoryMinute::default()
        }
    }

    #[test]
    fn nodes_are_summed_per_minute_despite_restarts_and_clock_skew() {
        let steady = vec![came_in(1, 10), came_in(2, 10), came_in(3, 10)];
        let restarted = vec![came_in(3, 4)];
        let ahead = vec![came_in(2, 1), came_in(3, 1), came_in(4, 1)];
        let told = aggregate([steady, restarted, ahead].into_iter());
        let told = told
            .iter()
            .map(|minute| (minute.at / MINUTE, minute.nodes, minute.messages_in));
        let expected = [(1, 1, Some(10)), (2, 2, Some(11)), (3, 3, Some(15)), (4, 1, Some(1))];
        assert_eq!(told.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn disk_usage_is_not_summed_and_missing_metrics_stay_missing() {
        let one = aggregate([vec![came_in(1, 10)]].into_iter());
        assert_eq!((one[0].disk_used_bytes, one[0].messages_out), (Some(5), None));
        let two = aggregate([vec![came_in(1, 10)], vec![came_in(1, 10)]].into_iter());
        assert_eq!((two[0].disk_used_bytes, two[0].messages_out), (None, None));
    }

    #[test]
    fn queue_lag_is_counted_once_across_two_leaders() {
        let parts = [left(9, &[(0, 7), (1, 2)]), left(13, &[(0, 8), (2, 5)]), left(100, &[])];
        let told = aggregate(parts.map(|part| vec![part]).into_iter());
        assert_eq!(told[0].lag, Some(8 + 2 + 5 + 100));
        assert_eq!(
            told[0].queues,
            [("T".to_owned(), [(0, 8), (1, 2), (2, 5)].into())].into()
        );
    }

    #[test]
    fn peer_response_carries_both_resolutions_and_stays_compatible() {
        let (minutes, recent) = (vec![came_in(1, 10), left(7, &[(3, 7)])], vec![came_in(2, 4)]);
        let released = serde_json::to_vec(&minutes).unwrap();
        let current = encode(minutes.clone(), recent.clone());
        assert_eq!(decode(&current, Resolution::Minute).as_ref(), Some(&minutes));
        assert_eq!(decode(&current, Resolution::Recent), Some(recent));
        assert_eq!(decode(&released, Resolution::Minute), Some(minutes));
        assert_eq!(decode(&released, Resolution::Recent), None);
    }

    #[test]
    fn history_of_other_releases_is_parsed_or_skipped() {
        let newer = json!([{ "at": 60_000, "nodes": 1, "messages_in": 3, "later": {} }]).to_string();
        let told: Vec<HistoryMinute> = serde_json::from_str(&newer).unwrap();
        assert_eq!(told[0].messages_in, Some(3));
        let older = serde_json::from_slice::<Vec<HistoryMinute>>(&replies::not_understood());
        assert!(older.is_err());
    }
}
