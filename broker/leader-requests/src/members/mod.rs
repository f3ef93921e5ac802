//! Tracks and contacts consumer group members and other clients across all nodes.

pub mod client_calls;
pub mod membership;
pub mod redirects;
pub mod shared_ids;
pub mod sharing;
pub mod subscriptions;
