//! Reconciles a Raft group's members and leader with the metadata, and moves leadership off unhealthy nodes.

pub mod cache_expiry;
pub mod clock_check;
mod disk_speed;
pub mod full_disk;
pub mod group_reconciler;
pub mod leadership_transfer;
pub mod member_change;
mod reachability;
pub mod reachability_check;
pub mod slow_disk;
