//! Validates topic and group names, and defines the reserved names.

use crate::limits::{GROUP_BYTES_MAX, PREFIXED_TOPIC_BYTES_MAX, TOPIC_BYTES_MAX};

/// Prefix of a consumer group's retry topic.
pub const RETRY_PREFIX: &str = "%RETRY%";
const _: () = assert!(RETRY_PREFIX.len() + GROUP_BYTES_MAX == PREFIXED_TOPIC_BYTES_MAX);
/// Prefix of the topic that holds a consumer group's dead letters.
pub const DLQ_PREFIX: &str = "%DLQ%";
/// Prefix of system topics.
pub const SYSTEM_PREFIX: &str = "rmq_sys_";
/// Prefix of system consumer groups.
pub const SYSTEM_GROUP_PREFIX: &str = "CID_RMQ_SYS_";
/// The template topic whose route clients request when a topic does not exist yet.
pub const AUTO_CREATE_TOPIC: &str = "TBW102";
/// The topic in which the official server stores delayed messages.
pub const SCHEDULE_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
/// The topic for transactional half messages.
pub const TRANS_HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
/// The topic to which clients send message traces.
pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";
/// The producer group that clients use to send messages back.
pub const CLIENT_INNER_PRODUCER: &str = "CLIENT_INNER_PRODUCER";
/// The consumer group of administration tools.
pub const TOOLS_CONSUMER: &str = "TOOLS_CONSUMER";

/// Topics of the official server that a client may neither create nor delete.
const SYSTEM_TOPICS: &[&str] = &[
    AUTO_CREATE_TOPIC,
    SCHEDULE_TOPIC,
    TRANS_HALF_TOPIC,
    "BenchmarkTest",
    "RMQ_SYS_TRANS_OP_HALF_TOPIC",
    TRACE_TOPIC,
    "TRANS_CHECK_MAX_TIME_TOPIC",
    "SELF_TEST_TOPIC",
    "OFFSET_MOVED_EVENT",
];

/// System topics that also reject messages from clients.
const UNSENDABLE_TOPICS: &[&str] = &[
    SCHEDULE_TOPIC,
    TRANS_HALF_TOPIC,
    "RMQ_SYS_TRANS_OP_HALF_TOPIC",
    "TRANS_CHECK_MAX_TIME_TOPIC",
    "SELF_TEST_TOPIC",
    "OFFSET_MOVED_EVENT",
];

const SYSTEM_GROUPS: &[&str] = &[
    TOOLS_CONSUMER,
    "DEFAULT_CONSUMER",
    "DEFAULT_PRODUCER",
    CLIENT_INNER_PRODUCER,
    "FILTERSRV_CONSUMER",
    "SELF_TEST_C_GROUP",
    "SELF_TEST_P_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_PULL",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_OWNER",
    "CID_RMQ_SYS_TRANS",
];

/// The reason a name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name is empty or only whitespace.
    #[error("the name is blank")]
    Blank,
    /// A character outside `%|a-zA-Z0-9_-`.
    #[error("the name contains {0:?}; only letters, digits and %|_- are allowed")]
    Character(char),
    /// The name exceeds the limit for its kind.
    #[error("the name has {length} bytes, at most {max} are allowed")]
    TooLong {
        /// Actual length in bytes.
        length: usize,
        /// Maximum length in bytes.
        max: usize,
    },
}

/// Validates a topic name.
pub fn validate_topic(name: &str) -> Result<(), NameError> {
    let prefixed = name.starts_with(RETRY_PREFIX) || name.starts_with(DLQ_PREFIX);
    validate(
        name,
        if prefixed {
            PREFIXED_TOPIC_BYTES_MAX
        } else {
            TOPIC_BYTES_MAX
        },
    )
}

/// Validates the name of a consumer or producer group.
pub fn validate_group(name: &str) -> Result<(), NameError> {
    validate(name, GROUP_BYTES_MAX)
}

fn validate(name: &str, max: usize) -> Result<(), NameError> {
    if name.trim().is_empty() {
        return Err(NameError::Blank);
    }
    if let Some(c) = name
        .chars()
        .find(|c| !(c.is_ascii_alphanumeric() || "%|_-".contains(*c)))
    {
        return Err(NameError::Character(c));
    }
    if name.len() > max {
        return Err(NameError::TooLong {
            length: name.len(),
            max,
        });
    }
    Ok(())
}

/// Returns the built-in topics of the official server.
pub fn system_topics() -> impl Iterator<Item = &'static str> {
    SYSTEM_TOPICS.iter().copied()
}

/// Returns whether this is a system topic, which clients may not create or delete.
pub fn is_system_topic(name: &str) -> bool {
    name.starts_with(SYSTEM_PREFIX) || SYSTEM_TOPICS.contains(&name)
}

/// Returns whether operators may not configure this topic. Clients write the traces, so their topic is limited like any other.
pub fn has_fixed_settings(name: &str) -> bool {
    is_system_topic(name) && name != TRACE_TOPIC
}

/// Returns whether this is a system topic that rejects messages from clients (code 16).
pub fn is_send_forbidden(name: &str) -> bool {
    UNSENDABLE_TOPICS.contains(&name)
}

/// Returns whether this consumer group is reserved for the server or for tools.
pub fn is_system_group(name: &str) -> bool {
    name.starts_with(SYSTEM_GROUP_PREFIX) || SYSTEM_GROUPS.contains(&name)
}

/// Returns the retry topic of a consumer group.
pub fn retry_topic(consumer_group: &str) -> String {
    format!("{RETRY_PREFIX}{consumer_group}")
}

/// Returns the dead-letter topic of a consumer group.
pub fn dlq_topic(consumer_group: &str) -> String {
    format!("{DLQ_PREFIX}{consumer_group}")
}

/// Returns the topic that replies are sent to. It stores no messages.
pub fn reply_topic(cluster: &str) -> String {
    format!("{cluster}_REPLY_TOPIC")
}

/// Returns the consumer group that a retry topic belongs to.
pub fn group_of_retry_topic(topic: &str) -> Option<&str> {
    topic.strip_prefix(RETRY_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_and_group_names_are_validated() {
        assert_eq!(validate_topic("Orders-2_a|%"), Ok(()));
        assert_eq!(validate_topic("  "), Err(NameError::Blank));
        assert_eq!(validate_topic(""), Err(NameError::Blank));
        assert_eq!(validate_topic("a.b"), Err(NameError::Character('.')));
        assert_eq!(validate_topic("käse"), Err(NameError::Character('ä')));
        assert_eq!(validate_topic(&"a".repeat(127)), Ok(()));
        assert_eq!(
            validate_topic(&"a".repeat(128)),
            Err(NameError::TooLong { length: 128, max: 127 })
        );
        let longest = "g".repeat(248);
        assert_eq!(validate_group(&longest), Ok(()));
        assert_eq!(validate_topic(&retry_topic(&longest)), Ok(()));
        assert_eq!(validate_topic(&dlq_topic(&longest)), Ok(()));
        assert_eq!(
            validate_group(&"g".repeat(249)),
            Err(NameError::TooLong { length: 249, max: 248 })
        );
    }

    #[test]
    fn system_topics_and_groups_are_recognized() {
        assert!(is_system_topic("TBW102") && is_system_topic("rmq_sys_wheel_timer") && !is_system_topic("Orders"));
        assert!(is_send_forbidden("SCHEDULE_TOPIC_XXXX") && !is_send_forbidden("TBW102"));
        assert!(is_system_group("CID_RMQ_SYS_X") && !is_system_group("CG"));
        assert_eq!(group_of_retry_topic("%RETRY%CG"), Some("CG"));
        assert_eq!(dlq_topic("CG"), "%DLQ%CG");
    }
}
