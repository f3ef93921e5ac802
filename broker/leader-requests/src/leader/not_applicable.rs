//! Rejects RocketMQ admin requests that have no counterpart in Flotilla, with an explanation.

use flotilla_api::remoting::codes::request;
use flotilla_errors::{ErrorKind, Failure};

const MASTER_AND_SLAVES: &str =
    "there are no masters and slaves: replicas are Raft groups, shown by GET /v1/groups and `flotilla raft-group list`";
const CONTROLLER: &str = "controllers are a Raft group of their own with another protocol, shown by GET /v1/cluster and `flotilla controller list`";
const REGISTRATION: &str = "brokers do not register: routes are built from the live nodes";
const OLD_ACCESS_CONTROL: &str =
    "users and their rules are those of ACL 2.0: see createUser and createAcl of mqadmin, or `flotilla user`";
const COLD_DATA: &str = "reading old messages is not throttled by consumer group";
const SETTINGS: &str = "a process reads its settings from its configuration file when it starts";
const PERMISSION: &str =
    "queues belong to no broker: to keep work off a node use POST /v1/nodes/{node}/evacuate or drain its groups";
const POP_RECORDS: &str = "POP records are stored with their queues, not in a separate store";
const ENGINE: &str = "the storage engine has no such files";
const GROUP_FORBIDDEN: &str = "consumer groups have no read flag per topic: stop a group with updateSubGroup -s false, or deny Sub on the topic with createAcl";
const TIMERS: &str = "delayed messages wait in the log of their Raft group, without timer engines or schedule queues";
const CORRECTION_OFFSETS: &str =
    "offsets are not compared across consumer groups: read them with consumerProgress or GET /v1/consumer-groups";
const LITE_TOPICS: &str = "no proxy is needed for lite topics: connect gRPC clients to any node";

/// Returns why a request does not apply to Flotilla, or `None` if it does or is unknown.
fn reason(code: i32) -> Option<&'static str> {
    Some(match code {
        request::GET_BROKER_HA_STATUS
        | request::RESET_MASTER_FLUSH_OFFSET
        | request::GET_BROKER_EPOCH_CACHE
        | request::GET_BROKER_MEMBER_GROUP
        | 902
        | 903
        | 905
        | 906 => MASTER_AND_SLAVES,
        1001..=1006 | 1008..=1018 => CONTROLLER,
        request::REGISTER_BROKER
        | request::UNREGISTER_BROKER
        | request::BROKER_HEARTBEAT
        | request::QUERY_DATA_VERSION
        | request::REGISTER_TOPIC_IN_NAMESRV => REGISTRATION,
        50..=54 => OLD_ACCESS_CONTROL,
        2001..=2004 => COLD_DATA,
        request::UPDATE_BROKER_CONFIG | request::UPDATE_NAMESRV_CONFIG => SETTINGS,
        request::WIPE_WRITE_PERM_OF_BROKER | request::ADD_WRITE_PERM_OF_BROKER => PERMISSION,
        354 | 355 => ENGINE,
        200_056 => POP_RECORDS,
        request::UPDATE_AND_GET_GROUP_FORBIDDEN => GROUP_FORBIDDEN,
        request::GET_ALL_DELAY_OFFSET | 60 | 61 | 5001 => TIMERS,
        request::QUERY_CORRECTION_OFFSET => CORRECTION_OFFSETS,
        200_070..=200_073 => LITE_TOPICS,
        _ => return None,
    })
}

/// Returns the failure for a request that no handler serves.
pub fn failure(code: i32) -> Failure {
    let official = format!(" request type {code} not supported");
    let remark = match reason(code) {
        Some(reason) => format!("{official}: not applicable, {reason}"),
        None => official,
    };
    Failure::new(ErrorKind::NotSupported, remark)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_applicable_request_is_rejected_with_reason() {
        for code in [25, 50, 103, 205, 907, 1005, 1007, 2003] {
            let (rc, remark) = failure(code).code_and_remark();
            assert_eq!(rc, 3);
            assert!(
                remark.starts_with(&format!(" request type {code} not supported: not applicable, ")),
                "{remark}"
            );
        }
    }

    #[test]
    fn the_remaining_requests_of_a_5_5_broker_have_a_reason() {
        for code in [45, 60, 61, 308, 353, 5001, 200_070, 200_073] {
            assert!(reason(code).is_some(), "{code}");
        }
    }

    #[test]
    fn unknown_code_is_rejected_with_official_remark() {
        let (code, remark) = failure(9_999).code_and_remark();
        assert_eq!((code, remark.as_str()), (3, " request type 9999 not supported"));
    }
}
