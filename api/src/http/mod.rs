//! Request and response types of the HTTP API.
//!
//! Nodes serve these types and the command line reads them. `/openapi.json` and `docs/http.md` are generated from them,
//! so the doc comment of a field is its public description and is written for users.
//!
//! Fields may be added but never removed. Readers ignore unknown fields and use defaults for missing ones, so nodes of
//! different releases can read each other's responses.

mod access;
mod backup;
mod cluster;
mod compaction;
mod consumer;
mod dead_letter;
mod doctor;
mod history;
mod light_queue;
pub mod link;
mod list;
mod message;
mod node;
mod path;
mod pop;
mod problem;
mod queue_move;
mod raft_group;
mod rate;
mod recovery;
mod restore;
mod storage;
mod topic;
mod waiting;

pub use access::{
    CheckAnswer, CheckQuery, Decision, NewRules, PasswordCheck, PasswordMatch, RenewedSecrets, Rule, RuleQuery, Token,
    TokenRequest, User, UserPath, UserRules, UserSettings,
};
pub use backup::{Backup, BackupGroup, BackupQuery};
pub use cluster::{Cluster, Controller, Controllers, FeatureLevel, LateProcess, Upgrade, Warning, WarningKind};
pub use compaction::{Compaction, KeyPath, KeyQuery};
pub use consumer::{
    ConsumerGroup, ConsumerGroupSettings, ConsumerMember, ConsumerQueue, ConsumerSubscription, DeliveryLimits,
    OffsetReset, ResetOffset, RetryPolicy,
};
pub use dead_letter::{
    DeadLetter, DeadLetterPlace, DeadLetterQuery, DeadLetterResend, DeadLetters, ResentDeadLetter, ResentDeadLetters,
};
pub use doctor::{Diagnosis, DiskReport, Finding, FindingKind, ProcessReport};
pub use history::{History, HistoryMinute, HistoryQuery};
pub use light_queue::{LightQueue, LightQueueConsumer, LightQueueDetails, LightQueuePath, LightQueueQuery};
pub use link::{
    DetachQuery, Link, LinkCheck, LinkConsumerGroup, LinkCredentials, LinkFinding, LinkPath, LinkSettings, LinkSide,
    LinkStart, LinkTopic, LinkTopicState, PromoteRequest, RevertRequest, Severity,
};
pub use list::Items;
pub use message::{Message, MessageQuery, Messages, SendReceipt, SendRequest};
pub use node::{FeatureLevels, Node, NodeReplica, RemovedNode};
pub use path::{
    ConsumerGroupPath, ControllerPath, MemberPath, MovePath, NodePath, OffsetsPath, QueuePath, RaftGroupPath,
    TopicPath, WaitingPath,
};
pub use pop::{AckRequest, Acknowledged, ReceiveRequest, ReceivedMessage};
pub use problem::{Outcome, Problem};
pub use queue_move::{Move, MoveQuery, MoveState, MoveTarget, Moves, PlannedGroup, RebalanceRequest};
pub use raft_group::{
    CommitLogBounds, Digest, DigestAnswer, LeaderChange, Leadership, Member, NewMember, RaftGroup, Role, WaitingCount,
};
pub use rate::Rate;
pub use recovery::{RecoveredGroup, Recovery, RecoveryRequest, RecoveryState};
pub use restore::{Restore, RestoreState};
pub use storage::{Adoption, ForceQuery, Storage, StorageCheck, StorageCheckResult, StorageState};
pub use topic::{
    OffsetGap, Queue, QueueSegment, QueueSettings, Queues, Retention, SendLimits, Topic, TopicSettings, TopicType,
};
pub use waiting::{WaitingMessage, WaitingQuery, WaitsFor};

/// A response that a node may serve from its local copy when no leader is reachable.
pub trait MayBeStale {
    /// Marks the response as possibly stale.
    fn set_stale(&mut self);
}

macro_rules! may_be_stale {
    ($($answer:ident),*) => {
        $(impl MayBeStale for $answer {
            fn set_stale(&mut self) {
                self.stale = true;
            }
        })*
    };
}

may_be_stale!(
    CheckAnswer,
    Cluster,
    ConsumerGroup,
    Controllers,
    DeadLetters,
    Diagnosis,
    History,
    Link,
    Message,
    Move,
    ProcessReport,
    Moves,
    Node,
    Queues,
    RaftGroup,
    Restore,
    Recovery,
    Storage,
    Topic,
    User,
    UserRules
);

impl<T> MayBeStale for Items<T> {
    fn set_stale(&mut self) {
        self.stale = true;
    }
}

impl MayBeStale for Messages {
    fn set_stale(&mut self) {
        match self {
            Self::One(message) => message.set_stale(),
            Self::List(messages) => messages.set_stale(),
        }
    }
}

#[cfg(test)]
mod tests;
