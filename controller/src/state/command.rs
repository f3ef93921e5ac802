//! Defines the commands in the log of the controllers' Raft group.
//!
//! A frame is `version: 1 | the command as JSON`. Commands are infrequent, so the format favors readability over size.
//! Old logs are replayed, so a field or variant is never reused with another meaning, and a new field has a default.
//! Older versions read the same log, so a new command is gated by a feature level ([`Command::feature`]). Timestamps in
//! commands come from the proposing leader's clock.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::{Pattern, Rule, SealedSecret};
pub use crate::deprecated::state_command::*;
use crate::features::Feature;
use crate::link::LinkChange;
use crate::metadata::Segment;
use crate::metadata::{Controller, Policy};
use crate::queue_move::{MoveOutcome, MoveRequest};
use crate::recovery::{RecoveryPlan, RecoveryStep};
use crate::storage::StorageStatus;
use crate::subscription_group::{RequestMode, SubscriptionGroupConfig, TopicUse};
use crate::topic::TopicConfig;

const VERSION: u8 = 1;

/// A change of the controllers' state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Bootstraps the cluster. This is the first command of a log, and it takes effect only once.
    Found {
        /// The cluster's name.
        name: String,
        /// Chosen at random by the proposer: 32 hexadecimal digits.
        id: String,
        /// Settings for automatic cluster management.
        policy: Policy,
        /// The initial controllers by name.
        controllers: BTreeMap<String, Controller>,
        /// See [`crate::metadata::Cluster::feature_level`].
        feature_level: u32,
        /// See [`crate::metadata::Cluster::feature_version`].
        #[serde(default, skip_serializing_if = "String::is_empty")]
        feature_version: String,
    },
    /// Announces a new leader. Its first change starts a timeline: see [`crate::timeline`].
    Lead {
        /// Chosen at random by the leader; never 0.
        timeline: u64,
    },
    /// Changes the settings for automatic cluster management. May create Raft groups.
    SetPolicy {
        /// The whole policy.
        policy: Policy,
    },
    /// Registers a controller at this address. A new controller, or one with a new volume, gets a new Raft id.
    PutController {
        name: String,
        /// `host:port` of its controller port.
        address: String,
        volume: String,
    },
    /// Begins the removal of a controller. Its name cannot join again until it is admitted.
    RemoveController { name: String },
    /// Deletes a leaving controller from the metadata once it has left the Raft group.
    EndController {
        name: String,
        /// Its Raft id.
        replica: u64,
    },
    /// Cancels the removal of a controller, or lets a removed one join again.
    AdmitController { name: String },
    /// Registers a node and may create Raft groups. A node with a new volume has lost its disk, so each of its replicas
    /// gets a new Raft id.
    RegisterNode {
        name: String,
        volume: String,
        /// Failure zone; may be empty.
        zone: String,
        /// `host:port` of its peer port.
        peer: String,
    },
    /// Creates or updates a topic. Its queue count can only increase.
    PutTopic {
        /// The whole configuration.
        config: TopicConfig,
        /// If true, an existing topic is left unchanged.
        if_absent: bool,
        /// The topic epoch that `config` is based on; 0 for a new topic. The command is rejected if the topic has
        /// changed since.
        #[serde(default)]
        expected: Option<u64>,
        /// The Raft groups to pin its queues to; empty means any group. `None` keeps the current pins.
        #[serde(default)]
        groups: Option<Vec<u16>>,
        /// Proposer's clock.
        now_ms: i64,
    },
    /// Removes a topic.
    DeleteTopic { name: String },
    /// Creates or updates subscription groups atomically, except for their request modes and topics.
    PutSubscriptionGroups {
        /// The whole configurations.
        configs: Vec<SubscriptionGroupConfig>,
        /// If true, existing groups are left unchanged.
        if_absent: bool,
    },
    /// Removes a subscription group.
    DeleteSubscriptionGroup { name: String },
    /// Sets how a subscription group fetches the messages of a topic. Creates the group's record if there is none.
    SetRequestMode {
        /// The subscription group.
        group: String,
        topic: String,
        /// The new request mode.
        mode: RequestMode,
    },
    /// Records how subscription groups use topics. Skips groups that do not exist.
    RecordTopicUses {
        /// By group and topic. `None` removes the record. [`TopicUse::Read`] does not replace a subscription.
        uses: BTreeMap<String, BTreeMap<String, Option<TopicUse>>>,
    },
    /// Sets the preferred leader of a Raft group.
    PreferLeader {
        /// The Raft group's number.
        group: u16,
        /// A node that has a replica of it.
        node: String,
    },
    /// Adds a replica to a Raft group, removes one, or both. With both, the old replica leaves once the new one is a
    /// voter. From [`Feature::ReplicaMoves`] on, adding a leaving replica keeps it, and removing a joining one cancels
    /// its move.
    ChangeMembers {
        /// The Raft group's number.
        group: u16,
        /// The node to add a replica on.
        add: Option<String>,
        /// The node whose replica is removed.
        remove: Option<String>,
    },
    /// Removes a leaving replica from the metadata once it has left its Raft group.
    EndReplica {
        /// The Raft group's number.
        group: u16,
        /// The replica's id.
        replica: u64,
    },
    /// Cancels moves of a Raft group's replicas: each joining replica leaves, and the one that it was to replace stays.
    CancelReplicaMoves {
        /// The Raft group's number.
        group: u16,
        /// The node whose joining replica is cancelled. `None` cancels all on behalf of an operator, so that a replica
        /// that replaced none is not added again.
        target: Option<String>,
    },
    /// Records that the voters of a Raft group are its remaining replicas: removes the leaving ones, and ends the joining.
    SettleMembers {
        /// The Raft group's number.
        group: u16,
        /// The command has no effect unless this is still [`crate::metadata::RaftGroup::members_epoch`].
        members_epoch: Option<u64>,
    },
    /// Records whether a node's disk is at its limit.
    SetNodeFull { node: String, full: bool },
    /// Re-creates an irreparably corrupt replica on the same node, with a new Raft id.
    RenewReplica {
        /// The Raft group's number.
        group: u16,
        /// The replica's current id.
        replica: u64,
    },
    /// Begins or ends the evacuation of a node, which re-creates its replicas on others.
    SetEvacuating {
        node: String,
        /// True begins the evacuation; false ends it.
        evacuating: bool,
    },
    /// Removes a node that has no replicas. Raft groups that become surplus are marked as ending.
    RemoveNode { node: String },
    /// Atomically starts moves of queues to other Raft groups.
    StartMoves {
        /// The moves; at most one per queue.
        moves: Vec<MoveRequest>,
        reason: String,
        /// Proposer's clock.
        now_ms: i64,
    },
    /// Pins one queue to Raft groups, overriding the topic's pins. An empty list restores the topic's pins.
    PinQueue {
        /// The topic's name.
        topic: String,
        /// The queue's number.
        queue: u32,
        /// Numbers of the Raft groups.
        groups: Vec<u16>,
    },
    /// Records that a move was completed by its Raft groups, or cancelled.
    EndMove {
        /// The move's id.
        id: u64,
        /// The outcome.
        outcome: MoveOutcome,
        /// Proposer's clock.
        now_ms: i64,
    },
    /// Removes the first segment of a queue once it is sealed and retention has removed all its messages.
    DropSegment {
        /// The topic's name.
        topic: String,
        /// Distinguishes topics that had the same name.
        topic_id: u64,
        /// The queue's number.
        queue: u32,
        /// The segment's generation.
        generation: u32,
    },
    /// Begins or ends the draining of a Raft group. A draining group gets no new queues.
    SetDraining {
        /// The Raft group's number.
        group: u16,
        /// True begins the drain; false ends it.
        draining: bool,
    },
    /// Removes an ending Raft group that is empty.
    EndGroup {
        /// The Raft group's number.
        group: u16,
        /// The epoch at which it was created.
        creation: u64,
    },
    /// Raises the feature level, which allows the features of that level to be logged and sent.
    RaiseLevel {
        /// The new level. A level at or below the current one has no effect.
        level: u32,
        /// The proposer's version.
        version: String,
    },
    /// Chooses a node for each restored Raft group that no node downloads yet.
    PlaceRestore,
    /// Resumes retention in a restored cluster. Has no effect until all Raft groups are restored.
    FinishRestore,
    /// Starts the recovery of Raft groups that lost their quorum, removes the lost nodes and bans their volumes.
    StartRecovery {
        plan: RecoveryPlan,
        /// How far the offsets of the groups' open queues advance.
        offset_gap: u64,
        /// Proposer's clock.
        now_ms: i64,
    },
    /// Records that the recovery of a Raft group has reached a step. An earlier step has no effect.
    AdvanceRecovery {
        /// The Raft group's number.
        group: u16,
        /// The replica that is being recovered. The command has no effect if a later recovery has chosen another.
        replica: u64,
        step: RecoveryStep,
    },
    /// Starts a queue's next segment in the same Raft group. A recovery needs this if it commits the seal of a move
    /// that was cancelled, because a seal is final.
    ReopenQueue {
        /// The topic's name.
        topic: String,
        /// Distinguishes topics that had the same name.
        topic_id: u64,
        /// The queue's number.
        queue: u32,
        /// The generation of the sealed segment. The command has no effect unless it is the queue's last.
        generation: u32,
        /// One past the last queue offset of that segment.
        end_offset: i64,
    },
    /// Lists earlier segments of a compacted queue again. A recovery needs this if the first listed segment has lost the
    /// keys that it had copied from them.
    RelistSegments {
        /// The topic's name.
        topic: String,
        /// Distinguishes topics that had the same name.
        topic_id: u64,
        /// The queue's number.
        queue: u32,
        /// The generation of the first listed segment. The command has no effect unless it is still the first.
        generation: u32,
        /// The segments, oldest first. The first listed one then starts at the end of the last.
        earlier: Vec<Segment>,
    },
    /// Creates a user without rules.
    CreateUser {
        name: String,
        is_super: bool,
        enabled: bool,
        secret: SealedSecret,
        /// If true, the command has no effect if any user exists.
        if_first: bool,
    },
    /// Updates a user. A field that is `None` is left unchanged.
    ChangeUser {
        name: String,
        is_super: Option<bool>,
        enabled: Option<bool>,
        secret: Option<SealedSecret>,
        /// The secret that the new one is derived from. The command is rejected if the user's secret has changed since.
        expected: Option<SealedSecret>,
    },
    /// Removes a user with its rules.
    DeleteUser { name: String },
    /// Adds rules to a user. Each replaces the existing rule for the same resource.
    PutRules {
        user: String,
        rules: Vec<Rule>,
        /// If true, all other rules are removed.
        only: bool,
    },
    /// Replaces the status of the bucket, unless it no longer is the expected one.
    SetStorageStatus {
        expected: StorageStatus,
        status: StorageStatus,
    },
    /// Removes the rule that a user has for a resource, or all its rules.
    DeleteRules {
        user: String,
        /// `None` removes all rules.
        resource: Option<Pattern>,
        /// Selects the default rule, which applies only when no other rule matches.
        is_default: bool,
    },
    /// Creates, changes or removes a link to another cluster.
    ChangeLink { name: String, change: LinkChange },
    /// Sets or removes an entry of the name servers' key-value configuration.
    SetKvConfig {
        namespace: String,
        key: String,
        /// `None` removes the entry, if it exists.
        value: Option<String>,
    },
}

/// An error from decoding a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandDecodeError {
    /// A name or string is empty or too long. Every version rejects the command.
    #[error("malformed command")]
    Malformed,
    /// This binary does not know the command. It must not skip a command that other replicas apply.
    #[error("unknown command: {0}")]
    Unknown(String),
}

impl Command {
    /// Encodes this command as a frame.
    pub fn encode(&self) -> Bytes {
        let mut frame = vec![VERSION];
        serde_json::to_writer(&mut frame, self)
            .expect("a command has only string keys, and writing to a vector cannot fail");
        frame.into()
    }

    /// Decodes a frame written by [`Command::encode`]. Accepts untrusted input.
    pub fn decode(frame: &[u8]) -> Result<Self, CommandDecodeError> {
        let json = match frame.split_first() {
            Some((&VERSION, json)) => json,
            Some((version, _)) => {
                return Err(CommandDecodeError::Unknown(format!(
                    "format version {version}, expected {VERSION}"
                )));
            }
            None => return Err(CommandDecodeError::Unknown("empty frame".to_owned())),
        };
        let command: Self =
            serde_json::from_slice(json).map_err(|error| CommandDecodeError::Unknown(error.to_string()))?;
        if command.is_well_formed() {
            Ok(command)
        } else {
            Err(CommandDecodeError::Malformed)
        }
    }

    /// Returns the feature that introduced this command, or `None` if the first release supports it.
    pub fn feature(&self) -> Option<Feature> {
        match self {
            Self::RaiseLevel { .. } => Some(Feature::RaisedLevel),
            Self::Lead { .. } => Some(Feature::Timelines),
            Self::RemoveController { .. } | Self::EndController { .. } | Self::AdmitController { .. } => {
                Some(Feature::ControllerRemoval)
            }
            Self::SetStorageStatus { .. } => Some(Feature::Storage),
            Self::StartRecovery { .. } | Self::AdvanceRecovery { .. } | Self::ReopenQueue { .. } => {
                Some(Feature::Recovery)
            }
            Self::CreateUser { .. }
            | Self::ChangeUser { .. }
            | Self::DeleteUser { .. }
            | Self::PutRules { .. }
            | Self::DeleteRules { .. } => Some(Feature::Users),
            Self::RelistSegments { .. }
            | Self::ChangeLink {
                change: LinkChange::FollowSettings { .. },
                ..
            } => Some(Feature::Completeness),
            Self::PlaceRestore | Self::FinishRestore => Some(Feature::Restore),
            Self::ChangeLink { .. } => Some(Feature::Links),
            Self::RecordTopicUses { .. } => Some(Feature::FailingConsumers),
            Self::SetKvConfig { .. } => Some(Feature::KvConfig),
            Self::CancelReplicaMoves { .. } | Self::SettleMembers { .. } | Self::SetNodeFull { .. } => {
                Some(Feature::ReplicaMoves)
            }
            Self::Found { .. }
            | Self::SetPolicy { .. }
            | Self::PutController { .. }
            | Self::RegisterNode { .. }
            | Self::PutTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::PutSubscriptionGroups { .. }
            | Self::DeleteSubscriptionGroup { .. }
            | Self::SetRequestMode { .. }
            | Self::PreferLeader { .. }
            | Self::ChangeMembers { .. }
            | Self::EndReplica { .. }
            | Self::RenewReplica { .. }
            | Self::SetEvacuating { .. }
            | Self::RemoveNode { .. }
            | Self::StartMoves { .. }
            | Self::PinQueue { .. }
            | Self::EndMove { .. }
            | Self::DropSegment { .. }
            | Self::SetDraining { .. }
            | Self::EndGroup { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::access::{Action, ResourceKind};
    use crate::state::limits::{ATTRIBUTES_MAX, NAME_BYTES_MAX};
    use crate::testing::put_config;

    fn some_commands() -> Vec<Command> {
        vec![
            Command::Found {
                name: "c".to_owned(),
                id: "00ff".to_owned(),
                policy: Policy::default(),
                controllers: BTreeMap::from([(
                    "c1".to_owned(),
                    Controller {
                        address: "localhost:9878".to_owned(),
                        replica: 1,
                        volume: "v".to_owned(),
                    },
                )]),
                feature_level: 1,
                feature_version: String::new(),
            },
            Command::RaiseLevel {
                level: 2,
                version: "0.2.0".to_owned(),
            },
            Command::PutTopic {
                config: TopicConfig::new("t", 8),
                if_absent: true,
                expected: None,
                groups: Some(vec![1, 2]),
                now_ms: -1,
            },
            Command::PutSubscriptionGroups {
                configs: vec![SubscriptionGroupConfig::new("g")],
                if_absent: false,
            },
            Command::DeleteTopic { name: "t".to_owned() },
            Command::SetPolicy {
                policy: Policy::default(),
            },
            Command::PutController {
                name: "c1".to_owned(),
                address: "h:9878".to_owned(),
                volume: "v".to_owned(),
            },
            Command::RegisterNode {
                name: "n1".to_owned(),
                volume: "v".to_owned(),
                zone: "z".to_owned(),
                peer: "h:10912".to_owned(),
            },
            Command::DeleteSubscriptionGroup { name: "g".to_owned() },
            Command::SetRequestMode {
                group: "g".to_owned(),
                topic: "t".to_owned(),
                mode: RequestMode::Pop { share: 2 },
            },
            Command::RecordTopicUses {
                uses: [("g".to_owned(), [("t".to_owned(), Some(TopicUse::Left))].into())].into(),
            },
            Command::PreferLeader {
                group: 1,
                node: "n1".to_owned(),
            },
            Command::ChangeMembers {
                group: 1,
                add: Some("n4".to_owned()),
                remove: None,
            },
            Command::EndReplica { group: 1, replica: 3 },
            Command::RenewReplica { group: 1, replica: 3 },
            Command::SetEvacuating {
                node: "n1".to_owned(),
                evacuating: true,
            },
            Command::RemoveNode { node: "n1".to_owned() },
            Command::StartMoves {
                moves: vec![MoveRequest {
                    topic: "t".to_owned(),
                    queue: 3,
                    to: 2,
                }],
                reason: "rebalance".to_owned(),
                now_ms: 5,
            },
            Command::EndMove {
                id: 7,
                outcome: MoveOutcome::Opened {
                    end_offset: 9,
                    writer_pause_ms: Some(1),
                    bytes_copied: 0,
                },
                now_ms: 6,
            },
            Command::EndMove {
                id: 8,
                outcome: MoveOutcome::Cancelled {
                    reason: "no majority".to_owned(),
                },
                now_ms: 6,
            },
            Command::DropSegment {
                topic: "t".to_owned(),
                topic_id: 1,
                queue: 0,
                generation: 1,
            },
            Command::SetDraining {
                group: 1,
                draining: true,
            },
            Command::EndGroup { group: 1, creation: 4 },
            Command::CreateUser {
                name: "u".to_owned(),
                is_super: true,
                enabled: true,
                secret: SealedSecret("s".to_owned()),
                if_first: true,
            },
            Command::ChangeUser {
                name: "u".to_owned(),
                is_super: None,
                enabled: Some(false),
                secret: None,
                expected: None,
            },
            Command::DeleteUser { name: "u".to_owned() },
            Command::PutRules {
                user: "u".to_owned(),
                rules: vec![Rule {
                    is_default: false,
                    resource: Pattern::Prefix(ResourceKind::Topic, "orders-".to_owned()),
                    actions: [Action::Pub].into(),
                    sources: vec!["10.0.0.0/8".parse().unwrap()],
                    allows: true,
                }],
                only: false,
            },
            Command::DeleteRules {
                user: "u".to_owned(),
                resource: Some(Pattern::Everything),
                is_default: true,
            },
            Command::SetKvConfig {
                namespace: "n".to_owned(),
                key: "k".to_owned(),
                value: Some("v".to_owned()),
            },
        ]
    }

    #[test]
    fn commands_round_trip_through_frames() {
        for command in some_commands() {
            let frame = command.encode();
            assert_eq!(frame[0], VERSION);
            assert_eq!(Command::decode(&frame), Ok(command));
        }
    }

    #[test]
    fn frame_encoding_is_stable() {
        let frame = b"\x01{\"register_node\":{\"name\":\"n1\",\"volume\":\"v\",\"zone\":\"\",\"peer\":\"h:10912\"}}";
        let command = Command::RegisterNode {
            name: "n1".to_owned(),
            volume: "v".to_owned(),
            zone: String::new(),
            peer: "h:10912".to_owned(),
        };
        assert_eq!(command.encode(), &frame[..]);
        assert_eq!(Command::decode(frame), Ok(command));
    }

    #[test]
    fn truncated_or_unknown_frames_are_rejected() {
        let frame = Command::DeleteTopic { name: "t".to_owned() }.encode();
        let is_unknown = |frame: &[u8]| matches!(Command::decode(frame), Err(CommandDecodeError::Unknown(_)));
        for end in 0..frame.len() {
            assert!(is_unknown(&frame[..end]), "cut at {end}");
        }
        let mut later = frame.to_vec();
        later[0] = 2;
        assert!(is_unknown(&later));
        assert!(is_unknown(b"\x01{\"unknown\":{}}"));
        assert!(is_unknown(b"\x01\xff\xfe"));
    }

    proptest! {
        #[test]
        fn corrupted_command_is_rejected_or_round_trips(
            number in 0..some_commands().len(),
            damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        ) {
            let mut frame = some_commands()[number].encode().to_vec();
            for (place, byte) in damage {
                let place = place.index(frame.len());
                frame[place] = byte;
            }
            if let Ok(command) = Command::decode(&frame) {
                prop_assert_eq!(Command::decode(&command.encode()), Ok(command));
            }
        }
    }

    #[test]
    fn name_length_and_attribute_count_are_bounded() {
        let delete = |name: String| Command::decode(&Command::DeleteTopic { name }.encode()).is_ok();
        assert!(!delete(String::new()));
        assert!(delete("n".repeat(NAME_BYTES_MAX)));
        assert!(!delete("n".repeat(NAME_BYTES_MAX + 1)));
        let mut config = TopicConfig::new("t", 1);
        for number in 0..=ATTRIBUTES_MAX {
            config.attributes.insert(format!("a{number}"), "");
        }
        let put = put_config(config, None);
        assert_eq!(Command::decode(&put.encode()), Err(CommandDecodeError::Malformed));
    }
}
