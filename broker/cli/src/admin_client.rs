//! Client of the HTTP API: sends a request and returns the JSON response.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flotilla_api::http::{Outcome, Problem};
use flotilla_client::credentials::Credentials;
use flotilla_client::trust::TRUST_ADVICE;
use flotilla_transport::tls;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use ureq::http::StatusCode;
use ureq::{Agent, RequestBuilder};

/// Timeout of a request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response body.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;
/// Maximum length of the quoted part of a response that is not JSON.
const QUOTED_CHARS_MAX: usize = 200;

const OLDER_NODE_ADVICE: &str = concat!(
    "; the node may be older than this command, which is of version ",
    env!("CARGO_PKG_VERSION"),
    ": check with `flotilla node list`, and upgrade it"
);

/// A response with an error status or an unreadable body.
#[derive(Debug, thiserror::Error)]
#[error("{status}: {detail}")]
pub struct ResponseError {
    pub status: StatusCode,
    detail: String,
}

/// Client for the admin API of one node.
#[derive(Debug)]
pub struct AdminClient {
    agent: Agent,
    base: String,
    /// Value of the `Authorization` header, if credentials are configured.
    authorization: Option<String>,
}

impl AdminClient {
    /// Creates a client for `address`, which is `host:port` or a URL. `trusted`, a PEM file of trusted certificates,
    /// makes `https://` the default scheme.
    pub fn new(address: &str, trusted: Option<&Path>) -> anyhow::Result<Self> {
        let config = Agent::config_builder()
            .user_agent(concat!("flotilla/", env!("CARGO_PKG_VERSION")))
            .http_status_as_error(false)
            .timeout_global(Some(RESPONSE_TIMEOUT))
            .build();
        let base = match trusted {
            _ if address.contains("://") => address.to_owned(),
            None => format!("http://{address}"),
            Some(_) => format!("https://{address}"),
        };
        let agent = match trusted {
            Some(trusted) => tls::client::http_agent(config, trusted, tls::client::trusted_name())?,
            None if base.starts_with("https:") => {
                bail!("{base}: HTTPS requires --trust with a file of trusted certificates")
            }
            None => Agent::new_with_config(config),
        };
        let user = Credentials::given()?;
        let user = user.map(|Credentials { user, password }| BASE64.encode(format!("{user}:{password}")));
        Ok(Self {
            authorization: user.map(|user| format!("Basic {user}")),
            agent,
            base: base.trim_end_matches('/').to_owned(),
        })
    }

    /// Sends a `GET` request.
    pub fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.read_response(path, self.with_authorization(self.agent.get(self.url(path))).call())
    }

    /// Sends a `GET` request. Returns `None` if the resource does not exist.
    pub fn get_if_exists(&self, path: &str) -> anyhow::Result<Option<Value>> {
        match self.with_authorization(self.agent.get(self.url(path))).call() {
            Ok(response) if response.status() == StatusCode::NOT_FOUND => Ok(None),
            response => self.read_response(path, response).map(Some),
        }
    }

    /// Sends a `PUT` request with a JSON body.
    pub fn put(&self, path: &str, body: &impl Serialize) -> anyhow::Result<Value> {
        self.read_response(
            path,
            self.with_authorization(self.agent.put(self.url(path))).send_json(body),
        )
    }

    /// Sends a `POST` request with a JSON body.
    pub fn post(&self, path: &str, body: &impl Serialize) -> anyhow::Result<Value> {
        self.read_response(
            path,
            self.with_authorization(self.agent.post(self.url(path))).send_json(body),
        )
    }

    /// Sends a `POST` request that the node may hold for up to `wait` before it responds.
    pub fn post_and_wait(&self, path: &str, body: &impl Serialize, wait: Duration) -> anyhow::Result<Value> {
        let request = self.with_authorization(self.agent.post(self.url(path))).config();
        let request = request.timeout_global(Some(RESPONSE_TIMEOUT + wait)).build();
        self.read_response(path, request.send_json(body))
    }

    /// Sends a `DELETE` request.
    pub fn delete(&self, path: &str) -> anyhow::Result<Value> {
        self.read_response(path, self.with_authorization(self.agent.delete(self.url(path))).call())
    }

    fn with_authorization<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        match &self.authorization {
            Some(user) => request.header("Authorization", user),
            None => request,
        }
    }

    fn url(&self, path: &str) -> String {
        format!("{}{path}", self.base)
    }

    fn read_response(
        &self,
        path: &str,
        response: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
    ) -> anyhow::Result<Value> {
        let mut response = response.with_context(|| format!("request to {}{path} failed", self.base))?;
        let status = response.status();
        let body = response
            .body_mut()
            .with_config()
            .limit(RESPONSE_BYTES_MAX)
            .read_to_vec()
            .context("failed to read response")?;
        let error = |detail: &str| ResponseError {
            status,
            detail: detail.to_owned(),
        };
        let document = if body.is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(&body).map_err(|cause| match status.is_success() {
                true => error(&format!("response is not valid JSON: {cause}")),
                false => error(&describe_text(&String::from_utf8_lossy(&body))),
            })?
        };
        if status.is_success() {
            return Ok(document);
        }
        let Ok(problem) = Problem::deserialize(&document) else {
            return Err(error("response has no error details").into());
        };
        let outcome = match problem.outcome {
            Some(Outcome::Refused) => " (outcome: refused)",
            Some(Outcome::Unknown) => " (outcome: unknown)",
            None => "",
        };
        let detail = problem.detail.unwrap_or_default();
        // Commands send only paths and fields that their own release knows.
        let is_older = ["unknown path", "unknown body field", "unknown query parameter"]
            .iter()
            .any(|start| detail.starts_with(start));
        let advice = if is_older { OLDER_NODE_ADVICE } else { "" };
        Err(error(&format!("{detail}{outcome}{advice}")).into())
    }
}

/// Describes an error response that is not JSON: a node's refusal of plaintext, or the response of a proxy or of another
/// server.
fn describe_text(body: &str) -> String {
    if body.starts_with("This port requires TLS") {
        return format!("the server requires TLS; {TRUST_ADVICE}, and give the address without http://");
    }
    let start: String = body.trim().chars().take(QUOTED_CHARS_MAX).collect();
    format!("response is not valid JSON: {start:?}")
}

/// Returns true if the server is unreachable: the connection failed or the request timed out. Any other error shows
/// that a server exists.
pub fn is_unreachable(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(ureq::Error::ConnectionFailed | ureq::Error::HostNotFound | ureq::Error::Timeout(_)) => true,
        Some(ureq::Error::Io(error)) => {
            let failed = matches!(
                error.kind(),
                ErrorKind::ConnectionRefused
                    | ErrorKind::HostUnreachable
                    | ErrorKind::NetworkUnreachable
                    | ErrorKind::AddrNotAvailable
                    | ErrorKind::TimedOut
            );
            // A failed DNS lookup has no `ErrorKind` of its own.
            failed || error.to_string().starts_with("failed to lookup address")
        }
        _ => false,
    }
}

/// Deserializes a response into an API type.
pub fn parse<T: DeserializeOwned>(response: &Value) -> anyhow::Result<T> {
    T::deserialize(response).context("unexpected response format")
}

/// Encodes parameters as a URL query string.
pub fn query(params: &impl Serialize) -> anyhow::Result<String> {
    let params = serde_json::to_value(params)?;
    let parts = params.as_object().into_iter().flatten().map(|(name, value)| {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        format!("{name}={}", path_part(&text))
    });
    Ok(parts.collect::<Vec<_>>().join("&"))
}

/// Returns the path of a Raft group.
pub fn group_path(group: &str) -> String {
    format!("/v1/groups/{}", path_part(group))
}

/// Returns the path of a node.
pub fn node_path(node: &str) -> String {
    format!("/v1/nodes/{}", path_part(node))
}

/// Percent-encodes a name for use as a path segment.
pub fn path_part(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(name, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use flotilla_api::http::MessageQuery;

    use super::*;
    use crate::test_server::respond;

    #[test]
    fn error_response_does_not_count_as_unreachable() {
        let (address, server) = respond(&["400 Bad Request"], "TLS only".to_owned());
        let ask = || {
            AdminClient::new(&address, None)
                .unwrap()
                .get("/v1/cluster")
                .unwrap_err()
        };
        assert!(!is_unreachable(&ask()));
        server.join().unwrap();
        let error = ask();
        assert!(is_unreachable(&error), "{error:#}");
    }

    #[test]
    fn error_response_that_is_not_json_is_quoted() {
        let (address, server) = respond(&["502 Bad Gateway"], "no healthy upstream\n".to_owned());
        let error = AdminClient::new(&address, None)
            .unwrap()
            .get("/v1/cluster")
            .unwrap_err();
        server.join().unwrap();
        let expected = "502 Bad Gateway: response is not valid JSON: \"no healthy upstream\"";
        assert_eq!(format!("{error:#}"), expected);
    }

    /// Reported as apache/rocketmq#5198.
    #[test]
    fn route_that_the_node_lacks_is_blamed_on_its_version() {
        for (detail, is_older) in [("unknown path; see /openapi.json", true), ("no topic orders", false)] {
            let (address, server) = respond(
                &["404 Not Found"],
                serde_json::json!({ "title": "Not Found", "status": 404, "detail": detail }).to_string(),
            );
            let client = AdminClient::new(&address, None).unwrap();
            let error = format!("{:#}", client.get("/v1/controllers").unwrap_err());
            server.join().unwrap();
            assert!(error.contains(detail), "{error}");
            assert_eq!(error.ends_with(OLDER_NODE_ADVICE), is_older, "{error}");
        }
    }

    #[test]
    fn path_segments_are_percent_encoded() {
        assert_eq!(path_part("%RETRY%g/1"), "%25RETRY%25g%2F1");
        assert_eq!(path_part("a-b_c.d"), "a-b_c.d");
    }

    #[test]
    fn query_string_omits_unset_parameters() {
        let params = MessageQuery {
            topic: Some("a&b".to_owned()),
            queue: Some(3),
            ..MessageQuery::default()
        };
        assert_eq!(query(&params).unwrap(), "queue=3&topic=a%26b");
        assert_eq!(query(&MessageQuery::default()).unwrap(), "");
    }
}
