//! A remoting client on simulated time, with one connection and no retries.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::BytesMut;
use flotilla_api::remoting::frame::{self, RemotingCommand};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::remoting_port;

/// The default request timeout, the same as that of the official clients.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection to one node, re-established after an error.
pub struct Caller {
    port: u16,
    timeout: Duration,
    stream: Option<TcpStream>,
    buffer: BytesMut,
    next_opaque: i32,
}

impl Caller {
    /// Creates a client of a node.
    pub fn new(node: u16) -> Self {
        Self {
            port: remoting_port(node),
            timeout: REQUEST_TIMEOUT,
            stream: None,
            buffer: BytesMut::new(),
            next_opaque: 1,
        }
    }

    /// Sets how long a call waits for its response.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends a request and waits for its response. After an error, the outcome of the request is unknown.
    pub async fn call(&mut self, request: RemotingCommand) -> Result<RemotingCommand> {
        let answer = timeout(self.timeout, self.ask(request)).await;
        let answer = answer.map_err(anyhow::Error::from).and_then(|answer| answer);
        if answer.is_err() {
            self.stream = None;
        }
        answer
    }

    async fn ask(&mut self, request: RemotingCommand) -> Result<RemotingCommand> {
        let opaque = self.tell(request).await?;
        loop {
            let answer = self.next().await?;
            if answer.is_response() && answer.opaque == opaque {
                return Ok(answer);
            }
        }
    }

    /// Sends a request and returns its id.
    pub async fn tell(&mut self, mut request: RemotingCommand) -> Result<i32> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                self.buffer.clear();
                let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
                let stream = TcpStream::connect(address).await.context("connect")?;
                self.stream.insert(stream)
            }
        };
        request.opaque = self.next_opaque;
        self.next_opaque = self.next_opaque.wrapping_add(1);
        let mut out = BytesMut::new();
        request.encode(&mut out);
        stream.write_all(&out).await.context("send")?;
        Ok(request.opaque)
    }

    /// Returns the next frame: a response, or a request from the node.
    pub async fn next(&mut self) -> Result<RemotingCommand> {
        loop {
            if let Some(frame) = frame::decode(&mut self.buffer).context("read a frame")? {
                return Ok(frame);
            }
            let stream = self.stream.as_mut().context("not connected")?;
            let count = stream.read_buf(&mut self.buffer).await.context("wait for a frame")?;
            ensure!(count > 0, "the node closed the connection");
        }
    }
}
