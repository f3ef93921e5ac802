//! Small JSON bodies: topic lists, key-value tables and statistics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::json_body;
use super::tolerant::or_default;

/// The response to requests 206, 224, 304, 305 and 343; also request 5002.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicList {
    /// Address of a broker to query for further topics.
    #[serde(rename = "brokerAddr", skip_serializing_if = "Option::is_none")]
    pub broker_address: Option<String>,
    #[serde(rename = "topicList", deserialize_with = "or_default")]
    pub topics: Vec<String>,
}

/// The response to requests 28 and 219.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KvTable {
    /// Values by key.
    #[serde(default, deserialize_with = "or_default")]
    pub table: BTreeMap<String, String>,
}

/// The version of a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DataVersion {
    /// Number of changes since the start.
    pub counter: i64,
    /// Term of the server.
    pub state_version: i64,
    /// Time of the last change, in milliseconds since the Unix epoch.
    pub timestamp: i64,
}

/// One time window in the response to request 315.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerStatsItem {
    /// Mean per call.
    pub avgpt: f64,
    /// Total count.
    pub sum: i64,
    /// Rate per second.
    pub tps: f64,
}

/// The response to request 315.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BrokerStats {
    /// The last day.
    #[serde(rename = "statsDay")]
    pub day: BrokerStatsItem,
    /// The last hour.
    #[serde(rename = "statsHour")]
    pub hour: BrokerStatsItem,
    /// The last minute.
    #[serde(rename = "statsMinute")]
    pub minute: BrokerStatsItem,
}

json_body!(TopicList, KvTable, DataVersion, BrokerStats);
