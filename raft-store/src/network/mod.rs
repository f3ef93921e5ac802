//! Implements the Raft engine's network over framed byte streams.
//!
//! [`codec`] is the wire format, [`client`] sends requests and [`server`] handles them. [`files`] transfers snapshots,
//! [`records`] fetches replacements for corrupt records, and [`version`] versions all frames.
//!
//! Append, control and file connections are separate, so that a large frame never delays a heartbeat.

pub mod client;
pub mod codec;
mod commits;
pub mod fetch;
pub mod files;
mod heartbeats;
pub mod pipeline;
pub mod quiet;
pub mod records;
pub mod refills;
mod response_timeout;
pub mod room;
pub mod server;
mod trailing;
mod version;

#[cfg(test)]
mod mutated_test;
