//! Handles SEND_REPLY_MESSAGE and its V2: delivers a reply to the requester, whichever node it is connected to.
//!
//! A reply is not stored: the requester waits in memory and is notified once. If the requester is reconnecting to
//! another node, delivery is retried briefly.

use std::sync::Arc;
use std::time::Duration;

use flotilla_api::properties;
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::{PushReplyHeader, SendMessageHeader, SendMessageResponse};
use flotilla_cluster_view::{Broker, Origin};
use flotilla_errors::{ErrorKind, Failure, check_topic};
use flotilla_leader_requests::leader::send_check;
use flotilla_leader_requests::members::client_calls::{self, ClientCallOutcome, ClientSelector};
use flotilla_leader_requests::remoting::send::REGION;
use tokio::time::{Instant, sleep};

/// How long the requester may take to receive a reply.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to search for the requester: less than the replier's 3 s timeout.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(2_000);
/// The initial backoff between searches; it doubles each time.
const LOOKUP_BACKOFF: Duration = Duration::from_millis(25);

/// Handles a reply at the ingress node.
pub async fn reply(
    broker: &Arc<Broker>,
    request: &RemotingCommand,
    origin: &Origin,
) -> Result<RemotingCommand, Failure> {
    let header = SendMessageHeader::decode(&request.fields, request.code == codes::SEND_REPLY_MESSAGE_V2)?;
    check_topic(header.topic)?;
    if let Some(fault) = send_check::body_size_error(request.body.len(), send_check::body_bytes_max(&broker.settings)) {
        return Err(Failure::new(ErrorKind::IllegalMessage, fault));
    }
    let sent = header.properties.unwrap_or_default();
    let requester = properties::get(sent, properties::REPLY_TO_CLIENT).filter(|client| !client.is_empty());
    let requester = requester.ok_or_else(|| {
        let remark = format!(
            "cannot deliver the reply: its property {} is null",
            properties::REPLY_TO_CLIENT
        );
        Failure::refused(remark)
    })?;
    let push = push(request, &header, sent, origin, broker.clock.now_ms());
    match deliver(broker, requester, &push).await {
        ClientCallOutcome::Responded(response) if response.code == response::SUCCESS => {
            Ok(reply_response(request, &header))
        }
        outcome => Err(Failure::refused(not_delivered(requester, &outcome))),
    }
}

fn not_delivered(requester: &str, outcome: &ClientCallOutcome) -> String {
    match outcome {
        ClientCallOutcome::Absent => format!("push reply message fail, channel of <{requester}> not found."),
        ClientCallOutcome::Busy => {
            format!("push reply message to {requester} fail, it has too many pending requests")
        }
        ClientCallOutcome::Sent | ClientCallOutcome::TimedOut => {
            format!("push reply message to {requester} fail, it did not respond in time")
        }
        ClientCallOutcome::Responded(response) => {
            let reason = response.remark.as_deref().unwrap_or_default();
            format!(
                "push reply message to {requester} fail, code {}: {reason}",
                response.code
            )
        }
    }
}

async fn deliver(broker: &Arc<Broker>, requester: &str, push: &RemotingCommand) -> ClientCallOutcome {
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let mut pause = LOOKUP_BACKOFF;
    loop {
        let outcome =
            client_calls::deliver_to_client(broker, ClientSelector::Client(requester), push, Some(RESPONSE_TIMEOUT))
                .await;
        let left = deadline.saturating_duration_since(Instant::now());
        if outcome != ClientCallOutcome::Absent || left.is_zero() {
            return outcome;
        }
        sleep(pause.min(left)).await;
        pause *= 2;
    }
}

/// Builds the request that carries the reply to the requester.
fn push(
    request: &RemotingCommand,
    header: &SendMessageHeader<'_>,
    sent: &str,
    origin: &Origin,
    now_ms: i64,
) -> RemotingCommand {
    let mut properties = sent.to_owned();
    properties::append(&mut properties, properties::PUSH_REPLY_TIME, &now_ms.to_string());
    let mut push = RemotingCommand::request(codes::PUSH_REPLY_MESSAGE_TO_CLIENT).with_body(request.body.clone());
    let header = PushReplyHeader {
        producer_group: header.producer_group,
        topic: header.topic,
        default_topic: header.default_topic,
        default_topic_queues: header.default_topic_queues,
        queue: header.queue,
        sys_flag: header.sys_flag,
        born_timestamp: header.born_timestamp,
        flag: header.flag,
        properties: Some(&properties),
        reconsume_times: header.reconsume_times,
        unit_mode: header.unit_mode,
        born_host: &origin.hosts.client.to_string(),
        store_host: &origin.hosts.store_host.to_string(),
        store_timestamp: now_ms,
    };
    header.encode(&mut push.fields);
    push
}

/// Builds the response for the replier. A reply is not stored, so it has no queue offset.
fn reply_response(request: &RemotingCommand, header: &SendMessageHeader<'_>) -> RemotingCommand {
    let mut response = RemotingCommand::response(request, response::SUCCESS);
    let header = SendMessageResponse {
        message_id: "0",
        queue: header.queue.max(0),
        queue_offset: 0,
        transaction_id: None,
        batch_unique_id: None,
        recall_handle: None,
        region: Some(REGION),
        trace_on: Some(true),
    };
    header.encode(&mut response.fields);
    response
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use super::*;

    #[test]
    fn pushed_reply_carries_body_properties_and_origin_hosts() {
        let sent = "CORRELATION_ID\u{1}x\u{2}REPLY_TO_CLIENT\u{1}c\u{2}";
        let header = SendMessageHeader {
            producer_group: "PG",
            topic: "c1_REPLY_TOPIC",
            default_topic: "TBW102",
            queue: -1,
            born_timestamp: 7,
            properties: Some(sent),
            ..SendMessageHeader::default()
        };
        let mut request = RemotingCommand::request(325).with_body(&b"body"[..]);
        header.encode(&mut request.fields, true);
        let origin = Origin::without_connection(flotilla_cluster_view::Hosts {
            client: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5),
            store_host: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 10_911),
        });
        let header = SendMessageHeader::decode(&request.fields, true).unwrap();
        let push = push(&request, &header, sent, &origin, 7);
        assert_eq!((push.code, push.body.as_ref()), (326, &b"body"[..]));
        let seen = PushReplyHeader::decode(&push.fields).unwrap();
        assert_eq!((seen.born_host, seen.store_host), ("127.0.0.1:5", "127.0.0.1:10911"));
        assert_eq!((seen.topic, seen.born_timestamp, seen.queue), ("c1_REPLY_TOPIC", 7, -1));
        let properties = seen.properties.unwrap();
        assert_eq!(properties::get(properties, "CORRELATION_ID"), Some("x"));
        assert!(properties::get(properties, "PUSH_REPLY_TIME").is_some());
        let response = reply_response(&request, &header);
        assert_eq!(response.fields.get("msgId"), Some("0"));
        assert_eq!(response.fields.get("queueId"), Some("0"));
    }
}
