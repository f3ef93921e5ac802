//! Copies the users of a link's source with their rules, from RocketMQ's ACL 2.0 or from its older `plain_acl.yml`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_api::http::{LinkFinding, Severity};
use flotilla_api::remoting::bodies::{AclInfo, UserInfo};
use flotilla_api::remoting::codes::{request as codes, response};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_cluster_view::Broker;
use flotilla_cluster_view::links::source::{self, REQUEST_TIMEOUT, Source, SourceError};
use flotilla_controller::access::{Rule, RuleParseError};
use flotilla_controller::state::{Command, Refusal};
use flotilla_errors::Failure;
use flotilla_request_handlers::users::{self, UserChange, UserChangeError};
use flotilla_transport::peer::controllers::ControllerError;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tracing::info;

use super::survey::finding;

/// The request for the accounts of ACL 1.0. Flotilla does not serve it.
const GET_BROKER_CLUSTER_ACL_CONFIG: i32 = 54;

/// The users of a source.
#[derive(Default)]
pub struct Accounts {
    /// Those that can be copied, by name. Each has a password.
    pub users: BTreeMap<String, (UserChange, Vec<Rule>)>,
    /// Users that cannot be copied, with the reason.
    pub refused: BTreeMap<String, String>,
    /// Addresses that the source admits without a password, by the subject of the finding.
    pub allow_lists: BTreeMap<String, String>,
    limited_admins: BTreeSet<String>,
    /// The masters that have ACL 1.0, but do not reveal its accounts.
    silent_masters: BTreeSet<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PlainAcl {
    global_white_addrs: Option<Vec<String>>,
    plain_access_configs: Option<Vec<PlainAccount>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PlainAccount {
    access_key: String,
    secret_key: Option<String>,
    admin: bool,
    white_remote_address: Option<String>,
    default_topic_perm: Option<String>,
    default_group_perm: Option<String>,
    /// Such as `orders=PUB|SUB`.
    topic_perms: Option<Vec<String>>,
    group_perms: Option<Vec<String>>,
}

/// Reads the users of all masters. Each broker has its own; the first that has a name decides.
pub async fn fetch(source: &Source, masters: &[String]) -> Result<Accounts, SourceError> {
    let mut accounts = Accounts::default();
    for master in masters {
        let call = |code: i32| source.call(master, RemotingCommand::request(code), REQUEST_TIMEOUT);
        let listed = call(codes::AUTH_LIST_USER).await?;
        let has_users = listed.code == response::SUCCESS && !listed.body.is_empty();
        if has_users {
            let acls = list(call(codes::AUTH_LIST_ACL).await?)?;
            accounts.add_users(list(listed)?, acls);
            continue;
        }
        let plain = call(GET_BROKER_CLUSTER_ACL_CONFIG).await?;
        if plain.code == response::REQUEST_CODE_NOT_SUPPORTED {
            let config = source.broker_config(master).await?;
            if config.get("aclEnable").is_some_and(|enabled| enabled == "true") {
                accounts.silent_masters.insert(master.clone());
                continue;
            }
        }
        match (plain.code, listed.code) {
            (response::SUCCESS, _) => accounts.add_plain(source::json(&plain)?),
            (_, response::REQUEST_CODE_NOT_SUPPORTED) => drop(source::success(plain)?),
            _ => drop(source::success(listed)?),
        }
    }
    Ok(accounts)
}

/// Parses a list. Apache sends no body for an empty one.
fn list<T: DeserializeOwned>(response: RemotingCommand) -> Result<Vec<T>, SourceError> {
    let response = source::success(response)?;
    match response.body.is_empty() {
        true => Ok(Vec::new()),
        false => source::json(&response),
    }
}

pub fn unreadable(error: &SourceError) -> LinkFinding {
    let reason = format!("they cannot be read, which needs an administrator of a source with ACLs: {error}");
    finding(Severity::Error, "users".to_owned(), reason)
}

impl Accounts {
    fn add(&mut self, name: String, user: Result<(UserChange, Vec<Rule>), String>) {
        if self.users.contains_key(&name) || self.refused.contains_key(&name) {
            return;
        }
        match user {
            Ok((settings, _)) if settings.password.is_none() => {
                let reason = "the source does not reveal its password; create it here with `flotilla cluster apply`";
                self.refused.insert(name, reason.to_owned());
            }
            Ok(user) => drop(self.users.insert(name, user)),
            Err(reason) => drop(self.refused.insert(name, reason)),
        }
    }

    fn add_users(&mut self, listed: Vec<UserInfo>, acls: Vec<AclInfo>) {
        let acls: BTreeMap<Option<String>, AclInfo> = acls.into_iter().map(|acl| (acl.subject.clone(), acl)).collect();
        for info in listed {
            let name = info.username.clone().unwrap_or_default();
            let rules = acls.get(&Some(format!("User:{name}")));
            let rules = rules.map_or(Ok(Vec::new()), users::rules_of);
            let user = users::user_change(&info).and_then(|settings| Ok((settings, rules?)));
            self.add(name, user.map_err(|failure| failure.to_string()));
        }
    }

    fn add_plain(&mut self, acl: PlainAcl) {
        let global = acl.global_white_addrs.unwrap_or_default();
        if !global.is_empty() {
            self.allow_lists.insert("IP allow list".to_owned(), global.join(", "));
        }
        for account in acl.plain_access_configs.unwrap_or_default() {
            if let Some(addresses) = account.white_remote_address.as_ref().filter(|text| !text.is_empty()) {
                let subject = format!("IP allow list of user {}", account.access_key);
                self.allow_lists.insert(subject, addresses.clone());
            }
            let rules = account.rules().map_err(|error| error.to_string());
            let is_limited = account
                .topic_perms
                .iter()
                .chain(&account.group_perms)
                .any(|listed| !listed.is_empty());
            if account.admin && is_limited {
                self.limited_admins.insert(account.access_key.clone());
            }
            let settings = UserChange {
                password: account.secret_key.filter(|secret| !secret.is_empty()),
                is_super: Some(account.admin && !is_limited),
                enabled: None,
            };
            self.add(account.access_key, rules.map(|rules| (settings, rules)));
        }
    }

    pub fn allow_list_findings(&self) -> impl Iterator<Item = LinkFinding> {
        self.allow_lists.iter().map(|(subject, addresses)| {
            let reason = format!("clients at {addresses} need no password at the source; here they need a user");
            finding(Severity::Warning, subject.clone(), reason)
        })
    }

    /// Returns the users that will differ here, with the reasons.
    pub fn findings(&self, broker: &Broker) -> Vec<LinkFinding> {
        let mut findings = Vec::new();
        for master in &self.silent_masters {
            let reason = "RocketMQ 5 does not reveal the accounts of plain_acl.yml; declare them here with `flotilla cluster apply`, \
                          and leave out `--users`";
            findings.push(finding(Severity::Error, format!("users of {master}"), reason));
        }
        for name in &self.limited_admins {
            let reason =
                "the source limits this administrator to its topicPerms and groupPerms, so it is no super user here";
            findings.push(finding(Severity::Warning, format!("user {name}"), reason));
        }
        for (name, reason) in &self.refused {
            if users::user(broker, name).is_none() {
                findings.push(finding(Severity::Error, format!("user {name}"), reason.as_str()));
            }
        }
        for (name, (settings, rules)) in &self.users {
            // An operator has removed them, or the copy ended between its two commands.
            if !rules.is_empty() && users::user(broker, name).is_some_and(|user| user.rules.is_empty()) {
                let reason = "it has rules only at the source; to copy them, delete the user here";
                findings.push(finding(Severity::Warning, format!("user {name}"), reason));
            }
            let password = settings.password.as_deref().unwrap_or_default();
            if users::user(broker, name).is_some_and(|user| !broker.access.has_password(name, &user, password)) {
                let reason = "it exists here with another password, and is left as it is";
                findings.push(finding(Severity::Warning, format!("user {name}"), reason));
            }
        }
        findings
    }
}

impl PlainAccount {
    fn rules(&self) -> Result<Vec<Rule>, RuleParseError> {
        let mut rules = Vec::new();
        let kinds = [
            ("Topic", &self.default_topic_perm, &self.topic_perms),
            ("Group", &self.default_group_perm, &self.group_perms),
        ];
        for (kind, default, listed) in kinds {
            let default = actions_of(default.as_deref().unwrap_or_default());
            if !default.is_empty() {
                rules.push(Rule::new(&format!("{kind}:*"), &default, &[], true, true)?);
            }
            let entries = listed
                .iter()
                .flatten()
                .map(|entry| entry.split_once('=').unwrap_or((entry.as_str(), "")));
            // There, the last entry of a name wins, and a `*` is a literal character, which no name has.
            let entries: BTreeMap<&str, &str> = entries.map(|(name, perm)| (name.trim(), perm)).collect();
            for (name, perm) in entries.into_iter().filter(|(name, _)| !name.contains('*')) {
                let (resource, actions) = (format!("{kind}:{name}"), actions_of(perm));
                if !actions.is_empty() {
                    rules.push(Rule::new(&resource, &actions, &[], true, false)?);
                }
                // There, an entry replaces the default. Here, the default would allow what the entry does not name.
                if default.iter().any(|action| !actions.contains(action)) {
                    rules.push(Rule::new(&resource, &["All".to_owned()], &[], false, true)?);
                }
            }
        }
        Ok(rules)
    }
}

/// Returns the actions that a permission of ACL 1.0 allows. As there, an unknown one denies.
fn actions_of(perm: &str) -> Vec<String> {
    let actions: &[&str] = match perm.trim() {
        "PUB" => &["Pub"],
        "SUB" => &["Sub"],
        "PUB|SUB" | "SUB|PUB" => &["Pub", "Sub"],
        _ => &[],
    };
    actions.iter().map(|action| (*action).to_owned()).collect()
}

/// Creates the users that do not exist here.
pub async fn import(
    broker: &Arc<Broker>,
    accounts: Accounts,
    findings: &mut Vec<LinkFinding>,
) -> Result<(), ControllerError> {
    findings.extend(accounts.allow_list_findings());
    findings.extend(accounts.findings(broker));
    for (name, (settings, rules)) in accounts.users {
        match import_user(broker, &name, settings, rules).await {
            // Another node was faster.
            Ok(()) | Err(UserChangeError::NoController(ControllerError::Refused(Refusal::UserExists))) => {}
            Err(UserChangeError::NoController(error @ ControllerError::Unreachable(_))) => return Err(error),
            Err(error) => {
                let reason = Failure::from(error).to_string();
                findings.push(finding(Severity::Error, format!("user {name}"), reason));
            }
        }
    }
    Ok(())
}

async fn import_user(
    broker: &Arc<Broker>,
    name: &str,
    settings: UserChange,
    rules: Vec<Rule>,
) -> Result<(), UserChangeError> {
    if users::user(broker, name).is_some() {
        return Ok(());
    }
    users::create(broker, name, settings).await?;
    info!(user = name, "copied a user from the source of a link");
    if !rules.is_empty() {
        let user = name.to_owned();
        users::propose(
            broker,
            Command::PutRules {
                user,
                rules,
                only: false,
            },
        )
        .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(rules: &[Rule]) -> Vec<String> {
        let describe = |rule: &Rule| {
            let actions: Vec<String> = rule.actions.iter().map(ToString::to_string).collect();
            let decision = if rule.allows { "allow" } else { "deny" };
            let default = if rule.is_default { " by default" } else { "" };
            format!("{decision} {} {}{default}", actions.join(","), rule.resource)
        };
        rules.iter().map(describe).collect()
    }

    #[test]
    fn a_plain_account_gains_no_permission() {
        let acl = r#"{"globalWhiteAddrs":["10.10.*.*"],"plainAccessConfigs":[{"accessKey":"shop","secretKey":"12345678",
            "admin":false,"defaultTopicPerm":"SUB","defaultGroupPerm":"DENY",
            "topicPerms":["a=PUB","b=PUB|SUB","c=DENY"],"groupPerms":["g=SUB"]}]}"#;
        let mut accounts = Accounts::default();
        accounts.add_plain(serde_json::from_str(acl).unwrap());
        let (settings, rules) = &accounts.users["shop"];
        assert_eq!(settings.password.as_deref(), Some("12345678"));
        let expected = [
            "allow Sub Topic:* by default",
            "allow Pub Topic:a",
            "deny All Topic:a by default",
            "allow Pub,Sub Topic:b",
            "deny All Topic:c by default",
            "allow Sub Group:g",
        ];
        assert_eq!(described(rules), expected);
        assert_eq!(accounts.allow_list_findings().count(), 1);
    }

    #[test]
    fn wildcards_overridden_entries_and_limited_admin_grant_nothing() {
        let acl = r#"{"plainAccessConfigs":[{"accessKey":"shop","secretKey":"12345678","admin":true,
            "topicPerms":["*=PUB|SUB","orders*=PUB","orders=PUB","orders=DENY","a=SUB"]}]}"#;
        let mut accounts = Accounts::default();
        accounts.add_plain(serde_json::from_str(acl).unwrap());
        let (settings, rules) = &accounts.users["shop"];
        assert_eq!(described(rules), ["allow Sub Topic:a"]);
        assert!(settings.is_super == Some(false) && accounts.limited_admins.contains("shop"));
    }

    #[test]
    fn user_without_password_or_valid_rules_is_rejected() {
        let users =
            r#"[{"username":"a","password":"p","userType":"Normal"},{"username":"b"},{"username":"c","password":"p"}]"#;
        let acls = r#"[{"subject":"User:a","policies":[{"entries":[{"resource":"Topic:t","actions":["Pub"],"decision":"Allow"}]}]},
            {"subject":"User:c","policies":[{"entries":[{"resource":"Topic:t","actions":["Fly"],"decision":"Deny"}]}]}]"#;
        let mut accounts = Accounts::default();
        accounts.add_users(
            serde_json::from_str(users).unwrap(),
            serde_json::from_str(acls).unwrap(),
        );
        assert_eq!(described(&accounts.users["a"].1), ["allow Pub Topic:t"]);
        assert_eq!(accounts.refused.keys().collect::<Vec<_>>(), ["b", "c"]);
    }
}
