//! Manages users and their rules: ACL 2.0 over the remoting protocol, and the operations shared with the HTTP API.
//!
//! Tools send each change to every broker, and all nodes share the same metadata, so a change that is already in effect
//! succeeds.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_access::SecretError;
use flotilla_api::remoting::bodies::{self, AclInfo, PolicyEntryInfo, PolicyInfo, UserInfo};
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_api::remoting::headers::access::{AclListHeader, SubjectHeader, UserHeader, UserListHeader};
use flotilla_cluster_view::{Broker, topic_changes};
use flotilla_controller::access::{Pattern, RESOURCE_SEPARATORS, Rule, User, user_name_error};
use flotilla_controller::state::limits::RULES_PER_USER_MAX;
use flotilla_controller::state::{Command, Refusal};
use flotilla_errors::{ErrorKind, Failure};
use flotilla_transport::peer::controllers::ControllerError;

/// Changes to a user. `None` leaves a field unchanged.
#[derive(Clone, Default)]
pub struct UserChange {
    pub password: Option<String>,
    pub is_super: Option<bool>,
    pub enabled: Option<bool>,
}

/// The reason why a change to users or rules failed.
#[derive(Debug)]
pub enum UserChangeError {
    /// The request is invalid.
    Invalid(String),
    /// This process cannot encrypt secrets.
    NoKey(SecretError),
    NoController(ControllerError),
}

/// Creates a user.
pub async fn create(broker: &Arc<Broker>, name: &str, change: UserChange) -> Result<u64, UserChangeError> {
    if let Some(fault) = user_name_error(name) {
        return Err(UserChangeError::Invalid(fault.to_owned()));
    }
    let password = change.password.unwrap_or_default();
    let command = Command::CreateUser {
        name: name.to_owned(),
        is_super: change.is_super.unwrap_or(false),
        enabled: change.enabled.unwrap_or(true),
        secret: broker.access.seal(name, &password)?,
        if_first: false,
    };
    propose(broker, command).await
}

/// Changes a user.
pub async fn change(broker: &Arc<Broker>, name: &str, change: UserChange) -> Result<u64, UserChangeError> {
    let secret = change.password.map(|password| broker.access.seal(name, &password));
    let command = Command::ChangeUser {
        name: name.to_owned(),
        is_super: change.is_super,
        enabled: change.enabled,
        secret: secret.transpose()?,
        expected: None,
    };
    propose(broker, command).await
}

/// Proposes a change of users to the controllers, and waits until it is in effect.
pub async fn propose(broker: &Arc<Broker>, command: Command) -> Result<u64, UserChangeError> {
    let epoch = broker.controllers.propose(command).await?.epoch();
    wait_until_in_effect(broker, epoch).await;
    Ok(epoch)
}

/// Waits until the live nodes and the controllers have reached `epoch`. Each of them authorizes requests with its own
/// copy of the metadata.
pub(super) async fn wait_until_in_effect(broker: &Broker, epoch: u64) {
    topic_changes::wait_for_epoch(broker, epoch).await;
    tokio::join!(
        topic_changes::wait_for_propagation(broker, epoch),
        topic_changes::wait_for_controllers(broker, epoch)
    );
}

/// Handles AUTH_CREATE_USER.
pub async fn create_user(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let name = UserHeader::decode(&request.fields)?.username;
    let wanted = user_change(&UserInfo::from_bytes(&request.body)?)?;
    match create(broker, name, wanted.clone()).await {
        Err(UserChangeError::NoController(ControllerError::Refused(Refusal::UserExists)))
            if matches_existing(broker, name, &wanted) => {}
        outcome => {
            outcome?;
        }
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Returns whether the user already exists with exactly the requested settings.
fn matches_existing(broker: &Broker, name: &str, wanted: &UserChange) -> bool {
    let password = wanted.password.as_deref().unwrap_or_default();
    user(broker, name).is_some_and(|user| {
        user.is_super == wanted.is_super.unwrap_or(false)
            && user.enabled == wanted.enabled.unwrap_or(true)
            && broker.access.has_password(name, &user, password)
    })
}

/// Handles AUTH_UPDATE_USER.
pub async fn update_user(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let name = UserHeader::decode(&request.fields)?.username;
    change(broker, name, user_change(&UserInfo::from_bytes(&request.body)?)?).await?;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Handles AUTH_DELETE_USER.
pub async fn delete_user(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let name = UserHeader::decode(&request.fields)?.username.to_owned();
    match propose(broker, Command::DeleteUser { name }).await {
        Ok(_) | Err(UserChangeError::NoController(ControllerError::Refused(Refusal::UserNotExist))) => {
            Ok(RemotingCommand::response(request, response::SUCCESS))
        }
        Err(error) => Err(error.into()),
    }
}

/// Handles AUTH_GET_USER. The password is never returned. A missing user yields a response without a body, as tools
/// that copy users expect.
pub async fn get_user(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let name = UserHeader::decode(&request.fields)?.username;
    topic_changes::catch_up(broker).await;
    let response = RemotingCommand::response(request, response::SUCCESS);
    Ok(match user(broker, name) {
        Some(user) => response.with_body(user_info(name, &user).to_bytes()),
        None => response,
    })
}

/// Handles AUTH_LIST_USER.
pub async fn list_users(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let part = UserListHeader::decode(&request.fields)?.filter.unwrap_or_default();
    topic_changes::catch_up(broker).await;
    let users = users(broker).into_iter();
    let shown = users.filter(|(name, _)| name.contains(part));
    let shown: Vec<UserInfo> = shown.map(|(name, user)| user_info(&name, &user)).collect();
    Ok(list(request, &shown))
}

/// Handles AUTH_CREATE_ACL and AUTH_UPDATE_ACL. A rule replaces the existing rule for the same resource.
pub async fn put_acl(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let user = user_of(SubjectHeader::decode(&request.fields)?.subject)?;
    let rules = rules_of(&AclInfo::from_bytes(&request.body)?)?;
    if rules.is_empty() {
        return Err(Failure::invalid("The policies is empty."));
    }
    let command = Command::PutRules {
        user: user.to_owned(),
        rules,
        only: false,
    };
    propose(broker, command).await?;
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Handles AUTH_DELETE_ACL. `mqadmin` splits a list of resources when it creates rules, but not when it deletes them.
pub async fn delete_acl(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = SubjectHeader::decode(&request.fields)?;
    let (name, is_default) = (user_of(header.subject)?, is_default(header.policy_type)?);
    let resources: Vec<Option<Pattern>> = match header.resource.filter(|list| !list.is_empty()) {
        Some(list) => listed_resources(list)?.into_iter().map(Some).collect(),
        None => vec![None],
    };
    let mut newest = None;
    for resource in resources {
        let command = Command::DeleteRules {
            user: name.to_owned(),
            resource,
            is_default,
        };
        match broker.controllers.propose(command).await {
            Ok(reply) => newest = Some(reply.epoch()),
            Err(ControllerError::Refused(Refusal::RuleNotExist)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(epoch) = newest {
        wait_until_in_effect(broker, epoch).await;
    }
    Ok(RemotingCommand::response(request, response::SUCCESS))
}

/// Parses a list of resources. The result includes the unsplit list if it is a valid resource, because earlier releases
/// stored rules with such a resource.
fn listed_resources(list: &str) -> Result<BTreeSet<Pattern>, Failure> {
    let parts = list.split(RESOURCE_SEPARATORS).map(str::trim);
    let parts: Vec<&str> = parts
        .filter(|part| !part.is_empty())
        .take(RULES_PER_USER_MAX + 1)
        .collect();
    if parts.is_empty() || parts.len() > RULES_PER_USER_MAX {
        let remark = format!("resource: expected 1 to {RULES_PER_USER_MAX} resources, separated by commas");
        return Err(Failure::invalid(remark));
    }
    let mut resources: BTreeSet<Pattern> = list.parse::<Pattern>().into_iter().collect();
    for part in parts {
        resources.insert(part.parse::<Pattern>().map_err(Failure::invalid)?);
    }
    Ok(resources)
}

/// Handles AUTH_GET_ACL. A user without rules yields a response without a body, as in [`get_user`].
pub async fn get_acl(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let name = user_of(SubjectHeader::decode(&request.fields)?.subject)?;
    topic_changes::catch_up(broker).await;
    let user = user(broker, name);
    let user = user.ok_or_else(|| Failure::new(ErrorKind::NoUser, format!("User:{name} does not exist")))?;
    let response = RemotingCommand::response(request, response::SUCCESS);
    Ok(match acl_info(name, &user, "") {
        Some(acl) => response.with_body(acl.to_bytes()),
        None => response,
    })
}

/// Handles AUTH_LIST_ACL.
pub async fn list_acls(broker: &Arc<Broker>, request: &RemotingCommand) -> Result<RemotingCommand, Failure> {
    let header = AclListHeader::decode(&request.fields)?;
    let (subject, resource) = (header.subject_filter, header.resource_filter.unwrap_or_default());
    topic_changes::catch_up(broker).await;
    let users = users(broker).into_iter();
    let shown = users.filter(|(name, _)| format!("{USER}{name}").contains(subject.unwrap_or_default()));
    let shown: Vec<AclInfo> = shown
        .filter_map(|(name, user)| acl_info(&name, &user, resource))
        .collect();
    Ok(list(request, &shown))
}

/// The prefix of user subjects.
const USER: &str = "User:";

pub fn user(broker: &Broker, name: &str) -> Option<Arc<User>> {
    broker.metadata.read(|metadata| metadata.users.get(name).cloned())
}

/// Returns all users, sorted by name.
pub fn users(broker: &Broker) -> Vec<(String, Arc<User>)> {
    broker.metadata.read(|metadata| {
        let users = metadata.users.iter();
        users.map(|(name, user)| (name.clone(), user.clone())).collect()
    })
}

/// Builds a list response. An empty list has a body too, because Apache's Dashboard fails without one.
fn list<T: serde::Serialize>(request: &RemotingCommand, items: &[T]) -> RemotingCommand {
    RemotingCommand::response(request, response::SUCCESS).with_body(bodies::to_bytes(&items))
}

fn user_of(subject: &str) -> Result<&str, Failure> {
    let user = subject.strip_prefix(USER);
    user.ok_or_else(|| Failure::invalid(format!("subject {subject}: expected {USER} and a name")))
}

fn is_default(policy_type: Option<&str>) -> Result<bool, Failure> {
    match policy_type {
        None | Some("" | "Custom") => Ok(false),
        Some("Default") => Ok(true),
        Some(other) => Err(Failure::invalid(format!(
            "policyType {other}: expected Custom or Default"
        ))),
    }
}

/// Converts a request body to a change. Empty fields stay unchanged.
pub fn user_change(info: &UserInfo) -> Result<UserChange, Failure> {
    let given = |field: &Option<String>| field.clone().filter(|text| !text.is_empty());
    let one_of = |field: &Option<String>, yes: &str, no: &str| match given(field) {
        None => Ok(None),
        Some(text) if text.eq_ignore_ascii_case(yes) => Ok(Some(true)),
        Some(text) if text.eq_ignore_ascii_case(no) => Ok(Some(false)),
        Some(text) => Err(Failure::invalid(format!("{text}: expected {yes} or {no}"))),
    };
    Ok(UserChange {
        password: given(&info.password),
        is_super: one_of(&info.user_type, "Super", "Normal")?,
        enabled: one_of(&info.user_status, "enable", "disable")?,
    })
}

fn user_info(name: &str, user: &User) -> UserInfo {
    UserInfo {
        password: None,
        user_status: Some(if user.enabled { "enable" } else { "disable" }.to_owned()),
        user_type: Some(if user.is_super { "Super" } else { "Normal" }.to_owned()),
        username: Some(name.to_owned()),
    }
}

/// Converts the policies of a subject to rules.
pub fn rules_of(info: &AclInfo) -> Result<Vec<Rule>, Failure> {
    let mut rules = Vec::new();
    for policy in &info.policies {
        let is_default = is_default(policy.policy_type.as_deref())?;
        for entry in &policy.entries {
            rules.push(rule(entry, is_default)?);
        }
    }
    Ok(rules)
}

fn rule(entry: &PolicyEntryInfo, is_default: bool) -> Result<Rule, Failure> {
    let allows = match entry.decision.as_str() {
        text if text.eq_ignore_ascii_case("Allow") => true,
        text if text.eq_ignore_ascii_case("Deny") => false,
        text => return Err(Failure::invalid(format!("decision {text}: expected Allow or Deny"))),
    };
    if entry.actions.is_empty() {
        return Err(Failure::invalid("The actions is empty."));
    }
    Rule::new(&entry.resource, &entry.actions, &entry.source_ips, allows, is_default).map_err(Failure::invalid)
}

/// Returns the rules whose resource contains `part`, or `None` if there are none.
fn acl_info(name: &str, user: &User, part: &str) -> Option<AclInfo> {
    let policy = |is_default: bool| {
        let rules = user.rules.iter().filter(|rule| rule.is_default == is_default);
        let entries = rules.map(|rule| PolicyEntryInfo {
            actions: rule.actions.iter().map(ToString::to_string).collect(),
            decision: if rule.allows { "Allow" } else { "Deny" }.to_owned(),
            resource: rule.resource.to_string(),
            source_ips: rule.sources.iter().map(ToString::to_string).collect(),
        });
        let entries: Vec<_> = entries.filter(|entry| entry.resource.contains(part)).collect();
        let policy_type = Some(if is_default { "Default" } else { "Custom" }.to_owned());
        (!entries.is_empty()).then_some(PolicyInfo { entries, policy_type })
    };
    let policies: Vec<PolicyInfo> = [false, true].into_iter().filter_map(policy).collect();
    (!policies.is_empty()).then(|| AclInfo {
        policies,
        subject: Some(format!("{USER}{name}")),
    })
}

impl From<SecretError> for UserChangeError {
    fn from(why: SecretError) -> Self {
        match why {
            SecretError::Length => Self::Invalid(why.to_string()),
            why => Self::NoKey(why),
        }
    }
}

impl From<ControllerError> for UserChangeError {
    fn from(error: ControllerError) -> Self {
        Self::NoController(error)
    }
}

impl From<UserChangeError> for Failure {
    fn from(why: UserChangeError) -> Self {
        match why {
            UserChangeError::Invalid(fault) => Self::invalid(fault),
            UserChangeError::NoKey(why) => Self::refused(why.to_string()),
            UserChangeError::NoController(error) => error.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both bodies come from the official tool.
    #[test]
    fn user_and_acl_round_trip_through_wire_format() {
        let info = br#"{"password":"p","userType":"Normal","username":"u"}"#;
        let change = user_change(&UserInfo::from_bytes(info).unwrap()).unwrap();
        assert_eq!((change.password.as_deref(), change.is_super), (Some("p"), Some(false)));
        let info = br#"{"policies":[{"entries":[{"actions":["Pub","Sub"],"decision":"Allow","resource":"Topic:*",
            "sourceIps":["192.168.0.0/24"]}]}],"subject":"User:u"}"#;
        let info = AclInfo::from_bytes(info).unwrap();
        let user = User {
            is_super: false,
            enabled: true,
            secret: flotilla_controller::access::SealedSecret("s".to_owned()),
            rules: vec![rule(&info.policies[0].entries[0], false).unwrap()],
        };
        let shown = acl_info("u", &user, "").unwrap();
        assert_eq!(shown.policies[0].entries, info.policies[0].entries);
        assert_eq!(acl_info("u", &user, "Group"), None);
        assert_eq!(
            std::str::from_utf8(&user_info("u", &user).to_bytes()).unwrap(),
            r#"{"userStatus":"enable","userType":"Normal","username":"u"}"#
        );
    }

    #[test]
    fn a_list_of_resources_is_split() {
        let listed = |list: &str| -> Vec<String> {
            let resources = listed_resources(list).unwrap();
            resources.iter().map(ToString::to_string).collect()
        };
        assert_eq!(listed("Topic:a"), ["Topic:a"]);
        assert_eq!(listed("Topic:a*, Group:b;"), ["Topic:a*", "Group:b"]);
        assert_eq!(listed("Topic:a,Topic:b"), ["Topic:a", "Topic:a,Topic:b", "Topic:b"]);
        for list in [",", "Topic:a,b", "Topic:a,".repeat(RULES_PER_USER_MAX + 1).as_str()] {
            let (code, _) = listed_resources(list).unwrap_err().code_and_remark();
            assert_eq!(code, response::INVALID_PARAMETER);
        }
    }

    #[test]
    fn invalid_policy_entry_returns_invalid_parameter() {
        let entry = |action: &str, resource: &str, source: &str, decision: &str| PolicyEntryInfo {
            actions: vec![action.to_owned()],
            decision: decision.to_owned(),
            resource: resource.to_owned(),
            source_ips: vec![source.to_owned()],
        };
        for (entry, word) in [
            (entry("Any", "*", "::1", "Allow"), "Any"),
            (entry("Pub", "Queue:q", "::1", "Allow"), "Queue:q"),
            (entry("Pub", "*", "host", "Allow"), "host"),
            (entry("Pub", "*", "::1", "Maybe"), "Maybe"),
        ] {
            let (code, remark) = rule(&entry, false).unwrap_err().code_and_remark();
            assert_eq!(code, response::INVALID_PARAMETER);
            assert!(remark.contains(word), "{remark}");
        }
    }
}
