//! Classifies a sent message by its properties as plain, delayed or half.
//!
//! Delivery times have millisecond precision and may be years ahead. RocketMQ rounds them down to a second and allows
//! at most three days (`timerMaxDelaySec`).

use flotilla_api::message::{SYS_TRANSACTION_MASK, SYS_TRANSACTION_PREPARED};
use flotilla_api::properties;
use flotilla_config::{DelayLevels, Policy};
use flotilla_controller::topic::{Aspect, TopicConfig};

/// The longest delay that any setting allows. See [`check_delay`] for the configured one.
pub const DELAY_MAX_MS: i64 = Policy::DELAY_SECONDS_LIMIT as i64 * 1_000;
/// The delay before the first transaction check of a half message (RocketMQ: `transactionTimeOut`).
pub const FIRST_CHECK_MS: i64 = 6_000;
/// The longest delay that a producer may request before the first transaction check: one day.
const IMMUNITY_SECONDS_MAX: i64 = 24 * 3_600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendKind {
    /// Delivered immediately.
    Plain,
    /// Delivered at a given time.
    Delayed {
        /// The delivery time in Unix milliseconds.
        due_ms: i64,
    },
    /// Delivered when its producer commits it.
    Half {
        /// The time of the first transaction check, if the producer has not decided by then.
        check_ms: i64,
    },
}

/// Returns whether [`kind_of`] reads this property. A message without such properties or transaction bits is plain.
pub fn is_delivery_property(name: &str) -> bool {
    matches!(
        name,
        properties::DELAY
            | properties::TIMER_DELAY_SEC
            | properties::TIMER_DELAY_MS
            | properties::TIMER_DELIVER_MS
            | properties::TRANSACTION_PREPARED
            | properties::CHECK_IMMUNITY_SECONDS
            | properties::INNER_MULTI_DISPATCH
    )
}

/// Determines the kind of a message. The error describes an invalid or unsupported request.
pub fn kind_of(
    sent: &str,
    sys_flag: i32,
    reconsume_times: i32,
    now_ms: i64,
    levels: &DelayLevels,
) -> Result<SendKind, String> {
    let options = DeliveryOptions::parse(sent)?;
    let without_transaction = options.delay(now_ms, levels)?;
    match sys_flag & SYS_TRANSACTION_MASK {
        0 => {}
        SYS_TRANSACTION_PREPARED if options.prepared => {}
        _ => {
            return Err(format!(
                "sysFlag {sys_flag:#x} has transaction bits with no half message"
            ));
        }
    }
    // Clients before 4.6.1 keep TRAN_MSG on a consumed message that they send again for a retry.
    let is_retry = reconsume_times > 0 && options.level > 0;
    // The property decides, as in RocketMQ: some clients, such as lua-resty-rocketmq, never set the sysFlag bit.
    if options.prepared && !is_retry {
        return Ok(SendKind::Half {
            check_ms: now_ms + immunity_ms(options.immunity)?.unwrap_or(FIRST_CHECK_MS),
        });
    }
    Ok(without_transaction)
}

/// Like [`kind_of`], but ignores the transaction property.
pub fn delay_of(properties: &str, now_ms: i64, levels: &DelayLevels) -> Result<SendKind, String> {
    DeliveryOptions::parse(properties)?.delay(now_ms, levels)
}

/// Rejects a message that its topic's type excludes: a typed topic accepts plain messages and messages of its type.
/// Normal is the default type and accepts all kinds, as in RocketMQ.
pub fn check_type(topic: &TopicConfig, kind: SendKind) -> Result<(), String> {
    match kind {
        SendKind::Plain => Ok(()),
        SendKind::Delayed { .. } => topic.check_operation(Aspect::DelayedSend),
        SendKind::Half { .. } => topic.check_operation(Aspect::TransactionalSend),
    }
}

/// Rejects a due time that is more than `max_ms` ahead.
pub fn check_delay(due_ms: i64, now_ms: i64, max_ms: i64) -> Result<(), String> {
    match due_ms > now_ms.saturating_add(max_ms) {
        true => Err(format!(
            "timer message illegal, it is due in {} s, which is further ahead than policy.delay_seconds_max allows",
            due_ms.saturating_sub(now_ms) / 1_000
        )),
        false => Ok(()),
    }
}

/// Returns the due time of a half message that is committed at `now_ms`.
pub fn due_when_committed(stored: &str, now_ms: i64, levels: &DelayLevels) -> i64 {
    match delay_of(stored, now_ms, levels) {
        Ok(SendKind::Delayed { due_ms }) => due_ms,
        // An invalid delay was already rejected at send time.
        _ => now_ms,
    }
}

/// Parses the delay that a producer requested before the first transaction check.
pub fn immunity_ms(seconds: Option<&str>) -> Result<Option<i64>, String> {
    let Some(text) = seconds else { return Ok(None) };
    let seconds: i64 = number(properties::CHECK_IMMUNITY_SECONDS, text)?;
    // RocketMQ uses -1 for "none".
    Ok((seconds >= 0).then(|| seconds.min(IMMUNITY_SECONDS_MAX) * 1_000))
}

#[derive(Default)]
struct DeliveryOptions<'a> {
    level: i32,
    seconds: Option<&'a str>,
    millis: Option<&'a str>,
    deliver: Option<&'a str>,
    immunity: Option<&'a str>,
    prepared: bool,
}

impl<'a> DeliveryOptions<'a> {
    fn parse(sent: &'a str) -> Result<Self, String> {
        let (mut options, mut level) = (Self::default(), "0");
        for (name, value) in properties::iter(sent).filter(|(name, _)| is_delivery_property(name)) {
            match name {
                properties::DELAY => level = value,
                properties::TIMER_DELAY_SEC => options.seconds = Some(value),
                properties::TIMER_DELAY_MS => options.millis = Some(value),
                properties::TIMER_DELIVER_MS => options.deliver = Some(value),
                properties::TRANSACTION_PREPARED => options.prepared = value.eq_ignore_ascii_case("true"),
                properties::CHECK_IMMUNITY_SECONDS => options.immunity = Some(value),
                properties::INNER_MULTI_DISPATCH if value.contains('/') => {
                    return Err(format!("{name} {value} can not contain a / character"));
                }
                _ => {}
            }
        }
        options.level = number(properties::DELAY, level)?;
        Ok(options)
    }

    fn delay(&self, now_ms: i64, levels: &DelayLevels) -> Result<SendKind, String> {
        Ok(match self.due_ms(now_ms, levels)? {
            Some(due_ms) if due_ms > now_ms => SendKind::Delayed { due_ms },
            _ => SendKind::Plain,
        })
    }

    /// Returns the due time. As in RocketMQ, the level takes precedence, then the timer properties in this order.
    fn due_ms(&self, now_ms: i64, levels: &DelayLevels) -> Result<Option<i64>, String> {
        if let Some(delay_ms) = levels.delay_ms(self.level) {
            return Ok(Some(now_ms + delay_ms));
        }
        let due_ms = if let Some(text) = self.seconds {
            let seconds: i64 = number(properties::TIMER_DELAY_SEC, text)?;
            now_ms.saturating_add(seconds.saturating_mul(1_000))
        } else if let Some(text) = self.millis {
            now_ms.saturating_add(number(properties::TIMER_DELAY_MS, text)?)
        } else if let Some(text) = self.deliver {
            number(properties::TIMER_DELIVER_MS, text)?
        } else {
            return Ok(None);
        };
        check_delay(due_ms, now_ms, DELAY_MAX_MS)?;
        Ok(Some(due_ms))
    }
}

fn number<T: std::str::FromStr>(name: &str, text: &str) -> Result<T, String> {
    text.trim()
        .parse()
        .map_err(|_| format!("property {name} is not a number in the valid range"))
}

#[cfg(test)]
mod tests {
    use flotilla_controller::topic::TopicKind;

    use super::*;

    const NOW: i64 = 1_700_000_000_000;

    fn kind(properties: &[(&str, &str)]) -> Result<SendKind, String> {
        kind_of(
            &properties::encode(properties.iter().copied()),
            0,
            0,
            NOW,
            &DelayLevels::default(),
        )
    }

    fn later(after_ms: i64) -> Result<SendKind, String> {
        Ok(SendKind::Delayed { due_ms: NOW + after_ms })
    }

    #[test]
    fn delay_levels_match_rocketmq() {
        assert_eq!(kind(&[("DELAY", "1")]), later(1_000));
        assert_eq!(kind(&[("DELAY", "3")]), later(10_000));
        assert_eq!(kind(&[("DELAY", "18")]), later(7_200_000));
        assert_eq!(kind(&[("DELAY", "99")]), later(7_200_000), "the last one");
        assert_eq!(kind(&[("DELAY", "0")]), Ok(SendKind::Plain));
        assert_eq!(kind(&[("DELAY", "-1")]), Ok(SendKind::Plain));
        assert!(kind(&[("DELAY", "soon")]).is_err());
        assert!(kind(&[("INNER_MULTI_DISPATCH", "%LMQ%a,%LMQ%b")]).is_ok());
        assert!(kind(&[("INNER_MULTI_DISPATCH", "%LMQ%a/b")]).is_err());
    }

    #[test]
    fn delay_properties_apply_in_precedence_order() {
        let all = [
            ("TIMER_DELIVER_MS", "1700000000007"),
            ("TIMER_DELAY_MS", "5"),
            ("TIMER_DELAY_SEC", "2"),
            ("DELAY", "1"),
        ];
        assert_eq!(kind(&all[..1]), later(7));
        assert_eq!(kind(&all[..2]), later(5));
        assert_eq!(kind(&all[..3]), later(2_000));
        assert_eq!(kind(&all), later(1_000));
        assert_eq!(kind(&[("DELAY", "0"), ("TIMER_DELAY_MS", "5")]), later(5));
    }

    #[test]
    fn past_due_time_is_immediate_and_century_delay_is_rejected() {
        assert_eq!(kind(&[("TIMER_DELIVER_MS", "5")]), Ok(SendKind::Plain));
        assert_eq!(kind(&[("TIMER_DELAY_MS", "-5")]), Ok(SendKind::Plain));
        assert_eq!(kind(&[("TIMER_DELAY_MS", "0")]), Ok(SendKind::Plain));
        assert_eq!(kind(&[("TIMER_DELAY_SEC", "315360000")]), later(315_360_000_000));
        for far in ["3153600000", "9223372036854775807"] {
            assert!(kind(&[("TIMER_DELAY_SEC", far)]).is_err());
        }
        assert!(kind(&[("TIMER_DELAY_MS", "9223372036854775808")]).is_err());
    }

    #[test]
    fn transaction_property_marks_half_message_with_or_without_flag() {
        let half = |properties: &[(&str, &str)], sys_flag, times| {
            kind_of(
                &properties::encode(properties.iter().copied()),
                sys_flag,
                times,
                NOW,
                &DelayLevels::default(),
            )
        };
        let checked = |after_ms| {
            Ok(SendKind::Half {
                check_ms: NOW + after_ms,
            })
        };
        let prepared = ("TRAN_MSG", "true");
        assert_eq!(half(&[prepared], 4, 0), checked(6_000));
        let immune = ("CHECK_IMMUNITY_TIME_IN_SECONDS", "60");
        assert_eq!(half(&[prepared, immune, ("DELAY", "1")], 4 | 1, 0), checked(60_000));
        assert_eq!(half(&[prepared], 0, 0), checked(6_000));
        assert_eq!(half(&[prepared], 4, 1), checked(6_000), "a retry has a delay level");
        assert_eq!(half(&[("TRAN_MSG", "false")], 0, 0), Ok(SendKind::Plain));
        assert_eq!(half(&[prepared, ("DELAY", "3")], 0, 1), later(10_000));
        assert_eq!(half(&[prepared, ("DELAY", "3")], 4, 1), later(10_000), "consumed again");
        assert!(half(&[], 4, 0).is_err());
        assert!(half(&[prepared], 8, 0).is_err(), "only the server commits");
        assert!(half(&[prepared, ("CHECK_IMMUNITY_TIME_IN_SECONDS", "x")], 4, 0).is_err());
    }

    #[test]
    fn topic_kind_restricts_delayed_and_half_messages() {
        let (later, half) = (SendKind::Delayed { due_ms: 1 }, SendKind::Half { check_ms: 1 });
        for (topic, takes_later, takes_half) in [
            (TopicKind::Unspecified, true, true),
            (TopicKind::Normal, true, true),
            (TopicKind::Fifo, false, false),
            (TopicKind::Delay, true, false),
            (TopicKind::Transaction, false, true),
        ] {
            let topic = &TopicConfig {
                kind: topic,
                ..TopicConfig::new("T", 1)
            };
            assert_eq!(check_type(topic, SendKind::Plain), Ok(()));
            assert_eq!(check_type(topic, later).is_ok(), takes_later, "{topic:?}");
            assert_eq!(check_type(topic, half).is_ok(), takes_half, "{topic:?}");
        }
    }

    #[test]
    fn a_committed_message_keeps_its_delay() {
        let delayed = properties::encode([("TRAN_MSG", "true"), ("DELAY", "2")]);
        assert_eq!(due_when_committed(&delayed, NOW, &DelayLevels::default()), NOW + 5_000);
        assert_eq!(
            due_when_committed("TRAN_MSG\u{1}true\u{2}", NOW, &DelayLevels::default()),
            NOW
        );
    }

    #[test]
    fn the_default_longest_delay_is_ten_years() {
        let (max_ms, ten_years_ms) = (Policy::default().delay_ms_max(), 3_653 * 86_400_000);
        assert_eq!(check_delay(NOW + ten_years_ms, NOW, max_ms), Ok(()));
        assert!(check_delay(NOW + ten_years_ms + 1, NOW, max_ms).is_err());
    }
}
