//! The Raft engine's network on framed byte streams: [`codec`] is the wire format, [`client`] what a leader or candidate
//! sends, [`server`] what the others answer, [`files`] how a snapshot's files travel, [`records`] what a replica lends to
//! a replica that cannot read its own, [`version`] how all of them may grow.
//!
//! Append, control and file connections are apart, so that a large frame never delays a heartbeat.

pub mod client;
pub mod codec;
mod commits;
pub mod files;
mod heartbeats;
pub mod pipeline;
pub mod quiet;
pub mod records;
pub mod server;
mod trailing;
mod version;

#[cfg(test)]
mod mutated_test;
