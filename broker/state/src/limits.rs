//! Defines the limits of the replicated state.
//!
//! The limits are part of the log's semantics: apply rejects commands that exceed them, so changing a value here
//! requires a new command version.

/// Longest topic, group, client or node name in bytes. Retry topics of RocketMQ go up to 255.
pub const NAME_BYTES_MAX: usize = 255;
/// Longest free text: a filter expression, an attribute value, a retry policy.
pub const TEXT_BYTES_MAX: usize = 16 * 1024;
/// Attributes of one topic or subscription group.
pub const ATTRIBUTES_MAX: usize = 64;
/// Topics in one Raft group.
pub const TOPICS_MAX: usize = 100_000;
pub const QUEUES_PER_TOPIC_MAX: u32 = 16_384;
/// Queues in one Raft group.
pub const QUEUES_MAX: u64 = 1_000_000;
/// Offset gaps that a queue remembers. The oldest is dropped once the open segment has no message before it.
pub const GAPS_MAX: usize = 256;
/// Messages that one command of a compaction removes, and that it archives.
pub const COMPACTED_PER_COMMAND_MAX: usize = 512;
/// Blocks in one object with tiered messages.
pub const BLOCKS_PER_OBJECT_MAX: usize = 4_096;
/// Consumer offsets in one Raft group.
pub const CONSUMER_OFFSETS_MAX: usize = 4_000_000;
/// Pending resets of consumer offsets in one Raft group.
pub const RESETS_MAX: usize = 100_000;
/// A reset ends after this time even if no consumer noticed it.
pub const RESET_PENDING_MS_MAX: i64 = 24 * 60 * 60 * 1_000;
/// Offsets updated by one command.
pub const OFFSETS_PER_COMMAND_MAX: usize = 4_096;
/// Consumer groups whose state one command removes from a queue that moved away.
pub const GROUPS_FORGOTTEN_PER_COMMAND_MAX: usize = 4_096;
/// Queue locks in one Raft group.
pub const LOCKS_MAX: usize = 1_000_000;
/// Queues named in one lock or unlock command.
pub const LOCKS_PER_COMMAND_MAX: usize = 16_384;
/// Groups named in one join or leave command.
pub const GROUPS_PER_CLIENT_MAX: usize = 1_024;
/// Members of one consumer group.
pub const MEMBERS_PER_GROUP_MAX: usize = 10_000;
/// Consumer groups with members in one Raft group.
pub const ACTIVE_GROUPS_MAX: usize = 100_000;
/// Topics one consumer group subscribes to.
pub const SUBSCRIPTIONS_PER_GROUP_MAX: usize = 1_024;
/// Waiting messages in the memory of one Raft group.
pub const WAITING_MAX: usize = 4_000_000;
/// Approximate memory use of one waiting message.
pub const WAITING_BYTES: usize = 100;
/// Removals of paged messages that the state remembers: those of at least four entries.
pub const PAGED_REMOVALS_MAX: usize = 8_192;
/// Searches in one frame of index hints, which then has 2 MiB.
pub const INDEX_HINTS_MAX: usize = 32_768;
/// Messages in the outbox of one queue.
pub const OUTBOX_MESSAGES_MAX: usize = 256;
/// Half messages whose transaction check one command records.
pub const CHECKS_PER_COMMAND_MAX: usize = 1_024;
/// Keys of one message that the key index stores; further keys are not found by a query.
pub const KEYS_PER_MESSAGE_MAX: usize = 32;
/// Unique keys that a Raft group retains for deduplication, unless its leader has logged a lower limit.
pub const UNIQUE_KEYS_MAX: usize = 4_000_000;
/// Approximate memory use of one unique key.
pub const UNIQUE_KEY_BYTES: usize = 128;
/// Unique keys that lowering their limit evicts at once.
pub const UNIQUE_KEYS_EVICTED_PER_COMMAND_MAX: usize = 16_384;
/// Longest stored message in wire form: body, properties, topic and fixed part.
pub const STORED_MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024 + 64 * 1024;
/// Shortest stored message in wire form: the fixed part with IPv4 hosts.
pub const STORED_MESSAGE_BYTES_MIN: usize = 91;
/// A queue lock not renewed for this long may be given to another client (RocketMQ's 60 s).
pub const LOCK_LEASE_MS: i64 = 60_000;
/// A lock renewed further in the future than this is treated as renewed now, because one of the two clocks was wrong.
pub const LOCK_AHEAD_MS_MAX: i64 = 10 * LOCK_LEASE_MS;
/// Maximum skew between correct clocks. A timestamp further in the future is wrong.
pub const TIME_AHEAD_MS_MAX: i64 = 5_000;
/// Clock corrections recorded per log. Beyond this the oldest is dropped, which makes searches by time less exact
/// around it.
pub const SET_BACK_MAX: usize = 64;
/// Messages of one queue that one consumer group has in flight by POP. RocketMQ's `popInflightMessageThreshold`.
pub const POP_IN_FLIGHT_PER_QUEUE_MAX: usize = 10_000;
/// Messages in flight by POP in one Raft group.
pub const POP_IN_FLIGHT_MAX: usize = 1_000_000;
/// Messages in flight of one consumer group in one Raft group, so that capacity remains for other groups.
pub const POP_IN_FLIGHT_PER_GROUP_MAX: usize = 250_000;
/// Unacknowledged messages in one page on disk. They do not count as in flight.
pub const POP_PAGE_MESSAGES_MAX: usize = 1_024;
/// Such pages in one Raft group. Each takes about 100 bytes of memory.
pub const POP_PAGES_MAX: usize = 262_144;
/// Pages that one command copies when their queue moves.
pub const POP_PAGES_PER_COMMAND_MAX: usize = 64;
/// Messages that one pop command delivers. An ordered batch must fit.
pub const POP_MESSAGES_PER_COMMAND_MAX: usize = 1_024;
/// In-flight messages that one command marks as removed by retention. The next command marks the rest.
pub const POP_GONE_PER_COMMAND_MAX: usize = 1_024;
/// Messages acknowledged by one command.
pub const POP_ACKS_PER_COMMAND_MAX: usize = 4_096;
