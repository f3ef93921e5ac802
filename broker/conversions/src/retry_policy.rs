//! Computes the delay before a retry, from the consumer's request or else from the consumer group's retry policy.

use flotilla_api::remoting::bodies::GroupRetryPolicy;
use serde_json::Value;

use flotilla_config::DEFAULT_LEVEL_SECONDS;

/// The delay level of the first retry (10 s), unless the consumer or the policy sets another.
const FIRST_LEVEL: i32 = 3;
/// Entries at the start of a delay list that retries do not use.
const LISTED_BEFORE_FIRST: usize = 2;
/// The longest delay that a policy can set; equal to the default retention.
pub const DELAY_MS_MAX: u64 = 72 * 3_600_000;
/// Defaults of an exponential policy.
pub const EXPONENTIAL_INITIAL_MS: u64 = 5_000;
pub const EXPONENTIAL_MAX_MS: u64 = 7_200_000;
pub const EXPONENTIAL_MULTIPLIER: u64 = 2;

/// The delay before a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryDelay {
    /// A RocketMQ delay level, starting at 1.
    Level(i32),
    /// A delay in milliseconds.
    Millis(u64),
}

/// Returns the delay for a message that failed after `reconsume_times` retries. `requested_level` is the consumer's
/// delay level, or 0 for none; `policy` is the consumer group's retry policy as JSON.
pub fn retry_delay(policy: Option<&str>, requested_level: i32, reconsume_times: i32, last_level: i32) -> RetryDelay {
    if requested_level > 0 {
        return RetryDelay::Level(requested_level.min(last_level));
    }
    let times = u32::try_from(reconsume_times).unwrap_or_default();
    let policy = policy.and_then(|text| serde_json::from_str::<GroupRetryPolicy>(text).ok());
    let millis = policy.and_then(|policy| match policy.kind.as_str() {
        "EXPONENTIAL" => Some(exponential(policy.settings.get("exponentialRetryPolicy"), times)),
        _ => listed(policy.settings.get("customizedRetryPolicy")?, times),
    });
    match millis {
        Some(millis) => RetryDelay::Millis(millis.min(DELAY_MS_MAX)),
        None => RetryDelay::Level(FIRST_LEVEL.saturating_add(reconsume_times.max(0)).min(last_level)),
    }
}

/// All delays of a policy, for clients that count their attempts themselves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetrySchedule {
    /// Successive delays in milliseconds; the last one repeats.
    Listed(Vec<u64>),
    /// Each delay is a multiple of the previous one.
    Exponential {
        /// The first delay.
        initial_ms: u64,
        /// The maximum delay.
        max_ms: u64,
        /// The growth factor.
        multiplier: u64,
    },
}

/// Returns the retry schedule for a policy given as JSON.
pub fn delays(policy: Option<&str>) -> RetrySchedule {
    let policy = policy.and_then(|text| serde_json::from_str::<GroupRetryPolicy>(text).ok());
    let chosen = policy.and_then(|policy| match policy.kind.as_str() {
        "EXPONENTIAL" => {
            let settings = policy.settings.get("exponentialRetryPolicy");
            Some(RetrySchedule::Exponential {
                initial_ms: setting(settings, "initial", EXPONENTIAL_INITIAL_MS),
                max_ms: setting(settings, "max", EXPONENTIAL_MAX_MS).min(DELAY_MS_MAX),
                multiplier: setting(settings, "multiplier", EXPONENTIAL_MULTIPLIER),
            })
        }
        _ => {
            let delays = policy.settings.get("customizedRetryPolicy")?.get("next")?.as_array()?;
            let delays: Option<Vec<u64>> = delays.iter().map(Value::as_u64).collect();
            delays.filter(|delays| !delays.is_empty()).map(RetrySchedule::Listed)
        }
    });
    chosen.unwrap_or_else(|| {
        let levels = DEFAULT_LEVEL_SECONDS.iter();
        RetrySchedule::Listed(levels.map(|seconds| u64::from(*seconds) * 1_000).collect())
    })
}

fn listed(policy: &Value, times: u32) -> Option<u64> {
    let delays = policy.get("next")?.as_array()?;
    let last = delays.len().checked_sub(1)?;
    let at = LISTED_BEFORE_FIRST.saturating_add(times as usize).min(last);
    delays[at].as_u64()
}

fn exponential(policy: Option<&Value>, times: u32) -> u64 {
    let factor = setting(policy, "multiplier", EXPONENTIAL_MULTIPLIER).saturating_pow(times);
    let delay = setting(policy, "initial", EXPONENTIAL_INITIAL_MS).saturating_mul(factor);
    delay.min(setting(policy, "max", EXPONENTIAL_MAX_MS))
}

fn setting(policy: Option<&Value>, name: &str, default: u64) -> u64 {
    let set = policy.and_then(|policy| policy.get(name)?.as_u64());
    set.unwrap_or(default)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retry_delay(policy: Option<&str>, requested_level: i32, reconsume_times: i32) -> RetryDelay {
        super::retry_delay(policy, requested_level, reconsume_times, 18)
    }

    #[test]
    fn default_policy_raises_delay_level_with_each_retry() {
        for (asked, times, level) in [
            (0, 0, 3),
            (0, 1, 4),
            (0, 15, 18),
            (0, i32::MAX, 18),
            (0, -1, 3),
            (5, 9, 5),
            (99, 0, 18),
        ] {
            assert_eq!(
                retry_delay(None, asked, times),
                RetryDelay::Level(level),
                "{asked} {times}"
            );
        }
        for policy in [
            "",
            "{}",
            r#"{"type":"CUSTOMIZED"}"#,
            r#"{"type":"CUSTOMIZED","customizedRetryPolicy":null}"#,
        ] {
            assert_eq!(retry_delay(Some(policy), 0, 2), RetryDelay::Level(5), "{policy}");
        }
    }

    #[test]
    fn customized_policy_starts_at_third_delay() {
        let policy = r#"{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[1,2,300,400]}}"#;
        let delay = |times| retry_delay(Some(policy), 0, times);
        assert_eq!(delay(0), RetryDelay::Millis(300));
        assert_eq!(delay(1), RetryDelay::Millis(400));
        assert_eq!(delay(1_000), RetryDelay::Millis(400));
        let short = r#"{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[700]}}"#;
        assert_eq!(retry_delay(Some(short), 0, 0), RetryDelay::Millis(700));
        assert_eq!(
            retry_delay(Some(policy), 2, 0),
            RetryDelay::Level(2),
            "the consumer's word counts"
        );
    }

    #[test]
    fn delays_returns_full_retry_schedule() {
        let told = delays(Some(
            r#"{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[700,900]}}"#,
        ));
        assert_eq!(told, RetrySchedule::Listed(vec![700, 900]));
        let exponential = RetrySchedule::Exponential {
            initial_ms: 5_000,
            max_ms: 7_200_000,
            multiplier: 2,
        };
        assert_eq!(delays(Some(r#"{"type":"EXPONENTIAL"}"#)), exponential);
        for none in [
            None,
            Some(r#"{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[]}}"#),
        ] {
            let RetrySchedule::Listed(levels) = delays(none) else {
                panic!("the levels are a list")
            };
            assert_eq!((levels.len(), levels[0], levels[17]), (18, 1_000, 7_200_000));
        }
    }

    #[test]
    fn an_exponential_policy_grows_up_to_its_limit() {
        let policy = r#"{"type":"EXPONENTIAL","exponentialRetryPolicy":{"initial":1000,"multiplier":3,"max":20000}}"#;
        let delays: Vec<_> = (0..5).map(|times| retry_delay(Some(policy), 0, times)).collect();
        let expected = [1_000, 3_000, 9_000, 20_000, 20_000].map(RetryDelay::Millis);
        assert_eq!(delays, expected);
        let defaults = r#"{"type":"EXPONENTIAL"}"#;
        assert_eq!(retry_delay(Some(defaults), 0, 1), RetryDelay::Millis(10_000));
        assert_eq!(retry_delay(Some(defaults), 0, i32::MAX), RetryDelay::Millis(7_200_000));
        let huge = r#"{"type":"EXPONENTIAL","exponentialRetryPolicy":{"max":18446744073709551615}}"#;
        assert_eq!(retry_delay(Some(huge), 0, i32::MAX), RetryDelay::Millis(DELAY_MS_MAX));
    }
}
