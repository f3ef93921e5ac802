//! An admin API client on simulated time. It sends one HTTP/1.0 request per connection, so responses are never chunked.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::http_port;

/// How long a request may take.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Sends a request to a process and returns the status and JSON body.
pub async fn request(process: u16, method: &str, path: &str, body: &Value) -> Result<(u16, Value)> {
    timeout(TIMEOUT, exchange(http_port(process), method, path, body)).await?
}

/// Like [`request`], for one that must succeed.
pub async fn call(process: u16, method: &str, path: &str, body: &Value) -> Result<Value> {
    let (status, document) = request(process, method, path, body).await?;
    ensure!((200..300).contains(&status), "{method} {path}: {status} {document}");
    Ok(document)
}

/// Returns the elements of a JSON array, and none for any other value.
pub fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Returns whether a request failed before it was sent.
pub fn is_unsent(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<io::Error>();
    error.is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

async fn exchange(port: u16, method: &str, path: &str, body: &Value) -> Result<(u16, Value)> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut stream = TcpStream::connect(address).await?;
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.0\r\nhost: {address}\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n\r\n"
    );
    stream.write_all((head + &body).as_bytes()).await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    let answer = String::from_utf8(answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no answer")?;
    let status = head.split(' ').nth(1).context("no status")?.parse()?;
    Ok((status, serde_json::from_str(body).unwrap_or(Value::Null)))
}
