//! The requests that name a stored message by its position or handle.

use std::net::IpAddr;

/// Reads the message at a position. The response is the message in its stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ViewMessage {
    /// Untrusted: tools also try ids of other systems as positions.
    pub position: i64,
    /// The position may also be that of a delayed or half message.
    pub or_waiting: bool,
}

/// Commits or rolls back a half message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndTransaction<'a> {
    /// The id that the half message got when it was stored.
    pub waiting_id: i64,
    pub position: i64,
    /// The client's id of the message.
    pub message_id: &'a str,
    pub producer_group: &'a str,
    /// Clients may omit the topic, drop its namespace or name another.
    pub topic: Option<&'a str>,
    /// `None` if the producer has not decided yet.
    pub decision: Option<Decision>,
    /// The producer responds to a transaction check.
    pub is_from_check: bool,
    /// The authenticated user. Only the leader knows the topic, so it checks the permission.
    pub user: Option<&'a str>,
    /// The client's address, as the node that authenticated it saw it.
    pub client_address: Option<IpAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Commit,
    RollBack,
}

/// Cancels a delayed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recall<'a> {
    pub topic: &'a str,
    /// The handle that the send returned.
    pub handle: &'a str,
}
