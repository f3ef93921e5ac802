//! Transport between the processes of a cluster, over one port.
//!
//! A connection opens with a handshake that names the cluster, the Raft group, the purpose and both sides; a wrong
//! identity is rejected with a reason. Frames follow in order, as `length: u32 | bytes`. Connections for `raft-store`
//! are handed to their Raft group. The others carry *calls*: concurrent requests from one process to another, matched
//! with their responses by number. Nodes and controllers use the same protocol.
//!
//! Invariants: a connection dialled by name reaches the node of that name or is rejected, and its address is resolved
//! on every connect (`process/dns.rs`). Every buffer has a named limit. A killed process resets its connections (linger 0),
//! so its peers notice immediately. The meaning of calls is defined elsewhere (`broker/cluster-view/src/calls.rs`,
//! `broker/http`).

mod calls;
pub mod controllers;
mod dial;
mod handler;
mod handshake;
pub mod leaders;
mod link;
mod listener;
mod stream;
#[cfg(any(test, feature = "testing"))]
pub mod stub;
mod table;
#[cfg(test)]
mod tls_test;
mod transport;

use std::io;
use std::time::Duration;

pub use calls::CallRequest;
pub use handler::{CallKind, PeerHandler};
pub use handshake::FORMS as HANDSHAKE_FORMS;
pub use handshake::{Channel, HandshakeRefusal, Hello};
pub use link::PeerLink;
pub use listener::serve_peers;
pub use stream::{PeerReceiver, PeerSender};
pub use table::{DigestInfo, DownloadInfo, NodeInfo, NodeView, Peers, ReplicaInfo, Retention, calls_identity};
pub use transport::PeerTransport;

use flotilla_process::timeouts::ShortTimeout;

/// Maximum frame size between nodes: the largest batch of log entries plus headroom.
pub const PEER_FRAME_BYTES_MAX: usize = 64 << 20;
/// Maximum incoming peer connections. Each member keeps one for calls and up to three per Raft group.
pub const PEER_CONNECTIONS_MAX: usize = 4096;
/// Maximum requests in flight to one node. No more than a Raft group remembers per process for deduplication.
pub const CALLS_IN_FLIGHT_MAX: usize = 4096;
/// Maximum long polls in flight to a node of release 0.3.0 or earlier, which counts them against its calls.
pub const LONG_POLL_CALLS_MAX: usize = 2048;
/// Maximum calls of one connection served concurrently, besides long polls. At the limit, the connection is not read.
pub const CALLS_SERVED_MAX: usize = 8192;
/// Timeout for connecting, and separately for the handshake.
const CONNECT_TIMEOUT: ShortTimeout = ShortTimeout(Duration::from_secs(1));
/// A write that stalls for this long breaks the connection.
const SEND_STALL_MAX: ShortTimeout = ShortTimeout(Duration::from_secs(10));
/// A node counts as live for this long after its last response.
pub const LIVENESS_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between probes of other nodes.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Returns true if a failed call was certainly not sent, so that it can be retried elsewhere. Otherwise its outcome is
/// unknown.
pub fn surely_not_sent(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotConnected
}
