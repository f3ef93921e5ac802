//! Defines the requests for light queues that nodes send to a leader. Requests and responses are JSON, except that a pop
//! gets the response of POP_MESSAGE.

use std::collections::BTreeSet;

use bytes::Bytes;
use flotilla_cluster_view::leader_call::LeaderCall;
use flotilla_cluster_view::leader_calls;
use flotilla_connected_clients::light::SetChange;
use flotilla_store::machine::{LightExtent, LightQuery};
use serde::{Deserialize, Serialize};

use super::pop::PopResponse;

/// A request about the light queues of one topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LightRequest {
    pub topic: String,
    pub action: LightAction,
}

leader_calls! {
    /// What a leader is to do. `group` is a consumer group.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum LightAction in mod calls {
        /// Changes a client's names. Returns the client id and name of each exclusive subscription that was lost or refused.
        Subscribe(Subscription) => Vec<(String, String)>,
        /// Makes a consumer group's subscribers check all their names. Unless `is_urgent`, this only renews the
        /// session of a consumer group that subscribes to all names, and may be put off.
        Recheck { group: String, is_urgent: bool } => (),
        /// Delivers messages, with the response of POP_MESSAGE.
        Pop { consumer: Consumer, limits: PopLimits } => (),
        /// Waits for a message. Returns whether there may be one.
        Wait { consumer: Consumer, timeout_ms: u64 } => bool,
        /// Queries the index of the Raft group's own segments.
        LocalIndex { queue: u32, query: LightQuery } => Vec<LightExtent>,
        /// Like `LocalIndex`, for all segments of a queue that is open here.
        Index { queue: u32, query: LightQuery } => Vec<LightExtent>,
        /// Counts what a consumer group has not acknowledged in these light queues, by name.
        Lags {
            queue: u32,
            group: String,
            names: Vec<String>,
        } => Vec<(String, u64)>,
        Describe { queue: u32, name: String } => Description,
        /// Returns the names that a client subscribes to here, if it has a session.
        ClientNames { group: String, client_id: String } => Option<Vec<String>>,
        /// Returns the consumer offset of a scoped group, if it has one.
        Offset { queue: u32, scoped_group: String } => Option<i64>,
        /// Stores the consumer offset of a scoped group.
        Commit {
            queue: u32,
            scoped_group: String,
            offset: i64,
        } => (),
        /// Resets a page of light queues. Returns the `after` of the next page, if there may be one.
        Reset(ResetPage) => Option<String>,
    }
}

/// A part of the reset of a consumer group in the light queues of one queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResetPage {
    pub queue: u32,
    pub group: String,
    /// Each light queue continues with its first message at or after this queue offset.
    pub offset: i64,
    /// Whether a consumer offset may also move forwards.
    pub force: bool,
    /// The page starts after this name.
    pub after: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Subscription {
    pub group: String,
    pub client_id: String,
    pub change: SetChange,
    pub names: BTreeSet<String>,
    /// When the client made the change.
    pub synced_ms: i64,
    /// Where newly added names start, instead of at the consumer offset.
    pub start: Option<Start>,
}

/// Where a subscription starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// At this queue offset, or at the end of the queue if that is lower.
    Offset(i64),
    /// This many messages before the end of the light queue.
    Tail(usize),
    /// At the first message stored at or after this time.
    Time(i64),
}

/// A consumer group, and the light queues that it reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Consumer {
    pub group: String,
    pub source: Source,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Source {
    /// The names that the client with this id subscribes to.
    Client(String),
    /// All names.
    Wildcard,
    /// One name.
    Name(String),
    /// One name from this queue offset on, regardless of the consumer group's state.
    Pull(String, i64),
}

impl Source {
    /// Returns the name, if there is only one.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Name(name) | Self::Pull(name, _) => Some(name),
            Self::Client(_) | Self::Wildcard => None,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PopLimits {
    pub messages_max: usize,
    pub per_name_max: usize,
    pub invisible_ms: i64,
    pub expression_type: Option<String>,
    pub expression: String,
}

/// A light queue and its consumers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Description {
    /// `None` if it has no messages.
    pub extent: Option<LightExtent>,
    pub messages: u64,
    /// The name, consumer offset and lag of each consumer group.
    pub consumers: Vec<(String, i64, u64)>,
    /// The consumer group and client id of each subscriber.
    pub subscribers: Vec<(String, String)>,
}

/// An action in the topic with this name.
#[derive(Clone, Debug)]
pub struct InTopic<'a, A>(pub &'a str, pub A);

impl<A: LeaderCall<Family = LightAction>> LeaderCall for InTopic<'_, A> {
    type Family = LightRequest;
    type Response = A::Response;

    fn into_family(self) -> LightRequest {
        let (topic, action) = (self.0.to_owned(), self.1.into_family());
        LightRequest { topic, action }
    }
}

#[derive(Clone, Debug)]
pub enum LightResponse {
    Pop(PopResponse),
    Json(Bytes),
}
