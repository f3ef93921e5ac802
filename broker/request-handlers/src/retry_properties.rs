//! Rewrites the properties of a message that is retried, dead-lettered or resent from the dead-letter queue.

use flotilla_api::limits::PROPERTIES_BYTES_MAX;
use flotilla_api::properties;
use flotilla_conversions::retry_policy::RetryDelay;
use flotilla_leader_requests::leader::send_properties;

/// Length of the longest message id, which contains an IPv6 address.
const MESSAGE_ID_BYTES_MAX: usize = 56;

/// Properties that apply to one delivery, or that a client or the broker adds. No copy inherits them.
const NOT_COPIED: [&str; 18] = [
    properties::DELAY,
    properties::TIMER_DELAY_SEC,
    properties::TIMER_DELAY_MS,
    properties::TIMER_DELIVER_MS,
    properties::TIMER_OUT_MS,
    properties::TRANSACTION_PREPARED,
    properties::POP_CHECK_POINT,
    properties::WAIT,
    properties::MSG_REGION,
    properties::TRACE_ON,
    properties::CLUSTER,
    properties::REAL_TOPIC,
    properties::REAL_QUEUE,
    properties::MIN_OFFSET,
    properties::MAX_OFFSET,
    properties::CONSUME_START_TIME,
    properties::RECONSUME_TIME,
    properties::MAX_RECONSUME_TIMES,
];

/// Properties that a client may set on a copy that it sends itself.
const CLIENT_SETTABLE: [&str; 5] = [
    properties::DELAY,
    properties::TIMER_DELAY_SEC,
    properties::TIMER_DELAY_MS,
    properties::TIMER_DELIVER_MS,
    properties::WAIT,
];

/// Properties that record the origin of a retry or a dead letter.
const ORIGIN: [&str; 4] = [
    properties::RETRY_TOPIC,
    properties::ORIGIN_MESSAGE_ID,
    properties::DLQ_ORIGIN_TOPIC,
    properties::DLQ_ORIGIN_MESSAGE_ID,
];

/// A message whose consumption failed.
#[derive(Clone, Copy, Debug)]
pub struct FailedMessage<'a> {
    pub topic: &'a str,
    /// The offset message id.
    pub message_id: &'a str,
    pub properties: &'a str,
}

impl FailedMessage<'_> {
    /// Returns the properties of the retry.
    pub fn for_retry(&self, delay: RetryDelay) -> String {
        let mut copy = self.copy();
        match delay {
            RetryDelay::Level(level) => properties::append(&mut copy, properties::DELAY, &level.to_string()),
            RetryDelay::Millis(millis) => {
                properties::append(&mut copy, properties::TIMER_DELAY_MS, &millis.to_string());
            }
        }
        copy
    }

    /// Returns the properties of the dead letter.
    pub fn for_dead_letter(&self) -> String {
        let mut copy = self.copy();
        properties::append(&mut copy, properties::DLQ_ORIGIN_TOPIC, self.first_topic());
        properties::append(&mut copy, properties::DLQ_ORIGIN_MESSAGE_ID, self.first_id());
        copy
    }

    /// Returns whether the properties of both the retry and the dead letter fit the size limit in this cluster, for any
    /// id and delay. Copies of copies do not grow.
    pub fn copies_fit(&self, cluster: &str) -> bool {
        let id = "F".repeat(MESSAGE_ID_BYTES_MAX);
        let longest = FailedMessage {
            topic: self.topic,
            message_id: &id,
            properties: self.properties,
        };
        let mut again = send_properties::stored(&longest.for_retry(RetryDelay::Millis(u64::MAX)), cluster);
        send_properties::mark_delayed(&mut again, i64::MAX);
        let dead = send_properties::stored(&longest.for_dead_letter(), cluster);
        again.len().max(dead.len()) <= PROPERTIES_BYTES_MAX
    }

    fn first_topic(&self) -> &str {
        properties::get(self.properties, properties::RETRY_TOPIC).unwrap_or(self.topic)
    }

    fn first_id(&self) -> &str {
        properties::get(self.properties, properties::ORIGIN_MESSAGE_ID).unwrap_or(self.message_id)
    }

    fn copy(&self) -> String {
        let mut copy = without_both(self.properties, &NOT_COPIED, &ORIGIN);
        properties::append(&mut copy, properties::RETRY_TOPIC, self.first_topic());
        properties::append(&mut copy, properties::ORIGIN_MESSAGE_ID, self.first_id());
        properties::append(&mut copy, properties::WAIT, "false");
        copy
    }
}

/// Returns the properties of a copy that a client made itself, without those of the previous delivery, which would
/// accumulate.
pub fn sent_by_client(encoded: &str) -> String {
    let is_kept = |name: &str| !NOT_COPIED.contains(&name) || CLIENT_SETTABLE.contains(&name);
    properties::encode(properties::iter(encoded).filter(|(name, _)| is_kept(name)))
}

/// Returns the original topic of a dead letter, if its properties name one.
pub fn topic_of_dead_letter(encoded: &str) -> Option<&str> {
    properties::get(encoded, properties::DLQ_ORIGIN_TOPIC).or_else(|| properties::get(encoded, properties::RETRY_TOPIC))
}

/// Returns the properties for resending a dead letter to its topic: those of the original send.
pub fn resent(encoded: &str) -> String {
    without_both(encoded, &NOT_COPIED, &ORIGIN)
}

fn without_both(encoded: &str, some: &[&str], others: &[&str]) -> String {
    properties::encode(properties::iter(encoded).filter(|(name, _)| !some.contains(name) && !others.contains(name)))
}

#[cfg(test)]
mod tests {
    use flotilla_api::limits::{GROUP_BYTES_MAX, NEW_PROPERTIES_BYTES_MAX, TOPIC_BYTES_MAX};
    use flotilla_api::names;

    use super::*;

    const SENT: &str = "UNIQ_KEY\u{1}U\u{2}TAGS\u{1}A\u{2}mine\u{1}1\u{2}WAIT\u{1}true\u{2}MSG_REGION\u{1}R\u{2}\
        TRACE_ON\u{1}true\u{2}CLUSTER\u{1}c\u{2}TIMER_DELAY_MS\u{1}5\u{2}TRAN_MSG\u{1}true\u{2}";

    fn failed<'a>(topic: &'a str, message_id: &'a str, properties: &'a str) -> FailedMessage<'a> {
        FailedMessage {
            topic,
            message_id,
            properties,
        }
    }

    #[test]
    fn retry_keeps_producer_properties_and_records_origin() {
        let first = failed("T", "first", SENT).for_retry(RetryDelay::Level(3));
        assert_eq!(
            first,
            "UNIQ_KEY\u{1}U\u{2}TAGS\u{1}A\u{2}mine\u{1}1\u{2}RETRY_TOPIC\u{1}T\u{2}ORIGIN_MESSAGE_ID\u{1}first\u{2}\
             WAIT\u{1}false\u{2}DELAY\u{1}3\u{2}"
        );
        // What the broker adds when a copy is due.
        let delivered = format!("{first}TIMER_OUT_MS\u{1}1700000000000\u{2}");
        let second = failed("%RETRY%G", "second", &delivered).for_retry(RetryDelay::Millis(700));
        assert_eq!(
            second,
            first.replace("DELAY\u{1}3", "TIMER_DELAY_MS\u{1}700"),
            "it does not grow"
        );
    }

    #[test]
    fn client_retry_send_drops_transient_properties() {
        let copy = sent_by_client(&format!(
            "{SENT}DELAY\u{1}4\u{2}MIN_OFFSET\u{1}0\u{2}MAX_OFFSET\u{1}9\u{2}CONSUME_START_TIME\u{1}1\u{2}REAL_TOPIC\u{1}%RETRY%G\u{2}"
        ));
        let expected = "UNIQ_KEY\u{1}U\u{2}TAGS\u{1}A\u{2}mine\u{1}1\u{2}WAIT\u{1}true\u{2}TIMER_DELAY_MS\u{1}5\u{2}DELAY\u{1}4\u{2}";
        assert_eq!(copy, expected);
    }

    /// What a message has as it is stored, and then as it is delivered after it waited.
    fn delivered(copy: &str, topic: &str) -> String {
        let mut stored = send_properties::stored(copy, &"c".repeat(127));
        send_properties::mark_delayed(&mut stored, i64::MAX);
        send_properties::mark_delivered(&mut stored, topic, 65_535);
        assert!(stored.len() <= PROPERTIES_BYTES_MAX, "{} bytes", stored.len());
        stored
    }

    #[test]
    fn longest_properties_can_be_retried_and_dead_lettered() {
        let (topic, group) = ("t".repeat(TOPIC_BYTES_MAX), "g".repeat(GROUP_BYTES_MAX));
        let empty = send_properties::stored("UNIQ_KEY\u{1}U\u{2}long\u{1}x\u{2}", &"c".repeat(127));
        let long = "x".repeat(NEW_PROPERTIES_BYTES_MAX - empty.len() + 1);
        let mut known = send_properties::stored(&format!("UNIQ_KEY\u{1}U\u{2}long\u{1}{long}\u{2}"), &"c".repeat(127));
        assert_eq!(known.len(), NEW_PROPERTIES_BYTES_MAX);
        let id = "F".repeat(56);
        let mut from = topic;
        for times in 0..16 {
            let here = failed(&from, &id, &known);
            assert!(here.copies_fit(&"c".repeat(127)), "a client may send this copy itself");
            let dead = send_properties::stored(&here.for_dead_letter(), &"c".repeat(127));
            assert!(
                dead.len() <= PROPERTIES_BYTES_MAX,
                "{} bytes after {times} retries",
                dead.len()
            );
            let again = here.for_retry(RetryDelay::Millis(u64::from(u32::MAX)));
            from = names::retry_topic(&group);
            known = delivered(&again, &from);
        }
        assert_eq!(properties::get(&known, "long"), Some(long.as_str()));
    }

    #[test]
    fn properties_too_long_to_dead_letter_fail_size_check() {
        for (name, bytes) in [("long", 32_650), (properties::RETRY_TOPIC, 17_000)] {
            let sent = properties::encode([(name, "x".repeat(bytes))]);
            assert!(send_properties::stored(&sent, "c").len() <= PROPERTIES_BYTES_MAX);
            assert!(!failed("%RETRY%G", "", &sent).copies_fit("c"), "{name}");
        }
    }

    #[test]
    fn dead_letter_records_origin_and_can_be_resent() {
        let retried = failed("T", "first", SENT).for_retry(RetryDelay::Level(3));
        let dead = failed("%RETRY%G", "last", &retried).for_dead_letter();
        assert_eq!(topic_of_dead_letter(&dead), Some("T"));
        assert_eq!(properties::get(&dead, properties::DLQ_ORIGIN_MESSAGE_ID), Some("first"));
        assert_eq!(properties::get(&dead, properties::RETRY_TOPIC), Some("T"));
        assert_eq!(properties::get(&dead, properties::DELAY), None);
        assert_eq!(resent(&dead), "UNIQ_KEY\u{1}U\u{2}TAGS\u{1}A\u{2}mine\u{1}1\u{2}");
        assert_eq!(topic_of_dead_letter(SENT), None);
        assert_eq!(topic_of_dead_letter("RETRY_TOPIC\u{1}T\u{2}"), Some("T"));
    }
}
