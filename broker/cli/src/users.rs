//! Implements the `flotilla admin` commands for users, ACL rules and tokens.

use std::collections::HashSet;
use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::Args;
use flotilla_api::http::{CheckQuery, Decision, NewRules, Rule, RuleQuery, TokenRequest, UserRules, UserSettings};
use flotilla_api::text::{decode, trim_blank_lines};
use flotilla_controller::access::{Network, Pattern};
use serde_json::{Value, json};
use tracing::warn;

use super::admin_client::{AdminClient, parse, path_part, query};
use super::table::{Column, Tables};

/// Environment variable that holds the password to set.
const NEW_PASSWORD_VARIABLE: &str = "FLOTILLA_NEW_PASSWORD";

pub(super) const USERS: &[Column] = &[
    ("user", "user"),
    ("super", "super"),
    ("enabled", "enabled"),
    ("rules", "rules"),
];
pub(super) const RULES: &[Column] = &[
    ("resource", "resource"),
    ("decision", "decision"),
    ("actions", "actions"),
    ("sources", "sources"),
    ("default", "default"),
];
const USER_RULES: &[Column] = &[
    ("user", "user"),
    ("resource", "resource"),
    ("decision", "decision"),
    ("actions", "actions"),
    ("sources", "sources"),
    ("default", "default"),
];
pub(super) const DECISION: &[Column] = &[("allowed", "allowed"), ("reason", "reason"), ("rule", "rule.resource")];
pub(super) const RENEWED: &[Column] = &[("renewed", "renewed"), ("unreadable", "unreadable")];

/// List users, or show, create, update or delete one. A new password is read from FLOTILLA_NEW_PASSWORD or
/// --password-file.
#[derive(Debug, Args)]
pub(super) struct UsersArgs {
    /// User name.
    user: Option<String>,
    /// Create or update the user.
    #[arg(long, requires = "user", conflicts_with = "delete")]
    put: bool,
    /// Delete the user and its ACL rules.
    #[arg(long, requires = "user", conflicts_with_all = ["password_file", "is_super", "enabled"])]
    delete: bool,
    /// File that contains the password, or `-` for standard input; requires --put.
    #[arg(long, value_name = "FILE", requires = "put")]
    password_file: Option<PathBuf>,
    /// Whether the user is a superuser, with all permissions; requires --put.
    #[arg(long = "super", value_name = "BOOL", requires = "put")]
    is_super: Option<bool>,
    /// Whether the user can authenticate; requires --put.
    #[arg(long, value_name = "BOOL", requires = "put")]
    enabled: Option<bool>,
    /// Re-encrypt the secrets of all users with the first key, so that the other keys can be removed. Fails if a
    /// secret cannot be decrypted.
    #[arg(long, conflicts_with_all = ["user", "put", "delete", "password_file", "is_super", "enabled"])]
    renew_secrets: bool,
}

/// List, add or delete ACL rules, or check a user's permissions.
#[derive(Debug, Args)]
pub(super) struct AclsArgs {
    /// User name.
    user: Option<String>,
    /// Allow these actions, such as Pub,Sub.
    #[arg(long, value_name = "ACTIONS", value_delimiter = ',', requires_all = ["user", "on"], group = "what")]
    allow: Option<Vec<String>>,
    /// Deny these actions.
    #[arg(long, value_name = "ACTIONS", value_delimiter = ',', requires_all = ["user", "on"], group = "what")]
    deny: Option<Vec<String>>,
    /// Check whether the user may perform this action, and show the matching rule.
    #[arg(long, value_name = "ACTION", requires_all = ["user", "on"], group = "what")]
    check: Option<String>,
    /// Delete the rule for the resource given with --on, or all rules of the user.
    #[arg(long, requires = "user", group = "what")]
    delete: bool,
    /// One resource, such as Topic:orders, Topic:orders-*, Group:* or Cluster:*.
    #[arg(long, value_name = "RESOURCE", requires = "what")]
    on: Option<String>,
    /// Source addresses and networks that the rule applies to. With --check, the address of the client. With --delete,
    /// the rule is deleted only if these are its sources.
    #[arg(long, value_name = "SOURCES", value_delimiter = ',', requires = "on")]
    from: Vec<String>,
    /// Make this a default rule, which applies only if no other rule matches.
    #[arg(long, requires = "on", conflicts_with = "check")]
    default: bool,
}

/// Print a bearer token for the current user. It replaces the password in HTTP requests until it expires.
#[derive(Debug, Args)]
pub(super) struct TokenArgs {
    /// Token lifetime, from 1s to 30d. Defaults to 1h.
    #[arg(long, value_name = "TIME")]
    lifetime: Option<String>,
}

impl TokenArgs {
    pub fn execute(self, client: &AdminClient) -> anyhow::Result<Value> {
        let lifetime = self.lifetime;
        client.post("/v1/tokens", &TokenRequest { lifetime })
    }
}

impl UsersArgs {
    /// Returns true if `--renew-secrets` was given.
    pub fn renews_secrets(&self) -> bool {
        self.renew_secrets
    }

    /// Runs the command. Returns the response and the tables to print from it.
    pub fn execute(self, client: &AdminClient) -> anyhow::Result<(Value, Tables)> {
        if self.renew_secrets {
            return Ok((client.post("/v1/cluster/renew-secrets", &json!({}))?, &[("", RENEWED)]));
        }
        let Some(user) = &self.user else {
            return Ok((client.get("/v1/users")?, &[("items", USERS)]));
        };
        let path = format!("/v1/users/{}", path_part(user));
        if self.delete {
            return Ok((client.delete(&path)?, &[]));
        }
        let response = if self.put {
            let settings = UserSettings {
                password: new_password(self.password_file)?,
                is_super: self.is_super,
                enabled: self.enabled,
            };
            ensure!(
                settings != UserSettings::default(),
                "nothing to set: give a password in {NEW_PASSWORD_VARIABLE} or --password-file, or use --super or --enabled"
            );
            client.put(&path, &settings)?
        } else {
            client.get(&path)?
        };
        Ok((response, &[("", USERS)]))
    }
}

/// Reads the password from a file, standard input or the environment. Arguments are not an option: all local users can
/// see them.
pub(super) fn new_password(file: Option<PathBuf>) -> anyhow::Result<Option<String>> {
    let bytes = match file {
        None => return Ok(std::env::var(NEW_PASSWORD_VARIABLE).ok()),
        Some(file) if file.as_os_str() == "-" => {
            let mut bytes = Vec::new();
            io::stdin()
                .read_to_end(&mut bytes)
                .context("failed to read password from standard input")?;
            bytes
        }
        Some(file) => fs::read(&file).with_context(|| file.display().to_string())?,
    };
    let text = decode(&bytes).context("failed to read password file")?;
    let password = trim_blank_lines(&text);
    ensure!(!password.is_empty(), "password file is empty");
    if password.contains('\n') || password.trim() != password {
        warn!("the password file has several lines, or spaces around the password; they are part of the password");
    }
    Ok(Some(password.to_owned()))
}

impl AclsArgs {
    /// Runs the command. Returns the response and the tables to print from it.
    pub fn execute(self, client: &AdminClient) -> anyhow::Result<(Value, Tables)> {
        let Some(user) = &self.user else {
            let mut response = client.get("/v1/acls")?;
            response["rules"] = flatten_rules(&response);
            return Ok((response, &[("rules", USER_RULES)]));
        };
        let path = format!("/v1/acls/{}", path_part(user));
        let resource = self.on.clone().unwrap_or_default();
        if self.delete {
            if !self.from.is_empty() {
                self.check_sources(&resource, &parse(&client.get(&path)?)?)?;
            }
            let which = RuleQuery {
                resource: self.on,
                default: self.default,
            };
            return Ok((client.delete(&format!("{path}?{}", query(&which)?))?, &[]));
        }
        if let Some(action) = self.check {
            ensure!(self.from.len() <= 1, "--check takes one address in --from");
            let check = CheckQuery {
                action,
                resource,
                source: self.from.into_iter().next(),
            };
            let response = client.get(&format!("{path}/check?{}", query(&check)?))?;
            return Ok((response, &[("", DECISION)]));
        }
        let (actions, decision) = match (self.allow, self.deny) {
            (Some(actions), _) => (actions, Decision::Allow),
            (None, Some(actions)) => (actions, Decision::Deny),
            (None, None) => return Ok((client.get(&path)?, &[("rules", RULES)])),
        };
        let rule = Rule {
            resource,
            actions,
            sources: self.from,
            decision,
            default: self.default,
        };
        let response = client.post(&path, &NewRules { rules: vec![rule] })?;
        Ok((response, &[("rules", RULES)]))
    }

    /// Fails if the rule to delete has other sources than `--from`. A user has one rule per resource, so the deletion
    /// would affect the other sources too.
    fn check_sources(&self, resource: &str, present: &UserRules) -> anyhow::Result<()> {
        let networks = |sources: &[String]| {
            let networks = sources.iter().map(|source| source.parse::<Network>());
            networks.collect::<Result<HashSet<_>, _>>()
        };
        let resource = resource.parse::<Pattern>()?.to_string();
        let mut rules = present.rules.iter();
        if let Some(rule) = rules.find(|rule| rule.resource == resource && rule.default == self.default) {
            ensure!(
                networks(&rule.sources)? == networks(&self.from)?,
                "nothing was deleted: the rule for {resource} has other sources than --from; omit --from to delete it, \
                 or use --allow or --deny to replace it"
            );
        }
        Ok(())
    }
}

/// Flattens the rules of all users into one list.
fn flatten_rules(response: &Value) -> Value {
    let users = response["items"].as_array().into_iter().flatten();
    let rules = users.flat_map(|user| {
        let rules = user["rules"].as_array().into_iter().flatten();
        rules.map(|rule| {
            let mut rule = rule.clone();
            rule["user"] = user["user"].clone();
            rule
        })
    });
    rules.collect()
}
