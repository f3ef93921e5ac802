//! Signs the caller in and checks its rights before the body is read. Handlers use [`By`] to check rights to what a body
//! names.
//!
//! Pages of other sites can have a browser send requests in the name of their visitor, so their writes are refused, with users
//! or without.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{FromRequestParts, MatchedPath, Query, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use schemars::SchemaGenerator;

use super::Stage;
use super::input::{Asked, Input};
use super::limits::Peer;
use super::problem::Problem;
use crate::access::needs::{May, http as needs};
use crate::access::{Access, Action, Caller, Denied, Resource, Token};
use crate::cluster::Broker;

/// What has a browser ask for a password.
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"Flotilla\", charset=\"UTF-8\"");
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Shows a refusal as a page of the console.
pub type AsPage = fn(Problem) -> Response;

/// Lets a request pass, or says why not.
pub async fn admit(State((stage, as_page)): State<(Stage, AsPage)>, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    let path = parts.extensions.get::<MatchedPath>().cloned();
    let path = path.as_ref().map_or("", MatchedPath::as_str);
    let is_read = matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS);
    if !is_read && is_foreign(&parts.headers) {
        let detail =
            "A page of another site has sent this. A proxy in between has to pass the Host header on as it is.";
        return told(path, &Problem::new(StatusCode::FORBIDDEN, detail).refused(), as_page);
    }
    if !needs::is_open(path) {
        let by = match stage.get() {
            Some(broker) if broker.access.is_on() => {
                let is_open = path == "/metrics" && broker.settings.auth.open_metrics;
                match is_open {
                    true => Ok(By(None)),
                    false => caller_of(broker, path, &mut parts).await,
                }
            }
            Some(_) => Ok(By(None)),
            None => Err(Problem::starting()),
        };
        match by {
            Ok(by) => parts.extensions.insert(by),
            Err(problem) => {
                let problem = if is_read { problem } else { problem.refused() };
                return told(path, &problem, as_page);
            }
        };
    }
    next.run(Request::from_parts(parts, body)).await
}

/// Marks the answer to somebody who failed to sign in too often: others with its status have asked for too much.
#[derive(Clone)]
pub struct KeptOut;

/// A refusal, as a page where people look.
fn told(path: &str, problem: &Problem, as_page: AsPage) -> Response {
    let is_page = path == "/" || path.starts_with("/console");
    let mut answer = match is_page {
        true => as_page(problem.clone()),
        false => problem.clone().into_response(),
    };
    match answer.status() {
        StatusCode::UNAUTHORIZED => drop(answer.headers_mut().insert(header::WWW_AUTHENTICATE, CHALLENGE)),
        StatusCode::TOO_MANY_REQUESTS => drop(answer.extensions_mut().insert(KeptOut)),
        _ => {}
    }
    answer
}

/// The caller, if it has the rights for this request.
async fn caller_of(broker: &Broker, path: &str, parts: &mut Parts) -> Result<By, Problem> {
    let caller = sign_in(broker, &parts.headers, Peer::address(&parts.extensions))?;
    let names = RawPathParams::from_request_parts(parts, &()).await;
    let names = names.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()))?;
    let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
    let Query(query) = query.map_err(|rejection| Problem::malformed(rejection.body_text()))?;
    // A name in the path is no other behind it. Of equal ones there, handlers take none.
    let named = |wanted: &str| {
        let in_path = names.iter().find(|(name, _)| *name == wanted);
        let behind = || query.iter().rev().find(|(name, _)| name == wanted);
        in_path.map_or_else(|| behind().map_or("", |(_, value)| value), |(_, value)| value)
    };
    let by = By(Some((broker.access.clone(), caller)));
    let method = match parts.method {
        Method::HEAD => "GET",
        ref method => method.as_str(),
    };
    by.check(|may| needs::check(method, path, named, may))?;
    Ok(by)
}

fn sign_in(broker: &Broker, headers: &HeaderMap, address: IpAddr) -> Result<Caller, Problem> {
    if let Some(token) = authorization(headers, "bearer") {
        return Ok(broker.access.token(token, address, broker.clock.now_ms())?);
    }
    let (user, password) = basic(headers).ok_or_else(|| Problem::from(Denied::NotSignedIn))?;
    Ok(broker.access.password(&user, &password, address)?)
}

/// The user that a request claims to be of.
pub fn claimed_user(headers: &HeaderMap) -> Option<String> {
    match authorization(headers, "bearer") {
        Some(token) => Token::read(token).ok().map(|token| token.user),
        None => basic(headers).map(|(user, _)| user),
    }
}

/// What a request shows under this scheme.
fn authorization<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    let (scheme, shown) = told_by(headers, header::AUTHORIZATION)?.split_once(' ')?;
    scheme.eq_ignore_ascii_case(wanted).then_some(shown.trim())
}

/// The user and the password that a request names.
fn basic(headers: &HeaderMap) -> Option<(String, String)> {
    let shown = String::from_utf8(BASE64.decode(authorization(headers, "basic")?).ok()?).ok()?;
    let (user, password) = shown.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

impl From<Denied> for Problem {
    fn from(denied: Denied) -> Self {
        let (status, detail) = match denied {
            Denied::NotSignedIn => (
                StatusCode::UNAUTHORIZED,
                "sign in with a user and its password".to_owned(),
            ),
            // Which of both is wrong is nobody's business.
            Denied::NoUser(_) | Denied::WrongCredentials => {
                (StatusCode::UNAUTHORIZED, "no such user, or another password".to_owned())
            }
            Denied::Disabled(_) | Denied::Unreadable(..) | Denied::Token(_) => {
                (StatusCode::UNAUTHORIZED, denied.to_string())
            }
            Denied::TooManyFailures(_) => (StatusCode::TOO_MANY_REQUESTS, denied.to_string()),
            Denied::NoRight { .. } | Denied::NotSuper(_) => (StatusCode::FORBIDDEN, denied.to_string()),
        };
        Self::new(status, detail)
    }
}

/// The caller, for checking rights to what a body names. It has no user where sign-in is off.
#[derive(Clone)]
pub struct By(Option<(Arc<Access>, Caller)>);

impl By {
    /// Asks for some rights.
    pub fn ask(&self, needs: impl FnOnce(&mut May<'_>) -> Result<(), Denied>) -> Result<(), Denied> {
        let Some((access, caller)) = &self.0 else {
            return Ok(());
        };
        needs(&mut |actions, resource| access.may_any(caller, actions, resource))
    }

    pub fn check(&self, needs: impl FnOnce(&mut May<'_>) -> Result<(), Denied>) -> Result<(), Problem> {
        Ok(self.ask(needs)?)
    }

    /// Asks for one right. Nothing is done without it.
    pub fn may(&self, action: Action, resource: Resource<'_>) -> Result<(), Problem> {
        self.check(|may| may(&[action], resource)).map_err(Problem::refused)
    }

    /// Has something wait only for as long as the rights to it last.
    pub async fn admitted<T>(
        &self,
        needs: impl Fn(&mut May<'_>) -> Result<(), Denied>,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let Some((access, _)) = &self.0 else {
            return work.await;
        };
        // Before the first look, so that no change goes unseen.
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

impl Input for By {
    async fn read(parts: &mut Parts, _: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        let by = parts.extensions.get::<Self>().cloned();
        by.ok_or_else(|| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "nobody has looked at who asks").refused())
    }

    fn describe(_: &mut SchemaGenerator) -> Asked {
        Asked::default()
    }
}

/// What a request shows as `Authorization: Basic`, unchecked: for an operation that takes no token.
pub struct Password {
    pub user: String,
    pub password: String,
    pub address: IpAddr,
}

impl Input for Password {
    async fn read(parts: &mut Parts, _: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        let detail = "this takes a user and its password, as Authorization: Basic";
        let (user, password) =
            basic(&parts.headers).ok_or_else(|| Problem::new(StatusCode::FORBIDDEN, detail).refused())?;
        let address = Peer::address(&parts.extensions);
        Ok(Self {
            user,
            password,
            address,
        })
    }

    fn describe(_: &mut SchemaGenerator) -> Asked {
        Asked::default()
    }
}

fn told_by(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Whether the page that sends a request has the address that it is sent to. Only browsers say so.
pub fn is_of_own_page(headers: &HeaderMap) -> bool {
    let from = told_by(headers, header::ORIGIN).and_then(|origin| origin.split_once("://"));
    from.is_some_and(|(_, from)| told_by(headers, header::HOST).is_some_and(|host| host.eq_ignore_ascii_case(from)))
}

/// Whether a page of another site sends a request. Programs say nothing of where they are.
fn is_foreign(headers: &HeaderMap) -> bool {
    match headers.get(SEC_FETCH_SITE) {
        Some(site) => site != "same-origin" && site != "none",
        None => headers.contains_key(header::ORIGIN) && !is_of_own_page(headers),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_operation_gets_a_rule_or_is_listed_here() {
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
            "DELETE /v1/users/{user}",
            "POST /v1/acls/{user}",
            "POST /v1/cluster/renew-secrets",
            "PUT /v1/acls/{user}",
            "PUT /v1/users/{user}",
        ];
        assert_eq!(found, only_super);
    }

    #[test]
    fn only_pages_of_other_sites_are_foreign() {
        let foreign = |site: &str, origin: &str| {
            let told = [
                (header::HOST, "n1:9880"),
                (SEC_FETCH_SITE, site),
                (header::ORIGIN, origin),
            ];
            let told = told.into_iter().filter(|(_, value)| !value.is_empty());
            is_foreign(&told.map(|(name, value)| (name, value.parse().unwrap())).collect())
        };
        for (site, origin) in [
            ("", ""),
            ("none", ""),
            ("same-origin", "http://n1:9880"),
            // Behind a proxy that has another name.
            ("same-origin", "https://broker.example"),
            ("", "http://N1:9880"),
        ] {
            assert!(!foreign(site, origin), "{site} {origin}");
        }
        for (site, origin) in [
            ("cross-site", "http://evil"),
            ("cross-site", ""),
            ("same-site", "http://n1:8000"),
            ("", "http://n1:8000"),
            ("", "http://evil"),
            ("", "null"),
        ] {
            assert!(foreign(site, origin), "{site} {origin}");
        }
    }
}
