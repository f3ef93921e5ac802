//! The requests with which clients join and leave their groups.

use flotilla_api::remoting::bodies::HeartbeatData;

/// Announces the groups and subscriptions of a client.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    pub data: HeartbeatData,
    /// The client's language and version, as remoting numbers them.
    pub language: u8,
    pub version: i32,
}

/// Removes a client from a producer group, a consumer group or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unregister {
    pub client_id: String,
    pub producer_group: Option<String>,
    pub consumer_group: Option<String>,
}
