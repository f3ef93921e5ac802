//! Maps each feature to the feature level that introduced it.
//!
//! The cluster's level is stored in the metadata ([`crate::metadata::Cluster::feature_level`]). It only increases, and
//! only once every process supports the next level ([`crate::upgrade`]). Until then, data that an older version cannot
//! read is neither logged nor sent; check [`crate::metadata::Cluster::allows`] first. The first release has level 1.
//!
//! A new command, record, file or call needs a [`Feature`], an entry in [`SINCE`] and a row in `docs/formats.md`.
//! Otherwise the tests below or `broker/src/formats_page_test.rs` fail.

use std::fmt;

use serde::{Deserialize, Serialize};

pub use crate::deprecated::features::*;

/// The lowest feature level that this binary supports.
pub const OLDEST: u32 = 1;
/// The highest feature level that this binary supports.
pub const NEWEST: u32 = 5;

/// A format or protocol change that binaries of a lower level cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Feature {
    /// The controller command that raises the feature level. It is the only feature that is logged before the cluster
    /// reaches its level, once every process can read it.
    RaisedLevel,
    /// Processes exchange their versions in the handshake, and reject peers that do not.
    Introduction,
    /// The metadata records its timelines, and nodes name theirs when they ask for changes.
    Timelines,
    /// Data directories that the first release refuses to open.
    ClosedFolders,
    /// Nodes collect partial results from each other for responses to tools, and present the same broker names to all
    /// clients.
    WholeAnswers,
    /// Commands that correct timestamps written to a Raft group's state by a wrong clock.
    TimesGoBack,
    /// The Raft group command that expires the messages of one topic ahead of other topics.
    TopicRetention,
    /// Raft group commands that archive retained messages before their log is trimmed.
    Archive,
    /// Ordered pops start at the first unacknowledged message.
    OrderedPopFromFirst,
    /// The invisible time of a popped message can be extended without changing its handle.
    KeptHandles,
    /// Controller commands for users and permissions, and the resulting metadata changes.
    Users,
    /// Nodes fetch metrics history from each other.
    History,
    /// Nodes forward a bundle of sends in one call.
    SendsTogether,
    /// Nodes forward the acknowledgements of one pop in one request.
    AcksTogether,
    /// Runs of the key index in which many keys share a record.
    KeyBuckets,
    /// Delta-encoded records for the keys of an entry and for forwarded messages.
    Deltas,
    /// Nodes forward the end of a transaction with the client's IPv4 or IPv6 address.
    ClientAddress,
    /// Pops skip pulled queues, deliver the retry topic, and start where their consumer subscribed.
    MixedConsumers,
    /// Ordering keys keep their order when queues are added: topics record earlier queue counts, and appends carry the key hash.
    OrderedGrowth,
    /// Controller commands, metadata changes and calls that recover Raft groups from a lost quorum, and ban volumes.
    Recovery,
    /// Controller commands and the metadata change of a restore from a backup.
    Restore,
    /// gRPC namespaces select topics and consumer groups. All nodes must resolve a name alike.
    GrpcNamespaces,
    /// The controller command that records the owner tokens of the bucket, and the calls that check it.
    Storage,
    /// Nodes fetch records of each other's state stores to repair their own.
    StateRepair,
    /// Links: their controller command and metadata, and the commands and calls that copy and promote queues.
    Links,
    /// Tiered topics: their objects, the command and records that name them, and the call that finds unused ones.
    Tiering,
    /// Backups: their objects, and the calls that take restore points.
    Backup,
    /// The controller command for the name servers' key-value configuration, and the resulting metadata change.
    KvConfig,
    /// A node withdraws from routes ahead of its restart. Every process that serves routes must know that.
    EarlyWithdrawal,
    /// Nodes tell each other why a gRPC client's settings were refused.
    RefusedSettings,
    /// Lite topics: their index, the consumer state of their light queues, and the requests that serve them.
    LightQueues,
    /// The Raft group command that skips queue offsets, and the records and openings of queues with gaps.
    OffsetGaps,
    /// Compacted topics, and the commands and calls that compact their queues.
    Compaction,
    /// The commands and queries that find data which a bucket, a recovery or a link lacks, and that bring it back.
    Completeness,
    /// Delayed messages that wait on disk only, and the commands that move them.
    Paging,
    /// The frame with the results of index lookups.
    IndexHints,
    /// Limits of the replicated state that a leader logs, and as many forwarded long polls as memory allows.
    Budgets,
    /// The policy that balances replicas.
    Balancing,
    /// Pulls that are forwarded to a follower, and send endpoints in every zone.
    Zones,
    /// Log entries in compressed blocks, and objects in the bucket that are compressed.
    Compression,
    /// Delivery limits of consumer groups, and the call with which nodes share them.
    DeliveryLimits,
    /// Nodes ask each other how far their clients have pulled.
    PullOffsets,
    /// The errors of calls for recovery, backup and compaction have the encoding of forwarded requests, instead of text.
    TypedErrors,
    /// The frames that deliver or relay a delayed message straight from disk.
    PagedDelivery,
    /// A recovery continues above the queue offsets and outbox numbers of earlier recoveries, even without a survivor.
    RepeatedRecovery,
    /// The metadata records which replicas are joining and which nodes are full. Replica moves can be cancelled, and the
    /// controllers add the replicas that the policy requires.
    ReplicaMoves,
    /// The commands that remove controllers, and the resulting metadata change.
    ControllerRemoval,
    /// The call that resets a consumer group's offsets in light queues.
    LightResets,
    /// A link passes over the dead letters that this cluster already has.
    KnownDeadLetters,
    /// A gRPC route lists several addresses in one entry. Such entries change with the nodes, so every node must end the
    /// telemetry streams that Java clients leave behind.
    FailoverRoutes,
    /// The commands and calls for consumers and producers that fail: retries of pops on disk, attempts that are not charged,
    /// the recorded topics of consumer groups, and the repair of offsets and transactions.
    FailingConsumers,
    /// The command and the field with which a node stores the offset of a pull after that pull has returned.
    DeferredOffsets,
    /// The calls with which processes report their settings and disks for the production checks.
    Reports,
    /// The calls that redirect the pulls of a node's clients, and that find processes with the same client id.
    PullingClients,
}

impl Feature {
    /// Returns the level that introduced this feature.
    pub const fn level(self) -> u32 {
        match self {
            Self::RaisedLevel
            | Self::Introduction
            | Self::ClosedFolders
            | Self::WholeAnswers
            | Self::TimesGoBack
            | Self::TopicRetention
            | Self::Archive
            | Self::OrderedPopFromFirst
            | Self::KeptHandles
            | Self::Users
            | Self::History
            | Self::SendsTogether
            | Self::AcksTogether
            | Self::KeyBuckets
            | Self::Deltas => 2,
            Self::ClientAddress
            | Self::MixedConsumers
            | Self::Recovery
            | Self::Restore
            | Self::Storage
            | Self::OrderedGrowth
            | Self::Tiering
            | Self::Backup
            | Self::Links
            | Self::OffsetGaps
            | Self::Compaction
            | Self::KvConfig
            | Self::EarlyWithdrawal
            | Self::GrpcNamespaces
            | Self::Timelines
            | Self::RefusedSettings
            | Self::LightQueues
            | Self::StateRepair => 3,
            Self::Completeness
            | Self::Paging
            | Self::IndexHints
            | Self::Budgets
            | Self::Balancing
            | Self::Zones
            | Self::Compression
            | Self::DeliveryLimits
            | Self::PullOffsets
            | Self::TypedErrors => 4,
            Self::PagedDelivery
            | Self::RepeatedRecovery
            | Self::ReplicaMoves
            | Self::ControllerRemoval
            | Self::LightResets
            | Self::KnownDeadLetters
            | Self::FailoverRoutes
            | Self::FailingConsumers
            | Self::DeferredOffsets
            | Self::Reports
            | Self::PullingClients => 5,
        }
    }
}

const COMMANDS: &str = "commands in the controllers' log";
const REQUESTS: &str = "questions to a controller";
const CHANGES: &str = "changes of the metadata";
const POP_FIELDS: &str = "fields that nodes add to a pop";
const GROWTH_FIELDS: &str = "fields that nodes add for a grown topic";
const QUERIES: &str = "queries to the leader of a Raft group";
const CALLS: &str = "what nodes ask each other";

/// Every format added after the first release: its row in `docs/formats.md`, its version or kind, and the feature that
/// must be allowed before it is written or sent.
pub const SINCE: &[(&str, &str, Feature)] = &[
    // Files.
    ("data directory", "3", Feature::ClosedFolders),
    ("secret of a user", "1", Feature::Users),
    ("bearer token", "1", Feature::Users),
    ("backup object", "1", Feature::Backup),
    ("backup object", "2", Feature::Compression),
    ("object of tiered messages", "1", Feature::Tiering),
    ("object of tiered messages", "2", Feature::Compression),
    ("entry payload", "2", Feature::Compression),
    // Commands of Raft groups.
    ("pop", "3", Feature::OrderedPopFromFirst),
    ("set back", "1", Feature::TimesGoBack),
    ("set due", "1", Feature::TimesGoBack),
    ("expire", "1", Feature::TopicRetention),
    ("archive", "1", Feature::Archive),
    ("free log", "1", Feature::Archive),
    ("offload", "1", Feature::Tiering),
    ("keyed append", "1", Feature::OrderedGrowth),
    ("clean up light queues", "1", Feature::LightQueues),
    ("pop suspend", "1", Feature::LightQueues),
    ("mirror", "1", Feature::Links),
    ("skip mirrored offsets", "1", Feature::Links),
    ("cutover", "1", Feature::Links),
    ("cutover", "2", Feature::Completeness),
    ("cutover", "3", Feature::KnownDeadLetters),
    ("wait paged", "1", Feature::Paging),
    ("page out", "1", Feature::Paging),
    ("page in", "1", Feature::Paging),
    ("paged", "1", Feature::Paging),
    ("index hints", "1", Feature::IndexHints),
    ("limit unique keys", "1", Feature::Budgets),
    ("deliver paged", "1", Feature::PagedDelivery),
    ("dispatch paged", "1", Feature::PagedDelivery),
    ("skip and renumber", "1", Feature::RepeatedRecovery),
    ("pop paging", "1", Feature::FailingConsumers),
    ("copy pop pages", "1", Feature::FailingConsumers),
    ("pop discount", "1", Feature::FailingConsumers),
    ("forget offsets", "1", Feature::FailingConsumers),
    ("set checks", "1", Feature::FailingConsumers),
    ("advance offset", "1", Feature::DeferredOffsets),
    ("skip offsets", "1", Feature::OffsetGaps),
    ("compact", "1", Feature::Compaction),
    ("survivor", "1", Feature::Compaction),
    ("open", "7", Feature::OffsetGaps),
    // Records of the Raft groups' state.
    ("queue", "3", Feature::OffsetGaps),
    ("counters", "2", Feature::Budgets),
    ("outbox", "2", Feature::PagedDelivery),
    ("message in flight", "2", Feature::FailingConsumers),
    ("paged queue", "1", Feature::Paging),
    ("paged removal", "1", Feature::Paging),
    ("paged message", "1", Feature::Paging),
    ("sealed segment", "2", Feature::OffsetGaps),
    ("last recovery", "1", Feature::OffsetGaps),
    ("compaction", "1", Feature::Compaction),
    ("tombstone", "1", Feature::Compaction),
    ("times set back", "1", Feature::TimesGoBack),
    ("archive end", "1", Feature::Archive),
    ("archive end", "2", Feature::Tiering),
    ("queue index", "2", Feature::Tiering),
    ("queue index", "3", Feature::Compression),
    ("tiered object", "1", Feature::Tiering),
    ("freed log", "1", Feature::Archive),
    ("archived message", "1", Feature::Archive),
    ("key of an archived message", "1", Feature::Archive),
    ("run of keys", "2", Feature::KeyBuckets),
    ("light consumer offset", "1", Feature::LightQueues),
    ("light queue index", "1", Feature::LightQueues),
    ("keys of an entry", "2", Feature::Deltas),
    ("forwarded messages", "2", Feature::Deltas),
    // Between processes.
    ("handshake", "2", Feature::Introduction),
    (CALLS, "22", Feature::WholeAnswers),
    (CALLS, "23", Feature::History),
    (CALLS, "24", Feature::SendsTogether),
    (CALLS, "26", Feature::StateRepair),
    (CALLS, "27", Feature::RefusedSettings),
    (CALLS, "28", Feature::Recovery),
    (
        "fields that nodes add to a request",
        "keepsHandle",
        Feature::KeptHandles,
    ),
    (
        "fields that nodes add to a request",
        "moreOffsets",
        Feature::AcksTogether,
    ),
    (
        "fields that nodes add to a request",
        "clientAddress",
        Feature::ClientAddress,
    ),
    (CALLS, "34", Feature::Storage),
    (CALLS, "35", Feature::Storage),
    (REQUESTS, "check_storage", Feature::Storage),
    ("answers of a controller", "storage_checked", Feature::Storage),
    (COMMANDS, "set_storage_status", Feature::Storage),
    (CHANGES, "storage", Feature::Storage),
    ("owner object in the bucket", "1", Feature::Storage),
    (CALLS, "25", Feature::MixedConsumers),
    (POP_FIELDS, "subscribedAt", Feature::MixedConsumers),
    (POP_FIELDS, "startOnly", Feature::MixedConsumers),
    (POP_FIELDS, "retriesOf", Feature::MixedConsumers),
    (POP_FIELDS, "skippedQueues", Feature::MixedConsumers),
    (GROWTH_FIELDS, "keyHash", Feature::OrderedGrowth),
    (GROWTH_FIELDS, "minQueues", Feature::OrderedGrowth),
    ("requests and fields for light queues", "90010", Feature::LightQueues),
    (
        "requests and fields for light queues",
        "lightQueue",
        Feature::LightQueues,
    ),
    ("requests and fields for light queues", "suspend", Feature::LightQueues),
    ("requests and fields for light queues", "Reset", Feature::LightResets),
    ("fields of a node's status", "withdrawn", Feature::EarlyWithdrawal),
    (REQUESTS, "finish_upgrade", Feature::RaisedLevel),
    (REQUESTS, "follow", Feature::Timelines),
    (COMMANDS, "lead", Feature::Timelines),
    (CHANGES, "timelines", Feature::Timelines),
    (COMMANDS, "remove_controller", Feature::ControllerRemoval),
    (COMMANDS, "end_controller", Feature::ControllerRemoval),
    (COMMANDS, "admit_controller", Feature::ControllerRemoval),
    (CHANGES, "controller_removal", Feature::ControllerRemoval),
    (COMMANDS, "raise_level", Feature::RaisedLevel),
    (COMMANDS, "create_user", Feature::Users),
    (COMMANDS, "change_user", Feature::Users),
    (COMMANDS, "delete_user", Feature::Users),
    (COMMANDS, "put_rules", Feature::Users),
    (COMMANDS, "delete_rules", Feature::Users),
    (CHANGES, "user", Feature::Users),
    (CALLS, "36", Feature::Backup),
    (CALLS, "45", Feature::Compaction),
    (CALLS, "46", Feature::DeliveryLimits),
    (CALLS, "47", Feature::PullOffsets),
    (CALLS, "48", Feature::Reports),
    (CALLS, "49", Feature::PullingClients),
    (CALLS, "50", Feature::PullingClients),
    (REQUESTS, "report", Feature::Reports),
    ("answers of a controller", "report", Feature::Reports),
    (REQUESTS, "backup_status", Feature::Backup),
    (REQUESTS, "take_backup", Feature::Backup),
    ("answers of a controller", "backup", Feature::Backup),
    (COMMANDS, "start_recovery", Feature::Recovery),
    (COMMANDS, "advance_recovery", Feature::Recovery),
    (COMMANDS, "reopen_queue", Feature::Recovery),
    (CHANGES, "recovery", Feature::Recovery),
    (CHANGES, "banned_volume", Feature::Recovery),
    (COMMANDS, "place_restore", Feature::Restore),
    (COMMANDS, "finish_restore", Feature::Restore),
    (CHANGES, "restore", Feature::Restore),
    (COMMANDS, "change_link", Feature::Links),
    (CHANGES, "link", Feature::Links),
    (CHANGES, "linked_topic", Feature::Links),
    (COMMANDS, "set_kv_config", Feature::KvConfig),
    (CHANGES, "kv_config", Feature::KvConfig),
    (QUERIES, "incomplete_topics", Feature::Completeness),
    ("changes and fields of a link", "follow_settings", Feature::Completeness),
    ("changes and fields of a link", "source_config", Feature::Completeness),
    (
        "calls of a link to the leader of a Raft group",
        "CountWaiting",
        Feature::Completeness,
    ),
    (
        "calls of a link to the leader of a Raft group",
        "PassOver",
        Feature::KnownDeadLetters,
    ),
    (QUERIES, "light_progress", Feature::Completeness),
    (QUERIES, "segments", Feature::Completeness),
    (COMMANDS, "relist_segments", Feature::Completeness),
    ("errors of calls to a leader", "typed", Feature::TypedErrors),
    ("long polls between nodes", "more than 2048 at a time", Feature::Budgets),
    ("long polls between nodes", "pulls at a follower", Feature::Zones),
    (QUERIES, "departure", Feature::RepeatedRecovery),
    (QUERIES, "waiting_with_key", Feature::FailingConsumers),
    (QUERIES, "decide_transaction", Feature::FailingConsumers),
    (QUERIES, "delete_offsets", Feature::FailingConsumers),
    (
        "fields that nodes add to a request",
        "repeatedReset",
        Feature::FailingConsumers,
    ),
    (
        "fields that nodes add to a request",
        "resetTurnOf",
        Feature::FailingConsumers,
    ),
    (
        "fields that nodes add to a request",
        "orWaiting",
        Feature::FailingConsumers,
    ),
    (
        "fields that nodes add to a request",
        "replacesOffset",
        Feature::DeferredOffsets,
    ),
    (COMMANDS, "record_topic_uses", Feature::FailingConsumers),
    ("fields of a consumer group", "topics", Feature::FailingConsumers),
    (COMMANDS, "cancel_replica_moves", Feature::ReplicaMoves),
    (COMMANDS, "settle_members", Feature::ReplicaMoves),
    (COMMANDS, "set_node_full", Feature::ReplicaMoves),
    ("fields of a Raft group or node", "joining", Feature::ReplicaMoves),
    ("fields of a Raft group or node", "members_epoch", Feature::ReplicaMoves),
    ("fields of a Raft group or node", "replicas_max", Feature::ReplicaMoves),
    ("fields of a Raft group or node", "full", Feature::ReplicaMoves),
];

/// The version and supported feature levels that a process reports to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinaryVersion {
    /// Release version, such as `0.2.0`.
    pub version: String,
    /// Lowest supported feature level.
    pub oldest: u32,
    /// Highest supported feature level.
    pub newest: u32,
}

/// Defaults to the first release, which does not report its version.
impl Default for BinaryVersion {
    fn default() -> Self {
        Self {
            version: "0.1.0".to_owned(),
            oldest: 1,
            newest: 1,
        }
    }
}

impl BinaryVersion {
    /// Returns the version of this binary.
    pub fn own() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            oldest: OLDEST,
            newest: NEWEST,
        }
    }

    /// Returns whether this version can join a cluster at this feature level.
    pub fn works_with(&self, level: u32) -> bool {
        (self.oldest..=self.newest).contains(&level)
    }
}

impl fmt::Display for BinaryVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            version,
            oldest,
            newest,
        } = self;
        write!(f, "version {version} (feature levels {oldest} to {newest})")
    }
}

/// This binary does not support the cluster's feature level.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster was raised to feature level {level} by version {version}, but this binary is {}; run version {version} \
     or a newer one that supports level {level}",
    BinaryVersion::own()
)]
pub struct WrongLevel {
    level: u32,
    version: String,
}

/// Fails if this binary does not support the cluster's feature level. `version` is the version that raised the cluster
/// to that level. Level 0 means that the cluster is not bootstrapped yet.
pub fn check(level: u32, version: &str) -> Result<(), WrongLevel> {
    if level == 0 || BinaryVersion::own().works_with(level) {
        return Ok(());
    }
    let version = match version {
        "" => BinaryVersion::default().version,
        version => version.to_owned(),
    };
    Err(WrongLevel { level, version })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde::de::{self, DeserializeOwned, Deserializer, Visitor};
    use serde::forward_to_deserialize_any;

    use super::*;
    use crate::metadata::{Change, Update};
    use crate::protocol::{Request, Response};
    use crate::state::Command;

    /// What the first release reads.
    const FIRST: &[(&str, &[&str])] = &[
        (
            "Command",
            &[
                "found",
                "set_policy",
                "put_controller",
                "register_node",
                "put_topic",
                "delete_topic",
                "put_subscription_groups",
                "delete_subscription_group",
                "set_request_mode",
                "prefer_leader",
                "change_members",
                "end_replica",
                "renew_replica",
                "set_evacuating",
                "remove_node",
                "start_moves",
                "pin_queue",
                "end_move",
                "drop_segment",
                "set_draining",
                "end_group",
            ],
        ),
        (
            "Change",
            &[
                "cluster",
                "controller",
                "node",
                "group",
                "topic",
                "subscription_group",
                "move",
            ],
        ),
        ("Update", &["full", "changes"]),
        ("Request", &["watch", "propose", "epoch", "status", "join"]),
        (
            "Response",
            &[
                "update",
                "reply",
                "epoch",
                "status",
                "joined",
                "not_leader",
                "unavailable",
                "unknown",
            ],
        ),
    ];

    /// Takes the names of an enum's variants from what its deserializer asks for.
    struct Names<'a>(&'a mut Option<(&'static str, &'static [&'static str])>);

    impl<'de> Deserializer<'de> for Names<'_> {
        type Error = de::value::Error;

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
            Err(de::Error::custom("no enum"))
        }

        fn deserialize_enum<V: Visitor<'de>>(
            self,
            name: &'static str,
            variants: &'static [&'static str],
            _: V,
        ) -> Result<V::Value, Self::Error> {
            *self.0 = Some((name, variants));
            Err(de::Error::custom("only asked for names"))
        }

        forward_to_deserialize_any! {
            bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
            newtype_struct seq tuple tuple_struct map struct identifier ignored_any
        }
    }

    fn has_a_row_for_each<T: DeserializeOwned>(row: &str) {
        let mut names = None;
        assert!(T::deserialize(Names(&mut names)).is_err());
        let (name, variants) = names.expect("an enum");
        let first = FIRST.iter().filter(|(of, _)| *of == name).flat_map(|(_, kinds)| *kinds);
        let since = SINCE.iter().filter(|(of, _, _)| *of == row).map(|(_, kind, _)| kind);
        let listed: BTreeSet<&str> = first.chain(since).copied().collect();
        let written: BTreeSet<&str> = variants.iter().copied().collect();
        assert_eq!(
            written, listed,
            "{name}: what is new needs a feature and a line in SINCE"
        );
    }

    #[test]
    fn every_protocol_variant_is_listed_in_feature_table() {
        has_a_row_for_each::<Command>(COMMANDS);
        has_a_row_for_each::<Change>(CHANGES);
        has_a_row_for_each::<Update>("updates of the metadata");
        has_a_row_for_each::<Request>(REQUESTS);
        has_a_row_for_each::<Response>("answers of a controller");
        for (row, kind, feature) in SINCE {
            let level = feature.level();
            assert!((2..=NEWEST).contains(&level), "{row}: {kind} came with level {level}");
        }
    }

    #[test]
    fn unsupported_feature_level_error_names_both_versions() {
        assert_eq!(check(0, ""), Ok(()));
        for level in OLDEST..=NEWEST {
            assert_eq!(check(level, "9.9.9"), Ok(()));
        }
        let refusal = check(NEWEST + 1, "9.9.9").unwrap_err().to_string();
        for part in ["9.9.9", env!("CARGO_PKG_VERSION"), &format!("level {}", NEWEST + 1)] {
            assert!(refusal.contains(part), "{refusal}");
        }
    }
}
