//! Layer 4: background tasks that run for each replica, most of them only on the leader of its Raft group.

pub mod backup;
pub mod compaction;
pub mod cutover;
pub mod leadership;
pub mod light_queues;
pub mod links;
pub mod pacing;
pub mod queue_moves;
pub mod recovery;
pub mod repair;
pub mod retention;
pub mod waiting;
