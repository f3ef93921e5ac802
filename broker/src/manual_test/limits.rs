//! Generates the tables of limits that clients and operators can reach.

use flotilla_api::limits as api;
use flotilla_config::Settings;
use flotilla_connected_clients::deferred_offsets::DEFERRED_OFFSETS_MAX;
use flotilla_connected_clients::pending_commits::PENDING_COMMITS_MAX;
use flotilla_connected_clients::send_window::SEND_WINDOW_BYTES;
use flotilla_controller::state::limits as cluster;
use flotilla_http::metrics::BACKLOGS_MAX;
use flotilla_http::{HTTP_BODY_BYTES_MAX, LABELLED_SERIES_MAX, LIST_ITEMS_MAX};
use flotilla_state::limits as group;

use super::source;

/// Returns one table of limits per category.
pub fn table() -> String {
    let policy = Settings::default().policy;
    let source = source::text();
    let sections = [
        (
            "Messages",
            vec![
                (
                    "Body size (default of `policy.message_bytes_max`)",
                    bytes(policy.message_bytes_max),
                ),
                ("Total size of a batch", bytes(api::MESSAGE_BYTES_MAX)),
                (
                    "Encoded properties of a new message",
                    bytes(api::NEW_PROPERTIES_BYTES_MAX),
                ),
                ("Indexed keys per message", count(group::KEYS_PER_MESSAGE_MAX)),
                ("Messages returned by a key query", count(api::QUERY_MESSAGES_MAX)),
                (
                    "Messages searched by a tag query per Raft group",
                    count(api::TAG_QUERY_SCANNED_MAX),
                ),
                ("Topic name", bytes(api::TOPIC_BYTES_MAX)),
                ("Consumer group name", bytes(api::GROUP_BYTES_MAX)),
                ("SQL92 filter expression", bytes(api::FILTER_BYTES_MAX)),
                ("Messages per pull or pop", count(api::PULL_MESSAGES_MAX)),
                ("Remoting frame size", bytes(api::FRAME_BYTES_MAX)),
            ],
        ),
        (
            "Consumer groups",
            vec![
                ("Members per group", count(group::MEMBERS_PER_GROUP_MAX)),
                (
                    "One-way offset commits being retried per node",
                    count(PENDING_COMMITS_MAX),
                ),
                (
                    "Queues of all groups per node whose pulls do not wait for their offsets",
                    count(DEFERRED_OFFSETS_MAX),
                ),
                ("Subscribed topics per group", count(group::SUBSCRIPTIONS_PER_GROUP_MAX)),
                (
                    "In-flight popped messages per consumer group and queue",
                    count(group::POP_IN_FLIGHT_PER_QUEUE_MAX),
                ),
                (
                    "In-flight popped messages per consumer group and Raft group",
                    count(group::POP_IN_FLIGHT_PER_GROUP_MAX),
                ),
            ],
        ),
        (
            "Light queues",
            vec![
                ("Name in a lite topic", bytes(api::LITE_NAME_BYTES_MAX)),
                ("Name of an LMQ, with its prefix", bytes(api::LMQ_NAME_BYTES_MAX)),
                ("LMQs per message", count(api::LIGHT_QUEUES_PER_MESSAGE_MAX)),
                (
                    "Subscribed names per client (default of `lite.sub.client.quota`)",
                    count(api::LIGHT_SUBSCRIPTIONS_PER_CLIENT_MAX),
                ),
                (
                    "Subscribed names per node",
                    count(flotilla_connected_clients::light::LIGHT_SUBSCRIPTIONS_MAX),
                ),
                (
                    "Unacknowledged batches per Raft group",
                    count(flotilla_leader_requests::leader::pop::light::LIGHT_BATCHES_IN_FLIGHT_MAX),
                ),
            ],
        ),
        (
            "Cluster",
            vec![
                ("Nodes", count(cluster::NODES_MAX)),
                ("Replicas per Raft group", count(cluster::REPLICAS_MAX)),
                (
                    "Raft groups created over the cluster's lifetime",
                    count(cluster::GROUP_NUMBER_MAX.into()),
                ),
                ("Topics", count(cluster::TOPICS_MAX)),
                ("Queues per topic", count(cluster::QUEUES_PER_TOPIC_MAX as usize)),
                ("Queues in total", count(cluster::QUEUES_MAX as usize)),
                ("Consumer groups with settings", count(cluster::SUBSCRIPTION_GROUPS_MAX)),
                ("Users", count(cluster::USERS_MAX)),
                ("Links to other clusters", count(cluster::LINKS_MAX)),
                ("ACL rules per user", count(cluster::RULES_PER_USER_MAX)),
                ("ACL rules in total", count(cluster::RULES_MAX)),
                ("Key-value configuration: entries", count(cluster::KV_ENTRIES_MAX)),
                (
                    "Key-value configuration: namespace or key",
                    bytes(cluster::NAME_BYTES_MAX),
                ),
                ("Key-value configuration: one value", bytes(cluster::TEXT_BYTES_MAX)),
                (
                    "Key-value configuration: all keys and values",
                    bytes(cluster::KV_BYTES_MAX),
                ),
            ],
        ),
        (
            "Per Raft group",
            vec![
                ("Consumer offsets", count(group::CONSUMER_OFFSETS_MAX)),
                ("In-flight popped messages", count(group::POP_IN_FLIGHT_MAX)),
                ("Pages of waiting retries", count(group::POP_PAGES_MAX)),
            ],
        ),
        (
            "Per node",
            vec![
                (
                    "Client connections (`policy.connections_max`)",
                    count(policy.connections_max),
                ),
                (
                    "In-flight requests per connection; over remoting, excluding long polls",
                    count(source::number(&source, "REQUESTS_IN_FLIGHT_MAX")),
                ),
                (
                    "Queued sends of over 4 KiB at which a remoting producer is [pushed back](speed.md#when-sends-are-throttled)",
                    bytes(SEND_WINDOW_BYTES),
                ),
                (
                    "Unacknowledged messages held by gRPC push consumers",
                    count(source::number(&source, "HELD_MESSAGES_MAX")),
                ),
                (
                    "HTTP connections",
                    count(source::number(&source, "HTTP_CONNECTIONS_MAX")),
                ),
                ("HTTP request body", bytes(HTTP_BODY_BYTES_MAX)),
                ("Items in an HTTP list response", count(LIST_ITEMS_MAX)),
                ("Series of `flotilla_consumer_lag`", count(LABELLED_SERIES_MAX)),
                (
                    "Pairs of consumer group and topic in RocketMQ's lag metrics",
                    count(BACKLOGS_MAX),
                ),
                (
                    "Topics, and pairs of consumer group and topic, with traffic counters",
                    count(source::number(&source, "COUNTED_MAX")),
                ),
                (
                    "Topics in the per-minute history (the busiest)",
                    count(source::number(&source, "HISTORY_TOPICS_MAX")),
                ),
                (
                    "Consumer groups in the per-minute history (highest lag)",
                    count(source::number(&source, "HISTORY_GROUPS_MAX")),
                ),
                (
                    "Queues of those consumer groups, in total",
                    count(source::number(&source, "HISTORY_QUEUES_MAX")),
                ),
            ],
        ),
    ];
    let sections = sections.map(|(title, rows)| {
        let rows = rows.into_iter().map(|(what, most)| format!("| {what} | {most} |\n"));
        format!(
            "## {title}\n\n| Limit | Maximum |\n|---|---:|\n{}",
            rows.collect::<String>()
        )
    });
    sections.join("\n")
}

fn count(number: usize) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn bytes(number: usize) -> String {
    match number {
        number if number.is_multiple_of(1 << 20) => format!("{} MiB", number >> 20),
        number if number.is_multiple_of(1 << 10) => format!("{} KiB", number >> 10),
        number => format!("{} bytes", count(number)),
    }
}
