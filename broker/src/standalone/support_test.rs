//! Polling and an HTTP client for the tests of a standalone cluster.

use std::time::{Duration, Instant};

use flotilla_process::timeouts::HANG;
use serde_json::Value;
use ureq::http::Response;
use ureq::{Agent, Body};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls until `condition` returns a value.
pub fn until<T>(what: &str, condition: impl Fn() -> Option<T>) -> T {
    let deadline = Instant::now() + HANG;
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn agent() -> Agent {
    Agent::new_with_config(Agent::config_builder().http_status_as_error(false).build())
}

fn status_and_body(response: Result<Response<Body>, ureq::Error>) -> (u16, String) {
    let mut response = response.unwrap();
    (
        response.status().as_u16(),
        response.body_mut().read_to_string().unwrap(),
    )
}

/// The status and the body of one request.
pub fn get(url: &str) -> (u16, String) {
    status_and_body(agent().get(url).call())
}

/// Makes requests that must succeed.
pub struct Client {
    /// How long a request is retried after 503. A stall causes that status: it expires deadlines and starts elections.
    pub retry_for: Duration,
}

impl Client {
    pub const RETRYING: Self = Self { retry_for: HANG };

    pub fn get(&self, url: &str) -> Value {
        self.call(url, || get(url))
    }

    pub fn put(&self, url: &str, body: &Value) -> Value {
        self.call(url, || status_and_body(agent().put(url).send_json(body)))
    }

    /// A retry may store a message twice.
    pub fn post(&self, url: &str, body: &Value) -> Value {
        self.call(url, || status_and_body(agent().post(url).send_json(body)))
    }

    fn call(&self, url: &str, request: impl Fn() -> (u16, String)) -> Value {
        let deadline = Instant::now() + self.retry_for;
        loop {
            match request() {
                (200..300, body) => return serde_json::from_str(&body).unwrap(),
                (503, _) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
                (status, body) => panic!("{url}: {status} {body}"),
            }
        }
    }
}
