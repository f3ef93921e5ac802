//! Defines the metrics by topic and consumer group. Names, labels and units are those of RocketMQ 5's brokers.

use super::exposition::Family;

/// Defines a constant for each metric, and the list of all.
macro_rules! families {
    ($($constant:ident: $kind:ident $name:ident $labels:expr, $help:literal;)*) => {
        $(pub const $constant: Family = Family {
            name: stringify!($name),
            kind: stringify!($kind),
            labels: $labels,
            help: $help,
        };)*
        /// All metrics by topic and consumer group, for the manual.
        pub const FAMILIES: &[Family] = &[$($constant),*];
    };
}

const STORED: &[&str] = &["topic", "message_type", "is_system"];
const CONSUMED: &[&str] = &["consumer_group", "topic", "is_system", "is_retry"];
const TOPIC: &[&str] = &["topic"];

families! {
    MESSAGES_IN: counter rocketmq_messages_in_total STORED, "messages stored in a topic";
    BYTES_IN: counter rocketmq_throughput_in_total STORED, "stored bytes of those messages";
    MESSAGE_SIZE: histogram rocketmq_message_size STORED, "stored size of a message, in bytes";
    MESSAGES_OUT: counter rocketmq_messages_out_total CONSUMED, "messages delivered to a consumer group";
    BYTES_OUT: counter rocketmq_throughput_out_total CONSUMED, "stored bytes of the delivered messages";
    LAG: gauge rocketmq_consumer_lag_messages CONSUMED, "messages that are ready or in flight";
    READY: gauge rocketmq_consumer_ready_messages CONSUMED, "messages that wait for their delivery";
    IN_FLIGHT: gauge rocketmq_consumer_inflight_messages CONSUMED,
        "messages that were delivered, and are neither committed nor acknowledged, including retries that are not due";
    LAG_LATENCY: gauge rocketmq_consumer_lag_latency CONSUMED,
        "age of the oldest message that is ready or in flight, in milliseconds";
    LAG_LATENCY_WITH_UNIT: gauge rocketmq_consumer_lag_latency_milliseconds CONSUMED,
        "the same, under the name that RocketMQ's Prometheus exporter gives it";
    QUEUEING_LATENCY: gauge rocketmq_consumer_queueing_latency_milliseconds CONSUMED,
        "age of the oldest message that was never delivered";
    DEAD_LETTERS: counter rocketmq_send_to_dlq_messages_total &["consumer_group", "topic", "is_system"],
        "messages of a topic that became dead letters";
    COMMITS: counter rocketmq_commit_messages_total TOPIC, "committed transactions";
    ROLLBACKS: counter rocketmq_rollback_messages_total TOPIC, "transactions that were rolled back";
    FINISH_LATENCY: histogram rocketmq_finish_message_latency_milliseconds TOPIC,
        "time from storing a half message to its commit, in whole seconds despite the name, as in RocketMQ";
    HALF_MESSAGES: gauge rocketmq_half_messages TOPIC, "transactions that are neither committed nor rolled back";
    HALF_MESSAGE_AGE: gauge flotilla_half_message_age_seconds TOPIC, "age of the oldest of those transactions";
    PRODUCERS: gauge rocketmq_producer_connections &["language", "version", "protocol_type"],
        "producers that send heartbeats to this node";
    CONSUMERS: gauge rocketmq_consumer_connections
        &["consumer_group", "language", "version", "consume_mode", "protocol_type", "is_system"],
        "consumers that send heartbeats to this node";
    TOPICS: gauge rocketmq_topic_number &[], "topics in the cluster";
    CONSUMER_GROUPS: gauge rocketmq_consumer_group_number &[], "consumer groups in the cluster";
    OMITTED_BACKLOGS: gauge flotilla_omitted_backlogs &[],
        "pairs of consumer group and topic that the lag metrics above omit because of their limit, and groups whose light queues were not counted";
    UNCOUNTED: counter flotilla_uncounted_traffic_total &[],
        "writes and reads that the counters above miss because of their limit";
}
