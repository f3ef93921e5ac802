//! Takes requests to the leader of a Raft group and serves them there, independent of sockets.
//!
//! A request ([`requests`]) enters through `flotilla-request-handlers` on the node that received it. [`forward`] sends it to the leader of
//! the Raft group that owns its data, where [`leader`] serves it. It is encoded ([`remoting`]) only if that is another node.
//! [`members`] reaches the clients of other nodes.

pub mod bundle;
pub mod forward;
pub mod leader;
pub mod members;
pub mod pull_commits;
pub mod queue_offsets;
pub mod remoting;
pub mod requests;
pub mod start_offsets;
