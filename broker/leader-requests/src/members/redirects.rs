//! Resets the offsets of broadcasting C++ consumers through their next pulls.
//!
//! After RESET_CONSUMER_CLIENT_OFFSET, the C++ client, which the Python client wraps, stops pulling for two minutes. It follows
//! a redirected pull at once. A reset that is stored with the queue would redirect only the first member, so each connection
//! that pulls the topic gets its own redirects. A client's other connections get none: it might return to one much later.
//!
//! ```text
//! request:  (queue: 4 | offset: 8)*
//! response: (hash of a redirected client's id: 8)*
//! ```

use std::collections::HashSet;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_api::remoting::language;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::calls::{self, PeerCall};
use flotilla_cluster_view::pulled_queues::name_hash;
use flotilla_controller::features::Feature;
use tokio::time::Instant;

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Redirects the C++ members that are pulling the topic at any node, and returns the [`name_hash`] of their client ids.
pub async fn redirect(broker: &Broker, consumer_group: &str, topic: &str, offsets: &[(u32, i64)]) -> HashSet<u64> {
    if !broker.directory.allows(Feature::PullingClients) {
        return HashSet::new();
    }
    let mut encoded = BytesMut::new();
    for (queue, offset) in offsets {
        encoded.put_u32(*queue);
        encoded.put_i64(*offset);
    }
    let call = PeerCall::RedirectPulls {
        consumer_group,
        topic,
        offsets: &encoded,
    };
    let here = serve(broker, consumer_group, topic, &encoded);
    let others = calls::call_other_nodes(broker, &call, PEER_TIMEOUT).await;
    let mut redirected = HashSet::new();
    for mut response in others.into_iter().flatten().chain([here]) {
        redirected.extend(std::iter::from_fn(|| response.try_get_u64().ok()));
    }
    redirected
}

/// Serves this node's part of [`redirect`].
pub fn serve(broker: &Broker, consumer_group: &str, topic: &str, mut offsets: &[u8]) -> Bytes {
    let offsets = Vec::from_iter(std::iter::from_fn(|| {
        Some((offsets.try_get_u32().ok()?, offsets.try_get_i64().ok()?))
    }));
    let topics = name_hash(topic)..=name_hash(topic);
    let pulling = broker
        .pulled_queues
        .connections(name_hash(consumer_group), topics, Instant::now());
    let mut response = BytesMut::new();
    for member in broker.clients.connections.remoting_members(consumer_group, &pulling) {
        if member.language == language::CPP && member.connection.redirects.add(consumer_group, topic, &offsets) {
            // Ends its long polls.
            member.connection.resubscribed.send_replace(());
            response.put_u64(name_hash(&member.client_id));
        }
    }
    response.freeze()
}
