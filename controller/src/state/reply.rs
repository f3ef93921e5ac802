//! Defines the replies to commands. All replicas reject the same commands, and a rejected command changes nothing.

use serde::{Deserialize, Serialize};

use super::limits::QUEUES_PER_TOPIC_MAX;

/// The reply to one command. `epoch` is the metadata epoch after the command; a command that changed nothing does not
/// increase it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The command was applied.
    Done {
        /// The metadata's epoch.
        epoch: u64,
    },
    /// The topic has the requested configuration.
    Topic {
        /// Whether the topic was created.
        created: bool,
        /// The metadata's epoch.
        epoch: u64,
    },
    /// The controller is registered.
    Controller {
        /// Its Raft id among the controllers.
        replica: u64,
        /// The metadata's epoch.
        epoch: u64,
    },
    /// The moves have started.
    Moves {
        /// Their ids, in request order.
        ids: Vec<u64>,
        /// The metadata's epoch.
        epoch: u64,
    },
    /// The command was rejected.
    Refused(Refusal),
}

impl Reply {
    /// Returns the metadata epoch, or 0 if the command was rejected.
    pub fn epoch(&self) -> u64 {
        match self {
            Self::Done { epoch }
            | Self::Topic { epoch, .. }
            | Self::Controller { epoch, .. }
            | Self::Moves { epoch, .. } => *epoch,
            Self::Refused(_) => 0,
        }
    }
}

/// The reason a command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The frame is not a command of a known version, or exceeds a limit of its encoding.
    #[error("malformed command")]
    Malformed,
    /// The cluster is not bootstrapped yet.
    #[error("the cluster is not bootstrapped yet")]
    NotFounded,
    /// The cluster was bootstrapped with another name or id.
    #[error("the cluster is already bootstrapped")]
    AlreadyFounded,
    /// The topic does not exist.
    #[error("topic does not exist")]
    TopicNotExist,
    /// The topic or user changed after the command was prepared.
    #[error("the topic or user was modified concurrently; retry the request")]
    Changed,
    /// A controller already uses the node's name.
    #[error("the name is already used by a controller")]
    NameTaken,
    /// Another process runs under the node's name, at this peer address.
    #[error(
        "a running node at {0} already has this name; set `node` to another name and start with an empty data directory, \
         or stop that node first to replace it"
    )]
    NodeRunning(String),
    /// No controller has this name.
    #[error("controller does not exist")]
    ControllerNotExist,
    /// The controllers would have no quorum without this one.
    #[error("{0}")]
    ControllerNeeded(String),
    /// The controller with this name was removed.
    #[error("{0} was removed from the cluster; stop it, or run `flotilla controller admit {0}` to let it join again")]
    ControllerRemoved(String),
    /// The topic name is reserved for the coordinator slots.
    #[error("the name is reserved for internal use")]
    NameReserved,
    /// The Raft group or subscription group does not exist.
    #[error("group does not exist")]
    GroupNotExist,
    /// The Raft group has no replica on that node, or only a leaving one.
    #[error("the node has no replica of this Raft group")]
    ReplicaNotExist,
    /// The Raft group has a replica on that node.
    #[error("the node already has a replica of this Raft group")]
    ReplicaExists,
    /// The replica is not leaving.
    #[error("the replica is not marked for removal")]
    ReplicaStays,
    /// No replica is joining, or none on that node.
    #[error("no replica of this Raft group is being moved or added; the move may have finished")]
    NoReplicaMove,
    /// A Raft group keeps at least one replica.
    #[error("cannot remove the last remaining replica of the Raft group")]
    LastReplica,
    /// The node does not exist.
    #[error("node does not exist")]
    NodeNotExist,
    /// An evacuating node gets no replicas.
    #[error("the node is being evacuated")]
    NodeEvacuating,
    /// There is no other node for the replicas of this one.
    #[error("no other node can take a replica of {0}")]
    TooFewNodes(String),
    /// The node has replicas.
    #[error("the node still has replicas; evacuate it first, after recovering any Raft group that has lost its quorum")]
    NodeInUse,
    /// Too few nodes have registered to create a Raft group.
    #[error("no Raft group exists yet; start as many nodes as `policy.replicas`, or lower it on the controllers")]
    NoGroups,
    /// The queue count is 0 or exceeds the limit.
    #[error("a topic must have 1 to {QUEUES_PER_TOPIC_MAX} queues")]
    QueueOutOfRange,
    /// A topic's queue count may grow, not shrink.
    #[error("the number of queues cannot be reduced")]
    FewerQueues,
    /// The topic has no queue of this number.
    #[error("queue does not exist")]
    QueueNotExist,
    /// The queue is already moving.
    #[error("the queue is already being moved")]
    MoveUnderWay,
    /// A compacted queue has not finished its last move.
    #[error(
        "the compacted queue is still copying its keys from its previous Raft group, which takes at least its compaction \
         lag; retry when it has only one segment"
    )]
    CopyingKeys,
    /// The queue's open segment is in that Raft group.
    #[error("the queue is already in this Raft group")]
    SameGroup,
    /// The move does not exist, or finished too long ago.
    #[error("move does not exist")]
    MoveNotExist,
    /// The move ended with another outcome.
    #[error("the move has already finished with a different outcome")]
    MoveEnded,
    /// A draining Raft group gets no queues.
    #[error("the Raft group is draining")]
    GroupDraining,
    /// Queues cannot be pinned to a Raft group that is ending.
    #[error("the Raft group will be removed once it is empty; reopen it to keep it")]
    GroupEnding,
    /// The Raft group is not ending, or still has messages.
    #[error("the Raft group is not marked for removal or still holds messages")]
    GroupInUse,
    /// The queue or its topic is pinned to other Raft groups.
    #[error("the queue or its topic is pinned to other groups")]
    PinnedElsewhere,
    /// The queues of the Raft group would have nowhere to go.
    #[error("cannot drain the last Raft group that accepts queues")]
    LastGroup,
    /// Only the first segment of a queue can be dropped, and only once it is sealed.
    #[error("only the first segment of a queue can be dropped, and only once it is sealed")]
    SegmentNotDropped,
    /// Queues do not move from or to a Raft group until its recovery is done.
    #[error("the Raft group is being recovered; retry when `flotilla cluster recover` reports that it is done")]
    GroupRecovering,
    /// Nodes or replicas changed after the recovery was planned.
    #[error("the nodes or replicas changed while the recovery was planned; plan it again")]
    StalePlan,
    /// The volume with this id was replaced, or its node was declared lost.
    #[error(
        "volume {0} is banned, because another disk took its place or it was declared lost; start with an empty data \
         directory to join the cluster again"
    )]
    VolumeBanned(String),
    /// A user with this name exists.
    #[error("the user already exists")]
    UserExists,
    /// No user has this name.
    #[error("user does not exist")]
    UserNotExist,
    /// No remaining user could manage users.
    #[error("this is the last enabled super user; create another one first")]
    LastSuperUser,
    /// The user has no such rule.
    #[error("rule does not exist")]
    RuleNotExist,
    /// No link has this name.
    #[error("link does not exist")]
    LinkNotExist,
    /// The command conflicts with a link, or a link with a topic.
    #[error("{0}")]
    LinkConflict(String),
    /// The command needs a higher feature level, because an older version may still be running.
    #[error("{0}")]
    NotUpgraded(String),
    /// A limit in `limits.rs` is reached.
    #[error("limit reached: {0}")]
    LimitReached(String),
}

impl Refusal {
    pub(super) fn limit(name: &str) -> Self {
        Self::LimitReached(name.to_owned())
    }
}
