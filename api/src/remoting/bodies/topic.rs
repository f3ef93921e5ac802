//! JSON bodies for the configuration of topics and consumer groups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::table::DataVersion;
use super::tolerant::or_default;
use super::{BodyError, json_body, with_quoted_keys};

/// A topic as tools see it; the response to request 351.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicConfig {
    /// Attributes such as `message.type`; never null for tools.
    #[serde(deserialize_with = "or_default")]
    pub attributes: BTreeMap<String, String>,
    /// Whether the topic is ordered.
    pub order: bool,
    /// Permission bits, see [`crate::route`].
    pub perm: i32,
    /// Number of readable queues.
    #[serde(rename = "readQueueNums")]
    pub read_queues: u32,
    /// `SINGLE_TAG` or `MULTI_TAG`.
    #[serde(deserialize_with = "or_default")]
    pub topic_filter_type: String,
    #[serde(deserialize_with = "or_default")]
    pub topic_name: String,
    /// Unit flags.
    pub topic_sys_flag: i32,
    /// Number of writable queues.
    #[serde(rename = "writeQueueNums")]
    pub write_queues: u32,
}

impl Default for TopicConfig {
    fn default() -> TopicConfig {
        TopicConfig {
            attributes: BTreeMap::new(),
            order: false,
            perm: 6,
            read_queues: 8,
            topic_filter_type: "SINGLE_TAG".to_owned(),
            topic_name: String::new(),
            topic_sys_flag: 0,
            write_queues: 8,
        }
    }
}

/// Request 18.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TopicConfigList {
    /// Topics to create or update.
    #[serde(rename = "topicConfigList", default, deserialize_with = "or_default")]
    pub topics: Vec<TopicConfig>,
}

/// Request 513, without the assignment of queues to brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StaticTopicMapping {
    /// Number of queues on all brokers together.
    pub total_queues: i32,
}

impl StaticTopicMapping {
    /// Deserializes a body, in which tools use unquoted queue numbers as keys.
    pub fn from_bytes(body: &[u8]) -> Result<Self, BodyError> {
        super::from_bytes(&with_quoted_keys(body))
    }
}

/// The response to request 21.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicConfigTable {
    /// Version of the topics.
    pub data_version: DataVersion,
    /// Version of the mappings of static topics.
    pub mapping_data_version: DataVersion,
    /// Configurations by topic.
    #[serde(rename = "topicConfigTable", deserialize_with = "or_default")]
    pub topics: BTreeMap<String, TopicConfig>,
    /// Mappings of static topics; always empty.
    #[serde(deserialize_with = "or_default")]
    pub topic_queue_mapping_detail_map: BTreeMap<String, serde_json::Value>,
    /// Mappings of static topics; always empty.
    #[serde(deserialize_with = "or_default")]
    pub topic_queue_mapping_info_map: BTreeMap<String, serde_json::Value>,
}

/// The backoff policy for retried messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRetryPolicy {
    /// `CUSTOMIZED` or `EXPONENTIAL`.
    #[serde(rename = "type", default = "customized")]
    pub kind: String,
    /// The remaining settings, as the tool sent them.
    #[serde(flatten)]
    pub settings: BTreeMap<String, serde_json::Value>,
}

fn customized() -> String {
    "CUSTOMIZED".to_owned()
}

impl Default for GroupRetryPolicy {
    fn default() -> GroupRetryPolicy {
        GroupRetryPolicy {
            kind: customized(),
            settings: BTreeMap::new(),
        }
    }
}

/// A consumer group as tools see it; the body of request 200 and the response to request 352.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SubscriptionGroupConfig {
    /// Attributes; none is defined.
    #[serde(deserialize_with = "or_default")]
    pub attributes: BTreeMap<String, String>,
    /// Broker to consume from.
    pub broker_id: i64,
    /// Whether broadcasting is allowed.
    pub consume_broadcast_enable: bool,
    /// Whether consuming is allowed.
    pub consume_enable: bool,
    /// Whether a new group may start at the beginning.
    pub consume_from_min_enable: bool,
    /// Whether messages are delivered in order.
    pub consume_message_orderly: bool,
    /// Consumption timeout in minutes.
    pub consume_timeout_minute: i32,
    /// Consumer group.
    #[serde(deserialize_with = "or_default")]
    pub group_name: String,
    /// Backoff policy for retried messages.
    #[serde(deserialize_with = "or_default")]
    pub group_retry_policy: GroupRetryPolicy,
    /// Unit flags.
    pub group_sys_flag: i32,
    /// Whether members are notified of membership changes.
    pub notify_consumer_ids_changed_enable: bool,
    /// Number of retries before a message goes to the dead-letter queue.
    pub retry_max_times: i32,
    /// Number of queues of the retry topic.
    pub retry_queue_nums: i32,
    /// Broker to consume from when this one is slow.
    pub which_broker_when_consume_slowly: i64,
}

impl Default for SubscriptionGroupConfig {
    fn default() -> SubscriptionGroupConfig {
        SubscriptionGroupConfig {
            attributes: BTreeMap::new(),
            broker_id: 0,
            consume_broadcast_enable: true,
            consume_enable: true,
            consume_from_min_enable: true,
            consume_message_orderly: false,
            consume_timeout_minute: 15,
            group_name: String::new(),
            group_retry_policy: GroupRetryPolicy::default(),
            group_sys_flag: 0,
            notify_consumer_ids_changed_enable: true,
            retry_max_times: 16,
            retry_queue_nums: 1,
            which_broker_when_consume_slowly: 1,
        }
    }
}

/// Request 225.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SubscriptionGroupList {
    /// Groups to create or update.
    #[serde(rename = "groupConfigList", default, deserialize_with = "or_default")]
    pub groups: Vec<SubscriptionGroupConfig>,
}

/// Request 5003.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeleteGroupList {
    /// Whether to delete their consumer offsets too.
    #[serde(deserialize_with = "or_default")]
    pub clean_offset: bool,
    /// Consumer groups to delete.
    #[serde(rename = "groupNameList", deserialize_with = "or_default")]
    pub groups: Vec<String>,
}

/// The response to request 201.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SubscriptionGroupTable {
    /// Version of the groups.
    pub data_version: DataVersion,
    /// Forbidden bits by group and topic.
    #[serde(deserialize_with = "or_default")]
    pub forbidden_table: BTreeMap<String, BTreeMap<String, i32>>,
    /// Configurations by group.
    #[serde(rename = "subscriptionGroupTable", deserialize_with = "or_default")]
    pub groups: BTreeMap<String, SubscriptionGroupConfig>,
}

json_body!(
    DeleteGroupList,
    TopicConfig,
    TopicConfigList,
    TopicConfigTable,
    SubscriptionGroupConfig,
    SubscriptionGroupList,
    SubscriptionGroupTable,
);
