//! Test stub for a peer that admits every dialler and handles calls with a function.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flotilla_raft_store::identity::GroupIdentity;
use flotilla_raft_store::transport::Purpose;
use futures_util::future::BoxFuture;

use super::{CallKind, HandshakeRefusal, Hello, PeerHandler, PeerReceiver, PeerSender};

pub struct StubPeer<F>(pub F);

impl<F: Fn(Bytes) -> Bytes + Send + Sync + 'static> PeerHandler for StubPeer<F> {
    fn admit(&self, _: &Hello) -> Result<(), HandshakeRefusal> {
        Ok(())
    }

    fn address(&self, _: &str) -> Option<String> {
        None
    }

    fn raft(&self, _: GroupIdentity, _: Purpose, _: PeerSender, _: PeerReceiver) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn call(self: Arc<Self>, _: CallKind, request: Bytes, _: Instant) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(std::future::ready(Ok((self.0)(request))))
    }
}

/// Returns the handshake of `n1` for calls to `n2`.
#[cfg(test)]
pub(super) fn calls_hello() -> Hello {
    Hello {
        channel: super::Channel::Calls,
        identity: super::calls_identity([1; 16]),
        replica: 0,
        from: "n1".to_owned(),
        to: "n2".to_owned(),
        program: None,
        volume: String::new(),
    }
}
