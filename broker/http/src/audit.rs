//! Records changes made over HTTP in the audit log.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use flotilla_access::audit::{AuditDetail, AuditEvent, NO_CHANGE, REFUSED, UNKNOWN};
use flotilla_access::audit_detail;
use flotilla_api::http::{Decision, NewRules, RuleQuery, UserSettings};
use flotilla_cluster_view::Broker;

use super::BrokerCell;
use super::admission::{AuthThrottled, claimed_user};
use super::input::RequestInput;
use super::limits::ClientAddress;
use super::problem::Problem;

/// Routes that are not audited: the high-volume message operations and the console's catch-all page.
const UNAUDITED_ROUTES: [&str; 5] = [
    "/v1/topics/{topic}/messages",
    "/v1/topics/{topic}/keys/{key}",
    "/v1/topics/{topic}/receive",
    "/v1/topics/{topic}/acks",
    "/console/{*other}",
];

/// The step of a console form submission. It reaches the audit middleware as a response extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormStep {
    /// Previews the change.
    Preview,
    /// Applies the change to the named target.
    Change(String),
}

/// Middleware that runs a request and, if it is an administrative change, records it with its outcome.
pub async fn record(State(broker_cell): State<BrokerCell>, mut request: Request, next: Next) -> Response {
    let Some(mut change) = broker_cell.get().and_then(|broker| audit_event(broker, &request)) else {
        return next.run(request).await;
    };
    request.extensions_mut().insert(change.detail.clone());
    let response = next.run(request).await;
    change.outcome = match response.status() {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => REFUSED,
        _ if response.extensions().get::<AuthThrottled>().is_some() => REFUSED,
        status if status.is_client_error() || status.is_server_error() => "failed",
        _ => "done",
    };
    match response.extensions().get::<FormStep>() {
        // A refused preview is still logged.
        Some(FormStep::Preview) if change.outcome != REFUSED => change.outcome = NO_CHANGE,
        Some(FormStep::Change(on)) => change.target.clone_from(on),
        _ => {}
    }
    response
}

fn audit_event(broker: &Broker, request: &Request) -> Option<AuditEvent> {
    let operation = request.extensions().get::<MatchedPath>()?.as_str();
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    if is_read || UNAUDITED_ROUTES.contains(&operation) {
        return None;
    }
    // Without authentication, a claimed user means nothing. With it, the outcome shows whether the claim was valid.
    let who = claimed_user(request.headers()).filter(|_| broker.access.is_enabled());
    Some(AuditEvent {
        log: broker.audit.clone(),
        user: who.unwrap_or_default(),
        address: ClientAddress::address(request.extensions()),
        action: request.method().to_string(),
        target: request.uri().path().to_owned(),
        detail: AuditDetail::default(),
        outcome: UNKNOWN,
    })
}

impl RequestInput for AuditDetail {
    async fn read(parts: &mut Parts, _: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        Ok(parts.extensions.get::<Self>().cloned().unwrap_or_default())
    }
}

pub fn describe_user(settings: &UserSettings) -> String {
    audit_detail::user(settings.password.is_some(), settings.is_super, settings.enabled)
}

pub fn describe_rules(new: &NewRules) -> String {
    audit_detail::rules(new.rules.iter().map(|rule| {
        let (actions, sources) = (rule.actions.join(","), rule.sources.join(","));
        audit_detail::rule(
            rule.decision == Decision::Allow,
            &actions,
            &rule.resource,
            &sources,
            rule.default,
        )
    }))
}

pub fn describe_deleted_rules(which: &RuleQuery) -> String {
    audit_detail::deleted_rules(which.resource.as_deref(), which.default)
}

/// Describes the change that a console form makes to a user, its rules or a transaction; empty for other forms.
pub fn describe_form(path: &str, fields: &BTreeMap<String, String>) -> String {
    let field = |name: &str| fields.get(name).map_or("", String::as_str);
    let (resource, is_default) = (field("resource").trim(), field("default") == "yes");
    match path {
        "/console/put-user" => {
            let (is_super, enabled) = (field("super") == "yes", field("enabled") != "no");
            audit_detail::user(!field("password").is_empty(), Some(is_super), Some(enabled))
        }
        "/console/put-rule" => {
            let allows = field("decision") != "deny";
            audit_detail::rule(
                allows,
                field("actions").trim(),
                resource,
                field("sources").trim(),
                is_default,
            )
        }
        "/console/resolve-transaction" => field("decision").to_owned(),
        "/console/delete-rule" => audit_detail::deleted_rules(Some(resource), is_default),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_is_described_without_the_password() {
        let fields = [("user", "ann"), ("super", "yes"), ("password", "s3cret")];
        let fields = BTreeMap::from(fields.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert_eq!(
            describe_form("/console/put-user", &fields),
            "new password, super, enabled"
        );
        assert_eq!(describe_form("/console/delete-user", &fields), "");
    }
}
