//! Holds a process's view of its cluster and the state that all request handlers share: [`Broker`].

pub mod addressed_message;
pub mod as_client;
mod broker;
pub mod calls;
pub mod consumer_groups;
pub mod coordinators;
pub mod cutover;
pub mod delivery_limit;
mod directory;
mod fields;
pub mod history;
pub mod lags;
pub mod leader_retry;
mod leaderless;
mod leaderships;
mod linked;
pub mod metadata_copy;
mod moved_queues;
pub mod new_message;
pub mod node_versions;
mod origin;
pub mod pools;
pub mod pulled_queues;
pub mod quorums;
pub mod replies;
pub mod retry_checks;
pub mod sampling;
pub mod sends;
mod sequences;
pub mod sites;
pub mod topic_changes;
pub mod topic_rules;

pub use broker::Broker;
pub use directory::{Directory, RoutingKey};
pub use leaderships::Leaderships;
pub use origin::{Hosts, Origin, store_host};
