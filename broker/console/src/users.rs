//! Renders the user pages: status, rules and a permission check.

use std::sync::Arc;

use flotilla_api::http::{CheckAnswer, CheckQuery, Rule, User, UserPath};
use flotilla_cluster_view::Broker;
use flotilla_http::input::{PathParams, QueryParams};
use flotilla_http::response::ReadResult;
use flotilla_http::users;
use maud::{Html, html};
use schemars::JsonSchema;
use serde::Deserialize;

use super::actions::{self, DeleteRule, DeleteUser, PutRule, PutUser, choice, field, non_empty};
use super::humanize::count;
use super::labels::{ACTIONS, describe_rule};
use super::layout::{Page, PageResult, problem_body};
use super::links;
use super::list::{ListQuery, table};
use super::page_url;
use super::text::text;

pub async fn list(broker: Arc<Broker>, QueryParams(query): QueryParams<ListQuery>) -> PageResult {
    let (users, all) = query.rows(users::list(&broker).items, |user| &user.user);
    let body = html! {
        @if !broker.access.is_enabled() {
            p.problem { "Authentication is disabled: every client has full access, regardless of these users and rules." }
        }
        p { (actions::link::<PutUser>("Create a user", &[])) }
        (query.search(links::USERS, "User"))
        (table("Users", &["User", "State", "#Rules"], &html! {
            @for user in &users {
                tr {
                    th scope="row" { (links::user(&user.user)) }
                    td { (state(user)) }
                    td.number { (count(user.rules as u64)) }
                }
            }
        }))
        (query.pager(links::USERS, all))
    };
    Ok(ReadResult::fresh(Page::live(links::USERS, "Users", body)))
}

fn state(user: &User) -> Html {
    let (kind, state) = match (user.enabled, user.is_super) {
        (false, _) => ("weak", "disabled"),
        (true, true) => ("well", "super user"),
        (true, false) => ("well", "regular user"),
    };
    html! { span.state.(kind) { (state) } }
}

/// The form that checks a user's permission.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PermissionQuery {
    action: String,
    /// `Topic`, `Group` or `Cluster`.
    kind: String,
    name: String,
    source: String,
}

impl PermissionQuery {
    fn to_query(&self) -> Option<CheckQuery> {
        let name = self.name.trim();
        Some(CheckQuery {
            action: Some(self.action.clone()).filter(|action| !action.is_empty())?,
            resource: match self.kind.as_str() {
                "Cluster" => "Cluster".to_owned(),
                kind => format!("{kind}:{name}"),
            },
            source: non_empty(&self.source),
        })
    }
}

pub async fn one(
    broker: Arc<Broker>,
    (PathParams(UserPath { user: name }), QueryParams(request)): (PathParams<UserPath>, QueryParams<PermissionQuery>),
) -> PageResult {
    let user = users::one(&broker, &name)?;
    let rules = users::rules(&broker, &name)?.rules;
    let response = request.to_query().map(|asked| users::check(&broker, &name, &asked));
    let change = [
        ("user", &*name),
        ("super", if user.is_super { "yes" } else { "no" }),
        ("enabled", if user.enabled { "yes" } else { "no" }),
    ];
    let body = html! {
        p { (state(&user)) }
        p {
            (actions::link::<PutUser>("Edit", &change)) " "
            (actions::link::<PutRule>("Add a rule", &[("user", &name)])) " "
            (actions::link::<DeleteUser>("Delete", &[("user", &name)]))
        }
        h2 { "Rules" }
        p.hint { "The most specific matching rule decides. If no rule matches, the request is denied." }
        @if rules.is_empty() { p.empty { "No rules." } } @else { (rules_table(&name, &rules)) }
        h2 #may { "Check a permission" }
        (form(&name, &request))
        @match &response {
            None => {},
            Some(Ok(response)) => (render_decision(&name, response)),
            Some(Err(problem)) => (problem_body(problem)),
        }
    };
    Ok(ReadResult::fresh(Page::fixed(
        links::USERS,
        format!("User {name}"),
        body,
    )))
}

fn rules_table(user: &str, rules: &[Rule]) -> Html {
    let rows = html! {
        @for rule in rules {
            @let default = if rule.default { "yes" } else { "" };
            tr {
                th scope="row" { (text(&rule.resource)) }
                td { (describe_rule(rule)) }
                td { (actions::link::<DeleteRule>("Delete", &[("user", user), ("resource", &rule.resource), ("default", default)])) }
            }
        }
    };
    table("Rules", &["Resource", "Permissions", ""], &rows)
}

fn form(user: &str, request: &PermissionQuery) -> Html {
    let kinds = [("Topic", "Topic"), ("Group", "Consumer group"), ("Cluster", "Cluster")];
    html! {
        form.fields method="get" action=(format!("{}#may", page_url("users", user))) {
            (choice("action", "Action", &request.action, &ACTIONS))
            (choice("kind", "Resource type", &request.kind, &kinds))
            (field("name", "Name", &request.name, ""))
            (field("source", "Source address", &request.source, ""))
            button type="submit" { "Check" }
        }
    }
}

fn render_decision(user: &str, response: &CheckAnswer) -> Html {
    html! {
        p.health.(if response.allowed { "well" } else { "weak" }) role="status" {
            (text(user)) (if response.allowed { " is allowed: " } else { " is denied: " })
            @match &response.rule { Some(rule) => { "it " (describe_rule(rule)) }, None => (text(&response.reason)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_form_converts_to_an_api_query() {
        let asked = |action: &str, kind: &str, name: &str, source: &str| {
            let request = PermissionQuery {
                action: action.to_owned(),
                kind: kind.to_owned(),
                name: name.to_owned(),
                source: source.to_owned(),
            };
            request
                .to_query()
                .map(|asked| (asked.action, asked.resource, asked.source))
        };
        let expected = |resource: &str, source: Option<&str>| {
            Some(("Pub".to_owned(), resource.to_owned(), source.map(str::to_owned)))
        };
        assert_eq!(
            asked("Pub", "Topic", " orders ", "10.1.2.3 "),
            expected("Topic:orders", Some("10.1.2.3"))
        );
        assert_eq!(asked("Pub", "Cluster", "ignored", ""), expected("Cluster", None));
        assert_eq!(asked("", "", "", ""), None);
    }
}
