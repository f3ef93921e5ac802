//! The controller of a Flotilla cluster: tracks the nodes, the Raft groups on them, and the group that owns each queue.
//!
//! The controllers form one Raft group of `flotilla_raft_store`, whose log holds [`state::Command`]s. [`state::State`]
//! is a pure function of that log and uses [`placement`] to place new Raft groups and queues.
//! [`machine::ControllerStateMachine`] persists the state. The result is the [`metadata`], of which every process keeps
//! a copy in a [`feed::Feed`]. A feed retains recent changes, so that copies can be updated incrementally.
//!
//! [`planning`] decides which queues should move, and [`replacement`] and [`spread`] decide which replicas should be
//! re-created elsewhere. [`growth`] adds those that the policy requires, and [`health`] reports what is missing or stalled.
//! [`membership`] decides how the controllers' own Raft group changes.
//!
//! Reading order: [`metadata`], [`features`], [`upgrade`], [`topic`], [`coordinator_slots`], [`queue_move`],
//! [`subscription_group`], [`access`], [`state`], [`placement`], [`planning`], [`replacement`], [`spread`], [`feed`], [`machine`].

pub mod access;
pub mod balance;
pub mod coordinator_slots;
pub mod counters;
pub mod features;
pub mod feed;
pub mod growth;
pub mod health;
pub mod light;
pub mod limits;
pub mod link;
pub mod machine;
pub mod membership;
pub mod metadata;
pub mod observed;
pub mod placement;
pub mod planning;
pub mod protocol;
pub mod queue_move;
pub mod rebuild;
pub mod recovery;
pub mod replacement;
pub mod restore;
pub mod spread;
pub mod state;
pub mod storage;
pub mod subscription_group;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod timeline;
pub mod topic;
pub mod upgrade;

mod deprecated;
mod state_file;
