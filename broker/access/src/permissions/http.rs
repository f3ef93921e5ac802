//! Defines the permissions that each HTTP operation requires, by method and route pattern. A console page requires the
//! same permissions as the operations whose data it shows. Handlers check the resources named in a request body.

use super::{ONLY_SUPER, PermissionCheck, READ, change_users, publish, to_read, topic};
use crate::{AccessDenied, Action, Resource};

/// Returns whether a path needs no authentication: health checks, the OpenAPI document and static console assets.
pub fn is_public(path: &str) -> bool {
    let is_static = matches!(
        path,
        "/console/style.css" | "/console/script.js" | "/console/icon.svg" | "/openapi.json"
    );
    is_static || matches!(path, "/healthz" | "/readyz")
}

/// Checks the permission to read the messages of a topic.
pub fn read_messages(name: &str, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
    may(to_read(name, READ), topic(name))
}

/// Checks every permission that an operation requires. `parameter` looks up a path or query parameter, and returns an
/// empty string for a missing one.
pub fn check<'a>(
    method: &str,
    path: &str,
    parameter: impl Fn(&str) -> &'a str,
    may: &mut PermissionCheck<'_>,
) -> Result<(), AccessDenied> {
    let group = || Resource::Group(parameter("group"));
    match (method, path) {
        (_, path) if is_public(path) => Ok(()),

        ("GET", "/v1/topics/{topic}" | "/v1/topics/{topic}/queues" | "/console/topics/{topic}") => {
            may(&[Action::Get], topic(parameter("topic")))
        }
        ("PUT", "/v1/topics/{topic}") => may(&[Action::Create], topic(parameter("topic"))),
        ("DELETE", "/v1/topics/{topic}") => may(&[Action::Delete], topic(parameter("topic"))),
        ("PUT", "/v1/topics/{topic}/queues/{queue}") => may(&[Action::Update], topic(parameter("topic"))),

        ("POST", "/v1/topics/{topic}/messages") => publish(parameter("topic"), may),
        ("PUT" | "DELETE", "/v1/topics/{topic}/keys/{key}") => publish(parameter("topic"), may),
        ("GET", "/v1/topics/{topic}/keys/{key}") => read_messages(parameter("topic"), may),
        // The handler checks the consumer group, which is in the body.
        ("POST", "/v1/topics/{topic}/receive" | "/v1/topics/{topic}/acks") => {
            may(to_read(parameter("topic"), &[Action::Sub]), topic(parameter("topic")))
        }
        ("GET", "/v1/topics/{topic}/waiting" | "/console/topics/{topic}/waiting") => {
            may(READ, topic(parameter("topic")))
        }
        (
            "POST",
            "/v1/topics/{topic}/waiting/{id}/resume"
            | "/v1/topics/{topic}/waiting/{id}/commit"
            | "/v1/topics/{topic}/waiting/{id}/rollback",
        ) => may(&[Action::Update], topic(parameter("topic"))),
        (
            "GET",
            "/v1/topics/{topic}/light-queues"
            | "/v1/topics/{topic}/light-queues/{name}"
            | "/console/topics/{topic}/light-queues",
        ) => may(&[Action::Get], topic(parameter("topic"))),
        // An id can refer to any message, so both handlers check the topic of the message that they find.
        ("GET", "/v1/messages") if parameter("topic").is_empty() && !parameter("id").is_empty() => Ok(()),
        ("GET", "/v1/messages") => read_messages(parameter("topic"), may),
        // The console trims form input.
        ("GET", "/console/messages") => match parameter("topic").trim() {
            "" => Ok(()),
            name => read_messages(name, may),
        },

        // With neither parameter, the query is about the cluster or a node. The handler accepts at most one of them.
        ("GET", "/v1/history") => match (parameter("topic"), parameter("consumer_group")) {
            ("", "") => may(&[Action::Get], Resource::Cluster),
            (name, "") => may(&[Action::Get], topic(name)),
            (_, name) => may(&[Action::Get], Resource::Group(name)),
        },

        ("GET", "/v1/consumer-groups/{group}" | "/console/consumers/{group}") => may(&[Action::Get], group()),
        ("PUT", "/v1/consumer-groups/{group}") => may(&[Action::Create], group()),
        ("DELETE", "/v1/consumer-groups/{group}") => may(&[Action::Delete], group()),
        ("GET", "/v1/consumer-groups/{group}/dead-letters" | "/console/consumers/{group}/dead-letters") => {
            may(READ, group())
        }
        ("POST", "/v1/consumer-groups/{group}/reset" | "/v1/consumer-groups/{group}/dead-letters/resend") => {
            may(&[Action::Update], group())
        }
        ("DELETE", "/v1/consumer-groups/{group}/offsets/{topic}") => {
            may(&[Action::Update], group())?;
            may(&[Action::Update], topic(parameter("topic")))
        }

        // Any user may open a form: its action checks permissions on submission.
        (
            "GET" | "POST",
            "/console/create-topic"
            | "/console/send-message"
            | "/console/reset-offsets"
            | "/console/delete-offsets"
            | "/console/resolve-transaction"
            | "/console/limit-delivery"
            | "/console/hand-over"
            | "/console/resend-dead-letters"
            | "/console/rebalance"
            | "/console/move-queue"
            | "/console/drain"
            | "/console/reopen-group"
            | "/console/evacuate"
            | "/console/reopen-node"
            | "/console/forget-node"
            | "/console/change-topic"
            | "/console/delete-topic"
            | "/console/put-user"
            | "/console/delete-user"
            | "/console/put-rule"
            | "/console/delete-rule"
            | "/console/take-backup"
            | "/console/finish-restore"
            | "/console/finish-upgrade",
        ) => Ok(()),

        (
            "GET",
            "/"
            | "/console"
            | "/console/"
            | "/console/nodes"
            | "/console/nodes/{node}"
            | "/console/moves"
            | "/console/backup"
            | "/console/doctor"
            | "/console/links"
            | "/console/settings"
            | "/console/groups"
            | "/console/groups/{group}"
            | "/console/topics"
            | "/console/consumers"
            | "/console/{*other}"
            | "/metrics"
            | "/v1/cluster"
            | "/v1/cluster/recover"
            | "/v1/controllers"
            | "/v1/controllers/{controller}/report"
            | "/v1/doctor"
            | "/v1/groups"
            | "/v1/groups/{group}"
            | "/v1/nodes"
            | "/v1/nodes/{node}"
            | "/v1/nodes/{node}/report"
            | "/v1/backups"
            | "/v1/links"
            | "/v1/links/{link}"
            | "/v1/moves"
            | "/v1/moves/{id}"
            | "/v1/restore"
            | "/v1/storage"
            | "/v1/topics"
            | "/v1/consumer-groups",
        ) => may(&[Action::Get], Resource::Cluster),
        (
            "POST" | "DELETE",
            "/v1/cluster/finish-upgrade"
            | "/v1/controllers/{controller}"
            | "/v1/controllers/{controller}/admit"
            | "/v1/groups/{group}/digest"
            | "/v1/groups/{group}/leader"
            | "/v1/groups/{group}/members"
            | "/v1/groups/{group}/members/{node}"
            | "/v1/groups/{group}/cancel-move"
            | "/v1/groups/{group}/drain"
            | "/v1/groups/{group}/reopen"
            | "/v1/nodes/{node}"
            | "/v1/nodes/{node}/evacuate"
            | "/v1/nodes/{node}/reopen"
            | "/v1/rebalance"
            | "/v1/topics/{topic}/queues/{queue}/move",
        ) => may(&[Action::Update], Resource::Cluster),

        (
            "GET",
            "/v1/users"
            | "/v1/users/{user}"
            | "/v1/acls"
            | "/v1/acls/{user}"
            | "/v1/acls/{user}/check"
            | "/console/users"
            | "/console/users/{user}",
        ) => may(&[Action::Get], Resource::Cluster),
        ("PUT" | "DELETE", "/v1/users/{user}")
        | ("PUT" | "POST" | "DELETE", "/v1/acls/{user}")
        | ("POST", "/v1/cluster/renew-secrets" | "/v1/users/{user}/check-password") => change_users(may),
        // A token has no more permissions than its user.
        ("POST", "/v1/tokens") => Ok(()),

        // Operations that are not listed require a super user.
        _ => may(ONLY_SUPER, Resource::Cluster),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether only a super user may.
    fn takes_a_super_user(method: &str, path: &str) -> bool {
        let mut asked = Vec::new();
        let mut may = |actions: &[Action], _: Resource<'_>| {
            asked.push(actions.is_empty());
            Ok(())
        };
        check(method, path, |_| "x", &mut may).unwrap();
        asked == [true]
    }

    #[test]
    fn unlisted_route_requires_super_user() {
        assert!(takes_a_super_user("GET", "/v1/elsewhere"));
        assert!(takes_a_super_user("DELETE", "/v1/messages"));
        assert!(takes_a_super_user("GET", ""));
        assert!(!takes_a_super_user("GET", "/v1/topics/{topic}"));
    }
}
