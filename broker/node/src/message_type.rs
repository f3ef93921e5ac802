//! Classifies stored messages for RocketMQ's metrics.

use flotilla_api::properties::{
    self, DELAY, SHARDING_KEY, TIMER_DELAY_MS, TIMER_DELAY_SEC, TIMER_DELIVER_MS, TRANSACTION_PREPARED,
};
use flotilla_connected_clients::totals::MessageType;

/// Delayed and committed messages keep the properties that made them wait.
pub fn of(stored_properties: &str) -> MessageType {
    // The leader runs this for every message, so it parses only the pairs that start with one of these names.
    let (bytes, mut found, mut start) = (stored_properties.as_bytes(), MessageType::Normal, 0);
    for end in memchr::memchr_iter(properties::PAIR_SEPARATOR as u8, bytes).chain([bytes.len()]) {
        let starts_with = |name: &str| bytes[start..end].starts_with(name.as_bytes());
        if starts_with(TRANSACTION_PREPARED) || starts_with(SHARDING_KEY) || starts_with(DELAY) || starts_with("TIMER_")
        {
            found = found.min(of_pair(&stored_properties[start..end]));
        }
        start = end + 1;
    }
    found
}

fn of_pair(pair: &str) -> MessageType {
    match properties::iter(pair).next() {
        Some((TRANSACTION_PREPARED, value)) if value.eq_ignore_ascii_case("true") => MessageType::Transaction,
        Some((SHARDING_KEY, _)) => MessageType::Fifo,
        Some((DELAY | TIMER_DELAY_SEC | TIMER_DELAY_MS | TIMER_DELIVER_MS, _)) => MessageType::Delay,
        _ => MessageType::Normal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_type_matches_rocketmq_classification() {
        let label = |pairs: &[(&str, &str)]| of(&properties::encode(pairs.iter().copied())).label();
        let (delay, key) = (("TIMER_DELAY_MS", "5"), ("__SHARDINGKEY", "k"));
        assert_eq!(label(&[("TAGS", "DELAY"), ("TRAN_MSG", "false")]), "normal");
        for name in ["DELAY", "TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"] {
            assert_eq!(label(&[("TAGS", "a"), (name, "5")]), "delay", "{name}");
        }
        assert_eq!(label(&[delay, key]), "fifo");
        assert_eq!(label(&[delay, key, ("TRAN_MSG", "true")]), "transaction");
        let malformed = "D\u{2}".repeat(1 << 18) + "DELAY\u{1}3";
        assert_eq!(of(&malformed), MessageType::Delay);
    }
}
