//! Defines the columns that commands print for nodes, Raft groups, topics, consumer groups and messages.

use super::moves::MOVES;
use super::table::{Column, MESSAGE_RATE, Tables};

pub(super) const NODES: &[Column] = &[
    ("node", "node"),
    ("alive", "alive"),
    ("ready", "ready"),
    ("evacuated", "evacuated"),
    ("to copy", "remaining_bytes"),
    ("remoting", "address"),
    ("http", "http"),
    ("name server", "name_server"),
    ("peer", "peer"),
    ("version", "version"),
    ("zone", "zone"),
    ("replicas", "replicas.group"),
];
pub(super) const CONTROLLERS: &[Column] = &[
    ("controller", "node"),
    ("alive", "alive"),
    ("address", "address"),
    ("leader", "leader"),
    ("version", "version"),
    ("voter", "voter"),
    ("leaving", "leaving"),
];
pub(super) const GROUPS: &[Column] = &[
    ("group", "name"),
    ("leader", "leader"),
    ("term", "term"),
    ("open queues", "open_queues"),
    ("slots", "coordinator_slots"),
    MESSAGE_RATE,
    ("bytes/s", "rate.bytes"),
    ("draining", "draining"),
    ("kept segments", "kept_segments"),
    ("committed", "committed_index"),
    ("applied", "applied_index"),
    ("log bytes", "commitlog.bytes"),
    ("replicas", "replicas"),
    ("nodes", "members.node"),
    ("zones", "zones"),
];
pub(super) const MEMBERS: &[Column] = &[
    ("node", "node"),
    ("replica", "replica"),
    ("role", "role"),
    ("alive", "alive"),
    ("leaving", "leaving"),
    ("matched", "matched_index"),
    ("lag bytes", "lag_bytes"),
    ("digest at", "digest.index"),
    ("digest", "digest.value"),
    ("zone", "zone"),
    ("joining", "joining"),
    ("replaces", "replaces"),
];
pub(super) const TOPICS: &[Column] = &[
    ("topic", "topic"),
    ("queues", "queues"),
    ("type", "type"),
    ("retention", "retention.time"),
    ("groups", "groups"),
    ("local retention", "retention.local"),
    ("compaction lag", "compaction.lag"),
];
pub(super) const MOVED: Tables = &[("", MOVES)];
pub(super) const PINNED: Tables = &[(
    "",
    &[("topic", "topic"), ("bound to", "pinned"), ("queues", "pinned_queues")],
)];
pub(super) const QUEUES: &[Column] = &[
    ("queue", "queue"),
    ("group", "group"),
    ("leader", "leader"),
    ("min", "min_offset"),
    ("max", "max_offset"),
    MESSAGE_RATE,
    ("bytes/s", "rate.bytes"),
    ("local from", "local_offset"),
];
pub(super) const CONSUMER_GROUPS: &[Column] = &[
    ("consumer group", "name"),
    ("members", "members_online"),
    ("lag", "lag"),
];
pub(super) const CONSUMER_QUEUES: &[Column] = &[
    ("topic", "topic"),
    ("queue", "queue"),
    ("consumer offset", "consumer_offset"),
    ("max", "max_offset"),
    ("lag", "lag"),
    ("reset pending", "reset_pending"),
];
pub(super) const MESSAGES: &[Column] = &[
    ("queue", "queue"),
    ("offset", "offset"),
    ("message id", "message_id"),
    ("tag", "tag"),
    ("keys", "keys"),
    ("stored at", "stored_at"),
    ("body (base64)", "body_base64"),
];
pub(super) const MEMBER_CLIENTS: &[Column] = &[
    ("client", "client_id"),
    ("node", "node"),
    ("language", "language"),
    ("version", "version"),
];

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::dead_letters::{DEAD_LETTERS, NEXT, RESENT};
    use super::super::queues::PLAN;
    use super::super::{nodes, users};
    use super::*;

    /// Whether a schema has the field that a column shows.
    fn has(document: &Value, schema: &Value, path: &str) -> bool {
        if let Some(name) = schema["$ref"].as_str() {
            return has(document, document.pointer(&name[1..]).unwrap(), path);
        }
        if let Some(choices) = schema["oneOf"].as_array() {
            return choices.iter().any(|choice| has(document, choice, path));
        }
        if schema["type"] == "array" {
            return has(document, &schema["items"], path);
        }
        let (name, rest) = path.split_once('.').unwrap_or((path, ""));
        let fields = schema.get("properties").unwrap_or(schema);
        match &fields[name] {
            Value::Null => false,
            field => rest.is_empty() || has(document, field, rest),
        }
    }

    #[test]
    fn columns_show_fields_of_the_api() {
        let document = flotilla_http::openapi();
        let schemas = &document["components"]["schemas"];
        for (shown, columns) in [
            (&schemas["Node"], NODES),
            (&schemas["Node"]["properties"]["replicas"]["items"], nodes::REPLICAS),
            (&schemas["Cluster"]["properties"]["controllers"]["items"], CONTROLLERS),
            (&schemas["RaftGroup"], GROUPS),
            (&schemas["Member"], MEMBERS),
            (&schemas["Topic"], TOPICS),
            (&schemas["Topic"], PINNED[0].1),
            (&schemas["Queues"]["properties"]["queues"]["items"], QUEUES),
            (&schemas["Move"], MOVES),
            (&schemas["PlannedGroup"], PLAN[0].1),
            (&schemas["Move"], PLAN[1].1),
            (
                &schemas["ConsumerGroup"]["properties"]["members"]["items"],
                MEMBER_CLIENTS,
            ),
            (
                &schemas["ConsumerGroup"]["properties"]["queues"]["items"],
                CONSUMER_QUEUES,
            ),
            (&schemas["DeadLetter"], DEAD_LETTERS),
            (&schemas["ResentDeadLetter"], RESENT),
            (&schemas["DeadLetters"]["properties"]["next"], NEXT),
            (&schemas["Message"], MESSAGES),
            (&schemas["WaitingMessage"], crate::messages::WAITING),
            (&schemas["User"], users::USERS),
            (&schemas["Rule"], crate::acls::RULES),
            (&schemas["CheckAnswer"], crate::acls::DECISION),
            (&schemas["RenewedSecrets"], users::RENEWED),
        ] {
            for (heading, path) in columns {
                assert!(has(&document, shown, path), "{heading}: no {path} in {shown}");
            }
        }
    }
}
