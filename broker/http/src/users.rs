//! Manages users, their rules and their tokens.

use std::sync::Arc;

use axum::http::StatusCode;
use flotilla_access::{Action, Resource};
use flotilla_api::http::{
    CheckAnswer, CheckQuery, Items, NewRules, PasswordCheck, PasswordMatch, RenewedSecrets, RuleQuery, Token,
    TokenRequest, User, UserRules, UserSettings,
};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_config::parse_duration;
use flotilla_controller::access;
use flotilla_controller::state::{Command, Refusal};
use flotilla_conversions::api_settings::rule as api_rule;
use flotilla_request_handlers::users::{self, UserChange, UserChangeError};
use flotilla_transport::peer::controllers::ControllerError;
use futures_util::future::join_all;

use super::LIST_ITEMS_MAX;
use super::admission::BasicCredentials;
use super::local_metadata::{epoch, wait_for_epoch};
use super::problem::Problem;
use super::response::ApiResponse;

/// Maximum number of concurrent proposals when secrets are re-encrypted.
const CONCURRENT_RENEWALS_MAX: usize = 64;
/// Default lifetime of a token.
const TOKEN_LIFETIME: &str = "1h";
const TOKEN_MS_MIN: i64 = 1_000;
const TOKEN_MS_MAX: i64 = 30 * 86_400_000;

/// `GET /v1/users`.
pub fn list(broker: &Broker) -> Items<User> {
    let users = users::users(broker).into_iter();
    Items::at_most(
        LIST_ITEMS_MAX,
        users.map(|(name, user)| to_api_user(&name, &user)).collect(),
    )
}

/// `GET /v1/users/{user}`.
pub fn one(broker: &Broker, name: &str) -> Result<User, Problem> {
    Ok(to_api_user(name, &*find(broker, name)?))
}

fn find(broker: &Broker, name: &str) -> Result<Arc<access::User>, Problem> {
    users::user(broker, name).ok_or_else(|| Problem::missing("user", name))
}

fn to_api_user(name: &str, user: &access::User) -> User {
    User {
        user: name.to_owned(),
        is_super: user.is_super,
        enabled: user.enabled,
        rules: user.rules.len(),
        stale: false,
    }
}

/// `PUT /v1/users/{user}`: 201 if the user was created, 200 if it existed.
pub async fn put(broker: &Arc<Broker>, name: &str, settings: UserSettings) -> Result<ApiResponse<User>, Problem> {
    topic_changes::catch_up(broker).await;
    let change = UserChange {
        password: settings.password,
        is_super: settings.is_super,
        enabled: settings.enabled,
    };
    let status = match find(broker, name) {
        Ok(_) => users::change(broker, name, change).await.map(|_| StatusCode::OK),
        Err(_) => users::create(broker, name, change).await.map(|_| StatusCode::CREATED),
    };
    Ok(ApiResponse::new(status?, one(broker, name)?, epoch(broker)))
}

/// `POST /v1/users/{user}/check-password`.
pub fn check_password(
    broker: &Broker,
    name: &str,
    check: &PasswordCheck,
) -> Result<ApiResponse<PasswordMatch>, Problem> {
    let user = find(broker, name).map_err(Problem::refused)?;
    let matches = broker.access.has_password(name, &user, &check.password);
    Ok(ApiResponse::ok(PasswordMatch { matches }, epoch(broker)))
}

/// `DELETE /v1/users/{user}`.
pub async fn delete(broker: &Arc<Broker>, name: String) -> Result<ApiResponse<()>, Problem> {
    let epoch = users::propose(broker, Command::DeleteUser { name }).await?;
    Ok(ApiResponse::new(StatusCode::NO_CONTENT, (), epoch))
}

/// `POST /v1/tokens`. Also works while authentication is disabled, so that clients can get tokens before it is enabled.
pub fn new_token(
    broker: &Broker,
    credentials: BasicCredentials,
    request: &TokenRequest,
) -> Result<ApiResponse<Token>, Problem> {
    let lifetime = parse_duration(request.lifetime.as_deref().unwrap_or(TOKEN_LIFETIME));
    let lifetime = lifetime.and_then(|ms| i64::try_from(ms).ok());
    let lifetime = lifetime.filter(|ms| (TOKEN_MS_MIN..=TOKEN_MS_MAX).contains(ms));
    let lifetime =
        lifetime.ok_or_else(|| Problem::malformed("lifetime: expected a duration from 1s to 30d").refused())?;
    let ends_at = broker.clock.now_ms() + lifetime;
    let BasicCredentials {
        user,
        password,
        address,
    } = credentials;
    let token = broker.access.issue_token(&user, &password, address, ends_at);
    let token = token.map_err(|denied| Problem::from(denied).refused())?;
    Ok(ApiResponse::ok(Token { token, user, ends_at }, epoch(broker)))
}

/// `GET /v1/acls`.
pub fn all_rules(broker: &Broker) -> Items<UserRules> {
    let users = users::users(broker).into_iter();
    let users = users.filter(|(_, user)| !user.rules.is_empty());
    Items::at_most(
        LIST_ITEMS_MAX,
        users.map(|(name, user)| rules_of(&name, &user)).collect(),
    )
}

/// `GET /v1/acls/{user}`.
pub fn rules(broker: &Broker, name: &str) -> Result<UserRules, Problem> {
    Ok(rules_of(name, &*find(broker, name)?))
}

fn rules_of(name: &str, user: &access::User) -> UserRules {
    UserRules {
        user: name.to_owned(),
        rules: user.rules.iter().map(api_rule::to_api).collect(),
        stale: false,
    }
}

/// `PUT` and `POST /v1/acls/{user}`: adds the rules, and removes all others if `only` is set.
pub async fn put_rules(
    broker: &Arc<Broker>,
    name: &str,
    new: NewRules,
    only: bool,
) -> Result<ApiResponse<UserRules>, Problem> {
    let rules: Result<Vec<_>, _> = new.rules.iter().map(api_rule::parse).collect();
    let rules = rules.map_err(|fault| Problem::malformed(fault).refused())?;
    let command = Command::PutRules {
        user: name.to_owned(),
        rules,
        only,
    };
    users::propose(broker, command).await?;
    Ok(ApiResponse::ok(self::rules(broker, name)?, epoch(broker)))
}

/// `DELETE /v1/acls/{user}`.
pub async fn delete_rules(broker: &Arc<Broker>, name: String, which: RuleQuery) -> Result<ApiResponse<()>, Problem> {
    if which.default && which.resource.is_none() {
        return Err(Problem::malformed("default requires resource; omit both to delete all rules").refused());
    }
    let resource = which.resource.map(|resource| resource.parse()).transpose();
    let command = Command::DeleteRules {
        user: name,
        resource: resource.map_err(|fault: access::RuleParseError| Problem::malformed(fault.to_string()).refused())?,
        is_default: which.default,
    };
    let epoch = users::propose(broker, command).await?;
    Ok(ApiResponse::new(StatusCode::NO_CONTENT, (), epoch))
}

/// `GET /v1/acls/{user}/check`.
pub fn check(broker: &Broker, name: &str, request: &CheckQuery) -> Result<CheckAnswer, Problem> {
    find(broker, name)?;
    let action: Action = request
        .action
        .parse()
        .map_err(|fault: access::RuleParseError| Problem::malformed(fault.to_string()))?;
    let resource = match request.resource.split_once(':') {
        None if request.resource == "Cluster" => Resource::Cluster,
        Some(("Topic", topic)) if !topic.is_empty() => Resource::Topic(topic),
        Some(("Group", group)) if !group.is_empty() => Resource::Group(group),
        _ => {
            return Err(Problem::malformed(
                "resource: expected Topic: or Group: with a name, or Cluster",
            ));
        }
    };
    let source = request.source.as_deref().unwrap_or("127.0.0.1");
    let source = source.parse();
    let source = source.map_err(|_| Problem::malformed("source: expected an address such as 10.1.2.3"))?;
    let (outcome, rule) = broker.access.explain(name, source, action, resource);
    Ok(CheckAnswer {
        allowed: outcome.is_ok(),
        reason: match (&outcome, &rule) {
            (Err(denied), _) => denied.to_string(),
            (Ok(()), Some(_)) => "a rule allows it".to_owned(),
            (Ok(()), None) => "super users have all permissions".to_owned(),
        },
        rule: rule.as_ref().map(api_rule::to_api),
        stale: false,
    })
}

/// `POST /v1/cluster/renew-secrets`: re-encrypts all secrets under the first key, so that the other keys can be
/// removed.
pub async fn renew_secrets(broker: &Arc<Broker>) -> Result<ApiResponse<RenewedSecrets>, Problem> {
    topic_changes::catch_up(broker).await;
    let mut outcome = RenewedSecrets::default();
    let mut commands = Vec::new();
    for (name, user) in users::users(broker) {
        match broker.access.renew(&name, &user.secret) {
            Ok(None) => {}
            Ok(secret) => commands.push(Command::ChangeUser {
                name,
                is_super: None,
                enabled: None,
                secret,
                expected: Some(user.secret.clone()),
            }),
            Err(why) => drop(outcome.unreadable.insert(name, why.to_string())),
        }
    }
    let mut newest = epoch(broker);
    while !commands.is_empty() {
        let some = commands.drain(..commands.len().min(CONCURRENT_RENEWALS_MAX));
        for reply in join_all(some.map(|command| broker.controllers.propose(command))).await {
            match reply {
                Ok(reply) => {
                    outcome.renewed += 1;
                    newest = newest.max(reply.epoch());
                }
                // The user was deleted, or got a new password under a current key, in the meantime.
                Err(ControllerError::Refused(Refusal::Changed | Refusal::UserNotExist)) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    outcome.renewed += super::links::renew_secrets(broker, &mut outcome.unreadable).await?;
    wait_for_epoch(broker, newest).await?;
    Ok(ApiResponse::ok(outcome, epoch(broker)))
}

impl From<UserChangeError> for Problem {
    fn from(why: UserChangeError) -> Self {
        match why {
            UserChangeError::Invalid(fault) => Self::malformed(fault).refused(),
            UserChangeError::NoKey(why) => Self::conflict(why.to_string()),
            UserChangeError::NoController(error) => error.into(),
        }
    }
}
