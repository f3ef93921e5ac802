//! Encodes and decodes message properties: `name 0x01 value 0x02`, repeated.
//!
//! When decoding, the last occurrence of a name wins, pairs with an empty name or value are ignored, and the final 0x02
//! is optional. Names and values that contain a separator cannot be encoded.

/// Separates a name from its value.
pub const NAME_VALUE_SEPARATOR: char = '\u{1}';
/// Terminates each pair.
pub const PAIR_SEPARATOR: char = '\u{2}';

macro_rules! names {
    ($($(#[$doc:meta])* $constant:ident = $name:literal;)*) => {
        $($(#[$doc])* pub const $constant: &str = $name;)*
    };
}

names! {
    /// Index keys, separated by single spaces.
    KEYS = "KEYS";
    TAGS = "TAGS";
    /// Whether the sender waits until the message is stored.
    WAIT = "WAIT";
    /// Delay level 1 to 18.
    DELAY = "DELAY";
    /// Original topic of a retried message.
    RETRY_TOPIC = "RETRY_TOPIC";
    /// Destination topic of a message that is held in another topic.
    REAL_TOPIC = "REAL_TOPIC";
    /// Destination queue of a message that is held in another topic.
    REAL_QUEUE = "REAL_QID";
    /// "true" for a half message.
    TRANSACTION_PREPARED = "TRAN_MSG";
    /// Producer group that receives the checks of an undecided transaction.
    PRODUCER_GROUP = "PGROUP";
    /// Id of the first copy of a retried message.
    ORIGIN_MESSAGE_ID = "ORIGIN_MESSAGE_ID";
    /// Number of previous delivery attempts; becomes a header field.
    RECONSUME_TIME = "RECONSUME_TIME";
    /// Retry limit; becomes a header field.
    MAX_RECONSUME_TIMES = "MAX_RECONSUME_TIMES";
    /// Makes a send the recall of the delayed message with this unique key and the same delivery time.
    TIMER_DELETE_KEY = "TIMER_DEL_UNIQKEY";
    /// Region of the broker.
    MSG_REGION = "MSG_REGION";
    /// Whether clients trace the message.
    TRACE_ON = "TRACE_ON";
    /// Cluster a message was sent to.
    CLUSTER = "CLUSTER";
    /// Id assigned by the client; also a query key.
    UNIQUE_KEY = "UNIQ_KEY";
    /// Ordering key.
    SHARDING_KEY = "__SHARDINGKEY";
    /// Priority, from 0. Higher values are consumed first.
    PRIORITY = "_SYS_MSG_PRIORITY_";
    /// Number of messages in an inner batch.
    INNER_NUM = "INNER_NUM";
    /// First offset of an inner batch.
    INNER_BASE = "INNER_BASE";
    /// Number of transaction checks so far.
    TRANSACTION_CHECK_TIMES = "TRANSACTION_CHECK_TIMES";
    /// Seconds before the first transaction check.
    CHECK_IMMUNITY_SECONDS = "CHECK_IMMUNITY_TIME_IN_SECONDS";
    /// Id of a transaction.
    TRANSACTION_ID = "__transactionId__";
    /// Correlates a request with its reply.
    CORRELATION_ID = "CORRELATION_ID";
    /// Client that receives the reply.
    REPLY_TO_CLIENT = "REPLY_TO_CLIENT";
    /// Time at which a reply was pushed to the requester.
    PUSH_REPLY_TIME = "PUSH_REPLY_TIME";
    /// Receipt handle of a popped message.
    POP_CHECK_POINT = "POP_CK";
    /// Delay in seconds.
    TIMER_DELAY_SEC = "TIMER_DELAY_SEC";
    /// Delay in milliseconds.
    TIMER_DELAY_MS = "TIMER_DELAY_MS";
    /// Delivery time, in milliseconds since the Unix epoch.
    TIMER_DELIVER_MS = "TIMER_DELIVER_MS";
    /// Time at which a delayed message was due, in milliseconds since the Unix epoch; set by the server.
    TIMER_OUT_MS = "TIMER_OUT_MS";
    /// Born host carried by proxies.
    BORN_HOST = "__BORNHOST";
    /// Original topic of a dead letter.
    DLQ_ORIGIN_TOPIC = "DLQ_ORIGIN_TOPIC";
    /// Original message id of a dead letter.
    DLQ_ORIGIN_MESSAGE_ID = "DLQ_ORIGIN_MESSAGE_ID";
    /// Light message queues that the message is also dispatched to.
    INNER_MULTI_DISPATCH = "INNER_MULTI_DISPATCH";
    /// The offsets in those queues, which the official server adds.
    INNER_MULTI_QUEUE_OFFSET = "INNER_MULTI_QUEUE_OFFSET";
    /// The light queue of a message in a lite topic. The copy of a dispatched message may list several.
    LITE_TOPIC = "__LITE_TOPIC";
    /// In the copy of a dispatched message: the topic that it was sent to.
    LMQ_PARENT_TOPIC = "__LMQ_PARENT_TOPIC";
    /// First offset of the queue a message was pulled from; set by clients.
    MIN_OFFSET = "MIN_OFFSET";
    /// One past the last offset of that queue; set by clients.
    MAX_OFFSET = "MAX_OFFSET";
    /// When a client began to consume a message; set by clients.
    CONSUME_START_TIME = "CONSUME_START_TIME";
}

/// Names that the official clients reserve (`MessageConst.STRING_HASH_SET`). The delay properties are excluded, because
/// some clients can set a delay only through those names.
const RESERVED: &[&str] = &[
    KEYS,
    TAGS,
    WAIT,
    RETRY_TOPIC,
    REAL_TOPIC,
    REAL_QUEUE,
    TRANSACTION_PREPARED,
    PRODUCER_GROUP,
    ORIGIN_MESSAGE_ID,
    RECONSUME_TIME,
    MAX_RECONSUME_TIMES,
    MSG_REGION,
    TRACE_ON,
    CLUSTER,
    UNIQUE_KEY,
    CORRELATION_ID,
    REPLY_TO_CLIENT,
    PUSH_REPLY_TIME,
    POP_CHECK_POINT,
    TIMER_OUT_MS,
    BORN_HOST,
    DLQ_ORIGIN_TOPIC,
    DLQ_ORIGIN_MESSAGE_ID,
    MIN_OFFSET,
    MAX_OFFSET,
    CONSUME_START_TIME,
    "BUYER_ID",
    "TRANSFER_FLAG",
    "CORRECTION_FLAG",
    "MQ2_FLAG",
    "POP_CK_OFFSET",
    "1ST_POP_TIME",
    "TRAN_PREPARED_QUEUE_OFFSET",
    "DUP_INFO",
    "EXTEND_UNIQ_INFO",
    "INSTANCE_ID",
    "TTL",
    "ARRIVE_TIME",
    "MSG_TYPE",
    INNER_MULTI_QUEUE_OFFSET,
    "TIMER_ENQUEUE_MS",
    "TIMER_DEQUEUE_MS",
    "TIMER_ROLL_TIMES",
    TIMER_DELETE_KEY,
    "TIMER_DELAY_LEVEL",
    "BORN_TIMESTAMP",
    "__CRC32#",
];

/// A property or key that the official clients would reject.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PropertyError {
    /// The text is empty or only whitespace.
    #[error("{0} is blank")]
    Blank(String),
    /// The text contains a separator and cannot be encoded.
    #[error("{0} contains U+0001 or U+0002")]
    Separator(String),
    /// The name is reserved by clients or the server.
    #[error("the property name {0} is reserved")]
    Reserved(String),
    /// The key contains whitespace and would be split into several keys.
    #[error("the key {0:?} contains whitespace, which separates keys")]
    BlankInKey(String),
}

/// Returns whether this property name is reserved.
pub fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name)
}

/// Validates a user property as the official clients do.
pub fn check_own(name: &str, value: &str) -> Result<(), PropertyError> {
    check_text("a property name", name)?;
    check_text(name, value)?;
    if is_reserved(name) {
        return Err(PropertyError::Reserved(name.to_owned()));
    }
    Ok(())
}

/// Validates a message key.
pub fn check_key(key: &str) -> Result<(), PropertyError> {
    check_text("a key", key)?;
    if key.contains(char::is_whitespace) {
        return Err(PropertyError::BlankInKey(key.to_owned()));
    }
    Ok(())
}

/// Validates any other text that becomes a property value. `label` names the text in the error.
pub fn check_text(label: &str, text: &str) -> Result<(), PropertyError> {
    if text.trim().is_empty() {
        return Err(PropertyError::Blank(label.to_owned()));
    }
    if !writable(text) {
        return Err(PropertyError::Separator(label.to_owned()));
    }
    Ok(())
}

/// Iterates over the valid pairs in order. If a name is repeated, callers must use the last value.
pub fn iter(properties: &str) -> impl DoubleEndedIterator<Item = (&str, &str)> {
    properties
        .split(PAIR_SEPARATOR)
        .filter_map(|pair| {
            // Names are too short to benefit from memchr.
            let at = pair.bytes().position(|byte| byte == NAME_VALUE_SEPARATOR as u8)?;
            Some((&pair[..at], &pair[at + 1..]))
        })
        .filter(|(name, value)| !name.is_empty() && !value.is_empty())
}

/// Returns the value of one property without allocating.
pub fn get<'a>(properties: &'a str, name: &str) -> Option<&'a str> {
    // Scans bytes, because this runs many times per message. The separator bytes never occur inside a multi-byte
    // character.
    let bytes = properties.as_bytes();
    let mut end = bytes.len();
    loop {
        let before = memchr::memrchr(PAIR_SEPARATOR as u8, &bytes[..end]);
        let start = before.map_or(0, |at| at + 1);
        let value = start + name.len() + 1;
        if value < end
            && bytes[value - 1] == NAME_VALUE_SEPARATOR as u8
            && bytes[start..].starts_with(name.as_bytes())
            && writable(name)
        {
            return Some(&properties[value..end]);
        }
        end = before?;
    }
}

/// Returns the list of light message queues that a message for `topic` must be dispatched to. A retry or dead letter
/// keeps the property, but was dispatched before.
pub fn dispatch_list<'a>(topic: &str, properties: &'a str) -> Option<&'a str> {
    let list = get(properties, INNER_MULTI_DISPATCH)?;
    let is_copy = topic.starts_with(crate::names::RETRY_PREFIX) || topic.starts_with(crate::names::DLQ_PREFIX);
    (!is_copy).then_some(list)
}

/// Decodes all properties into a map.
pub fn decode(properties: &str) -> std::collections::BTreeMap<String, String> {
    iter(properties)
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Encodes pairs, skipping those that are empty or contain a separator.
pub fn encode<N: AsRef<str>, V: AsRef<str>>(pairs: impl IntoIterator<Item = (N, V)>) -> String {
    let mut out = String::new();
    for (name, value) in pairs {
        append(&mut out, name.as_ref(), value.as_ref());
    }
    out
}

/// Appends a pair, which overrides earlier pairs of the same name. Does nothing if the pair is empty or contains a
/// separator.
pub fn append(properties: &mut String, name: &str, value: &str) {
    if !writable(name) || !writable(value) {
        return;
    }
    if !properties.is_empty() && !properties.ends_with(PAIR_SEPARATOR) {
        properties.push(PAIR_SEPARATOR);
    }
    properties.reserve(name.len() + value.len() + 2);
    properties.push_str(name);
    properties.push(NAME_VALUE_SEPARATOR);
    properties.push_str(value);
    properties.push(PAIR_SEPARATOR);
}

/// Returns the properties with `name` removed.
pub fn without(properties: &str, name: &str) -> String {
    encode(iter(properties).filter(|(n, _)| *n != name))
}

/// Returns the index keys of a message: the unique key and each entry of `KEYS`.
pub fn keys(properties: &str) -> impl Iterator<Item = &str> {
    let listed = get(properties, KEYS)
        .unwrap_or_default()
        .split(' ')
        .filter(|key| !key.is_empty());
    get(properties, UNIQUE_KEY).into_iter().chain(listed)
}

/// Returns the priority of a message. As in RocketMQ, half messages, delayed messages and those with an ordering key
/// have none, and neither do those whose value is negative or not a number.
pub fn priority(properties: &str) -> Option<u32> {
    let priority = get(properties, PRIORITY)?.parse::<i32>().ok()?;
    let is_other_type = iter(properties).any(|(name, value)| match name {
        TRANSACTION_PREPARED => value.eq_ignore_ascii_case("true"),
        DELAY | TIMER_DELAY_SEC | TIMER_DELAY_MS | TIMER_DELIVER_MS | SHARDING_KEY => true,
        _ => false,
    });
    u32::try_from(priority).ok().filter(|_| !is_other_type)
}

/// Returns whether a name or value can be encoded: it is not empty and contains no separator.
pub fn writable(text: &str) -> bool {
    let separator = memchr::memchr2(NAME_VALUE_SEPARATOR as u8, PAIR_SEPARATOR as u8, text.as_bytes());
    !text.is_empty() && separator.is_none()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn last_duplicate_wins_and_malformed_pairs_are_skipped() {
        let text = "KEYS\u{1}a b\u{2}TAGS\u{1}A\u{2}TAGS\u{1}B\u{2}\u{1}x\u{2}empty\u{1}\u{2}junk\u{2}UNIQ_KEY\u{1}U";
        assert_eq!(get(text, TAGS), Some("B"));
        assert_eq!(get(text, "empty"), None);
        assert_eq!(get(text, "junk"), None);
        assert_eq!(keys(text).collect::<Vec<_>>(), ["U", "a", "b"]);
        assert_eq!(decode(text).len(), 3);
        assert_eq!(without(text, TAGS), "KEYS\u{1}a b\u{2}UNIQ_KEY\u{1}U\u{2}");
    }

    #[test]
    fn user_properties_and_keys_follow_official_client_rules() {
        assert_eq!(check_own("colour", " blue "), Ok(()));
        assert_eq!(check_own(DELAY, "3"), Ok(()), "there is no other way to say it");
        for (name, value) in [
            ("", "x"),
            (" ", "x"),
            ("a", ""),
            ("a", " \t"),
            ("a\u{1}", "x"),
            ("a", "\u{2}"),
            (KEYS, "k"),
        ] {
            assert!(check_own(name, value).is_err(), "{name:?} {value:?}");
        }
        assert_eq!(check_key("order-7"), Ok(()));
        assert_eq!(
            check_key("a b").unwrap_err().to_string(),
            "the key \"a b\" contains whitespace, which separates keys"
        );
        assert!(check_key("").is_err() && check_key("a\u{2}").is_err());
    }

    #[test]
    fn only_plain_messages_have_a_priority() {
        let of = |value: &str, other: (&str, &str)| priority(&encode([(PRIORITY, value), other]));
        assert_eq!(of("0", (TAGS, "t")), Some(0));
        assert_eq!(of("9", (TRANSACTION_PREPARED, "false")), Some(9));
        for invalid in ["", "-1", "high", "2147483648"] {
            assert_eq!(of(invalid, (TAGS, "t")), None, "{invalid:?}");
        }
        for name in [DELAY, TIMER_DELAY_SEC, TIMER_DELAY_MS, TIMER_DELIVER_MS, SHARDING_KEY] {
            assert_eq!(of("9", (name, "1")), None, "{name}");
        }
        assert_eq!(of("9", (TRANSACTION_PREPARED, "true")), None);
    }

    #[test]
    fn append_terminates_previous_pair_and_skips_invalid_values() {
        let mut text = String::from("A\u{1}1");
        append(&mut text, "B", "2");
        append(&mut text, "C", "");
        append(&mut text, "D", "x\u{2}y");
        assert_eq!(text, "A\u{1}1\u{2}B\u{1}2\u{2}");
    }

    proptest! {
        #[test]
        fn encode_decode_round_trip(pairs in prop::collection::btree_map("[a-zA-Z_]{1,8}", "[^\u{1}\u{2}]{1,12}", 0..8)) {
            let text = encode(pairs.iter());
            prop_assert_eq!(&decode(&text), &pairs);
            for (name, value) in &pairs {
                prop_assert_eq!(get(&text, name), Some(value.as_str()));
            }
        }

        #[test]
        fn get_agrees_with_decode_on_arbitrary_text(text in any::<String>(), name in any::<String>()) {
            let all = decode(&text);
            prop_assert_eq!(all.get(&name).map(String::as_str), get(&text, &name));
        }
    }
}
