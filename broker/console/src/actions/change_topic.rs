//! Changes the settings of a topic.

use std::sync::Arc;

use flotilla_access::permissions::PermissionCheck;
use flotilla_access::{self as access, AccessDenied, Resource};
use flotilla_api::http::{Retention, SendLimits, Topic, TopicSettings};
use flotilla_cluster_view::Broker;
use flotilla_conversions::api_settings::{self, parse_local_retention, warnings};
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::topics;
use maud::{Html, html};
use serde::Deserialize;

use super::super::humanize::{count, size};
use super::super::labels::{retention_time, topic_kind};
use super::super::links;
use super::super::list::table;
use super::super::page_url;
use super::super::text::text;
use super::create_topic::{KINDS, kind_field, parse_kind, parse_retention, retention_field};
use super::{FormAction, Preview, field, limit_text, link, non_empty, number, parse_limit};

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct ChangeTopic {
    topic: String,
    queues: String,
    kind: String,
    retention: String,
    retention_bytes: String,
    local_retention: String,
    messages: String,
    bytes: String,
    client_messages: String,
    client_bytes: String,
    unique_keys: String,
}

impl ChangeTopic {
    /// Renders a link to the form, prefilled with the current settings.
    pub fn link(topic: &Topic) -> Html {
        let kind = KINDS.iter().find(|(_, kind)| *kind == topic.kind);
        let filled = [
            ("topic", topic.topic.clone()),
            ("queues", topic.queues.to_string()),
            ("kind", kind.map_or("", |(name, _)| name).to_owned()),
            ("retention", topic.retention.time.clone().unwrap_or_default()),
            ("retention_bytes", limit_text(topic.retention.bytes)),
            ("local_retention", topic.retention.local.clone().unwrap_or_default()),
            ("messages", limit_text(topic.limits.messages)),
            ("bytes", limit_text(topic.limits.bytes)),
            ("client_messages", limit_text(topic.limits.client_messages)),
            ("client_bytes", limit_text(topic.limits.client_bytes)),
            ("unique_keys", topic.unique_keys.to_string()),
        ];
        let filled: Vec<(&str, &str)> = filled.iter().map(|(name, value)| (*name, value.as_str())).collect();
        link::<Self>("Edit settings", &filled)
    }

    /// Returns only the settings that differ from `now`, so that concurrent changes to the others are preserved.
    fn settings(&self, now: &Topic) -> Result<TopicSettings, Problem> {
        let local = non_empty(&self.local_retention);
        if let Some(time) = &local {
            parse_local_retention(time).map_err(|fault| Problem::malformed(fault).refused())?;
        }
        let retention = Retention {
            time: parse_retention(&self.retention)?,
            bytes: parse_limit("Retention size", &self.retention_bytes)?,
            local,
        };
        let limits = SendLimits {
            messages: parse_limit("Messages per second", &self.messages)?,
            bytes: parse_limit("Bytes per second", &self.bytes)?,
            client_messages: parse_limit("Messages per second per client", &self.client_messages)?,
            client_bytes: parse_limit("Bytes per second per client", &self.client_bytes)?,
        };
        let kind = (!self.kind.is_empty()).then(|| parse_kind(&self.kind));
        Ok(TopicSettings {
            queues: number("Queues", &self.queues)?.filter(|queues| *queues != now.queues),
            kind: kind.filter(|kind| *kind != now.kind),
            retention: Some(retention).filter(|retention| *retention != now.retention),
            unique_keys: number("Deduplication window", &self.unique_keys)?.filter(|keys| *keys != now.unique_keys),
            limits: Some(limits).filter(|limits| *limits != now.limits),
            compaction: None,
            groups: None,
        })
    }
}

/// Returns the label, current value and new value of each setting that changes.
fn changes(
    now: &Topic,
    wanted: &TopicSettings,
    default_retention_ms: Option<u64>,
) -> Vec<(&'static str, String, String)> {
    let mut changes = Vec::new();
    let mut add = |what, before: String, after: String| {
        if before != after {
            changes.push((what, before, after));
        }
    };
    let limit = |limit: Option<u64>| limit.map_or("no limit".to_owned(), count);
    let bytes = |limit: Option<u64>| limit.filter(|limit| *limit > 0).map_or("no limit".to_owned(), size);
    let time = |retention: &Retention| retention_time(retention.time.as_deref(), default_retention_ms);
    if let Some(queues) = wanted.queues {
        add("Queues", count(now.queues), count(queues));
    }
    if let Some(kind) = wanted.kind {
        add("Type", topic_kind(now.kind).to_owned(), topic_kind(kind).to_owned());
    }
    if let Some(retention) = &wanted.retention {
        add("Retention time", time(&now.retention), time(retention));
        add("Retention size", bytes(now.retention.bytes), bytes(retention.bytes));
        let local = |retention: &Retention| retention.local.clone().unwrap_or("not tiered".to_owned());
        add("Local retention", local(&now.retention), local(retention));
    }
    if let Some(limits) = &wanted.limits {
        add(
            "Messages per second",
            limit(now.limits.messages),
            limit(limits.messages),
        );
        add("Bytes per second", limit(now.limits.bytes), limit(limits.bytes));
        let (before, after) = (now.limits.client_messages, limits.client_messages);
        add("Messages per second per client", limit(before), limit(after));
        let (before, after) = (now.limits.client_bytes, limits.client_bytes);
        add("Bytes per second per client", limit(before), limit(after));
    }
    if let Some(keys) = wanted.unique_keys {
        add("Deduplication window", count(now.unique_keys), count(keys));
    }
    changes
}

impl FormAction for ChangeTopic {
    const PATH: &'static str = "/console/change-topic";
    const AREA: &'static str = links::TOPICS;
    const TITLE: &'static str = "Edit a topic";

    fn fields(&self, broker: &Broker) -> Html {
        html! {
            (field("topic", "Name", &self.topic, ""))
            (field("queues", "Queues", &self.queues, "Can only be increased."))
            (kind_field(&self.kind, &KINDS))
            (retention_field(&self.retention, broker))
            (field("retention_bytes", "Retention size in bytes", &self.retention_bytes, "For the whole topic. Leave empty for no limit."))
            (field("local_retention", "Local retention", &self.local_retention, "Older messages move to the bucket, for example after 24h. Leave empty to keep them on the nodes."))
            (field("messages", "Messages per second", &self.messages, "Total for all clients. Leave empty for no limit."))
            (field("bytes", "Bytes per second", &self.bytes, "Total for all clients. Leave empty for no limit."))
            (field("client_messages", "Messages per second per client", &self.client_messages, "Leave empty for no limit."))
            (field("client_bytes", "Bytes per second per client", &self.client_bytes, "Leave empty for no limit."))
            (field("unique_keys", "Deduplication window", &self.unique_keys, "Unique keys remembered per queue: a message that is resent with one of them is stored only once. 0 disables it."))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        may(&[access::Action::Create], Resource::Topic(self.topic.trim()))
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let now = topics::one(broker, self.topic.trim()).map_err(Problem::refused)?;
        let wanted = self.settings(&now)?;
        if wanted.queues.is_some_and(|queues| queues < now.queues) {
            let detail = format!(
                "The queue count of {} is {}, and can only be increased.",
                now.topic, now.queues
            );
            return Err(Problem::conflict(detail));
        }
        let changes = changes(&now, &wanted, broker.default_retention_ms());
        if changes.is_empty() {
            return Err(Problem::conflict("The topic already has these settings."));
        }
        let rows = html! {
            @for (what, before, after) in &changes {
                tr { th scope="row" { (what) } td { (text(before)) } td { (text(after)) } }
            }
        };
        let changes_retention = changes.iter().any(|(what, ..)| what.starts_with("Retention"));
        let stored = broker.directory.topic(&now.topic).ok_or_else(Problem::changed)?;
        let changed = api_settings::topic::apply(stored.config.clone(), &wanted);
        let changed = changed.map_err(|reason| Problem::malformed(reason).refused())?;
        let warnings = warnings::of_topic(&changed, broker.default_retention_ms());
        Ok(Preview {
            summary: html! {
                (links::topic(&now.topic)) " will be updated immediately."
                @if changes_retention { " Messages outside the new retention will be permanently deleted." }
                @for warning in &warnings { " Warning: " (text(warning)) "." }
            },
            details: table("Settings", &["Setting", "Current", "New"], &rows),
        })
    }

    async fn precondition(&self, broker: &Arc<Broker>) -> Result<String, Problem> {
        let topic = broker.directory.topic(self.topic.trim());
        Ok(topic.map(|topic| format!("{:?}", topic.config)).unwrap_or_default())
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let topic = broker.directory.topic(self.topic.trim()).ok_or_else(Problem::changed)?;
        let now = topics::one(broker, self.topic.trim()).map_err(Problem::refused)?;
        topics::put_if_unchanged(broker, &topic.config, &self.settings(&now)?).await?;
        Ok(page_url("topics", &now.topic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic() -> Topic {
        Topic {
            topic: "orders".to_owned(),
            queues: 8,
            retention: Retention {
                time: Some("72h".to_owned()),
                ..Retention::default()
            },
            limits: SendLimits {
                messages: Some(5),
                ..SendLimits::default()
            },
            ..Topic::default()
        }
    }

    /// The form as the topic's page fills it in, with a change.
    fn form(change: impl FnOnce(&mut ChangeTopic)) -> TopicSettings {
        let mut form = ChangeTopic {
            topic: "orders".to_owned(),
            queues: "8".to_owned(),
            kind: "normal".to_owned(),
            retention: "72h".to_owned(),
            messages: "5".to_owned(),
            unique_keys: "0".to_owned(),
            ..ChangeTopic::default()
        };
        change(&mut form);
        form.settings(&topic()).unwrap()
    }

    #[test]
    fn only_changed_settings_are_requested_and_reported() {
        assert_eq!(form(|_| {}), TopicSettings::default());
        let wanted = form(|form| form.queues = "9".to_owned());
        assert_eq!(
            (wanted.queues, &wanted.retention, wanted.limits),
            (Some(9), &None, None)
        );
        assert_eq!(
            changes(&topic(), &wanted, Some(86_400_000)),
            [("Queues", "8".to_owned(), "9".to_owned())]
        );
        let wanted = form(|form| {
            form.retention.clear();
            form.bytes = "1000".to_owned();
        });
        let told: Vec<_> = changes(&topic(), &wanted, Some(86_400_000))
            .into_iter()
            .map(|(what, _, after)| (what, after))
            .collect();
        let expected = [
            ("Retention time", "1 day (default)".to_owned()),
            ("Bytes per second", "1,000".to_owned()),
        ];
        assert_eq!(told, expected);
        // The limit that stays goes along: the API takes all limits together.
        assert_eq!(wanted.limits.unwrap().messages, Some(5));
    }
}
