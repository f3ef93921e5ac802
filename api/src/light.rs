//! Validates the names of light queues: those of a lite topic, and the global `%LMQ%` names of remoting clients.

use crate::limits::{LIGHT_QUEUES_PER_MESSAGE_MAX, LITE_NAME_BYTES_MAX, LMQ_NAME_BYTES_MAX};

/// A Flotilla extension of pulls, acknowledgements, changes of the invisible time and requests for consumer offsets: the
/// name of the light queue. A send with this field fails unless its topic is a lite topic.
pub const LIGHT_QUEUE: &str = "lightQueue";
/// Prefix of a light message queue (LMQ), which clients read like a topic with one queue.
pub const LMQ_PREFIX: &str = "%LMQ%";
/// The lite topic that stores the messages of all LMQs.
pub const LMQ_TOPIC: &str = "rmq_sys_lmq";
/// The number of queues of [`LMQ_TOPIC`].
pub const LMQ_QUEUES: u32 = 64;
/// Separates names in a property.
pub const LIST_SEPARATOR: char = ',';

/// Validates the name of a light queue in `topic`. The error is a complete sentence for the client.
pub fn validate(topic: &str, name: &str) -> Result<(), String> {
    let is_lmq = topic == LMQ_TOPIC;
    let bytes_max = if is_lmq {
        LMQ_NAME_BYTES_MAX
    } else {
        LITE_NAME_BYTES_MAX
    };
    if !(1..=bytes_max).contains(&name.len()) {
        let bytes = name.len();
        return Err(format!(
            "the name of a light queue has {bytes} bytes; use 1 to {bytes_max}"
        ));
    }
    if !is_lmq {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        return match name.bytes().all(is_allowed) {
            true => Ok(()),
            false => Err(format!(
                "the light queue {name:?} has an invalid character; use letters, digits, _ and -"
            )),
        };
    }
    if name.strip_prefix(LMQ_PREFIX).is_none_or(str::is_empty) {
        return Err(format!("the light queue {name:?} must be {LMQ_PREFIX} and a name"));
    }
    // MQTT topic filters become names, so nearly all characters are allowed.
    match name.contains(|next: char| next.is_control() || next == '/' || next == LIST_SEPARATOR) {
        true => Err(format!(
            "the light queue {name:?} must not contain /, a comma or a control character"
        )),
        false => Ok(()),
    }
}

/// Returns the names in a list, without empty ones.
pub fn listed(list: &str) -> impl Iterator<Item = &str> {
    list.split(LIST_SEPARATOR).filter(|name| !name.is_empty())
}

/// Parses the value of `INNER_MULTI_DISPATCH` into distinct, valid names.
pub fn dispatched(list: &str) -> Result<Vec<&str>, String> {
    let mut names: Vec<&str> = listed(list).collect();
    names.sort_unstable();
    names.dedup();
    if !(1..=LIGHT_QUEUES_PER_MESSAGE_MAX).contains(&names.len()) {
        return Err(format!(
            "the message names {} light queues; name 1 to {LIGHT_QUEUES_PER_MESSAGE_MAX}",
            names.len()
        ));
    }
    names.iter().try_for_each(|name| validate(LMQ_TOPIC, name))?;
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lite_names_follow_the_rules_of_the_official_proxy() {
        for name in ["a", "Room_7-b", &"n".repeat(64)] {
            assert_eq!(validate("T", name), Ok(()));
        }
        for name in ["", " ", "a,b", "a/b", "%LMQ%a", "k\u{e4}se", &"n".repeat(65)] {
            assert!(validate("T", name).is_err(), "{name}");
        }
    }

    #[test]
    fn a_dispatch_list_has_up_to_32_distinct_lmq_names() {
        assert_eq!(
            dispatched("%LMQ%cars%+%,%LMQ%a,%LMQ%a,"),
            Ok(vec!["%LMQ%a", "%LMQ%cars%+%"])
        );
        let many = |count: usize| (0..count).map(|n| format!("%LMQ%{n}")).collect::<Vec<_>>().join(",");
        assert_eq!(dispatched(&many(32)).map(|names| names.len()), Ok(32));
        let long = format!("%LMQ%{}", "n".repeat(LMQ_NAME_BYTES_MAX));
        for list in [",", "a", "%LMQ%", "%LMQ%a/b", "%LMQ%a\0", &many(33), &long] {
            assert!(dispatched(list).is_err(), "{list}");
        }
    }
}
