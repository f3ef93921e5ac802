//! Request and response types for Raft groups and their replicas.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Rate;

/// A Raft group: one replicated log that stores the messages of some queues.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RaftGroup {
    /// Name of the Raft group, such as `g1`.
    pub name: String,
    /// Number of the Raft group, which is part of the ids of its messages.
    pub number: u16,
    /// Whether its queues are being moved away. It gets no new queues.
    pub draining: bool,
    /// Whether it is surplus because the cluster has shrunk. It is removed once it holds no messages, unless it is
    /// reopened.
    pub ending: bool,
    /// Number of queues whose new messages it stores.
    pub open_queues: u64,
    /// Number of sealed segments that it still serves for queues that have moved away. Omitted if no replica reported
    /// it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_segments: Option<u64>,
    /// Time at which the last message of those segments expires, in milliseconds since the Unix epoch. Null if there
    /// are none.
    pub kept_until: Option<i64>,
    /// Delayed and half messages that are not yet in their queues. Omitted if no replica reported them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<WaitingCount>,
    /// Number of coordinator slots, out of 64, that it owns. Each slot stores the membership of some consumer groups.
    pub coordinator_slots: u64,
    /// Incoming traffic. Null if the leader did not report it.
    pub rate: Option<Rate>,
    /// Node of the current leader. Null if there is no leader.
    pub leader: Option<String>,
    /// Whether too few of its replicas are reachable and have data to elect a leader. If the others are lost for good,
    /// run `flotilla cluster recover`.
    pub quorum_lost: bool,
    /// Preferred leader node. Leadership returns to it whenever possible.
    pub preferred_leader: Option<String>,
    /// Current Raft term. It increases with every election.
    pub term: u64,
    /// Replicas of the Raft group.
    pub members: Vec<Member>,
    /// Number of replicas that vote and whose disks are not lost.
    pub replicas: u64,
    /// The distinct zones of those replicas.
    pub zones: Vec<String>,
    /// Names two replicas that share a machine or a zone, so that one failure stops both. Omitted if the replicas are
    /// well spread.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared_site: Option<String>,
    /// Highest log index stored by a quorum. Null if no replica reported it.
    pub committed_index: Option<u64>,
    /// Highest log index applied by the responding replica. Null if no replica reported it.
    pub applied_index: Option<u64>,
    /// Extent and size of the log on disk.
    pub commitlog: CommitLogBounds,
    /// True if no leader was reachable, so the response may be stale.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

/// Counts of the waiting messages in a Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct WaitingCount {
    /// Total number of delayed messages and transactional half messages.
    pub messages: u64,
    /// Number of those messages that await their producer's decision.
    pub undecided: u64,
}

/// The extent of a log, as byte offsets from its beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct CommitLogBounds {
    /// Offset of the first retained byte.
    pub min_offset: u64,
    /// Offset after the last byte.
    pub max_offset: u64,
    /// Size of the log files on disk, in bytes.
    pub bytes: u64,
}

/// A replica of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Member {
    /// Node that hosts the replica.
    pub node: String,
    /// Raft id. It is never reused with another disk.
    pub replica: u64,
    /// `host:port` at which other nodes reach its node.
    pub address: String,
    /// Role in the Raft group.
    pub role: Role,
    /// Whether its node is reachable and has not lost this replica.
    pub alive: bool,
    /// Last log index that it is known to have stored.
    pub matched_index: Option<u64>,
    /// Last log index that it has applied.
    pub applied_index: Option<u64>,
    /// Replication lag in bytes of log.
    pub lag_bytes: Option<u64>,
    /// Free disk space in bytes that its node lacks for it to catch up. 0 if it does not wait for space.
    pub refill_lacking_bytes: u64,
    /// Reason that the replica stopped. Null if it is running.
    pub closed: Option<String>,
    /// Most recent state digest. Null if it has never computed one.
    pub digest: Option<Digest>,
    /// Whether it will be removed once all remaining replicas are voters.
    pub leaving: bool,
    /// Whether it is being added. Until that has finished, it can be cancelled.
    pub joining: bool,
    /// Node whose replica it replaces. Omitted unless it is the target of a move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
    /// Failure zone of its node. Empty if the node has none.
    pub zone: String,
}

/// The role of a replica in its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Role {
    /// Accepts writes.
    Leader,
    /// Replicates the log and votes.
    #[default]
    Follower,
    /// Replicates the log but does not vote.
    Learner,
}

/// A digest of a replica's state at a log index. Different digests at the same index mean that the replicas have
/// diverged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Digest {
    /// Log index at which it was computed.
    pub index: u64,
    /// The digest, in hexadecimal.
    pub value: String,
}

/// The digests of all live replicas at one log index.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DigestAnswer {
    /// Log index at which they were computed.
    pub index: u64,
    /// The digest of the first replica, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Whether all digests are equal, as expected.
    pub equal: bool,
    /// The replicas, each with its digest. The digest is null for a replica that is not live.
    pub members: Vec<Member>,
}

/// A request to transfer leadership.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct LeaderChange {
    /// Node to transfer leadership to. It must host a voting replica.
    pub node: String,
}

/// The current leader of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct Leadership {
    /// Name of the Raft group.
    pub name: String,
    /// Node of the leader. Null if not known yet.
    pub leader: Option<String>,
    /// Raft term of that leader.
    pub term: u64,
}

/// A request to add a replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct NewMember {
    /// Node to add the replica on.
    pub node: String,
    /// Node whose replica is removed once the new replica is a voter. If omitted, the Raft group grows by one replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
}
