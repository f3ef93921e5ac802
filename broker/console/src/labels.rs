//! Provides display labels for rules, replica roles, topic types, retention times and delivery limits.

use flotilla_api::http::{Decision, DeliveryLimits, Role, Rule, TopicType};
use flotilla_config::parse_duration;
use maud::{Html, html};

use super::humanize::{counted, duration};
use super::text::text;

/// Actions as rules name them, with their labels.
pub const ACTIONS: [(&str, &str); 7] = [
    ("Pub", "send"),
    ("Sub", "consume"),
    ("Get", "view"),
    ("List", "list"),
    ("Create", "create"),
    ("Update", "update"),
    ("Delete", "delete"),
];

fn action_label(action: &str) -> &str {
    let known = ACTIONS.iter().find(|(known, _)| *known == action);
    known.map_or(action, |(_, words)| *words)
}

/// Renders a rule as a phrase.
pub fn describe_rule(rule: &Rule) -> Html {
    html! {
        (match rule.decision { Decision::Allow => "may", Decision::Deny => "may not" }) " "
        @if rule.actions.iter().any(|action| action == "All") { "do everything" }
        @else { (text(&rule.actions.iter().map(|action| action_label(action)).collect::<Vec<_>>().join(", "))) }
        ": " (text(&rule.resource))
        @if !rule.sources.is_empty() { ", from " (text(&rule.sources.join(", "))) }
        @if rule.default { ", if no other rule matches" }
    }
}

/// Returns the label of a topic type.
pub fn topic_kind(kind: TopicType) -> &'static str {
    match kind {
        TopicType::Normal => "Normal",
        TopicType::Fifo => "FIFO",
        TopicType::Delay => "Delay",
        TopicType::Transaction => "Transaction",
        TopicType::Unspecified => "Unspecified",
        TopicType::Lite => "Lite",
    }
}

/// Returns the label of a topic's retention time, such as `72h`, or of the default if the topic has none.
pub fn retention_time(time: Option<&str>, default_ms: Option<u64>) -> String {
    match time {
        Some(time) => parse_duration(time).map_or_else(|| time.to_owned(), duration),
        None => default_ms.map_or_else(
            || "the nodes' default".to_owned(),
            |ms| format!("{} (default)", duration(ms)),
        ),
    }
}

/// Returns the label of a consumer group's delivery limits.
pub fn delivery_limit(limits: DeliveryLimits) -> String {
    match (
        limits.messages.map(|messages| counted(messages, "message")),
        limits.bytes.map(|bytes| counted(bytes, "byte")),
    ) {
        (None, None) => "none".to_owned(),
        (Some(messages), None) => format!("{messages} per second"),
        (None, Some(bytes)) => format!("{bytes} per second"),
        (Some(messages), Some(bytes)) => format!("{messages} and {bytes} per second"),
    }
}

/// Renders the node that leads a Raft group.
pub fn leader(leader: Option<&str>) -> Html {
    html! { @match leader { Some(node) => (text(node)), None => span.state.broken { "none" } } }
}

/// Returns the label of a replica's role.
pub fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Learner => "learner",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_retention_shows_its_value_if_it_is_known() {
        assert_eq!(retention_time(None, None), "the nodes' default");
        let times = [None, Some("72h"), Some("1h"), Some("90m"), Some("1500ms")];
        assert_eq!(
            times.map(|time| retention_time(time, Some(259_200_000))),
            [
                "3 days (default)",
                "3 days",
                "1 hour",
                "90 minutes",
                "1,500 milliseconds"
            ]
        );
    }

    #[test]
    fn acl_rule_is_described_as_a_sentence() {
        let rule = Rule {
            resource: "Topic:<orders>".to_owned(),
            actions: vec!["Pub".to_owned(), "Get".to_owned()],
            sources: vec!["10.0.0.0/8".to_owned()],
            decision: Decision::Deny,
            default: true,
        };
        let expected = "may not <bdi>send, view</bdi>: <bdi>Topic:&lt;orders&gt;</bdi>, from <bdi>10.0.0.0/8</bdi>, if no other \
                        rule matches";
        assert_eq!(describe_rule(&rule).into_string(), expected);
    }
}
