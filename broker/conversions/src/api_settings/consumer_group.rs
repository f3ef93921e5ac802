//! Converts the settings of consumer groups between the API and the metadata.

use flotilla_api::http::{self, ConsumerGroupSettings, RetryPolicy};
use flotilla_config::{format_duration, parse_duration};
use flotilla_controller::state::limits::QUEUES_PER_TOPIC_MAX;
use flotilla_controller::subscription_group::{DeliveryLimits, SubscriptionGroupConfig};
use serde_json::json;

use crate::retry_policy::{
    self, DELAY_MS_MAX, EXPONENTIAL_INITIAL_MS, EXPONENTIAL_MAX_MS, EXPONENTIAL_MULTIPLIER, RetrySchedule,
};

/// Maximum length of a list of retry delays.
const DELAYS_MAX: usize = 256;

/// Validates settings, and returns those that a new group would have with them, as the API reports them.
pub fn normalize(settings: &ConsumerGroupSettings) -> Result<ConsumerGroupSettings, String> {
    let mut config = SubscriptionGroupConfig::new("");
    apply(&mut config, settings)?;
    Ok(to_api(&config))
}

/// Applies the requested settings to a configuration.
pub fn apply(config: &mut SubscriptionGroupConfig, settings: &ConsumerGroupSettings) -> Result<(), String> {
    config.consume_enable = settings.enabled.unwrap_or(config.consume_enable);
    config.consume_message_orderly = settings.ordered.unwrap_or(config.consume_message_orderly);
    config.consume_broadcast_enable = settings.broadcast.unwrap_or(config.consume_broadcast_enable);
    if let Some(retries) = settings.max_retries {
        config.retry_times_max =
            i32::try_from(retries).map_err(|_| format!("max_retries: must be at most {}", i32::MAX))?;
    }
    if let Some(queues) = settings.retry_queues {
        if queues > QUEUES_PER_TOPIC_MAX {
            return Err(format!("retry_queues: must be at most {QUEUES_PER_TOPIC_MAX}"));
        }
        config.retry_queues = queues;
    }
    if let Some(policy) = &settings.retry_policy {
        config.retry_policy = to_stored_policy(policy).map_err(|reason| format!("retry_policy: {reason}"))?;
    }
    if let Some(limits) = settings.limits {
        let (messages, bytes) = (limits.messages.unwrap_or(0), limits.bytes.unwrap_or(0));
        if i64::try_from(messages.max(bytes)).is_err() {
            return Err(format!("limits: must be at most {}", i64::MAX));
        }
        config.set_limits(DeliveryLimits { messages, bytes });
    }
    Ok(())
}

/// Returns a policy as RocketMQ's `groupRetryPolicy`, which `mqadmin` reads too.
fn to_stored_policy(policy: &RetryPolicy) -> Result<Option<String>, String> {
    let millis = |text: &String| {
        let delay = parse_duration(text).filter(|ms| *ms <= DELAY_MS_MAX);
        delay.ok_or_else(|| format!("`{text}` is not a duration such as 10s, of at most 72h"))
    };
    let is_exponential = policy.initial.is_some() || policy.max.is_some() || policy.multiplier.is_some();
    let stored = match (policy.delays.len(), is_exponential) {
        (0, false) => return Ok(None),
        (0, true) => {
            let initial = policy.initial.as_ref().map_or(Ok(EXPONENTIAL_INITIAL_MS), millis)?;
            let max = policy.max.as_ref().map_or(Ok(EXPONENTIAL_MAX_MS), millis)?;
            let multiplier = policy.multiplier.unwrap_or(EXPONENTIAL_MULTIPLIER);
            if multiplier == 0 {
                return Err("multiplier must be at least 1".to_owned());
            }
            let backoff = json!({ "initial": initial, "max": max, "multiplier": multiplier });
            json!({ "type": "EXPONENTIAL", "exponentialRetryPolicy": backoff })
        }
        (1..=DELAYS_MAX, false) => {
            let next = policy.delays.iter().map(millis).collect::<Result<Vec<_>, _>>()?;
            json!({ "type": "CUSTOMIZED", "customizedRetryPolicy": { "next": next } })
        }
        (_, false) => return Err(format!("at most {DELAYS_MAX} delays are allowed")),
        (_, true) => return Err("set either delays, or initial, max and multiplier".to_owned()),
    };
    Ok(Some(stored.to_string()))
}

/// Returns the settings of a configuration, as the API reports them.
pub fn to_api(config: &SubscriptionGroupConfig) -> ConsumerGroupSettings {
    let delay = |ms: u64| format_duration(ms.min(DELAY_MS_MAX));
    let policy = match retry_policy::delays(config.retry_policy.as_deref()) {
        schedule if schedule == retry_policy::delays(None) => RetryPolicy::default(),
        RetrySchedule::Listed(delays) => RetryPolicy {
            delays: delays.into_iter().map(delay).collect(),
            ..RetryPolicy::default()
        },
        RetrySchedule::Exponential {
            initial_ms,
            max_ms,
            multiplier,
        } => RetryPolicy {
            delays: Vec::new(),
            initial: Some(delay(initial_ms)),
            max: Some(delay(max_ms)),
            multiplier: Some(multiplier),
        },
    };
    let (limits, if_set) = (config.limits(), |limit: u64| (limit > 0).then_some(limit));
    ConsumerGroupSettings {
        enabled: Some(config.consume_enable),
        ordered: Some(config.consume_message_orderly),
        broadcast: Some(config.consume_broadcast_enable),
        max_retries: Some(u32::try_from(config.retry_times_max).unwrap_or(0)),
        retry_queues: Some(config.retry_queues),
        retry_policy: Some(policy),
        limits: Some(http::DeliveryLimits {
            messages: if_set(limits.messages),
            bytes: if_set(limits.bytes),
        }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn normalized(policy: Value) -> Result<Value, String> {
        let settings = serde_json::from_value(json!({ "retry_policy": policy })).unwrap();
        normalize(&settings).map(|settings| json!(settings.retry_policy))
    }

    #[test]
    fn retry_policy_is_normalized_with_defaults() {
        assert_eq!(normalized(json!({})), Ok(json!({})));
        assert_eq!(
            normalized(json!({ "delays": ["1000ms", "90s"] })),
            Ok(json!({ "delays": ["1s", "90s"] }))
        );
        assert_eq!(
            normalized(json!({ "multiplier": 3 })),
            Ok(json!({ "initial": "5s", "max": "2h", "multiplier": 3 }))
        );
    }

    #[test]
    fn a_limit_of_zero_is_reported_as_no_limit() {
        let settings = serde_json::from_value(json!({ "limits": { "messages": 0, "bytes": 9 } })).unwrap();
        assert_eq!(json!(normalize(&settings).unwrap().limits), json!({ "bytes": 9 }));
    }

    #[test]
    fn an_invalid_retry_policy_is_rejected() {
        for (policy, says) in [
            (json!({ "delays": ["10"] }), "`10` is not a duration"),
            (json!({ "max": "73h" }), "at most 72h"),
            (json!({ "multiplier": 0 }), "at least 1"),
            (json!({ "delays": ["1s"], "max": "1h" }), "either"),
            (json!({ "delays": vec!["1s"; DELAYS_MAX + 1] }), "at most 256"),
        ] {
            let error = normalized(policy).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }
}
