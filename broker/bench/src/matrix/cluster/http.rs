//! Calls the admin API with one connection per request, which uses the load generator's TLS configuration.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::de::DeserializeOwned;

use super::super::security;
use crate::stream::BlockingStream;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The admin API of one process on loopback.
pub(super) struct AdminApi {
    pub(super) port: u16,
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) body: String,
}

impl AdminApi {
    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        Ok(serde_json::from_str(&self.get_text(path)?)?)
    }

    pub(super) fn get_text(&self, path: &str) -> anyhow::Result<String> {
        let response = self.call("GET", path, "")?;
        ensure!(response.status == 200, "GET {path} did not return status 200");
        Ok(response.body)
    }

    /// Sends a request, and fails unless it succeeds.
    pub(super) fn change(&self, method: &str, path: &str, body: &str) -> anyhow::Result<()> {
        let status = self.call(method, path, body)?.status;
        ensure!(status / 100 == 2, "{method} {path} returned status {status}");
        Ok(())
    }

    pub(super) fn call(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Response> {
        self.call_within(TIMEOUT, method, path, body)
    }

    pub(super) fn call_within(
        &self,
        timeout: Duration,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<Response> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        let mut stream = BlockingStream::connect(address, TIMEOUT)?;
        stream.socket.set_read_timeout(Some(timeout))?;
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\n{}Content-Type: application/json\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            security::authorization(),
            body.len()
        );
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let status = response.get(9..12).and_then(|digits| digits.parse().ok());
        let head_bytes = response
            .find("\r\n\r\n")
            .context("HTTP response header is incomplete")?;
        Ok(Response {
            status: status.context("HTTP response has no status line")?,
            body: response.split_off(head_bytes + 4),
        })
    }
}
