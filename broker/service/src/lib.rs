//! Serves requests at the leader of a Raft group, independent of sockets.
//!
//! A request enters through `flotilla-handlers` on the node that received it. [`forward`] sends it to the leader of the
//! Raft group that owns its data, where [`leader`] serves it. [`members`] reaches the clients of other nodes.

mod failures;
pub mod forward;
pub mod leader;
pub mod members;
