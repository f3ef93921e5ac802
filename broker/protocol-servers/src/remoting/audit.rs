//! Builds audit log entries for changes made over the remoting protocol.

use flotilla_access::audit::{AuditDetail, AuditEvent, REFUSED, UNKNOWN};
use flotilla_access::audit_detail;
use flotilla_api::remoting::bodies::{
    AclInfo, DeleteGroupList, SubscriptionGroupConfig, SubscriptionGroupList, TopicConfigList, TopicList, UserInfo,
};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::access::SubjectHeader;
use flotilla_api::remoting::signature;
use flotilla_cluster_view::Broker;
use flotilla_connected_clients::connection_table::Connection;

/// The header fields that name a request's target.
const TARGET_FIELDS: [&str; 9] = [
    "topic",
    "msgId",
    "group",
    "groupName",
    "consumerGroup",
    "srcGroup",
    "destGroup",
    "username",
    "subject",
];

/// Returns whether a request is an administrative change.
pub const fn is_change(code: i32) -> bool {
    matches!(
        code,
        codes::UPDATE_AND_CREATE_TOPIC
            | codes::UPDATE_AND_CREATE_TOPIC_LIST
            | codes::UPDATE_AND_CREATE_STATIC_TOPIC
            | codes::DELETE_TOPIC_IN_BROKER
            | codes::PUT_KV_CONFIG
            | codes::DELETE_KV_CONFIG
            | codes::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
            | codes::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST
            | codes::DELETE_SUBSCRIPTIONGROUP
            | codes::DELETE_TOPIC_IN_BROKER_LIST
            | codes::DELETE_SUBSCRIPTION_GROUP_LIST
            | codes::SET_MESSAGE_REQUEST_MODE
            | codes::INVOKE_BROKER_TO_RESET_OFFSET
            | codes::CLONE_GROUP_OFFSET
            | codes::RESUME_CHECK_HALF_MESSAGE
            | codes::AUTH_CREATE_USER
            | codes::AUTH_UPDATE_USER
            | codes::AUTH_DELETE_USER
            | codes::AUTH_CREATE_ACL
            | codes::AUTH_UPDATE_ACL
            | codes::AUTH_DELETE_ACL
    )
}

/// Builds the audit entry for a change request.
pub fn change(broker: &Broker, request: &RemotingCommand, from: &Connection) -> AuditEvent {
    // Without authentication the claimed user cannot be trusted.
    let who = request
        .fields
        .get(signature::USER)
        .filter(|_| broker.access.is_enabled());
    let detail = AuditDetail::default();
    detail.set(describe_access_change(request).unwrap_or_default());
    AuditEvent {
        log: broker.audit.clone(),
        user: who.unwrap_or_default().to_owned(),
        address: from.peer.ip(),
        action: codes::name(request.code).map_or_else(|| request.code.to_string(), str::to_owned),
        target: target_names(request),
        detail,
        outcome: UNKNOWN,
    }
}

/// Returns the outcome to record. It is unknown for a request without a response.
pub fn outcome(response: Option<&RemotingCommand>) -> &'static str {
    match response.map(|response| response.code) {
        None => UNKNOWN,
        Some(response::SUCCESS) => "done",
        Some(response::NO_PERMISSION) => REFUSED,
        Some(_) => "failed",
    }
}

fn target_names(request: &RemotingCommand) -> String {
    let names: Vec<String> = match request.code {
        codes::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => SubscriptionGroupConfig::from_bytes(&request.body)
            .map(|config| vec![config.group_name])
            .unwrap_or_default(),
        codes::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => SubscriptionGroupList::from_bytes(&request.body)
            .map(|list| list.groups.into_iter().map(|config| config.group_name).collect())
            .unwrap_or_default(),
        codes::UPDATE_AND_CREATE_TOPIC_LIST => TopicConfigList::from_bytes(&request.body)
            .map(|list| list.topics.into_iter().map(|config| config.topic_name).collect())
            .unwrap_or_default(),
        codes::DELETE_TOPIC_IN_BROKER_LIST => TopicList::from_bytes(&request.body).unwrap_or_default().topics,
        codes::DELETE_SUBSCRIPTION_GROUP_LIST => DeleteGroupList::from_bytes(&request.body).unwrap_or_default().groups,
        codes::PUT_KV_CONFIG | codes::DELETE_KV_CONFIG => ["namespace", "key"]
            .iter()
            .filter_map(|name| request.fields.get(name))
            .map(str::to_owned)
            .collect(),
        _ => {
            let given = TARGET_FIELDS.iter().filter_map(|name| request.fields.get(name));
            given.map(str::to_owned).collect()
        }
    };
    names.join(" ")
}

/// Describes the change that a request makes to a user or its rules.
fn describe_access_change(request: &RemotingCommand) -> Option<String> {
    match request.code {
        codes::AUTH_CREATE_USER | codes::AUTH_UPDATE_USER => {
            let user = UserInfo::from_bytes(&request.body).ok()?;
            // An empty field is left unchanged.
            let is = |field: Option<String>, word: &str| {
                let given = field.filter(|text| !text.is_empty());
                given.map(|text| text.eq_ignore_ascii_case(word))
            };
            let sets_password = user.password.is_some_and(|password| !password.is_empty());
            Some(audit_detail::user(
                sets_password,
                is(user.user_type, "Super"),
                is(user.user_status, "enable"),
            ))
        }
        codes::AUTH_CREATE_ACL | codes::AUTH_UPDATE_ACL => {
            let acl = AclInfo::from_bytes(&request.body).ok()?;
            let rules = acl.policies.iter().flat_map(|policy| {
                let is_default = policy.policy_type.as_deref() == Some("Default");
                policy.entries.iter().map(move |entry| {
                    let allows = entry.decision.eq_ignore_ascii_case("Allow");
                    let (actions, sources) = (entry.actions.join(","), entry.source_ips.join(","));
                    audit_detail::rule(allows, &actions, &entry.resource, &sources, is_default)
                })
            });
            Some(audit_detail::rules(rules))
        }
        codes::AUTH_DELETE_ACL => {
            let header = SubjectHeader::decode(&request.fields).ok()?;
            let resource = header.resource.filter(|resource| !resource.is_empty());
            Some(audit_detail::deleted_rules(
                resource,
                header.policy_type == Some("Default"),
            ))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_names_are_extracted_from_change_requests() {
        let reset = RemotingCommand::request(codes::INVOKE_BROKER_TO_RESET_OFFSET);
        let reset = reset.with_field("topic", "orders").with_field("group", "billing");
        assert_eq!(target_names(&reset), "orders billing");
        let entry = RemotingCommand::request(codes::PUT_KV_CONFIG).with_field("namespace", "LMQ");
        assert_eq!(
            target_names(&entry.with_field("key", "k").with_field("value", "v")),
            "LMQ k"
        );
        for code in [
            codes::DELETE_TOPIC_IN_BROKER_LIST,
            codes::DELETE_SUBSCRIPTION_GROUP_LIST,
        ] {
            let body = r#"{"topicList":["a","b"],"groupNameList":["a","b"]}"#;
            assert!(is_change(code));
            assert_eq!(target_names(&RemotingCommand::request(code).with_body(body)), "a b");
        }
        let put = RemotingCommand::request(codes::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
        assert_eq!(target_names(&put.with_body(r#"{"groupName":"billing"}"#)), "billing");
    }

    #[test]
    fn access_change_is_described_without_the_password() {
        let set =
            |code, body: &'static str| describe_access_change(&RemotingCommand::request(code).with_body(body)).unwrap();
        let user = |body| set(codes::AUTH_UPDATE_USER, body);
        assert_eq!(user(r#"{"password":"s3cret","userType":""}"#), "new password");
        assert_eq!(
            user(r#"{"userType":"Super","userStatus":"disable"}"#),
            "super, disabled"
        );
        let acl = r#"{"policies":[{"policyType":"Default","entries":[
            {"actions":["Pub","Sub"],"decision":"Allow","resource":"Topic:*","sourceIps":["10.0.0.0/8"]},
            {"actions":["Sub"],"decision":"Deny","resource":"Group:g"}]}]}"#;
        assert_eq!(
            set(codes::AUTH_CREATE_ACL, acl),
            "allow Pub,Sub on Topic:* from 10.0.0.0/8 by default; deny Sub on Group:g by default"
        );
    }
}
