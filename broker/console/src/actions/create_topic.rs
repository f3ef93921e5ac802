//! Creates a topic.

use std::sync::Arc;

use flotilla_access::permissions::PermissionCheck;
use flotilla_access::{self as access, AccessDenied, Resource};
use flotilla_api::http::{Compaction, Retention, TopicSettings, TopicType};
use flotilla_api::names::validate_topic;
use flotilla_cluster_view::Broker;
use flotilla_config::parse_duration;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::topics;
use maud::{Html, html};
use serde::Deserialize;

use super::super::humanize::counted;
use super::super::labels::{retention_time, topic_kind};
use super::super::links;
use super::super::page_url;
use super::super::text::text;
use super::{FormAction, Preview, choice, field, non_empty, number};

/// Topic types by form value. The last one is not offered for new topics.
pub const KINDS: [(&str, TopicType); 6] = [
    ("normal", TopicType::Normal),
    ("fifo", TopicType::Fifo),
    ("delay", TopicType::Delay),
    ("transaction", TopicType::Transaction),
    ("lite", TopicType::Lite),
    ("unspecified", TopicType::Unspecified),
];

/// Cleanup policies by form value.
const CLEANUPS: [(&str, &str); 2] = [
    ("delete", "Delete expired messages"),
    ("compact", "Keep the latest message of each key (1 queue by default)"),
];

/// Parses a form value as a topic type; defaults to normal.
pub fn parse_kind(name: &str) -> TopicType {
    let named = KINDS.iter().find(|(known, _)| *known == name);
    named.map_or(TopicType::Normal, |(_, kind)| *kind)
}

/// Renders the field that selects a topic type.
pub fn kind_field(chosen: &str, kinds: &[(&str, TopicType)]) -> Html {
    let kinds: Vec<_> = kinds.iter().map(|(name, kind)| (*name, topic_kind(*kind))).collect();
    choice("kind", "Type", chosen, &kinds)
}

/// Renders the field for the retention time.
pub fn retention_field(value: &str, broker: &Broker) -> Html {
    let default = retention_time(None, broker.default_retention_ms());
    let hint = format!("For example 72h. Leave empty for {default}.");
    field("retention", "Retention time", value, &hint)
}

/// Validates a retention time. Returns `None` if the field is empty.
pub fn parse_retention(typed: &str) -> Result<Option<String>, Problem> {
    let time = non_empty(typed);
    if let Some(time) = time.as_deref().filter(|time| parse_duration(time).is_none()) {
        return Err(Problem::malformed(format!("Retention time: {time} is not a duration such as 72h.")).refused());
    }
    Ok(time)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct CreateTopic {
    topic: String,
    queues: String,
    kind: String,
    retention: String,
    cleanup: String,
}

impl CreateTopic {
    /// Builds the API request. Rejects an existing topic, which the API would modify.
    fn settings(&self, broker: &Broker) -> Result<TopicSettings, Problem> {
        let malformed = |detail: String| Problem::malformed(detail).refused();
        let topic = self.topic.trim();
        validate_topic(topic).map_err(|error| malformed(format!("Name: {error}")))?;
        if topics::one(broker, topic).is_ok() {
            return Err(Problem::conflict(format!("Topic {topic} already exists.")));
        }
        let time = parse_retention(&self.retention)?;
        let compaction = (self.cleanup == "compact").then(Compaction::default);
        let default_queues = match compaction {
            Some(_) => 1,
            None => broker.directory.policy().default_queues,
        };
        Ok(TopicSettings {
            queues: Some(number("Queues", &self.queues)?.unwrap_or(default_queues)),
            compaction,
            kind: Some(parse_kind(&self.kind)),
            retention: time.map(|time| Retention {
                time: Some(time),
                ..Retention::default()
            }),
            ..TopicSettings::default()
        })
    }
}

impl FormAction for CreateTopic {
    const PATH: &'static str = "/console/create-topic";
    const AREA: &'static str = links::TOPICS;
    const TITLE: &'static str = "Create a topic";

    fn fields(&self, broker: &Broker) -> Html {
        let queues_hint = format!(
            "Limits how many consumers can share the topic. Can only be increased. Leave empty for {} (default).",
            broker.directory.policy().default_queues
        );
        html! {
            (field("topic", "Name", &self.topic, "Letters, digits and % | _ -"))
            (field("queues", "Queues", &self.queues, &queues_hint))
            (kind_field(&self.kind, &KINDS[..KINDS.len() - 1]))
            (choice("cleanup", "Cleanup", &self.cleanup, &CLEANUPS))
            (retention_field(&self.retention, broker))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        may(&[access::Action::Create], Resource::Topic(self.topic.trim()))
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let settings = self.settings(broker)?;
        let time = settings.retention.and_then(|retention| retention.time);
        let kept = match settings.compaction {
            Some(_) => "latest per key".to_owned(),
            None => retention_time(time.as_deref(), broker.default_retention_ms()),
        };
        Ok(Preview::new(html! {
            "Topic " (text(self.topic.trim())) " will be created with " (counted(settings.queues.unwrap_or_default(), "queue"))
            ". Type: " (topic_kind(settings.kind.unwrap_or_default())) ". Retention: "
            (text(&kept)) "."
        }))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let settings = self.settings(broker)?;
        let topic = self.topic.trim();
        topics::create(broker, topic, &settings).await?;
        Ok(page_url("topics", topic))
    }
}
