//! Implements the dialling side of raft-store's transport.

use std::io;
use std::sync::Arc;

use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::transport::{Purpose, Transport};

use super::{PeerReceiver, PeerSender, Peers};

/// Dials members of one Raft group by name.
#[derive(Clone, Debug)]
pub struct PeerTransport {
    peers: Arc<Peers>,
    identity: GroupIdentity,
}

impl PeerTransport {
    /// Creates a transport for the Raft group `identity` that dials members through `peers`.
    pub fn new(peers: Arc<Peers>, identity: GroupIdentity) -> Self {
        Self { peers, identity }
    }
}

impl Transport for PeerTransport {
    type Sender = PeerSender;
    type Receiver = PeerReceiver;

    async fn connect(&self, replica: u64, name: &str, purpose: Purpose) -> io::Result<(PeerSender, PeerReceiver)> {
        self.peers.dial(name, purpose, self.identity, replica).await
    }
}
