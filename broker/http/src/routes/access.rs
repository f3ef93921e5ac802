//! Registers the operations on users, their tokens and their rules.

use axum::http::Method;
use flotilla_access::audit::AuditDetail;
use flotilla_api::http::UserPath;

use crate::input::{JsonBody, OptionalJsonBody, PathParams, QueryParams};
use crate::response::ReadResult;
use crate::route_table::{RouteTable, about};
use crate::{audit, users};

pub(super) fn users_and_rules(table: RouteTable) -> RouteTable {
    table
        .read(
            "/v1/users",
            about("users", "List users", &[(200, "a list")]),
            |broker, ()| async move { Ok(ReadResult::fresh(users::list(&broker))) },
        )
        .read(
            "/v1/users/{user}",
            about("user", "Get a user", &[(200, "the user")]),
            |broker, PathParams(UserPath { user })| async move { users::one(&broker, &user).map(ReadResult::fresh) },
        )
        .write(
            Method::PUT,
            "/v1/users/{user}",
            about(
                "putUser",
                "Create or update a user. Omitted settings are unchanged",
                &[(200, "updated"), (201, "created")],
            ),
            |broker, (detail, (PathParams(UserPath { user }), JsonBody(settings))): (AuditDetail, _)| async move {
                detail.set(audit::describe_user(&settings));
                users::put(&broker, &user, settings).await
            },
        )
        .write(
            Method::DELETE,
            "/v1/users/{user}",
            about(
                "deleteUser",
                "Delete a user with its rules. 409 if it is the last enabled super user",
                &[(204, "deleted")],
            ),
            |broker, PathParams(UserPath { user })| async move { users::delete(&broker, user).await },
        )
        .write(
            Method::POST,
            "/v1/users/{user}/check-password",
            about(
                "checkPassword",
                "Check whether a user has a password. Setting the same password again would revoke the user's tokens",
                &[(200, "the result")],
            ),
            |broker, (PathParams(UserPath { user }), JsonBody(check))| async move {
                users::check_password(&broker, &user, &check)
            },
        )
        .write(
            Method::POST,
            "/v1/cluster/renew-secrets",
            about(
                "renewSecrets",
                "Re-encrypt all user secrets under this node's first key, so that the other keys can be removed",
                &[(
                    200,
                    "the number of renewed secrets, and the users whose secrets could not be decrypted",
                )],
            ),
            |broker, ()| async move { users::renew_secrets(&broker).await },
        )
        .write(
            Method::POST,
            "/v1/tokens",
            about(
                "newToken",
                "Issue a bearer token for the authenticated user. Requires the password: 403 with a token",
                &[(200, "the token")],
            ),
            |broker, (credentials, OptionalJsonBody(request))| async move {
                users::new_token(&broker, credentials, &request)
            },
        )
        .read(
            "/v1/acls",
            about("acls", "List the rules of all users that have any", &[(200, "a list")]),
            |broker, ()| async move { Ok(ReadResult::fresh(users::all_rules(&broker))) },
        )
        .read(
            "/v1/acls/{user}",
            about("acl", "Get a user's rules", &[(200, "the rules")]),
            |broker, PathParams(UserPath { user })| async move { users::rules(&broker, &user).map(ReadResult::fresh) },
        )
        .write(
            Method::PUT,
            "/v1/acls/{user}",
            about("putAcl", "Replace all rules of a user", &[(200, "the rules")]),
            |broker, (detail, (PathParams(UserPath { user }), JsonBody(rules))): (AuditDetail, _)| async move {
                detail.set(audit::describe_rules(&rules));
                users::put_rules(&broker, &user, rules, true).await
            },
        )
        .write(
            Method::POST,
            "/v1/acls/{user}",
            about(
                "addAcl",
                "Add rules to a user. Each replaces any existing rule for the same resource",
                &[(200, "the rules")],
            ),
            |broker, (detail, (PathParams(UserPath { user }), JsonBody(rules))): (AuditDetail, _)| async move {
                detail.set(audit::describe_rules(&rules));
                users::put_rules(&broker, &user, rules, false).await
            },
        )
        .write(
            Method::DELETE,
            "/v1/acls/{user}",
            about("deleteAcl", "Delete one or all rules of a user", &[(204, "deleted")]),
            |broker, (detail, (PathParams(UserPath { user }), QueryParams(which))): (AuditDetail, _)| async move {
                detail.set(audit::describe_deleted_rules(&which));
                users::delete_rules(&broker, user, which).await
            },
        )
        .read(
            "/v1/acls/{user}/check",
            about(
                "checkAcl",
                "Check whether a user is permitted an action, and which rule decides, without performing it",
                &[(200, "the decision")],
            ),
            |broker, (PathParams(UserPath { user }), QueryParams(request))| async move {
                users::check(&broker, &user, &request).map(ReadResult::fresh)
            },
        )
}
