//! Raw TCP connections that send arbitrary bytes to a port and capture the response.

use std::io::{self, Write as _};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_client::blocking::{self, BlockingClient};

use crate::timing;

/// How long a connection may take.
const CONNECT: Duration = Duration::from_secs(5);
/// How long a server may take to accept bytes, respond or close.
pub const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// How a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The server closed the connection, in order or by a reset.
    Closed,
    /// It kept it open for all of the time.
    Open,
}

/// A connection to a local port.
pub struct Raw(BlockingClient);

impl Raw {
    /// Connects.
    pub fn connect(port: u16) -> Result<Self> {
        let address = ([127, 0, 0, 1], port).into();
        let stream =
            blocking::connect(address, timing::timeout(CONNECT)).with_context(|| format!("connect to {address}"))?;
        stream.set_write_timeout(Some(timing::timeout(IO_TIMEOUT)))?;
        Ok(Self(BlockingClient::new(stream, None)))
    }

    /// Sets the write timeout.
    pub fn set_write_patience(&mut self, timeout: Duration) -> Result<()> {
        Ok(self.0.stream.set_write_timeout(Some(timeout))?)
    }

    /// Sends bytes. Returns false if the server no longer accepts them.
    pub fn send(&mut self, bytes: &[u8]) -> Result<bool> {
        match self.0.stream.write_all(bytes) {
            Ok(()) => Ok(true),
            Err(error) if is_close(&error) => Ok(false),
            Err(error) => Err(error).context("the server neither takes bytes nor closes"),
        }
    }

    /// Shuts down the write half.
    pub fn finish(&self) {
        // A server that closed already is as well.
        let _ = self.0.stream.shutdown(Shutdown::Write);
    }

    /// Sends a request.
    pub fn ask(&mut self, request: &RemotingCommand) -> Result<()> {
        self.0.write(request).context("write the request")
    }

    /// Reads the next remoting frame.
    pub fn answer(&mut self) -> Result<RemotingCommand> {
        self.0
            .wait_for(timing::timeout(IO_TIMEOUT), |_| true)
            .context("read the answer")
    }

    /// Reads exactly `count` bytes.
    pub fn exactly(&mut self, count: usize) -> Result<Vec<u8>> {
        while self.0.input.len() < count {
            self.0.fill(timing::timeout(IO_TIMEOUT))?;
        }
        Ok(self.0.input.split_to(count).to_vec())
    }

    /// Reads until the server closes the connection or the timeout expires.
    pub fn rest(&mut self, timeout: Duration) -> Result<(Vec<u8>, End)> {
        let deadline = Instant::now() + timeout;
        let end = loop {
            match self.0.fill(deadline.saturating_duration_since(Instant::now())) {
                Err(error) if error.kind() == io::ErrorKind::TimedOut => break End::Open,
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof || is_close(&error) => break End::Closed,
                filled => filled?,
            }
        };
        Ok((self.0.input.split().to_vec(), end))
    }
}

/// Sends bytes on a new connection, and reads until the server closes it.
pub fn converse(port: u16, bytes: &[u8], timeout: Duration) -> Result<(Vec<u8>, End)> {
    let mut raw = Raw::connect(port)?;
    raw.send(bytes)?;
    raw.rest(timeout)
}

/// Like [`converse`], but shuts down the write half after sending.
pub fn converse_and_finish(port: u16, bytes: &[u8]) -> Result<(Vec<u8>, End)> {
    let mut raw = Raw::connect(port)?;
    raw.send(bytes)?;
    raw.finish();
    raw.rest(timing::timeout(IO_TIMEOUT))
}

fn is_close(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionAborted
    )
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn converse_returns_received_bytes_and_connection_state() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = std::thread::spawn(move || {
            let (mut first, _) = listener.accept().unwrap();
            first.write_all(b"go away").unwrap();
            drop(first);
            listener.accept().unwrap()
        });
        assert_eq!(
            converse(port, b"", timing::timeout(IO_TIMEOUT)).unwrap(),
            (b"go away".to_vec(), End::Closed)
        );
        assert_eq!(
            converse(port, b"", Duration::from_millis(50)).unwrap(),
            (Vec::new(), End::Open)
        );
        server.join().unwrap();
    }
}
