//! A replicated log whose files also store the data, generic over the state machine on top of it.
//!
//! A [`Group`](group) is one Raft group. Its Raft log is the CommitLog ([`commit_log`]): data is written once, flushed
//! once and replicated once. The state machine's data is derived from the log and can be derived again if it is lost.
//!
//! The log pointers of a replica satisfy these invariants:
//!
//! ```text
//! physical start <= raft start (purged + 1) <= persisted applied <= applied <= flushed <= last
//!                                                                  applied <= committed
//! ```
//!
//! Reading order: [`log_id`], [`mod@format`], [`frames`], [`state_machine`], [`disk`], [`commit_log`], then the Raft
//! modules. This crate treats the stored messages as opaque and opens no sockets; see [`transport`].

pub mod block_reader;
pub mod blocking;
pub mod commit_log;
pub mod disk;
pub mod error;
pub mod format;
pub mod frames;
pub mod group;
pub mod identity;
pub mod invariant;
pub mod leadership;
pub mod log_id;
pub mod runtime;
pub mod slab;
pub mod state_machine;
pub mod transport;
pub mod vote;

mod accumulator;
mod apply;
mod batching;
mod bytes_reader;
mod convert;
mod decoded;
mod deprecated;
mod divergence;
mod early_election;
mod flushed_mark;
mod install;
mod log_store;
mod network;
mod read_index;
mod snapshot;
mod timing;
mod type_config;

#[doc(hidden)]
pub use deprecated::contradiction;

#[cfg(test)]
mod engine_suite;
