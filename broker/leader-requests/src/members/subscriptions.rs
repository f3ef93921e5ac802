//! Detects members of a consumer group with different subscriptions. The group then uses those of the latest heartbeat,
//! and members receive messages that they do not want. This is reported but not rejected.
//!
//! Only the nodes that a member is connected to know its subscriptions. Each node returns a digest per member, and the
//! digests are compared.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::calls::{self, PeerCall};
use flotilla_controller::features::Feature;

use crate::leader::heartbeat::{digest, digest_without_retries};

/// How long another node may take to report its clients' subscriptions.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether the members of a consumer group have different subscriptions, according to the live nodes.
pub async fn differ(broker: &Arc<Broker>, consumer_group: &str) -> bool {
    let mut digests: Vec<u64> = local_digests(broker, consumer_group).into_values().collect();
    let responses = calls::call_other_nodes(broker, &PeerCall::Subscriptions { consumer_group }, PEER_TIMEOUT).await;
    for mut response in responses.into_iter().flatten() {
        while let Ok(digest) = response.try_get_u64() {
            digests.push(digest);
        }
    }
    digests.windows(2).any(|pair| pair[0] != pair[1])
}

fn local_digests(broker: &Broker, consumer_group: &str) -> BTreeMap<String, u64> {
    let mut digests = BTreeMap::new();
    // All nodes must compute the same digest.
    let digest = match broker.directory.allows(Feature::MixedConsumers) {
        true => digest_without_retries,
        false => digest,
    };
    broker.clients.connections.for_each_client(|seen, _, _| {
        let subscriptions = seen
            .subscriptions
            .as_ref()
            .and_then(|groups| groups.get(consumer_group));
        if let Some(subscriptions) = subscriptions.filter(|_| seen.consumer_groups.contains(consumer_group)) {
            digests.insert(seen.client_id.clone(), digest(subscriptions));
        }
    });
    digests
}

/// Returns the digests of this node's clients to another node's [`differ`].
pub fn serve(broker: &Broker, consumer_group: &str) -> Bytes {
    let mut out = BytesMut::new();
    let digests = local_digests(broker, consumer_group).into_values();
    digests.for_each(|digest| out.put_u64(digest));
    out.freeze()
}
