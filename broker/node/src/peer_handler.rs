//! Admits and serves connections from other nodes and controllers.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use flotilla_cluster_view::{Broker, metadata_copy};
use flotilla_controller::features::{BinaryVersion, Feature};
use flotilla_controller::metadata::Metadata;
use flotilla_process::clock::wall_ms;
use flotilla_process::threads::RaftThread;
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::transport::Purpose;
use flotilla_tasks::cluster_health;
use flotilla_transport::peer::{
    CallKind, Channel, HandshakeRefusal, Hello, NodeInfo, PeerHandler, PeerReceiver, PeerSender,
};
use futures_util::future::{BoxFuture, FutureExt};

use super::{metadata_report, peer_calls};

/// The node's [`PeerHandler`]. Rejects all peers until the process knows its cluster and `broker` is set.
#[derive(Debug)]
pub struct NodePeerHandler {
    pub(super) node: String,
    pub(super) broker: Arc<OnceLock<Arc<Broker>>>,
}

impl PeerHandler for NodePeerHandler {
    fn admit(&self, hello: &Hello) -> Result<(), HandshakeRefusal> {
        let broker = self.broker.get().ok_or(HandshakeRefusal::NotReady)?;
        // An empty controller knows neither the cluster nor this node's name. It can send only controller requests.
        if hello.channel == Channel::Calls && hello.identity.cluster == [0; 16] && hello.to.is_empty() {
            return hello.check_level(broker.metadata.read(|metadata| metadata.cluster.feature_level));
        }
        if hello.identity.cluster != broker.peers.cluster() {
            return Err(HandshakeRefusal::Cluster);
        }
        hello.check_level(broker.metadata.read(|metadata| metadata.cluster.feature_level))?;
        if hello.to != self.node {
            return Err(HandshakeRefusal::Address);
        }
        if broker.metadata.read(|metadata| metadata.is_banned(&hello.volume)) {
            return Err(HandshakeRefusal::Banned);
        }
        let known = broker.metadata.read(|metadata| {
            metadata.nodes.contains_key(&hello.from) || metadata.controllers.contains_key(&hello.from)
        });
        match hello.channel {
            // An unknown process may have joined more recently than the local metadata shows.
            _ if !known => Err(HandshakeRefusal::Stranger),
            Channel::Calls => Ok(()),
            Channel::Raft(_) => {
                let number = u16::try_from(hello.identity.group).map_err(|_| HandshakeRefusal::Group)?;
                let replica = broker
                    .replicas
                    .get_even_if_hidden(number)
                    .ok_or(HandshakeRefusal::NotReady)?;
                if replica.identity != hello.identity {
                    return Err(HandshakeRefusal::Group);
                }
                if replica.id != hello.replica {
                    return Err(HandshakeRefusal::Replica);
                }
                // The peer may send data of a feature level that the local metadata does not show yet.
                if hello.program.is_some() && !broker.directory.allows(Feature::ClosedFolders) {
                    metadata_copy::close_directory_to_first_release(&broker.settings);
                }
                Ok(())
            }
        }
    }

    fn address(&self, peer: &str) -> Option<String> {
        let metadata = &self.broker.get()?.metadata;
        metadata.read(|metadata| metadata.address(peer).map(str::to_owned))
    }

    fn thread(&self, identity: GroupIdentity) -> RaftThread {
        RaftThread::of(identity)
    }

    fn raft(
        &self,
        identity: GroupIdentity,
        purpose: Purpose,
        sender: PeerSender,
        receiver: PeerReceiver,
    ) -> BoxFuture<'static, io::Result<()>> {
        let found = self.broker.get().and_then(|broker| {
            let replica = broker
                .replicas
                .get_even_if_hidden(u16::try_from(identity.group).ok()?)?;
            (replica.identity == identity).then(|| (broker.clone(), replica))
        });
        let Some((broker, replica)) = found else {
            return std::future::ready(Ok(())).boxed();
        };
        let may_trail = Box::new(move || !broker.clients.has_waiting_consumers());
        async move { replica.group.serve(purpose, sender, receiver, may_trail).await }.boxed()
    }

    fn call(
        self: Arc<Self>,
        kind: CallKind,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let Some(broker) = self.broker.get().cloned() else {
            return std::future::ready(Err("node is still starting".to_owned())).boxed();
        };
        match kind {
            CallKind::Info => {
                let response = serde_json::to_vec(&own_info(&broker)).map_err(|error| error.to_string());
                std::future::ready(response.map(Bytes::from)).boxed()
            }
            CallKind::Forward | CallKind::LongPoll => {
                async move { Ok(peer_calls::serve(&broker, request).await) }.boxed()
            }
            CallKind::Admin => async move { flotilla_http::serve_forwarded(&broker, request, deadline).await }.boxed(),
            CallKind::Controller => metadata_report::serve(broker, request).boxed(),
        }
    }
}

/// Returns the information that this node advertises, with the current state of its replicas.
pub fn own_info(broker: &Broker) -> NodeInfo {
    let known = broker.peers.node(&broker.node).and_then(|node| node.info);
    let revision = broker.metadata.read(Metadata::revision);
    NodeInfo {
        epoch: revision.epoch,
        timeline: revision.timeline,
        stopping: broker.condition.is_stopping(),
        clients: !broker.clients.connections.is_empty(),
        sync_us: broker
            .replicas
            .syncs
            .latency(std::time::Instant::now())
            .map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX)),
        unique_keys_max: Some(broker.replicas.unique_keys_max() as u64),
        clock_ms: Some(wall_ms()),
        unreachable: Some(broker.peers.unreachable()),
        retention: Some(broker.configured_retention()),
        program: BinaryVersion::own(),
        ..cluster_health::with_storage(broker, known.unwrap_or_default())
    }
}
