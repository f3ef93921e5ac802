//! Defines the requests that HTTP operations send to the leader of a Raft group.

use std::collections::BTreeMap;

use flotilla_api::http::{ConsumerQueue, DigestAnswer, Leadership, Message, Messages, RaftGroup, WaitingMessage};
use flotilla_cluster_view::leader_calls;
use flotilla_leader_requests::leader::undecided::Decision;
use serde::{Deserialize, Serialize};

use super::consumers::{ByGroup, SlotReport};
use super::keys::SegmentValue;
use super::links::LinkReport;
use super::load::LoadReport;
use super::messages::KeyMatches;
use super::segments::SegmentBounds;

/// A request to the leader of one Raft group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum LeaderRequest {
    Read(LeaderRead),
    Write(LeaderWrite),
}

leader_calls! {
    /// A read on the leader.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "part", rename_all = "snake_case")]
    pub enum LeaderRead in mod reads {
        /// The status of the Raft group.
        Group => RaftGroup,
        /// The offset ranges of a topic's queues.
        Queues { topic: String } => SegmentBounds,
        /// The waiting messages of a topic.
        Waiting {
            topic: String,
            /// Only undecided half messages.
            undecided: bool,
            /// Maximum number of messages.
            max: usize,
        } => Vec<WaitingMessage>,
        /// The waiting message of a topic that has this unique key, and whether the search stopped at its limit.
        WaitingWithKey { topic: String, key: String } => (Option<Message>, bool),
        /// The progress of a link's queues.
        Link { link: String } => LinkReport,
        /// Why tiered topics cannot be read in full.
        IncompleteTopics => Vec<String>,
        /// The lag of a consumer group in light queues.
        LightProgress { consumer_group: String } => Option<Vec<ConsumerQueue>>,
        /// The incoming load.
        Load => Option<LoadReport>,
        /// The coordinator slots, with the members and subscriptions of their consumer groups.
        Members {
            /// Only this consumer group.
            consumer_group: Option<String>,
        } => SlotReport,
        /// The offsets and lag of consumer groups.
        Progress {
            /// The subscribed topics of each consumer group. Their queues count from the start if there is no offset yet.
            topics: BTreeMap<String, Vec<String>>,
        } => ByGroup<Vec<ConsumerQueue>>,
        /// Messages starting at a queue offset.
        Place {
            topic: String,
            queue: u32,
            /// The first queue offset.
            offset: i64,
            /// Maximum number of messages; `None` for exactly the message at the offset.
            max: Option<usize>,
        } => Messages,
        /// Messages with a key.
        Key {
            topic: String,
            key: String,
            /// Maximum number of messages.
            max: usize,
            /// The earliest store time, or -1 for none. Release 0.3.0 neither sends nor reads it, and knows no partial result.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            since: Option<i64>,
            /// The latest store time. Releases before 0.5.0 ignore it.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            until: Option<i64>,
            /// Only this queue. Releases before 0.5.0 ignore it.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            queue: Option<u32>,
        } => KeyMatches,
        /// The latest message of a key in one segment of a compacted topic.
        LatestValue {
            topic: String,
            queue: u32,
            generation: u32,
            key: String,
        } => Option<SegmentValue>,
        /// The message at a position.
        Position {
            /// The position in its client-visible form.
            position: i64,
        } => Option<Message>,
    }
}

leader_calls! {
    /// A write on the leader.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "part", rename_all = "snake_case")]
    pub enum LeaderWrite in mod writes {
        /// Makes all live replicas compute a digest at the same log index.
        Digest => DigestAnswer,
        /// Transfers leadership to a node.
        TransferLeader { node: String } => Leadership,
        /// Resumes or ends the transaction of the half message at a position. False if it is not undecided.
        DecideTransaction { topic: String, position: i64, decision: Decision } => bool,
        /// Deletes the offsets of a consumer group in a topic.
        DeleteOffsets { consumer_group: String, topic: String } => (),
    }
}

impl LeaderRequest {
    /// Returns whether the request is a write.
    pub fn is_write(&self) -> bool {
        matches!(self, Self::Write(_))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// As nodes of earlier releases write them and read them.
    #[test]
    fn reads_and_writes_share_one_wire_format() {
        let parts = [
            (LeaderRequest::Read(LeaderRead::Group), json!({ "part": "group" })),
            (LeaderRequest::Write(LeaderWrite::Digest), json!({ "part": "digest" })),
            (
                LeaderRequest::Read(LeaderRead::Key {
                    topic: "T".to_owned(),
                    key: "k".to_owned(),
                    max: 3,
                    since: None,
                    until: None,
                    queue: None,
                }),
                json!({ "part": "key", "topic": "T", "key": "k", "max": 3 }),
            ),
            (
                LeaderRequest::Write(LeaderWrite::TransferLeader { node: "n1".to_owned() }),
                json!({ "part": "transfer_leader", "node": "n1" }),
            ),
        ];
        for (part, written) in parts {
            assert_eq!(serde_json::to_value(&part).unwrap(), written);
            assert_eq!(serde_json::from_value::<LeaderRequest>(written).unwrap(), part);
        }
        assert!(serde_json::from_value::<LeaderRequest>(Value::from("other")).is_err());
    }
}
