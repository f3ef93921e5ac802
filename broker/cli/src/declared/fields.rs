//! Validates the fields of an item as a node would, and normalizes them so that they can be compared with a cluster's.

use flotilla_api::http::{ConsumerGroupSettings, Rule, TopicSettings, UserSettings};
use flotilla_api::names::{RETRY_PREFIX, is_system_group, is_system_topic, validate_group, validate_topic};
use flotilla_config::{format_duration, parse_duration};
use flotilla_controller::access::user_name_error;
use flotilla_controller::state::limits::{QUEUES_PER_TOPIC_MAX, SOURCES_PER_RULE_MAX};
use flotilla_controller::topic::UNIQUE_KEYS_PER_QUEUE_MAX;
use flotilla_conversions::api_settings::{self, compaction, consumer_group, parse_local_retention};
use schemars::generate::SchemaSettings;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::item::Kind;

/// Returns the JSON schema of an item, without references.
pub fn schema(kind: Kind) -> Value {
    let settings = SchemaSettings::default().with(|settings| settings.inline_subschemas = true);
    let mut generator = settings.into_generator();
    let mut schema = match kind {
        Kind::Topic => generator.root_schema_for::<TopicSettings>().to_value(),
        Kind::ConsumerGroup => generator.root_schema_for::<ConsumerGroupSettings>().to_value(),
        Kind::User => {
            let rules = generator.root_schema_for::<Vec<Rule>>().to_value();
            json!({ "properties": { "super": {}, "enabled": {}, "rules": rules, "password_file": {}, "password_env": {} } })
        }
    };
    schema["properties"]["name"] = json!({});
    schema
}

/// Returns whether the cluster or its clients create this item, so that files neither declare nor prune it.
pub fn is_internal(kind: Kind, name: &str) -> bool {
    match kind {
        Kind::Topic => is_system_topic(name) || name.starts_with(RETRY_PREFIX),
        Kind::ConsumerGroup => is_system_group(name),
        Kind::User => false,
    }
}

pub fn check_name(kind: Kind, name: &str) -> Result<(), String> {
    match kind {
        _ if is_internal(kind, name) => Err(format!("the cluster manages this {kind} itself")),
        Kind::Topic => validate_topic(name).map_err(|error| error.to_string()),
        Kind::ConsumerGroup => validate_group(name).map_err(|error| error.to_string()),
        Kind::User => user_name_error(name).map_or(Ok(()), |reason| Err(reason.to_owned())),
    }
}

/// Returns the normalized value of one field, or an error that starts with the field's name.
pub fn normalize(kind: Kind, field: &str, value: Value) -> Result<Value, String> {
    let mut settings = match kind {
        Kind::Topic => json!(normalize_topic(alone(field, value)?)?),
        Kind::ConsumerGroup => json!(consumer_group::normalize(&alone(field, value)?)?),
        Kind::User => json!(alone::<UserSettings>(field, value)?),
    };
    Ok(settings[field].take())
}

/// Returns settings with only one field set.
fn alone<T: DeserializeOwned>(field: &str, value: Value) -> Result<T, String> {
    serde_json::from_value(json!({ field: value })).map_err(|error| format!("{field}: {error}"))
}

fn normalize_topic(mut settings: TopicSettings) -> Result<TopicSettings, String> {
    let is_out_of_range = |queues: u32| queues == 0 || queues > QUEUES_PER_TOPIC_MAX;
    if settings.queues.is_some_and(is_out_of_range) {
        return Err(format!("queues: must be from 1 to {QUEUES_PER_TOPIC_MAX}"));
    }
    if settings.unique_keys > Some(UNIQUE_KEYS_PER_QUEUE_MAX) {
        return Err(format!("unique_keys: must be at most {UNIQUE_KEYS_PER_QUEUE_MAX}"));
    }
    if let Some(time) = settings
        .retention
        .as_mut()
        .and_then(|retention| retention.time.as_mut())
    {
        let ms =
            parse_duration(time).ok_or_else(|| format!("retention.time: `{time}` is not a duration such as 72h"))?;
        *time = format_duration(ms);
    }
    if let Some(local) = settings
        .retention
        .as_mut()
        .and_then(|retention| retention.local.as_mut())
    {
        *local = format_duration(parse_local_retention(local)?);
    }
    settings.compaction = settings.compaction.as_ref().map(compaction::normalize).transpose()?;
    if let Some(limits) = &mut settings.limits {
        for limit in [
            &mut limits.messages,
            &mut limits.bytes,
            &mut limits.client_messages,
            &mut limits.client_bytes,
        ] {
            *limit = limit.filter(|limit| *limit > 0);
        }
    }
    if let Some(groups) = &mut settings.groups {
        // The order of their numbers.
        groups.sort_by_key(|group| (group.len(), group.clone()));
        groups.dedup();
    }
    Ok(settings)
}

pub fn rule(value: Value) -> Result<Rule, String> {
    let rule: Rule = serde_json::from_value(value).map_err(|error| error.to_string())?;
    if rule.sources.len() > SOURCES_PER_RULE_MAX {
        return Err(format!("a rule has at most {SOURCES_PER_RULE_MAX} sources"));
    }
    api_settings::rule::normalize(&rule)
}

/// Returns the value of the field `rules`. The order of rules has no effect, so it must not make a difference.
pub fn sorted_rules(mut rules: Vec<Rule>) -> Value {
    rules.sort_by_key(|rule| (rule.default, rule.resource.clone()));
    json!(rules)
}
