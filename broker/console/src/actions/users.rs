//! Creates, updates and deletes users and their rules.

use std::sync::Arc;

use flotilla_access::AccessDenied;
use flotilla_access::permissions::{self, PermissionCheck};
use flotilla_api::http::{Decision, NewRules, Rule, RuleQuery, UserSettings};
use flotilla_cluster_view::Broker;
use flotilla_controller::access::Pattern;
use flotilla_conversions::api_settings;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use flotilla_http::users;
use maud::{Html, html};
use serde::Deserialize;

use super::super::humanize::counted;
use super::super::labels::describe_rule;
use super::super::links;
use super::super::page_url;
use super::super::text::text;
use super::{FormAction, Preview, choice, field};

/// When a rule applies, by the value of the field `default`.
const SCOPES: [(&str, &str); 2] = [("", "Always"), ("yes", "Only if no other rule matches")];

/// Returns a user's rule for a resource.
fn find_rule(broker: &Broker, user: &str, resource: &str, is_default: bool) -> Result<Option<Rule>, Problem> {
    let rules = users::rules(broker, user).map_err(Problem::refused)?.rules;
    let mut rules = rules.into_iter();
    // Normalize the resource, whose kind may have been typed in lower case.
    let resource = resource
        .parse()
        .map_or_else(|_| resource.to_owned(), |kind: Pattern| kind.to_string());
    Ok(rules.find(|rule| rule.resource == resource && rule.default == is_default))
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct PutUser {
    user: String,
    #[serde(rename = "super")]
    is_super: String,
    enabled: String,
    password: String,
}

impl FormAction for PutUser {
    const PATH: &'static str = "/console/put-user";
    const AREA: &'static str = links::USERS;
    const TITLE: &'static str = "Create or update a user";
    const CONFIRMATION_FIELD: &'static str = "password";

    fn fields(&self, _: &Broker) -> Html {
        let roles = [("no", "Regular user"), ("yes", "Super user")];
        html! {
            (field("user", "Name", &self.user, "The access key in RocketMQ clients."))
            (choice("super", "Role", &self.is_super, &roles))
            (choice("enabled", "Status", &self.enabled, &[("yes", "Enabled"), ("no", "Disabled")]))
        }
    }

    fn confirmation_field(&self) -> Html {
        html! {
            div {
                label for=(Self::CONFIRMATION_FIELD) { "Password" }
                input id=(Self::CONFIRMATION_FIELD) name=(Self::CONFIRMATION_FIELD) type="password" autocomplete="new-password" aria-describedby="password-hint";
                small #password-hint { "The secret key in RocketMQ clients. Required for a new user; leave empty to keep the current password." }
            }
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        permissions::change_users(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let name = self.user.trim();
        let before = users::one(broker, name).ok();
        let may = |is_super: bool, enabled: bool| match (enabled, is_super) {
            (false, _) => "a disabled user",
            (true, true) => "a super user",
            (true, false) => "a regular user",
        };
        let after = may(self.is_super == "yes", self.enabled != "no");
        Ok(Preview::new(html! {
            @match before.map(|user| may(user.is_super, user.enabled)) {
                None => { "User " (text(name)) " will be created as " (after) "." },
                Some(before) if before == after => { "User " (text(name)) " will remain " (before) ". Only the password changes, if you enter one." },
                Some(before) => { "User " (text(name)) " will change from " (before) " to " (after) "." },
            }
        }))
    }

    async fn precondition(&self, broker: &Arc<Broker>) -> Result<String, Problem> {
        let user = users::one(broker, self.user.trim()).ok();
        Ok(format!("{:?}", user.map(|user| (user.is_super, user.enabled))))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let name = self.user.trim();
        let now = users::one(broker, name).ok();
        let (is_super, enabled) = (self.is_super == "yes", self.enabled != "no");
        // Send only the settings that differ, so that concurrent changes to the others are preserved.
        let settings = UserSettings {
            password: Some(self.password).filter(|password| !password.is_empty()),
            is_super: (now.as_ref().is_none_or(|now| now.is_super != is_super)).then_some(is_super),
            enabled: (now.as_ref().is_none_or(|now| now.enabled != enabled)).then_some(enabled),
        };
        users::put(broker, name, settings).await?;
        Ok(page_url("users", name))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct DeleteUser {
    user: String,
}

impl FormAction for DeleteUser {
    const PATH: &'static str = "/console/delete-user";
    const AREA: &'static str = links::USERS;
    const TITLE: &'static str = "Delete a user";

    fn fields(&self, _: &Broker) -> Html {
        field("user", "User", &self.user, "Its rules are deleted with it.")
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        permissions::change_users(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let user = users::one(broker, self.user.trim()).map_err(Problem::refused)?;
        Ok(Preview::new(html! {
            "User " (text(&user.user)) " will be deleted, with its " (counted(user.rules as u64, "rule")) ". Clients that authenticate as this user will be rejected."
        }))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        users::delete(broker, self.user.trim().to_owned()).await?;
        Ok(Self::AREA.to_owned())
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct PutRule {
    user: String,
    resource: String,
    actions: String,
    decision: String,
    sources: String,
    default: String,
}

/// Splits a list that is separated by commas or spaces.
fn split_list(typed: &str) -> Vec<String> {
    let names = typed.split([',', ' ']).filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

impl PutRule {
    fn rule(&self) -> Rule {
        Rule {
            resource: self.resource.trim().to_owned(),
            actions: split_list(&self.actions),
            sources: split_list(&self.sources),
            decision: match self.decision.as_str() {
                "deny" => Decision::Deny,
                _ => Decision::Allow,
            },
            default: self.default == "yes",
        }
    }
}

impl FormAction for PutRule {
    const PATH: &'static str = "/console/put-rule";
    const AREA: &'static str = links::USERS;
    const TITLE: &'static str = "Add a rule";

    fn fields(&self, _: &Broker) -> Html {
        let decisions = [("allow", "Allow"), ("deny", "Deny")];
        html! {
            (field("user", "User", &self.user, ""))
            (field("resource", "Resource", &self.resource, "Topic:orders, Topic:orders-* for a prefix, Group:billing, Cluster:*, or * for everything."))
            (field("actions", "Actions", &self.actions, "Any of Pub (send), Sub (consume), Get, List, Create, Update, Delete; or All."))
            (choice("decision", "Decision", &self.decision, &decisions))
            (field("sources", "Source addresses", &self.sources, "For example 10.1.0.0/16. Leave empty for any address."))
            (choice("default", "Applies", &self.default, &SCOPES))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        permissions::change_users(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let (user, rule) = (self.user.trim(), self.rule());
        let rule = api_settings::rule::normalize(&rule).map_err(|fault| Problem::malformed(fault).refused())?;
        let before = find_rule(broker, user, &rule.resource, rule.default)?;
        Ok(Preview::new(html! {
            "User " (text(user)) " " (describe_rule(&rule)) "."
            @if let Some(before) = before { " This replaces the rule that it " (describe_rule(&before)) "." }
        }))
    }

    async fn precondition(&self, broker: &Arc<Broker>) -> Result<String, Problem> {
        let known = find_rule(broker, self.user.trim(), self.resource.trim(), self.default == "yes")?;
        Ok(format!("{known:?}"))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let new = NewRules {
            rules: vec![self.rule()],
        };
        let user = self.user.trim();
        users::put_rules(broker, user, new, false).await?;
        Ok(page_url("users", user))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct DeleteRule {
    user: String,
    resource: String,
    default: String,
}

impl FormAction for DeleteRule {
    const PATH: &'static str = "/console/delete-rule";
    const AREA: &'static str = links::USERS;
    const TITLE: &'static str = "Delete a rule";

    fn fields(&self, _: &Broker) -> Html {
        html! {
            (field("user", "User", &self.user, ""))
            (field("resource", "Resource", &self.resource, "Exactly as written in the rule."))
            (choice("default", "Applies", &self.default, &SCOPES))
        }
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        permissions::change_users(may)
    }

    async fn preview(&self, broker: &Arc<Broker>, _: &Principal) -> Result<Preview, Problem> {
        let (user, resource) = (self.user.trim(), self.resource.trim());
        let rule = find_rule(broker, user, resource, self.default == "yes")?;
        let missing = || Problem::not_found(format!("{user} has no rule for {resource}.")).refused();
        let rule = rule.ok_or_else(missing)?;
        Ok(Preview::new(html! {
            "This rule will be deleted: " (text(user)) " " (describe_rule(&rule)) ". Requests that no other rule allows will be denied."
        }))
    }

    async fn precondition(&self, broker: &Arc<Broker>) -> Result<String, Problem> {
        let known = find_rule(broker, self.user.trim(), self.resource.trim(), self.default == "yes")?;
        Ok(format!("{known:?}"))
    }

    async fn execute(self, broker: &Arc<Broker>, _: &Principal) -> Result<String, Problem> {
        let user = self.user.trim();
        // Without a resource the API deletes all rules.
        let which = RuleQuery {
            resource: Some(self.resource.trim().to_owned()),
            default: self.default == "yes",
        };
        users::delete_rules(broker, user.to_owned(), which).await?;
        Ok(page_url("users", user))
    }
}
