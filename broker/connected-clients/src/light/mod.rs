//! Holds the subscriptions to light queues. None of this is replicated.
//!
//! The node to which a client sends its set of names keeps it ([`ClientSets`]), and registers it with the leaders of the
//! topic's queues, again whenever they change. A leader keeps a [`Session`] per subscriber ([`LightSessions`]), so the
//! client can receive through any node.

mod client_sets;
mod session;
mod sessions;

use std::time::Duration;

pub use client_sets::{ClientKey, ClientSets};
use flotilla_errors::Failure;
use serde::{Deserialize, Serialize};
pub use session::{Candidates, Idle, ScanPosition, Session};
pub use sessions::{LightSessions, SessionKey, TemporarySession};

/// How long a subscription outlives its last use. Clients send their whole set every 30 s.
pub const UNUSED_MAX: Duration = Duration::from_secs(120);
/// Maximum number of subscribed names on a node, as a leader and again for its own clients.
pub const LIGHT_SUBSCRIPTIONS_MAX: usize = 4_000_000;
/// Maximum number of subscribers on a node, counted likewise.
const SUBSCRIBERS_MAX: usize = 500_000;

/// How a request changes a client's set of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetChange {
    Add,
    Remove,
    Replace,
}

/// A limit on subscribers or subscribed names is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node holds too many subscriptions to light queues; add nodes or subscribe to fewer")]
pub struct TooManySubscriptions;

impl From<TooManySubscriptions> for Failure {
    fn from(error: TooManySubscriptions) -> Self {
        Self::Busy(error.to_string())
    }
}

#[cfg(test)]
mod tests;
