//! JSON bodies that report consumer and queue status to tools: the responses to requests 223, 303, 317, 321 and 345.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::client::SubscriptionData;
use super::fastjson::push_json;
use super::json_body;
use super::offsets::{ConsumeStats, MessageQueue};

/// The response to request 223: the queue offsets that each client reported, verbatim.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsumerStatus {
    /// The table of queues and offsets, by client id.
    pub consumers: BTreeMap<String, String>,
}

impl ConsumerStatus {
    /// Extracts the queue table from a client's response to request 221. The table has objects as keys and is not valid
    /// JSON, so it is passed on verbatim.
    pub fn queues_of_client(body: &[u8]) -> Option<&str> {
        let text = std::str::from_utf8(body).ok()?;
        let (_, after) = text.split_once("\"messageQueueTable\"")?;
        let table = after.trim_start().strip_prefix(':')?.trim_start();
        let end = end_of_object(table)?;
        table.get(..end)
    }

    /// Serializes the body.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = String::from("{\"consumerTable\":{");
        for (i, (client_id, queues)) in self.consumers.iter().enumerate() {
            if i > 0 {
                out.push(',');
            }
            push_json(&mut out, client_id);
            out.push(':');
            out.push_str(queues);
        }
        out.push_str("}}");
        out.into()
    }
}

/// Returns the offset after the brace that closes the object at the start of `text`.
fn end_of_object(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    let (mut quoted, mut escaped) = (false, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            _ if quoted => {}
            b'{' => depth += 1,
            b'}' => depth = depth.checked_sub(1)?,
            _ if depth == 0 => return None,
            _ => {}
        }
        if depth == 0 && !quoted {
            return Some(at + 1);
        }
    }
    None
}

/// One queue in the response to request 303.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ConsumeTimeSpan {
    /// Store time of the last message consumed.
    pub consume_time_stamp: i64,
    /// How long the next message has waited, in milliseconds; 0 if there is none.
    pub delay_time: i64,
    /// Store time of the last message.
    pub max_time_stamp: i64,
    pub message_queue: MessageQueue,
    /// Store time of the first message.
    pub min_time_stamp: i64,
}

/// The response to request 303.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ConsumeTimeSpans {
    /// One entry per queue.
    #[serde(rename = "consumeTimeSpanSet", default)]
    pub spans: Vec<ConsumeTimeSpan>,
}

/// The response to request 317.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ConsumeStatsList {
    /// Address of the reporting broker.
    pub broker_address: String,
    /// Statistics by consumer group, with one entry per topic.
    pub groups: Vec<(String, Vec<ConsumeStats>)>,
    /// Total lag in messages.
    pub total_diff: i64,
}

impl ConsumeStatsList {
    /// Serializes the body.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = String::from("{\"brokerAddr\":");
        push_json(&mut out, &self.broker_address);
        out.push_str(",\"consumeStatsList\":[");
        for (i, (group, stats)) in self.groups.iter().enumerate() {
            if i > 0 {
                out.push(',');
            }
            out.push('{');
            push_json(&mut out, group);
            out.push_str(":[");
            for (i, stats) in stats.iter().enumerate() {
                if i > 0 {
                    out.push(',');
                }
                stats.write(&mut out);
            }
            out.push_str("]}");
        }
        out.push_str("],\"totalDiff\":");
        push_json(&mut out, &self.total_diff);
        out.push_str(",\"totalInflightDiff\":0}");
        out.into()
    }
}

/// One entry in the response to request 321.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct QueueEntry {
    /// Whether the message matches the filter of the requested consumer group.
    pub eval: bool,
    /// Position of the message.
    #[serde(rename = "physicOffset")]
    pub position: i64,
    /// Stored size in bytes.
    #[serde(rename = "physicSize")]
    pub bytes: i32,
    /// Tag hash.
    #[serde(rename = "tagsCode")]
    pub tag_hash: i64,
}

/// The response to request 321.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct QueueEntries {
    /// One past the last queue offset.
    pub max_queue_index: i64,
    /// First queue offset.
    pub min_queue_index: i64,
    /// Entries starting at the requested offset.
    #[serde(rename = "queueData")]
    pub entries: Vec<QueueEntry>,
}

/// The response to request 345.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct QuerySubscription {
    /// Consumer group.
    pub group: String,
    /// The group's subscription to the topic, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_data: Option<SubscriptionData>,
    pub topic: String,
}

json_body!(ConsumeTimeSpans, QueueEntries, QuerySubscription);

#[cfg(test)]
mod tests {
    use super::super::offsets::OffsetWrapper;
    use super::*;

    #[test]
    fn client_queue_table_is_forwarded_verbatim() {
        let queues =
            r#"{{"brokerName":"b}\"{","queueId":0,"topic":"T"}:5,{"brokerName":"b","queueId":1,"topic":"T"}:7}"#;
        let said = format!("{{\"consumerTable\":{{}},\"messageQueueTable\":{queues}}}");
        assert_eq!(ConsumerStatus::queues_of_client(said.as_bytes()), Some(queues));
        let status = ConsumerStatus {
            consumers: BTreeMap::from([("c\"1".to_owned(), queues.to_owned())]),
        };
        let expected = format!("{{\"consumerTable\":{{\"c\\\"1\":{queues}}}}}");
        assert_eq!(status.to_bytes(), expected);
        for garbage in [
            "",
            "{}",
            "{\"messageQueueTable\":",
            "{\"messageQueueTable\":null}",
            "{\"messageQueueTable\":{{}",
        ] {
            assert_eq!(ConsumerStatus::queues_of_client(garbage.as_bytes()), None, "{garbage}");
        }
        assert_eq!(ConsumerStatus::queues_of_client(&[0xff]), None);
    }

    #[test]
    fn consume_stats_list_serializes_in_fastjson_format() {
        let queue = MessageQueue {
            broker_name: "b".to_owned(),
            queue: 0,
            topic: "T".to_owned(),
        };
        let stats = ConsumeStats {
            consume_tps: 0.0,
            offsets: vec![(queue, OffsetWrapper::default())],
        };
        let list = ConsumeStatsList {
            broker_address: "1.2.3.4:5".to_owned(),
            groups: vec![("CG".to_owned(), vec![stats])],
            total_diff: 3,
        };
        let expected = concat!(
            r#"{"brokerAddr":"1.2.3.4:5","consumeStatsList":[{"CG":[{"consumeTps":0.0,"offsetTable":"#,
            r#"{{"brokerName":"b","queueId":0,"topic":"T"}:"#,
            r#"{"brokerOffset":0,"consumerOffset":0,"lastTimestamp":0,"pullOffset":0}}}]}],"#,
            r#""totalDiff":3,"totalInflightDiff":0}"#,
        );
        assert_eq!(list.to_bytes(), expected);
    }
}
