//! A JSON client for one node's admin API, and a parser for `/metrics`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use ureq::http::{HeaderMap, Request, header};
use ureq::typestate::WithBody;
use ureq::{Agent, RequestBuilder};

use crate::{retry, timing, wait};

/// How long one call may take in `make soak`.
const CALL: Duration = Duration::from_secs(15);

/// An HTTP client for one node.
#[derive(Clone)]
pub struct Http {
    base: String,
    agent: Agent,
    /// What the header `Authorization` says.
    user: Option<String>,
}

/// One replica's digest, with its log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The replica's node.
    pub node: String,
    /// The log index of the digest point.
    pub index: u64,
    /// The digest.
    pub value: String,
}

/// A raw HTTP response.
#[derive(Clone, Debug)]
pub struct Answer {
    /// HTTP status.
    pub status: u16,
    /// The body.
    pub text: String,
    headers: HeaderMap,
}

impl Answer {
    /// Returns a header value, or an empty string if it is missing.
    pub fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default()
    }

    /// Parses the body as JSON.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.text).with_context(|| format!("no JSON: {:?}", self.text))
    }
}

/// A parsed `/metrics` response: the value of every series.
#[derive(Clone, Debug, PartialEq)]
pub struct Metrics(BTreeMap<(String, BTreeMap<String, String>), f64>);

/// Ends the connection with this request. A server that rejects a request before its body has arrived closes the connection
/// without saying so. Unlike a browser, ureq does not retry the next request if that races with the close.
pub fn without_reuse(request: RequestBuilder<WithBody>) -> RequestBuilder<WithBody> {
    request.header(header::CONNECTION, "close")
}

impl Http {
    /// Creates a client for `address`.
    pub fn new(address: SocketAddr) -> Self {
        Self::with_timeout(address, timing::timeout(CALL))
    }

    /// Creates a client that times out after `timeout` in every run, for a node that may be paused or partitioned.
    pub fn with_timeout(address: SocketAddr, timeout: Duration) -> Self {
        let config = Agent::config_builder()
            .timeout_global(Some(timeout))
            .http_status_as_error(false)
            .build();
        Self {
            base: format!("http://{address}"),
            agent: config.into(),
            user: None,
        }
    }

    /// Authenticates with a user name and password.
    pub fn signed_in(self, user: &str, password: &str) -> Self {
        let shown = BASE64.encode(format!("{user}:{password}"));
        Self {
            user: Some(format!("Basic {shown}")),
            ..self
        }
    }

    /// Authenticates with a bearer token.
    pub fn with_token(self, token: &str) -> Self {
        Self {
            user: Some(format!("Bearer {token}")),
            ..self
        }
    }

    fn by_user<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        match &self.user {
            Some(user) => request.header(header::AUTHORIZATION, user),
            None => request,
        }
    }

    /// Sends a `GET` request and returns the status and body.
    pub fn get(&self, path: &str) -> Result<(u16, Value)> {
        read(
            self.by_user(self.agent.get(format!("{}{path}", self.base))).call(),
            path,
        )
    }

    /// Sends a `POST` request and returns the status and body.
    pub fn post(&self, path: &str, body: &Value) -> Result<(u16, Value)> {
        let request = without_reuse(self.agent.post(format!("{}{path}", self.base)));
        read(self.by_user(request).send_json(body), path)
    }

    /// Sends a `PUT` request and returns the status and body.
    pub fn put(&self, path: &str, body: &Value) -> Result<(u16, Value)> {
        let request = without_reuse(self.agent.put(format!("{}{path}", self.base)));
        read(self.by_user(request).send_json(body), path)
    }

    /// An idempotent `PUT`, retried while the cluster is unavailable: see [`retry`].
    pub fn put_retrying(&self, path: &str, body: &Value) -> Result<(u16, Value)> {
        retry::while_transient(|| self.put(path, body), |(status, _)| *status == 503)
    }

    /// `POST`, retried while the cluster is unavailable and reports that nothing was done: see [`retry`].
    pub fn post_retrying(&self, path: &str, body: &Value) -> Result<(u16, Value)> {
        let is_refused = |(status, problem): &(u16, Value)| *status == 503 && problem["outcome"] == "refused";
        retry::while_transient(|| self.post(path, body), is_refused)
    }

    /// Sends a request with `body` unchanged and a JSON content type.
    pub fn request(&self, method: &str, path: &str, body: Option<&str>) -> Result<Answer> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.base))
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(user) = &self.user {
            request = request.header(header::AUTHORIZATION, user);
        }
        let answer = match body {
            // See `without_reuse`.
            Some(text) => self
                .agent
                .run(request.header(header::CONNECTION, "close").body(text.to_owned())?),
            None => self.agent.run(request.body(())?),
        };
        let mut answer = answer.with_context(|| format!("{method} {path}"))?;
        let text = answer.body_mut().read_to_string();
        Ok(Answer {
            status: answer.status().as_u16(),
            text: text.with_context(|| format!("read the answer to {method} {path}"))?,
            headers: answer.headers().clone(),
        })
    }

    /// Fetches `/metrics` and parses it as strictly as a scraper does.
    pub fn metrics(&self) -> Result<Metrics> {
        let answer = self.request("GET", "/metrics", None)?;
        ensure!(answer.status == 200, "/metrics: {} {}", answer.status, answer.text);
        let kind = answer.header("content-type");
        ensure!(kind.starts_with("text/plain; version=0.0.4"), "/metrics: {kind:?}");
        Metrics::parse(&answer.text)
    }

    /// Waits until the metric `name`, which has no labels, satisfies `holds`. See [`wait::until`] for `limit`.
    pub fn await_metric(&self, name: &str, limit: Duration, holds: impl Fn(f64) -> bool) -> Result<()> {
        wait::until(name, limit, || {
            let value = self.metrics()?.get(name, &[]).context("no such metric")?;
            ensure!(holds(value), "it is {value}");
            Ok(Some(()))
        })
    }

    /// Waits for a health warning of this kind whose message contains `text`.
    pub fn await_warning(&self, kind: &str, text: &str, limit: Duration) -> Result<()> {
        wait::until(&format!("the warning {text:?}"), limit, || {
            let warnings = self.get_ok("/v1/cluster")?["warnings"].take();
            let all = warnings.as_array().context("no list of warnings")?.iter();
            let mut messages = all
                .filter(|one| one["kind"] == kind)
                .filter_map(|one| one["message"].as_str());
            ensure!(messages.any(|message| message.contains(text)), "{warnings}");
            Ok(Some(()))
        })
    }

    /// Sends a `GET` request that must succeed.
    pub fn get_ok(&self, path: &str) -> Result<Value> {
        let (status, body) = self.get(path)?;
        ensure!(status == 200, "GET {path}: {status} {body}");
        Ok(body)
    }

    /// Like [`Http::put_retrying`], for a request that must create or update its resource. Returns the response body.
    pub fn put_ok(&self, path: &str, body: &Value) -> Result<Value> {
        let (status, response) = self.put_retrying(path, body)?;
        ensure!([200, 201].contains(&status), "PUT {path}: {status} {response}");
        Ok(response)
    }

    /// Like [`Http::post_retrying`], for a request that must get status 200. Returns the response body.
    pub fn post_ok(&self, path: &str, body: &Value) -> Result<Value> {
        let (status, response) = self.post_retrying(path, body)?;
        ensure!(status == 200, "POST {path}: {status} {response}");
        Ok(response)
    }

    /// Returns whether the node reports that it is ready for clients.
    pub fn is_ready(&self) -> Result<bool> {
        Ok(self.get("/readyz")?.0 == 200)
    }

    /// Creates a topic.
    pub fn create_topic(&self, topic: &str, queues: u32) -> Result<()> {
        self.put_ok(&format!("/v1/topics/{topic}"), &json!({ "queues": queues }))
            .map(drop)
    }

    /// Changes the settings of a topic that must exist.
    pub fn update_topic(&self, topic: &str, settings: &Value) -> Result<()> {
        let (status, response) = self.put_retrying(&format!("/v1/topics/{topic}"), settings)?;
        ensure!(status == 200, "update {topic} with {settings}: {status} {response}");
        Ok(())
    }

    /// Deletes a topic that must exist.
    pub fn delete_topic(&self, topic: &str) -> Result<()> {
        let response = self.request("DELETE", &format!("/v1/topics/{topic}"), None)?;
        ensure!(response.status == 204, "delete {topic}: {response:?}");
        Ok(())
    }

    /// Returns the members of a consumer group.
    pub fn members(&self, group: &str) -> Result<Vec<Value>> {
        let document = self.get_ok(&format!("/v1/consumer-groups/{group}"))?;
        let members = document["members"].as_array().cloned();
        members.with_context(|| format!("members in {document}"))
    }

    /// Returns the leader of a Raft group, as reported by this node.
    pub fn leader(&self, group: &str) -> Result<Option<String>> {
        let body = self.get_ok(&format!("/v1/groups/{group}"))?;
        Ok(body["leader"].as_str().map(str::to_owned))
    }

    /// Returns all Raft groups and their leaders, as reported by this node.
    pub fn leaders(&self) -> Result<BTreeMap<String, Option<String>>> {
        let body = self.get_ok("/v1/groups")?;
        let groups = body["items"].as_array().with_context(|| format!("items in {body}"))?;
        let leader = |group: &Value| {
            let name = group["name"].as_str().with_context(|| format!("name of {group}"))?;
            Ok((name.to_owned(), group["leader"].as_str().map(str::to_owned)))
        };
        groups.iter().map(leader).collect()
    }

    /// Returns the Raft groups that own the queues of a topic.
    pub fn owners(&self, topic: &str) -> Result<Vec<String>> {
        let path = format!("/v1/topics/{topic}/queues");
        let body = self.get_ok(&path)?;
        let queues = body["queues"].as_array().with_context(|| format!("queues in {body}"))?;
        let owner = |queue: &Value| {
            let group = queue["group"].as_str().with_context(|| format!("group of {queue}"))?;
            Ok(group.to_owned())
        };
        queues.iter().map(owner).collect()
    }

    /// Logs a digest point and returns the digests that the replicas computed at it. If the request times out before they have
    /// finished, waits for up to `timeout`, because another request would make them start over.
    pub fn digests(&self, group: &str, timeout: Duration) -> Result<Vec<Digest>> {
        let path = format!("/v1/groups/{group}/digest");
        let (status, mut body) = self.post(&path, &json!({}))?;
        let unfinished = body["detail"].as_str().and_then(|detail| {
            let (index, _) = detail.split_once(" at log index ")?.1.split_once(';')?;
            index.parse::<u64>().ok()
        });
        match unfinished {
            None => ensure!(status == 200, "POST {path}: {status} {body}"),
            Some(index) => {
                body = wait::at_most(&format!("the digests of {group} at {index}"), timeout, || {
                    let shown = self.get_ok(&format!("/v1/groups/{group}"))?;
                    let mut members = shown["members"].as_array().into_iter().flatten();
                    let is_done = members.all(|member| member["digest"]["index"] == index);
                    Ok(is_done.then_some(shown))
                })?;
            }
        }
        let Some(members) = body["members"].as_array() else {
            bail!("POST {path}: no members in {body}")
        };
        members
            .iter()
            .filter(|member| !member["digest"].is_null())
            .map(|member| {
                let digest = &member["digest"];
                Ok(Digest {
                    node: member["node"].as_str().context("node of a member")?.to_owned(),
                    index: digest["index"].as_u64().with_context(|| format!("index of {digest}"))?,
                    value: digest["value"].to_string(),
                })
            })
            .collect()
    }
}

fn read(answer: Result<ureq::http::Response<ureq::Body>, ureq::Error>, path: &str) -> Result<(u16, Value)> {
    let mut answer = answer.with_context(|| path.to_owned())?;
    let status = answer.status().as_u16();
    let text = answer
        .body_mut()
        .read_to_string()
        .with_context(|| format!("read the answer to {path}"))?;
    Ok((status, serde_json::from_str(&text).unwrap_or(Value::String(text))))
}

impl Metrics {
    /// Returns the value of the series with this name and exactly these labels.
    pub fn get(&self, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
        let labels = labels
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        self.0.get(&(name.to_owned(), labels.collect())).copied()
    }

    /// Returns the sum of all series with this name.
    pub fn sum(&self, name: &str) -> f64 {
        let of_name = self.0.iter().filter(|((known, _), _)| known == name);
        of_name.map(|(_, value)| value).sum()
    }

    /// Returns every metric name with its label names. Dashboards and alerts depend on these.
    pub fn names(&self) -> BTreeSet<String> {
        let names = self.0.keys().map(|(name, labels)| {
            let labels: Vec<&str> = labels.keys().map(String::as_str).collect();
            format!("{name}{{{}}}", labels.join(","))
        });
        names.collect()
    }

    /// Returns whether any series has this name.
    pub fn has(&self, name: &str) -> bool {
        self.0.keys().any(|(known, _)| known == name)
    }

    /// Reads the Prometheus text format: every line, every name of one declared kind, every series once.
    fn parse(text: &str) -> Result<Self> {
        ensure!(text.ends_with('\n'), "the last line does not end");
        let mut kinds = BTreeMap::new();
        let mut values = BTreeMap::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            if let Some(comment) = line.strip_prefix("# ") {
                if let ["TYPE", name, kind] = comment.split(' ').collect::<Vec<_>>()[..] {
                    ensure!(["counter", "gauge", "histogram"].contains(&kind), "{line}");
                    ensure!(kinds.insert(name, kind).is_none(), "declared again: {line}");
                }
                continue;
            }
            let (name, labels, value) = sample(line).with_context(|| line.to_owned())?;
            ensure!(is_declared(&kinds, name), "not declared: {line}");
            ensure!(
                values.insert((name.to_owned(), labels), value).is_none(),
                "again: {line}"
            );
        }
        Ok(Self(values))
    }
}

fn is_declared(kinds: &BTreeMap<&str, &str>, name: &str) -> bool {
    let parts = ["_bucket", "_sum", "_count"].iter();
    let histogram = parts.filter_map(|part| name.strip_suffix(part));
    kinds.get(name).is_some_and(|kind| *kind != "histogram")
        || histogram.into_iter().any(|name| kinds.get(name) == Some(&"histogram"))
}

/// `name{label="value",…} value`
fn sample(line: &str) -> Result<(&str, BTreeMap<String, String>, f64)> {
    let (name, mut rest) = name(line)?;
    let mut labels = BTreeMap::new();
    if let Some(inside) = rest.strip_prefix('{') {
        rest = inside;
        while !rest.starts_with('}') {
            let (label, after) = self::name(rest)?;
            let (value, after) = quoted(after.strip_prefix("=\"").context("a label without a value")?)?;
            ensure!(labels.insert(label.to_owned(), value).is_none(), "{label} twice");
            ensure!(after.starts_with([',', '}']), "after {label}: {after}");
            rest = after.strip_prefix(',').unwrap_or(after);
        }
        rest = &rest[1..];
    }
    let value = rest.strip_prefix(' ').context("no value")?;
    Ok((name, labels, value.parse()?))
}

fn name(text: &str) -> Result<(&str, &str)> {
    let end = text.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let (name, rest) = text.split_at(end.unwrap_or(text.len()));
    ensure!(
        name.starts_with(|first: char| !first.is_ascii_digit()),
        "no name: {text}"
    );
    Ok((name, rest))
}

/// The text up to the closing quote, and what follows it.
fn quoted(text: &str) -> Result<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return Ok((value, &text[at + 1..])),
            '\\' => match characters.next() {
                Some((_, 'n')) => value.push('\n'),
                Some((_, escaped @ ('\\' | '"'))) => value.push(escaped),
                other => bail!("after a backslash: {other:?}"),
            },
            other => value.push(other),
        }
    }
    bail!("no closing quote: {text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_parsed_with_exact_names_and_labels() {
        let text = "# HELP a what it is\n# TYPE a gauge\na 1\na{b=\"c,\\\"}\",d=\"\"} -2.5e3\n\
                    # TYPE h histogram\nh_bucket{le=\"+Inf\"} 3\nh_sum 0.5\nh_count 3\n";
        let metrics = Metrics::parse(text).unwrap();
        assert_eq!(metrics.get("a", &[]), Some(1.0));
        assert_eq!(metrics.get("a", &[("b", "c,\"}"), ("d", "")]), Some(-2500.0));
        assert_eq!(metrics.get("a", &[("b", "c")]), None);
        assert_eq!(metrics.get("h_bucket", &[("le", "+Inf")]), Some(3.0));
        assert!(metrics.has("h_sum") && !metrics.has("h"));
        let names = ["a{b,d}", "a{}", "h_bucket{le}", "h_count{}", "h_sum{}"];
        assert!(metrics.names().iter().eq(names), "{:?}", metrics.names());
    }

    #[test]
    fn malformed_metrics_are_rejected() {
        let wrong = [
            "a",
            "a one",
            "a{b=\"c\"",
            "a{b=c} 1",
            "a{b=\"c\"}1",
            "a{b=\"c\",b=\"d\"} 1",
            "a{b=\"c\"d=\"e\"} 1",
            "a 1\na 1",
            "1a 1",
            "other 1",
            "a 1 2 3",
        ];
        for line in wrong {
            assert!(Metrics::parse(&format!("# TYPE a gauge\n{line}\n")).is_err(), "{line}");
        }
        assert!(Metrics::parse("# TYPE a gauge\na 1").is_err(), "unended line");
        assert!(Metrics::parse("a 1\n").is_err(), "undeclared");
    }
}
