//! JSON bodies for routes: the broker names of a topic and their addresses.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::tolerant::or_default;
use super::{fastjson, json_body};
use crate::remoting::frame::RemotingCommand;

/// The protocol version of RocketMQ 4.9.4, from which on the official name server writes routes as standard JSON.
const STANDARD_JSON_VERSION: i32 = 401;

/// The response to request 105. Serialized without whitespace, because the Go client splits the text at `,` and `:`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicRouteData {
    /// Addresses by broker name.
    #[serde(rename = "brokerDatas", deserialize_with = "or_default")]
    pub brokers: Vec<BrokerData>,
    /// Always empty.
    #[serde(deserialize_with = "or_default")]
    pub filter_server_table: BTreeMap<String, Vec<String>>,
    /// Order configuration. If set, producers would use a different list of queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order_topic_conf: Option<String>,
    /// Queues by broker name.
    #[serde(rename = "queueDatas", deserialize_with = "or_default")]
    pub queues: Vec<QueueData>,
}

/// The addresses of a broker name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BrokerData {
    /// Addresses by broker id; clients write to id 0.
    #[serde(rename = "brokerAddrs", deserialize_with = "or_default")]
    pub addresses: BTreeMap<i64, String>,
    pub broker_name: String,
    pub cluster: String,
    /// Whether another id substitutes for a missing id 0.
    pub enable_acting_master: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone_name: Option<String>,
}

/// The queues a topic has under one broker name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct QueueData {
    pub broker_name: String,
    /// Permission bits, see [`crate::route`].
    pub perm: i32,
    /// Number of readable queues.
    #[serde(rename = "readQueueNums")]
    pub read_queues: u32,
    /// Unit flags.
    pub topic_sys_flag: i32,
    /// Number of writable queues.
    #[serde(rename = "writeQueueNums")]
    pub write_queues: u32,
}

/// The response to request 106.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClusterInfo {
    /// Brokers by name.
    #[serde(rename = "brokerAddrTable", deserialize_with = "or_default")]
    pub brokers: BTreeMap<String, BrokerData>,
    /// Broker names by cluster name.
    #[serde(rename = "clusterAddrTable", deserialize_with = "or_default")]
    pub clusters: BTreeMap<String, Vec<String>>,
}

json_body!(TopicRouteData, ClusterInfo);

impl TopicRouteData {
    /// Serializes the body in the JSON dialect that the sender of `request` reads.
    pub fn to_bytes_for(&self, request: &RemotingCommand) -> Bytes {
        in_dialect_of(request, self)
    }
}

impl ClusterInfo {
    /// Serializes the body in the JSON dialect that the sender of `request` reads.
    pub fn to_bytes_for(&self, request: &RemotingCommand) -> Bytes {
        in_dialect_of(request, self)
    }
}

/// Clients with an older version get unquoted broker ids, `{0:"host"}`, unless they ask for standard JSON.
/// lua-resty-rocketmq, which APISIX uses, finds no address under the key `"0"`.
fn in_dialect_of(request: &RemotingCommand, body: &impl Serialize) -> Bytes {
    if request.version >= STANDARD_JSON_VERSION || request.fields.bool("acceptStandardJsonOnly") == Some(true) {
        super::to_bytes(body)
    } else {
        fastjson::with_unquoted_keys(body)
    }
}
