//! Finds processes that consume with the same client id. They count as one member, so each of them takes the same queues.
//!
//! Connections do not tell processes apart: one process sends heartbeats on several, and for a while after a change of its
//! route it has pulls on two. So an id that pulls on several connections is only a suspect. Each of those is asked when its
//! consumer started, and only different answers prove that there are two.
//!
//! ```text
//! request:  (hash of a suspect's client id: 8)*
//! response: (hash of a client id: 8 | start time, or 0 if unknown: 8)*, once for each connection that pulls
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::consumer::RunningInfoHeader;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::calls::{self, PeerCall};
use flotilla_cluster_view::pulled_queues::name_hash;
use flotilla_connected_clients::connection_table::MemberConnection;
use flotilla_controller::features::Feature;
use futures_util::future::{BoxFuture, join, join_all};
use tokio::time::Instant;

const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The connections that a node asks for one request. The start times of further ones stay unknown.
const ASKED_MAX: usize = 32;
const UNKNOWN: u64 = 0;

/// Returns the [`name_hash`] of each client id that several running consumers of the group have.
pub fn find<'a>(broker: &'a Broker, consumer_group: &'a str) -> BoxFuture<'a, BTreeSet<u64>> {
    Box::pin(async move {
        if !broker.directory.allows(Feature::PullingClients) {
            return BTreeSet::new();
        }
        let mut suspects = start_times(broker, consumer_group, &[]).await;
        suspects.retain(|_, connections| connections.len() > 1);
        if suspects.is_empty() {
            return BTreeSet::new();
        }
        let suspects = Vec::from_iter(suspects.into_keys().flat_map(u64::to_be_bytes));
        let mut shared = start_times(broker, consumer_group, &suspects).await;
        shared.retain(|_, times| BTreeSet::from_iter(times.iter().filter(|time| **time != UNKNOWN)).len() > 1);
        shared.into_keys().collect()
    })
}

/// Returns the start time of each connection that pulls at any node, by client id.
async fn start_times(broker: &Broker, consumer_group: &str, suspects: &[u8]) -> BTreeMap<u64, Vec<u64>> {
    let call = PeerCall::Pullers {
        consumer_group,
        suspects,
    };
    let others = calls::call_other_nodes(broker, &call, PEER_TIMEOUT);
    let (here, others) = join(serve(broker, consumer_group, suspects), others).await;
    let mut times: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for mut response in others.into_iter().flatten().chain([here]) {
        while let (Ok(client), Ok(time)) = (response.try_get_u64(), response.try_get_u64()) {
            times.entry(client).or_default().push(time);
        }
    }
    times
}

/// Serves this node's part of [`find`].
pub async fn serve(broker: &Broker, consumer_group: &str, mut suspects: &[u8]) -> Bytes {
    let suspects = BTreeSet::from_iter(std::iter::from_fn(|| suspects.try_get_u64().ok()));
    let pulling = broker
        .pulled_queues
        .connections(name_hash(consumer_group), 0..=u64::MAX, Instant::now());
    let mut members = broker.clients.connections.remoting_members(consumer_group, &pulling);
    let is_suspect = |member: &MemberConnection| suspects.contains(&name_hash(&member.client_id));
    // Suspects come first, and those with the same id together.
    members.sort_by_cached_key(|member| (!is_suspect(member), name_hash(&member.client_id)));
    let asked = members.iter().filter(|member| is_suspect(member)).take(ASKED_MAX);
    let asked = Vec::from_iter(asked.map(|member| ask(member, consumer_group)));
    let mut times = join_all(asked).await.into_iter();
    let mut response = BytesMut::new();
    for member in &members {
        response.put_u64(name_hash(&member.client_id));
        response.put_u64(times.next().flatten().unwrap_or(UNKNOWN));
    }
    response.freeze()
}

async fn ask(member: &MemberConnection, consumer_group: &str) -> Option<u64> {
    let mut request = RemotingCommand::request(codes::GET_CONSUMER_RUNNING_INFO);
    let header = RunningInfoHeader {
        consumer_group,
        client_id: &member.client_id,
        stacks: Some(false),
    };
    header.encode(&mut request.fields);
    start_time(&member.connection.call(request, CLIENT_TIMEOUT).await.ok()?.body)
}

/// Reads the start time from a client's report. That is not valid JSON, because some of its keys are objects.
fn start_time(report: &[u8]) -> Option<u64> {
    let report = String::from_utf8_lossy(report);
    let (_, rest) = report.split_once("\"PROP_CONSUMER_START_TIMESTAMP\"")?;
    let value = rest.trim_start_matches([':', ' ', '"']);
    value.split(|next: char| !next.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_time_is_read_from_compact_and_indented_reports() {
        let compact = br#"{"mqTable":{{"queueId":0}:{}},"properties":{"PROP_CONSUMER_START_TIMESTAMP":"17","a":"1"}}"#;
        assert_eq!(start_time(compact), Some(17));
        assert_eq!(
            start_time(b"{\n  \"PROP_CONSUMER_START_TIMESTAMP\" : \"18\"\n}"),
            Some(18)
        );
        assert_eq!(start_time(br#"{"PROP_CONSUMER_START_TIMESTAMP":"","a":"1"}"#), None);
        assert_eq!(start_time(b""), None);
    }
}
