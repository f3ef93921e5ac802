//! Persists the replicated state of a Flotilla Raft group in RocksDB, and indexes the messages in its log.
//!
//! [`machine::Machine`] is the Raft state machine. It applies each committed entry to the in-memory state and writes
//! the changed records and index updates atomically. It also creates and restores snapshots, keeps fallback checkpoints
//! and computes state digests. Request handlers read the applied state through [`machine::StateReader`], and
//! [`machine::Events`] notifies the node of changes.
//!
//! Message bodies stay in the Raft log, unless they are archived. [`queue_index`] maps queue offsets to log positions,
//! and [`key_index`] maps message keys to queue offsets.
//!
//! RocksDB ([`kv`]) runs without a write-ahead log. After a crash, the store reopens at an earlier entry and catches up
//! by replaying the Raft log.
//!
//! Suggested reading order: [`queue_index`], [`key_index`], [`machine`].

mod deprecated;
pub mod key_index;
pub mod kv;
pub mod machine;
pub mod queue_index;
pub mod read_scope;
#[cfg(test)]
mod testing;
