//! Implements `flotilla acl`.

use std::collections::HashSet;

use anyhow::ensure;
use clap::{ArgGroup, Subcommand};
use flotilla_api::http::{CheckQuery, Decision, NewRules, Rule, RuleQuery, UserRules};
use flotilla_controller::access::{Network, Pattern};
use serde_json::Value;

use super::admin_client::{parse, path_part, query};
use super::session::{Session, Verb, example};
use super::table::Column;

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

#[derive(Debug, Subcommand)]
pub enum AclVerb {
    /// Give a user a rule for a resource. It replaces the user's earlier rule for that resource.
    #[command(
        group(ArgGroup::new("decision").required(true)),
        after_help = example("acl create shop --allow Pub,Sub --on 'Topic:orders-*'")
    )]
    Create {
        /// User name.
        user: String,
        /// Allow these actions, such as Pub,Sub.
        #[arg(long, value_name = "ACTIONS", value_delimiter = ',', group = "decision")]
        allow: Option<Vec<String>>,
        /// Deny these actions.
        #[arg(long, value_name = "ACTIONS", value_delimiter = ',', group = "decision")]
        deny: Option<Vec<String>>,
        /// One resource, such as Topic:orders, Topic:orders-*, Group:* or Cluster:*.
        #[arg(long, value_name = "RESOURCE")]
        on: String,
        /// Source addresses and networks that the rule applies to.
        #[arg(long, value_name = "SOURCES", value_delimiter = ',')]
        from: Vec<String>,
        /// Make this a default rule, which applies only if no other rule matches.
        #[arg(long)]
        default: bool,
    },
    /// List the rules of all users, or of one.
    #[command(after_help = example("acl list shop"))]
    List {
        /// User name.
        user: Option<String>,
    },
    /// Check whether a user may perform an action, and show the matching rule.
    #[command(after_help = example("acl check shop Pub --on Topic:orders-eu"))]
    Check {
        /// User name.
        user: String,
        /// Action, such as Pub or Sub.
        action: String,
        /// One resource, such as Topic:orders.
        #[arg(long, value_name = "RESOURCE")]
        on: String,
        /// Address of the client.
        #[arg(long, value_name = "ADDRESS")]
        from: Option<String>,
    },
    /// Delete a user's rule for a resource, or all rules of the user.
    #[command(
        group(ArgGroup::new("rules").required(true)),
        after_help = example("acl delete shop --on 'Topic:orders-*'")
    )]
    Delete {
        /// User name.
        user: String,
        /// The resource of the rule.
        #[arg(long, value_name = "RESOURCE", group = "rules")]
        on: Option<String>,
        /// Delete all rules of the user.
        #[arg(long, group = "rules", conflicts_with_all = ["from", "default"])]
        all: bool,
        /// Delete the rule only if these are its sources.
        #[arg(long, value_name = "SOURCES", value_delimiter = ',')]
        from: Vec<String>,
        /// Delete the default rule for the resource.
        #[arg(long)]
        default: bool,
    },
}

impl Verb for AclVerb {
    fn run(self, session: &Session) -> anyhow::Result<()> {
        let client = &session.client;
        let path = |user: &str| format!("/v1/acls/{}", path_part(user));
        match self {
            Self::List { user: None } => {
                let mut response = client.get("/v1/acls")?;
                response["rules"] = flatten_rules(&response);
                session.print(&response, &[("rules", USER_RULES)])
            }
            Self::List { user: Some(user) } => session.print(&client.get(&path(&user))?, &[("rules", RULES)]),
            Self::Create {
                user,
                allow,
                deny,
                on,
                from,
                default,
            } => {
                let rule = Rule {
                    resource: on,
                    decision: if allow.is_some() {
                        Decision::Allow
                    } else {
                        Decision::Deny
                    },
                    actions: allow.or(deny).unwrap_or_default(),
                    sources: from,
                    default,
                };
                let response = client.post(&path(&user), &NewRules { rules: vec![rule] })?;
                session.print(&response, &[("rules", RULES)])
            }
            Self::Check { user, action, on, from } => {
                let check = query(&CheckQuery {
                    action,
                    resource: on,
                    source: from,
                })?;
                session.print(
                    &client.get(&format!("{}/check?{check}", path(&user)))?,
                    &[("", DECISION)],
                )
            }
            Self::Delete {
                user,
                on,
                from,
                default,
                all: _,
            } => {
                if !from.is_empty() {
                    let present = parse(&client.get(&path(&user))?)?;
                    check_sources(&present, on.as_deref().unwrap_or_default(), default, &from)?;
                }
                let selected = query(&RuleQuery { resource: on, default })?;
                session.print(&client.delete(&format!("{}?{selected}", path(&user)))?, &[])
            }
        }
    }
}

/// Fails if the rule to delete has other sources than `from`. A user has one rule per resource, so the deletion would
/// affect the other sources too.
fn check_sources(present: &UserRules, resource: &str, default: bool, from: &[String]) -> anyhow::Result<()> {
    let networks = |sources: &[String]| {
        let networks = sources.iter().map(|source| source.parse::<Network>());
        networks.collect::<Result<HashSet<_>, _>>()
    };
    let resource = resource.parse::<Pattern>()?.to_string();
    let mut rules = present.rules.iter();
    if let Some(rule) = rules.find(|rule| rule.resource == resource && rule.default == default) {
        ensure!(
            networks(&rule.sources)? == networks(from)?,
            "nothing was deleted: the rule for {resource} has other sources than --from; omit --from to delete it, or \
             replace it with `flotilla acl create`"
        );
    }
    Ok(())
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
