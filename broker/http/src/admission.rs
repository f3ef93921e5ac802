//! Authenticates the caller and checks its permissions before the request body is read. Handlers use [`Principal`] to
//! check the resources named in a body.
//!
//! Cross-site writes are rejected even if authentication is disabled, because another site can make a browser send
//! requests on its visitor's behalf.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{FromRequestParts, MatchedPath, Query, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_access::permissions::{PermissionCheck, http as needs};
use flotilla_access::{Access, AccessDenied, Action, AuthenticatedUser, BearerToken, Resource};
use flotilla_cluster_view::Broker;
use flotilla_process::health::ProcessHealth;

use super::BrokerCell;
use super::input::RequestInput;
use super::limits::ClientAddress;
use super::old_chart;
use super::origin::{PROXY_ADVICE, Sender, sender};
use super::problem::Problem;

/// Makes a browser prompt for a password.
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"Flotilla\", charset=\"UTF-8\"");

/// Renders a rejection as a console page.
pub type ErrorPageRenderer = fn(Problem) -> Response;

/// Middleware that passes a request on or rejects it.
pub async fn admit(
    State((broker_cell, render_page)): State<(BrokerCell, ErrorPageRenderer)>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let path = parts.extensions.get::<MatchedPath>().cloned();
    let path = path.as_ref().map_or("", MatchedPath::as_str);
    let is_read = matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS);
    if !is_read && is_cross_site(path, &parts.headers) {
        let detail = format!("Cross-site request rejected. {PROXY_ADVICE}");
        return rejection_response(
            path,
            &Problem::new(StatusCode::FORBIDDEN, detail).refused(),
            render_page,
        );
    }
    if !needs::is_public(path) {
        let principal = match broker_cell.get() {
            Some(broker) if broker.access.is_enabled() => {
                let is_open = path == "/metrics" && broker.settings.auth.open_metrics;
                match is_open {
                    true => Ok(Principal(None)),
                    false => authorize_request(broker, path, &mut parts).await,
                }
            }
            Some(_) => Ok(Principal(None)),
            None => Err(Problem::unavailable(startup_reason(&parts.extensions)).refused()),
        };
        let old_job = broker_cell
            .get()
            .map_or(Ok(()), |broker| old_chart::check(broker, path, &parts));
        match principal.and_then(|principal| old_job.map(|()| principal)) {
            Ok(principal) => parts.extensions.insert(principal),
            Err(problem) => {
                let problem = if is_read { problem } else { problem.refused() };
                return rejection_response(path, &problem, render_page);
            }
        };
    }
    next.run(Request::from_parts(parts, body)).await
}

/// Returns why the process has no broker yet.
pub fn startup_reason(extensions: &Extensions) -> String {
    let reason = extensions
        .get::<Arc<ProcessHealth>>()
        .and_then(|startup| startup.not_ready());
    reason.unwrap_or_else(|| "the process is starting".to_owned())
}

/// Marks a 429 response that is due to failed authentications, as opposed to other rate limits.
#[derive(Clone)]
pub struct AuthThrottled;

/// Builds the response for a rejection: a page for console paths, otherwise a problem document.
fn rejection_response(path: &str, problem: &Problem, render_page: ErrorPageRenderer) -> Response {
    let is_page = path == "/" || path.starts_with("/console");
    let mut response = match is_page {
        true => render_page(problem.clone()),
        false => problem.clone().into_response(),
    };
    match response.status() {
        StatusCode::UNAUTHORIZED => drop(response.headers_mut().insert(header::WWW_AUTHENTICATE, CHALLENGE)),
        StatusCode::TOO_MANY_REQUESTS => drop(response.extensions_mut().insert(AuthThrottled)),
        _ => {}
    }
    response
}

/// Authenticates the caller and checks its permissions for this request.
async fn authorize_request(broker: &Broker, path: &str, parts: &mut Parts) -> Result<Principal, Problem> {
    let caller = authenticate(broker, &parts.headers, ClientAddress::address(&parts.extensions))?;
    let names = RawPathParams::from_request_parts(parts, &()).await;
    let names = names.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()))?;
    let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
    let Query(query) = query.map_err(|rejection| Problem::malformed(rejection.body_text()))?;
    // Path parameters take precedence over query parameters. Handlers reject duplicate query parameters.
    let named = |wanted: &str| {
        let in_path = names.iter().find(|(name, _)| *name == wanted);
        let in_query = || query.iter().rev().find(|(name, _)| name == wanted);
        in_path.map_or_else(|| in_query().map_or("", |(_, value)| value), |(_, value)| value)
    };
    let principal = Principal(Some((broker.access.clone(), caller)));
    let method = match parts.method {
        Method::HEAD => "GET",
        ref method => method.as_str(),
    };
    principal.check(|may| needs::check(method, path, named, may))?;
    Ok(principal)
}

fn authenticate(broker: &Broker, headers: &HeaderMap, address: IpAddr) -> Result<AuthenticatedUser, Problem> {
    if let Some(token) = authorization(headers, "bearer") {
        return Ok(broker.access.verify_token(token, address, broker.clock.now_ms())?);
    }
    let missing = || broker.access.refuse("", address, AccessDenied::Unauthenticated);
    let (user, password) = basic_credentials(headers).ok_or_else(missing)?;
    Ok(broker.access.verify_password(&user, &password, address)?)
}

/// Returns the user that a request claims to come from, without verifying it.
pub fn claimed_user(headers: &HeaderMap) -> Option<String> {
    match authorization(headers, "bearer") {
        Some(token) => BearerToken::decode(token).ok().map(|token| token.user),
        None => basic_credentials(headers).map(|(user, _)| user),
    }
}

/// Returns the credentials in the `Authorization` header if it has the given scheme.
fn authorization<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    let (scheme, credentials) = header_text(headers, header::AUTHORIZATION)?.split_once(' ')?;
    scheme.eq_ignore_ascii_case(wanted).then_some(credentials.trim())
}

/// Decodes the user and password of HTTP Basic authentication.
fn basic_credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let credentials = String::from_utf8(BASE64.decode(authorization(headers, "basic")?).ok()?).ok()?;
    let (user, password) = credentials.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

impl From<AccessDenied> for Problem {
    fn from(denied: AccessDenied) -> Self {
        let (status, detail) = match denied {
            AccessDenied::Unauthenticated => (
                StatusCode::UNAUTHORIZED,
                "authentication required: provide a user and password".to_owned(),
            ),
            // Do not reveal which of the two is wrong.
            AccessDenied::UnknownUser(_) | AccessDenied::WrongCredentials => {
                (StatusCode::UNAUTHORIZED, "invalid user or password".to_owned())
            }
            AccessDenied::Disabled(_) | AccessDenied::Unreadable(..) | AccessDenied::Token(_) => {
                (StatusCode::UNAUTHORIZED, denied.to_string())
            }
            AccessDenied::TooManyFailures(_) => (StatusCode::TOO_MANY_REQUESTS, denied.to_string()),
            AccessDenied::NoPermission { .. } | AccessDenied::NotSuper(_) => {
                (StatusCode::FORBIDDEN, denied.to_string())
            }
        };
        Self::new(status, detail)
    }
}

/// The caller of a request, for checking permissions on resources named in the body. It has no user if authentication
/// is disabled.
#[derive(Clone)]
pub struct Principal(Option<(Arc<Access>, AuthenticatedUser)>);

impl Principal {
    /// Runs a permission check against the caller's rules.
    pub fn authorize(
        &self,
        needs: impl FnOnce(&mut PermissionCheck<'_>) -> Result<(), AccessDenied>,
    ) -> Result<(), AccessDenied> {
        let Some((access, caller)) = &self.0 else {
            return Ok(());
        };
        needs(&mut |actions, resource| access.authorize_any(caller, actions, resource))
    }

    /// Like [`Self::authorize`], for a page that only shows what the caller may do. A denial is not logged.
    pub fn preview(
        &self,
        needs: impl FnOnce(&mut PermissionCheck<'_>) -> Result<(), AccessDenied>,
    ) -> Result<(), AccessDenied> {
        let Some((access, caller)) = &self.0 else {
            return Ok(());
        };
        needs(&mut |actions, resource| access.preview(caller, actions, resource))
    }

    pub fn check(
        &self,
        needs: impl FnOnce(&mut PermissionCheck<'_>) -> Result<(), AccessDenied>,
    ) -> Result<(), Problem> {
        Ok(self.authorize(needs)?)
    }

    /// Requires one permission. A denial is reported as a write that did not happen.
    pub fn require(&self, action: Action, resource: Resource<'_>) -> Result<(), Problem> {
        self.check(|may| may(&[action], resource)).map_err(Problem::refused)
    }

    /// Runs `work`, and cancels it if the required permissions are revoked in the meantime.
    pub async fn while_authorized<T>(
        &self,
        needs: impl Fn(&mut PermissionCheck<'_>) -> Result<(), AccessDenied>,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let Some((access, _)) = &self.0 else {
            return work.await;
        };
        // Subscribe before the first check, so that no change is missed.
        let mut changes = access.changes();
        self.check(&needs).map_err(Problem::refused)?;
        let mut work = pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return done,
                Ok(()) = changes.changed() => self.check(&needs)?,
            }
        }
    }
}

impl RequestInput for Principal {
    async fn read(parts: &mut Parts, _: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        let principal = parts.extensions.get::<Self>().cloned();
        principal.ok_or_else(|| {
            Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the request bypassed authentication").refused()
        })
    }
}

/// Unverified `Authorization: Basic` credentials, for operations that do not accept a token.
pub struct BasicCredentials {
    pub user: String,
    pub password: String,
    pub address: IpAddr,
}

impl RequestInput for BasicCredentials {
    async fn read(parts: &mut Parts, _: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        let detail = "this operation requires a user and password in Authorization: Basic";
        let (user, password) =
            basic_credentials(&parts.headers).ok_or_else(|| Problem::new(StatusCode::FORBIDDEN, detail).refused())?;
        let address = ClientAddress::address(&parts.extensions);
        Ok(Self {
            user,
            password,
            address,
        })
    }
}

fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Returns whether a page of another site may have sent the request.
fn is_cross_site(path: &str, headers: &HeaderMap) -> bool {
    match sender(headers) {
        Sender::NoPage | Sender::SameOrigin => false,
        // A console form proves its origin with a signed token; an API request has none.
        Sender::SameHost => !path.starts_with("/console/"),
        Sender::OtherOrigin => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_has_a_permission_rule_or_is_listed_as_super_only() {
        let mut found = Vec::new();
        for operation in super::super::routes::table().operations {
            let mut may = |actions: &[Action], _: Resource<'_>| {
                if actions.is_empty() {
                    found.push(format!("{} {}", operation.method, operation.path));
                }
                Ok(())
            };
            needs::check(operation.method.as_str(), operation.path, |_| "x", &mut may).unwrap();
        }
        found.sort();
        let only_super = [
            "DELETE /v1/acls/{user}",
            "DELETE /v1/links/{link}",
            "DELETE /v1/users/{user}",
            "POST /v1/acls/{user}",
            "POST /v1/backups",
            "POST /v1/cluster/recover",
            "POST /v1/cluster/renew-secrets",
            "POST /v1/links/{link}/check",
            "POST /v1/links/{link}/pause",
            "POST /v1/links/{link}/promote",
            "POST /v1/links/{link}/resume",
            "POST /v1/links/{link}/revert",
            "POST /v1/restore/finish",
            "POST /v1/storage/adopt",
            "POST /v1/storage/check",
            "POST /v1/users/{user}/check-password",
            "PUT /v1/acls/{user}",
            "PUT /v1/links/{link}",
            "PUT /v1/users/{user}",
        ];
        assert_eq!(found, only_super);
    }
}
