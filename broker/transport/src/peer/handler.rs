//! Defines how a process handles connections and calls from its peers.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flotilla_process::threads::RaftThread;
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::transport::Purpose;
use futures_util::future::BoxFuture;

use super::handshake::{HandshakeRefusal, Hello};
use super::stream::{PeerReceiver, PeerSender};

pub trait PeerHandler: Send + Sync + 'static {
    /// Decides whether to accept a peer.
    fn admit(&self, hello: &Hello) -> Result<(), HandshakeRefusal>;

    /// Returns the known `host:port` of an accepted peer, if any.
    fn address(&self, peer: &str) -> Option<String>;

    /// Returns the thread that serves a Raft group's connections.
    fn thread(&self, _identity: GroupIdentity) -> RaftThread {
        RaftThread::default()
    }

    /// Serves a connection of a Raft group until it closes.
    fn raft(
        &self,
        identity: GroupIdentity,
        purpose: Purpose,
        sender: PeerSender,
        receiver: PeerReceiver,
    ) -> BoxFuture<'static, io::Result<()>>;

    /// Handles a call. An `Err` is a message for the other node's log, and means an unknown outcome for the caller.
    fn call(
        self: Arc<Self>,
        kind: CallKind,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, String>>;
}

/// The type of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// A forwarded client request.
    Forward,
    /// A probe for the node's identity and status.
    Info,
    /// An operation of the admin API.
    Admin,
    /// A request to a controller.
    Controller,
    /// A forwarded client request that may wait for a message.
    LongPoll,
}

impl CallKind {
    pub(super) const fn to_byte(self) -> u8 {
        match self {
            Self::Forward => 0,
            Self::Info => 1,
            Self::Admin => 2,
            Self::Controller => 3,
            Self::LongPoll => 4,
        }
    }

    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Forward),
            1 => Some(Self::Info),
            2 => Some(Self::Admin),
            3 => Some(Self::Controller),
            4 => Some(Self::LongPoll),
            _ => None,
        }
    }
}
