//! Defines the Raft engine's type parameters and settings.
//!
//! Only this module and [`crate::convert`] define how entries, nodes and votes map to the engine's types. Leader ids
//! are those of standard Raft: there is one leader per term, so the term alone identifies a leadership.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use openraft::impls::leader_id_std::LeaderId;
use openraft::impls::{BoxedErrorSource, ChangeMembers, Entry, InlineBatch, Membership, OneshotResponder, Vote};
use openraft::{AsyncRuntime, Config, EntryPayload, OptionalSend, RaftTypeConfig, SnapshotPolicy};

use crate::timing::Timing;

/// The engine's type parameters for a group with replies of type `R`, on the runtime `Rt`.
pub struct Types<Rt, R>(PhantomData<fn() -> (Rt, R)>);

impl<Rt, R> fmt::Debug for Types<Rt, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}
impl<Rt, R> Clone for Types<Rt, R> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<Rt, R> Copy for Types<Rt, R> {}
impl<Rt, R> Default for Types<Rt, R> {
    fn default() -> Self {
        Self(PhantomData)
    }
}
impl<Rt, R> PartialEq for Types<Rt, R> {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}
impl<Rt, R> Eq for Types<Rt, R> {}
impl<Rt, R> PartialOrd for Types<Rt, R> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl<Rt, R> Ord for Types<Rt, R> {
    fn cmp(&self, _other: &Self) -> std::cmp::Ordering {
        std::cmp::Ordering::Equal
    }
}

impl<Rt: AsyncRuntime, R: Send + Sync + 'static> RaftTypeConfig for Types<Rt, R> {
    type D = Payload;
    type R = Replies<R>;
    type NodeId = u64;
    type Node = RaftNode;
    type Term = u64;
    type LeaderId = LeaderId<u64, u64>;
    type Vote = Vote<Self::LeaderId>;
    type Membership = Membership<u64, RaftNode>;
    type MembershipEdit = ChangeMembers<u64, RaftNode>;
    type Payload = EntryPayload<Payload, Self::Membership>;
    type Entry = Entry<u64Committed, Self::Payload>;
    type AsyncRuntime = Rt;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// The committed leader id of standard Raft: the term.
#[expect(non_camel_case_types, reason = "reads as the number it is")]
pub type u64Committed = <LeaderId<u64, u64> as openraft::vote::RaftLeaderId>::Committed;

/// The engine's log id type.
pub type EngineLogId = openraft::LogId<u64Committed>;

/// The engine's vote type.
pub type EngineVote = Vote<LeaderId<u64, u64>>;

/// The payload of a normal entry: packed frames ([`crate::frames`]), and their checksum.
#[derive(Clone)]
pub struct Payload {
    /// The packed frames, at least two bytes long. Empty if the frames were left in the log.
    pub bytes: Bytes,
    /// CRC32C of `bytes`, computed once by the proposer and checked by every replica.
    pub crc: u32,
}

impl Payload {
    /// Computes the checksum.
    pub fn new(bytes: Bytes) -> Self {
        let crc = crc32c::crc32c(&bytes);
        Self { bytes, crc }
    }

    /// Returns a placeholder for frames that are read from the log on demand.
    pub const fn in_log() -> Self {
        Self {
            bytes: Bytes::new(),
            crc: 0,
        }
    }

    /// True if the frames were left in the log.
    pub fn is_in_log(&self) -> bool {
        self.bytes.is_empty()
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.bytes.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The state machine's replies to the frames of one entry.
#[derive(Debug)]
pub struct Replies<R>(pub Vec<R>);

/// A member as stored in membership entries: its stable node name, never an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftNode {
    /// The node's name, which the transport resolves to its current address.
    pub node: String,
}

impl fmt::Display for RaftNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.node)
    }
}

/// A heartbeat is skipped if the follower acknowledged a request sent within this fraction of the interval.
const REDUNDANT: (u64, u64) = (3, 4);

/// Builds the engine's configuration.
pub fn engine_config(name: String, timing: Timing) -> Arc<Config> {
    let millis =
        |duration: std::time::Duration| u64::try_from(duration.as_millis()).expect("a timeout in milliseconds");
    let heartbeat = millis(timing.heartbeat);
    let config = Config {
        cluster_name: name,
        heartbeat_interval: heartbeat,
        heartbeat_min_interval: Some(heartbeat * REDUNDANT.0 / REDUNDANT.1),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        enable_pre_vote: Some(true),
        // A restarted leader starts as a follower, because the others may already have elected a new one.
        enable_leader_restore: Some(false),
        // `network/quiet.rs` does this, and lets a leader outlast a stall.
        quorum_loss_probe_interval: None,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1,
        replication_lag_threshold: 8,
        max_payload_entries: 64,
        max_append_entries: Some(64),
        api_batch_capacity: Some(256),
        install_snapshot_timeout: 60_000,
        backoff: Some("50ms 100ms 200ms 400ms ...1s".to_owned()),
        // A follower may restart with fewer entries than it acknowledged: after a power loss with async flush, or when
        // corruption at the end of its log looks like a torn write.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    Arc::new(
        config
            .validate()
            .expect("only the timing is configurable, and it is validated when it is read"),
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Panics where the engine does not take them.
    #[test]
    fn engine_config_accepts_valid_timing_settings() {
        for heartbeat in [1, 2, 7, 60, 100, 399, 1_000] {
            for election_min in [2 * heartbeat + 1, 3 * heartbeat, 250 * heartbeat] {
                let timing = Timing {
                    heartbeat: Duration::from_millis(heartbeat),
                    election_min: Duration::from_millis(election_min),
                    election_max: Duration::from_millis(election_min + 1),
                };
                engine_config("test".to_owned(), timing);
            }
        }
    }
}
