//! Defines every limit that a client can reach.
//!
//! Limits that exist in RocketMQ have RocketMQ's values. The others state their rationale.

use std::time::Duration;

pub use crate::deprecated::limits::*;

/// Maximum size of a remoting frame, including the length field. The official server's `frameMaxLength`.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of a message body. Clients enforce this limit too.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of the encoded properties. The stored layout has a signed 16-bit length.
pub const PROPERTIES_BYTES_MAX: usize = 32_767;
/// Maximum size of the encoded properties of a new message. The remainder is reserved for the properties that the
/// server adds when a message is delayed, retried or dead-lettered, assuming the longest names.
pub const NEW_PROPERTIES_BYTES_MAX: usize = 32_000;
/// Maximum number of messages in a pull response; the client's default for `maxMsgNums`.
pub const PULL_MESSAGES_MAX: usize = 32;
/// Maximum message bytes in a pull response. The first message is always returned, regardless of its size.
pub const PULL_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of messages of a batch that are stored at once, because a position has 11 bits for the slot in the
/// Raft entry. Larger batches are stored in parts.
pub const BATCH_MESSAGES_MAX: usize = 2048;
/// Maximum length of a topic name chosen by a client.
pub const TOPIC_BYTES_MAX: usize = 127;
/// Maximum length of a topic name with a retry or dead-letter prefix.
pub const PREFIXED_TOPIC_BYTES_MAX: usize = 255;
/// Maximum length of a group name, chosen so that the name of its retry topic is valid.
pub const GROUP_BYTES_MAX: usize = PREFIXED_TOPIC_BYTES_MAX - "%RETRY%".len();
/// Maximum number of fields in a header. Real clients send fewer than 30.
pub const EXT_FIELDS_MAX: usize = 1024;
/// Maximum nesting depth of an unknown header value that is skipped.
pub const HEADER_DEPTH_MAX: usize = 32;
/// Maximum buffer space reserved ahead for a partially received frame, so that a large length field alone costs little
/// memory.
pub const FRAME_RESERVE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of send endpoints (write-only broker names) in a route. Clients make at most three attempts.
pub const ROUTE_SEND_ENDPOINTS_MAX: usize = 3;
/// Maximum duration of a pull long poll. Clients time out after 30 s.
pub const SUSPEND_MILLIS_MAX: i64 = 20_000;
/// Maximum number of messages returned by a key query.
pub const QUERY_MESSAGES_MAX: usize = 64;
/// Maximum number of queue index entries that a query by tag examines in each Raft group.
pub const TAG_QUERY_SCANNED_MAX: usize = 1_000_000;
/// Maximum length of an SQL92 expression; enough for any realistic list of names.
pub const FILTER_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of operators and operands in an SQL92 expression. Bounds the evaluation cost per message.
pub const FILTER_TERMS_MAX: usize = 1024;
/// Maximum nesting depth of an SQL92 expression, which is parsed and evaluated recursively.
pub const FILTER_DEPTH_MAX: usize = 64;
/// Maximum number of messages in a pop response. The official server rejects larger requests.
pub const POP_MESSAGES_MAX: usize = 32;
/// Maximum duration of a pop long poll. The Java client requests 15 s and times out 10 s later.
pub const POP_SUSPEND_MILLIS_MAX: i64 = 30_000;
/// Maximum time that a popped message stays invisible; the same as in the official proxy.
pub const INVISIBLE_MILLIS_MAX: i64 = 12 * 3_600 * 1_000;
/// Maximum length of the name of a light queue in a lite topic; the same as in the official proxy.
pub const LITE_NAME_BYTES_MAX: usize = 64;
/// Maximum length of an LMQ name, with its prefix.
pub const LMQ_NAME_BYTES_MAX: usize = 200;
/// Maximum number of light queues that one message is dispatched to. Each may cost a copy of the message.
pub const LIGHT_QUEUES_PER_MESSAGE_MAX: usize = 32;
/// Maximum number of light queues that one client subscribes to, unless its consumer group sets another quota.
pub const LIGHT_SUBSCRIPTIONS_PER_CLIENT_MAX: usize = 2_000;
/// Maximum time that an HTTP request waits for its queue move to finish.
pub const MOVE_WAIT_MAX: Duration = Duration::from_secs(60);
/// How long an HTTP request waits for its restore point. Shorter than the idle timeout of an HTTP connection.
pub const BACKUP_WAIT_MAX: Duration = Duration::from_secs(50);
/// How long the check of a link may take.
pub const LINK_CHECK_TIMEOUT: Duration = Duration::from_secs(50);
/// Maximum password length.
pub const PASSWORD_BYTES_MAX: usize = 1_024;
