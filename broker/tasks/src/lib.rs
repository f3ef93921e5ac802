//! Background tasks. Most run for each replica, and work only on the leader of its Raft group; [`spawn`] lists them.

mod added_queues;
pub mod backup;
pub mod bucket_proof;
pub mod cluster_health;
pub mod compaction;
pub mod cutover;
mod disk_pressure;
pub mod disk_usage;
mod leadership;
mod light_queues;
pub mod links;
mod needed_disks;
pub mod queue_moves;
pub mod recovery;
pub mod repair;
pub mod retention;
mod send_throttle;
pub mod spawn;
mod stuck_resets;
mod topic_uses;
mod unique_key_limit;
pub mod waiting;
