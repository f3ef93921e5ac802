//! Defines the permissions that each remoting request code requires.
//!
//! Fields are read as the handlers read them: the last of several fields with the same name wins.

use flotilla_api::remoting::bodies::{
    BatchAckRequest, CheckClientRequest, DeleteGroupList, HeartbeatData, LockBatchRequest, QueryAssignment,
    SetRequestMode, SubscriptionGroupConfig, SubscriptionGroupList, TopicConfigList, TopicList,
};
use flotilla_api::remoting::codes::request as codes;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::send::SendFields;
use flotilla_api::{light, properties};
use flotilla_errors::Failure;

use super::{ONLY_SUPER, PermissionCheck, READ, UPDATE_OFFSET, consume, publish, to_read, topic};
use crate::{Action, Resource};

/// Returns whether a request needs no authentication. Route and cluster lookups are public, as on RocketMQ's name
/// servers, which have no users. A client learns that it is denied from its next request.
pub fn is_public(code: i32) -> bool {
    matches!(code, codes::GET_ROUTEINFO_BY_TOPIC | codes::GET_BROKER_CLUSTER_INFO)
}

/// Checks the permissions for a send with these properties.
pub fn check_send(topic: &str, sent: &str, may: &mut PermissionCheck<'_>) -> Result<(), Failure> {
    publish(topic, may)?;
    // An LMQ has the permissions of a topic of its name.
    for name in light::listed(properties::dispatch_list(topic, sent).unwrap_or_default()) {
        may(&[Action::Pub], Resource::Topic(name))?;
    }
    Ok(())
}

/// Checks every permission that a request requires.
pub fn check(request: &RemotingCommand, may: &mut PermissionCheck<'_>) -> Result<(), Failure> {
    let field = |name: &str| request.fields.get(name).unwrap_or_default();
    let given = |name: &str| request.fields.get(name).filter(|value| !value.trim().is_empty());
    match request.code {
        code if is_public(code) => {}

        codes::SEND_MESSAGE | codes::SEND_MESSAGE_V2 | codes::SEND_BATCH_MESSAGE => {
            let fields = SendFields::of(request.code);
            check_send(field(fields.topic), field(fields.properties), may)?;
        }
        codes::SEND_REPLY_MESSAGE | codes::RECALL_MESSAGE => publish(field("topic"), may)?,
        codes::SEND_REPLY_MESSAGE_V2 => publish(field("b"), may)?,
        // Only the leader knows the topic: see `leader/end_transaction.rs`.
        codes::END_TRANSACTION => {}

        codes::PULL_MESSAGE
        | codes::LITE_PULL_MESSAGE
        | codes::POP_MESSAGE
        | codes::ACK_MESSAGE
        | codes::CHANGE_MESSAGE_INVISIBLETIME
        | codes::NOTIFICATION
        | codes::PEEK_MESSAGE => consume(field("consumerGroup"), field("topic"), may)?,
        codes::BATCH_ACK_MESSAGE => {
            for ack in BatchAckRequest::from_bytes(&request.body)?.acks {
                consume(&ack.consumer_group, &ack.topic, may)?;
            }
        }
        codes::QUERY_ASSIGNMENT => {
            let body = QueryAssignment::from_bytes(&request.body)?;
            consume(&body.consumer_group, &body.topic, may)?;
        }
        codes::CHECK_CLIENT_CONFIG => {
            let body = CheckClientRequest::from_bytes(&request.body)?;
            consume(&body.consumer_group, &body.subscription_data.topic, may)?;
        }
        codes::HEART_BEAT => {
            for consumer in HeartbeatData::from_bytes(&request.body)?.consumers {
                may(&[Action::Sub], Resource::Group(&consumer.group_name))?;
                for subscription in &consumer.subscriptions {
                    may(&[Action::Sub], topic(&subscription.topic))?;
                }
            }
        }
        codes::UNREGISTER_CLIENT => {
            let group = given("consumerGroup");
            group.map_or(Ok(()), |group| may(&[Action::Sub], Resource::Group(group)))?;
        }
        codes::LOCK_BATCH_MQ | codes::UNLOCK_BATCH_MQ => {
            let body = LockBatchRequest::from_bytes(&request.body)?;
            may(&[Action::Sub], Resource::Group(&body.consumer_group))?;
            for queue in &body.queues {
                may(&[Action::Sub], topic(&queue.topic))?;
            }
        }
        codes::CONSUMER_SEND_MSG_BACK => may(&[Action::Sub], Resource::Group(field("group")))?,
        codes::GET_CONSUMER_LIST_BY_GROUP => may(READ, Resource::Group(field("consumerGroup")))?,
        codes::QUERY_CONSUMER_OFFSET | codes::POLLING_INFO => {
            may(READ, topic(field("topic")))?;
            may(READ, Resource::Group(field("consumerGroup")))?;
        }
        codes::UPDATE_CONSUMER_OFFSET => {
            may(UPDATE_OFFSET, topic(field("topic")))?;
            may(UPDATE_OFFSET, Resource::Group(field("consumerGroup")))?;
        }
        codes::SEARCH_OFFSET_BY_TIMESTAMP
        | codes::GET_MAX_OFFSET
        | codes::GET_MIN_OFFSET
        | codes::GET_EARLIEST_MSG_STORETIME => may(READ, topic(field("topic")))?,
        codes::QUERY_MESSAGE => may(to_read(field("topic"), READ), topic(field("topic")))?,
        // Older clients do not name the topic, and others may name any: see `broker/protocol-servers/src/remoting/admission.rs`.
        codes::VIEW_MESSAGE_BY_ID => given("topic").map_or(Ok(()), |name| may(READ, topic(name)))?,

        codes::UPDATE_AND_CREATE_TOPIC | codes::UPDATE_AND_CREATE_STATIC_TOPIC => {
            may(&[Action::Create], topic(field("topic")))?;
        }
        // `mqadmin updateTopic -o true` writes this entry as part of creating the topic.
        codes::PUT_KV_CONFIG if field("namespace") == "ORDER_TOPIC_CONFIG" => {
            may(&[Action::Create], topic(field("key")))?;
        }
        codes::UPDATE_AND_CREATE_TOPIC_LIST => {
            for config in TopicConfigList::from_bytes(&request.body)?.topics {
                may(&[Action::Create], topic(&config.topic_name))?;
            }
        }
        codes::DELETE_TOPIC_IN_BROKER | codes::DELETE_TOPIC_IN_NAMESRV => {
            may(&[Action::Delete], topic(field("topic")))?;
        }
        codes::DELETE_TOPIC_IN_BROKER_LIST => {
            for name in TopicList::from_bytes(&request.body)?.topics {
                may(&[Action::Delete], topic(&name))?;
            }
        }
        codes::GET_TOPIC_CONFIG | codes::GET_TOPIC_STATS_INFO | codes::QUERY_TOPIC_CONSUME_BY_WHO => {
            may(&[Action::Get], topic(field("topic")))?;
        }
        codes::GET_PARENT_TOPIC_INFO => may(&[Action::Get], topic(field("topic")))?,
        codes::GET_LITE_TOPIC_INFO => may(&[Action::Get], topic(field("parentTopic")))?,
        codes::GET_LITE_CLIENT_INFO | codes::GET_LITE_GROUP_INFO => {
            may(&[Action::Get], Resource::Group(field("group")))?
        }
        codes::TRIGGER_LITE_DISPATCH => may(&[Action::Update], Resource::Group(field("group")))?,
        codes::QUERY_CONSUME_QUEUE => {
            may(&[Action::Get], topic(field("topic")))?;
            let group = given("consumerGroup");
            group.map_or(Ok(()), |group| may(&[Action::Get], Resource::Group(group)))?;
        }

        codes::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
            let config = SubscriptionGroupConfig::from_bytes(&request.body)?;
            may(&[Action::Create], Resource::Group(&config.group_name))?;
        }
        codes::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => {
            for config in SubscriptionGroupList::from_bytes(&request.body)?.groups {
                may(&[Action::Create], Resource::Group(&config.group_name))?;
            }
        }
        codes::DELETE_SUBSCRIPTIONGROUP => may(&[Action::Delete], Resource::Group(field("groupName")))?,
        codes::DELETE_SUBSCRIPTION_GROUP_LIST => {
            for name in DeleteGroupList::from_bytes(&request.body)?.groups {
                may(&[Action::Delete], Resource::Group(&name))?;
            }
        }
        codes::SET_MESSAGE_REQUEST_MODE => {
            let mode = SetRequestMode::from_bytes(&request.body)?;
            may(&[Action::Update], Resource::Group(&mode.consumer_group))?;
            may(READ, topic(&mode.topic))?;
        }
        codes::GET_CONSUMER_CONNECTION_LIST | codes::GET_CONSUMER_RUNNING_INFO => {
            may(&[Action::Get], Resource::Group(field("consumerGroup")))?;
        }
        codes::GET_CONSUME_STATS => {
            may(&[Action::Get], Resource::Group(field("consumerGroup")))?;
            let listed = field("topicList").split(';').chain([field("topic")]);
            for name in listed.filter(|name| !name.trim().is_empty()) {
                may(&[Action::Get], topic(name))?;
            }
        }
        codes::GET_SUBSCRIPTIONGROUP_CONFIG | codes::QUERY_TOPICS_BY_CONSUMER => {
            may(&[Action::Get], Resource::Group(field("group")))?;
        }
        codes::QUERY_SUBSCRIPTION_BY_CONSUMER
        | codes::QUERY_CONSUME_TIME_SPAN
        | codes::INVOKE_BROKER_TO_GET_CONSUMER_STATUS => {
            may(&[Action::Get], Resource::Group(field("group")))?;
            given("topic").map_or(Ok(()), |name| may(&[Action::Get], topic(name)))?;
        }
        codes::INVOKE_BROKER_TO_RESET_OFFSET => {
            may(&[Action::Update], topic(field("topic")))?;
            may(&[Action::Update], Resource::Group(field("group")))?;
        }
        // The leader checks that the half message belongs to this topic.
        codes::RESUME_CHECK_HALF_MESSAGE => may(&[Action::Update], topic(field("topic")))?,
        codes::CLONE_GROUP_OFFSET => {
            may(&[Action::Get], Resource::Group(field("srcGroup")))?;
            may(&[Action::Update], Resource::Group(field("destGroup")))?;
            given("topic").map_or(Ok(()), |name| may(&[Action::Update], topic(name)))?;
        }
        // `broker/protocol-servers/src/remoting/admission.rs` checks the topic of the message.
        codes::CONSUME_MESSAGE_DIRECTLY => {
            may(&[Action::Update], Resource::Group(field("consumerGroup")))?;
            may(&[Action::Get], Resource::Cluster)?;
        }

        codes::GET_ALL_TOPIC_CONFIG
        | codes::GET_ALL_SUBSCRIPTIONGROUP_CONFIG
        | codes::GET_ALL_TOPIC_LIST_FROM_NAMESERVER
        | codes::GET_SYSTEM_TOPIC_LIST_FROM_NS
        | codes::GET_SYSTEM_TOPIC_LIST_FROM_BROKER
        | codes::GET_TOPICS_BY_CLUSTER
        | codes::GET_UNIT_TOPIC_LIST
        | codes::GET_HAS_UNIT_SUB_TOPIC_LIST
        | codes::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST
        | codes::GET_ALL_MESSAGE_REQUEST_MODE => may(&[Action::List, Action::Get], Resource::Cluster)?,
        codes::GET_KV_CONFIG
        | codes::GET_KVLIST_BY_NAMESPACE
        | codes::GET_BROKER_CONFIG
        | codes::GET_NAMESRV_CONFIG
        | codes::GET_BROKER_RUNTIME_INFO
        | codes::GET_BROKER_LITE_INFO
        | codes::GET_PRODUCER_CONNECTION_LIST
        | codes::GET_ALL_PRODUCER_INFO
        | codes::GET_ALL_CONSUMER_OFFSET
        | codes::GET_BROKER_CONSUME_STATS
        | codes::VIEW_BROKER_STATS_DATA
        | codes::AUTH_GET_USER
        | codes::AUTH_LIST_USER
        | codes::AUTH_GET_ACL
        | codes::AUTH_LIST_ACL => may(&[Action::Get], Resource::Cluster)?,
        // GET_TIMER_METRICS, with which a link counts the waiting messages.
        61 => may(&[Action::Get], Resource::Cluster)?,
        codes::PUT_KV_CONFIG
        | codes::DELETE_KV_CONFIG
        | codes::CLEAN_EXPIRED_CONSUMEQUEUE
        | codes::CLEAN_UNUSED_TOPIC
        | codes::DELETE_EXPIRED_COMMITLOG => may(&[Action::Update], Resource::Cluster)?,

        // Unlisted requests require a super user. They include changes of users and rules, with which any other user
        // could grant itself every permission.
        _ => may(ONLY_SUPER, Resource::Cluster)?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All that a request asks for, in words.
    fn needs(request: &RemotingCommand) -> Vec<String> {
        let mut body = Vec::new();
        let mut may = |actions: &[Action], resource: Resource<'_>| {
            body.push(format!("{actions:?} {resource:?}"));
            Ok(())
        };
        check(request, &mut may).unwrap();
        body
    }

    fn pull(topic: &str) -> RemotingCommand {
        let request = RemotingCommand::request(codes::PULL_MESSAGE);
        request.with_field("topic", topic).with_field("consumerGroup", "g")
    }

    #[test]
    fn consumers_need_the_topic_and_their_group() {
        assert_eq!(needs(&pull("t")), ["[Sub] Topic(\"t\")", "[Sub] Group(\"g\")"]);
        // Also where the topic is that of another group.
        assert_eq!(needs(&pull("%RETRY%h")), ["[Sub] Group(\"h\")", "[Sub] Group(\"g\")"]);
        assert_eq!(needs(&pull("t").with_field("topic", "%DLQ%h"))[0], "[Sub] Group(\"h\")");
        let body = r#"{"clientID":"c","consumerDataSet":[{"groupName":"g","subscriptionDataSet":[{"topic":"t"}]}],"producerDataSet":[{"groupName":"p"}]}"#;
        let heartbeat = RemotingCommand::request(codes::HEART_BEAT).with_body(body);
        assert_eq!(needs(&heartbeat), ["[Sub] Group(\"g\")", "[Sub] Topic(\"t\")"]);
    }

    #[test]
    fn shared_lmq_topic_requires_super_user() {
        let query = RemotingCommand::request(codes::QUERY_MESSAGE).with_field("topic", light::LMQ_TOPIC);
        for request in [pull(light::LMQ_TOPIC), query] {
            assert_eq!(needs(&request)[0], "[] Topic(\"rmq_sys_lmq\")");
        }
    }

    #[test]
    fn a_dispatched_send_needs_each_light_queue() {
        let sent = properties::encode([(properties::INNER_MULTI_DISPATCH, "%LMQ%a,%LMQ%b")]);
        let send = RemotingCommand::request(codes::SEND_MESSAGE_V2).with_field("i", sent);
        let expected = ["t", "%LMQ%a", "%LMQ%b"].map(|name| format!("[Pub] Topic({name:?})"));
        assert_eq!(needs(&send.clone().with_field("b", "t")), expected);
        assert_eq!(needs(&send.with_field("b", "%RETRY%g")), ["[Sub] Group(\"g\")"]);
    }

    #[test]
    fn deleting_a_list_needs_each_name() {
        let topics =
            RemotingCommand::request(codes::DELETE_TOPIC_IN_BROKER_LIST).with_body(r#"{"topicList":["a","b"]}"#);
        assert_eq!(needs(&topics), ["[Delete] Topic(\"a\")", "[Delete] Topic(\"b\")"]);
        let groups =
            RemotingCommand::request(codes::DELETE_SUBSCRIPTION_GROUP_LIST).with_body(r#"{"groupNameList":["a","b"]}"#);
        assert_eq!(needs(&groups), ["[Delete] Group(\"a\")", "[Delete] Group(\"b\")"]);
    }

    #[test]
    fn producers_need_the_topic_or_consume_as_the_group() {
        let send = |topic: &str| RemotingCommand::request(codes::SEND_MESSAGE_V2).with_field("b", topic);
        assert_eq!(needs(&send("t")), ["[Pub] Topic(\"t\")"]);
        assert_eq!(needs(&send("%RETRY%g")), ["[Sub] Group(\"g\")"]);
    }

    #[test]
    fn static_and_ordered_topics_need_only_the_permission_to_create_them() {
        let create = RemotingCommand::request(codes::UPDATE_AND_CREATE_STATIC_TOPIC).with_field("topic", "t");
        assert_eq!(needs(&create), ["[Create] Topic(\"t\")"]);
        let put = |namespace: &str| {
            let request = RemotingCommand::request(codes::PUT_KV_CONFIG);
            request.with_field("namespace", namespace).with_field("key", "t")
        };
        assert_eq!(needs(&put("ORDER_TOPIC_CONFIG")), ["[Create] Topic(\"t\")"]);
        assert_eq!(needs(&put("LMQ")), ["[Update] Cluster"]);
    }

    #[test]
    fn unlisted_request_code_requires_super_user() {
        assert_eq!(needs(&RemotingCommand::request(9_999)), ["[] Cluster"]);
    }

    #[test]
    fn super_user_only_request_codes_match_expected_list() {
        let takes_a_super_user = |code: &i32| {
            let mut only_super = false;
            let mut may = |actions: &[Action], _: Resource<'_>| {
                only_super |= actions.is_empty();
                Ok(())
            };
            // A rule that reads the body fails without one.
            let checked = check(&RemotingCommand::request(*code), &mut may);
            checked.is_ok() && only_super
        };
        let known = (0..1_000_000).filter(|code| codes::name(*code).is_some());
        let found: Vec<&str> = known.filter(takes_a_super_user).filter_map(codes::name).collect();
        let listed = [
            "UPDATE_BROKER_CONFIG",
            "CHECK_TRANSACTION_STATE",
            "NOTIFY_CONSUMER_IDS_CHANGED",
            "GET_ALL_DELAY_OFFSET",
            "REGISTER_BROKER",
            "UNREGISTER_BROKER",
            "WIPE_WRITE_PERM_OF_BROKER",
            "REGISTER_TOPIC_IN_NAMESRV",
            "RESET_CONSUMER_CLIENT_OFFSET",
            "GET_CONSUMER_STATUS_FROM_CLIENT",
            "QUERY_CORRECTION_OFFSET",
            "UPDATE_NAMESRV_CONFIG",
            "QUERY_DATA_VERSION",
            "PUSH_REPLY_MESSAGE_TO_CLIENT",
            "ADD_WRITE_PERM_OF_BROKER",
            "UPDATE_AND_GET_GROUP_FORBIDDEN",
            "GET_BROKER_MEMBER_GROUP",
            "BROKER_HEARTBEAT",
            "GET_BROKER_HA_STATUS",
            "RESET_MASTER_FLUSH_OFFSET",
            "GET_BROKER_EPOCH_CACHE",
            "AUTH_CREATE_USER",
            "AUTH_UPDATE_USER",
            "AUTH_DELETE_USER",
            "AUTH_CREATE_ACL",
            "AUTH_UPDATE_ACL",
            "AUTH_DELETE_ACL",
            "POP_ROLLBACK",
            "NOTIFY_UNSUBSCRIBE_LITE",
        ];
        assert_eq!(found, listed);
    }
}
