//! Limits of the controllers' state. They are part of the log's semantics: apply rejects commands that exceed them, so
//! changing a value requires a new command version.

pub use crate::deprecated::state_limits::*;

/// Maximum length in bytes of the name of a cluster, controller, node, topic or subscription group.
pub const NAME_BYTES_MAX: usize = 255;
/// Maximum length of a free-form string: an address, zone, attribute value or retry policy.
pub const TEXT_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of attributes of one topic or subscription group.
pub const ATTRIBUTES_MAX: usize = 64;
/// Maximum number of controllers, and of removed ones that are remembered.
pub const CONTROLLERS_MAX: usize = 64;
pub const NODES_MAX: usize = 1_024;
/// Maximum number of banned volumes. Beyond it, the oldest ban is lifted.
pub const BANNED_VOLUMES_MAX: usize = 4_096;
/// Maximum number of replicas of one Raft group.
pub const REPLICAS_MAX: usize = 9;
/// The highest Raft group number. Positions have 12 bits for it, and 0 means no group. Numbers are not reused, so this
/// also limits how many groups a cluster can create in its lifetime.
pub const GROUP_NUMBER_MAX: u16 = 4_095;
pub const TOPICS_MAX: usize = 100_000;
pub const QUEUES_PER_TOPIC_MAX: u32 = 16_384;
/// Maximum number of queues across all topics.
pub const QUEUES_MAX: u64 = 1_000_000;
/// Maximum number of unfinished moves. Limits the size of the metadata, not the concurrency of moves.
pub const MOVES_IN_FLIGHT_MAX: usize = 16_384;
/// Maximum number of moves started by one command.
pub const MOVES_PER_COMMAND_MAX: usize = 256;
/// Maximum number of finished moves kept for inspection.
pub const MOVES_ENDED_KEPT_MAX: usize = 512;
pub const SUBSCRIPTION_GROUPS_MAX: usize = 100_000;
/// Maximum number of subscription groups in one command.
pub const SUBSCRIPTION_GROUPS_PER_COMMAND_MAX: usize = 1_024;
pub const USERS_MAX: usize = 10_000;
pub const RULES_PER_USER_MAX: usize = 1_024;
/// Maximum number of rules across all users.
pub const RULES_MAX: usize = 50_000;
/// Maximum number of source networks in one rule.
pub const SOURCES_PER_RULE_MAX: usize = 32;
/// Maximum size of an encrypted user secret.
pub const SEALED_SECRET_BYTES_MAX: usize = 2 * 1024;
/// Maximum number of topics for which one subscription group has a non-default request mode.
pub const REQUEST_MODES_PER_GROUP_MAX: usize = 1_024;
/// Maximum number of topics whose use is recorded for one subscription group, and by one command.
pub const TOPIC_USES_MAX: usize = 2_048;
/// Maximum number of entries in the key-value configuration, across all namespaces.
pub const KV_ENTRIES_MAX: usize = 10_000;
/// Maximum size of all keys and values in the key-value configuration. A namespace is returned in one remoting frame of
/// at most 16 MiB, and JSON needs up to six bytes for one.
pub const KV_BYTES_MAX: usize = 2 << 20;
pub const LINKS_MAX: usize = 16;
/// Maximum number of name servers of one link.
pub const LINK_NAME_SERVERS_MAX: usize = 16;
/// Maximum number of topic patterns of one link.
pub const LINK_PATTERNS_MAX: usize = 1_024;
