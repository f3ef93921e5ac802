//! Sends remoting requests over one blocking connection: single calls, or pipelined ones.

use std::cell::RefCell;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::BytesMut;
use flotilla_api::remoting::codes::response;
use flotilla_api::remoting::frame::{self, RemotingCommand};
use flotilla_api::remoting::signature::Signer;

thread_local! {
    /// Shared, because a thread may hold thousands of connections.
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; 256 << 10]);
}

/// A TCP connection, with or without TLS.
pub trait Socket: Read + Write {
    fn tcp(&self) -> &TcpStream;
}

impl Socket for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }
}

/// Connects within `timeout`, which also applies to each write.
pub fn connect(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_nodelay(true)?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

/// A connection to one node. Every wait ends with a `TimedOut` error after its `timeout`.
pub struct BlockingClient<S = TcpStream> {
    pub stream: S,
    /// Received bytes that are not decoded yet.
    pub input: BytesMut,
    /// Signs all requests.
    pub signer: Option<Signer>,
    next_opaque: i32,
}

impl<S: Socket> BlockingClient<S> {
    pub fn new(stream: S, signer: Option<Signer>) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            signer,
            next_opaque: 1,
        }
    }

    /// Sends a request and returns its id.
    pub fn send(&mut self, request: RemotingCommand) -> io::Result<i32> {
        Ok(self.send_all([request])?[0])
    }

    /// Sends requests in one write, and returns their ids.
    pub fn send_all(&mut self, requests: impl IntoIterator<Item = RemotingCommand>) -> io::Result<Vec<i32>> {
        let (mut ids, mut out) = (Vec::new(), BytesMut::new());
        for mut request in requests {
            request.opaque = self.next_opaque;
            self.next_opaque = self.next_opaque.wrapping_add(1);
            if let Some(signer) = &self.signer {
                signer.sign(&mut request);
            }
            request.encode(&mut out);
            ids.push(request.opaque);
        }
        self.stream.write_all(&out).map(|()| ids)
    }

    /// Writes a frame unchanged.
    pub fn write(&mut self, frame: &RemotingCommand) -> io::Result<()> {
        let mut out = BytesMut::new();
        frame.encode(&mut out);
        self.stream.write_all(&out)
    }

    /// Waits for more [`Self::input`]. Fails with `UnexpectedEof` if the server has closed the connection.
    pub fn fill(&mut self, timeout: Duration) -> io::Result<()> {
        if timeout.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        self.stream.tcp().set_read_timeout(Some(timeout))?;
        let count = READ_BUFFER.with_borrow_mut(|buffer| {
            loop {
                match self.stream.read(buffer) {
                    // On Linux, a read with a timeout fails with `EINTR` when the process was frozen and resumed.
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    read => return read.inspect(|count| self.input.extend_from_slice(&buffer[..*count])),
                }
            }
        });
        match count {
            Ok(0) => Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the server closed the connection",
            )),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(ErrorKind::TimedOut.into()),
            count => count.map(drop),
        }
    }

    /// Returns the next frame that is `wanted`, and drops those before it.
    pub fn wait_for(
        &mut self,
        timeout: Duration,
        wanted: impl Fn(&RemotingCommand) -> bool,
    ) -> io::Result<RemotingCommand> {
        let deadline = Instant::now() + timeout;
        loop {
            match frame::decode(&mut self.input).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))? {
                Some(frame) if wanted(&frame) => return Ok(frame),
                Some(_) => {}
                None => self.fill(deadline.saturating_duration_since(Instant::now()))?,
            }
        }
    }

    /// Returns the next response.
    pub fn receive(&mut self, timeout: Duration) -> io::Result<RemotingCommand> {
        self.wait_for(timeout, RemotingCommand::is_response)
    }

    /// Returns the response to the request with the id `opaque`.
    pub fn response_to(&mut self, opaque: i32, timeout: Duration) -> io::Result<RemotingCommand> {
        self.wait_for(timeout, |frame| frame.is_response() && frame.opaque == opaque)
    }

    /// Sends a request and waits for its response.
    pub fn call(&mut self, request: RemotingCommand, timeout: Duration) -> io::Result<RemotingCommand> {
        let opaque = self.send(request)?;
        self.response_to(opaque, timeout)
    }

    /// Like [`Self::call`], but fails with the server's remark unless the response code is success.
    pub fn call_checked(&mut self, request: RemotingCommand, timeout: Duration) -> anyhow::Result<RemotingCommand> {
        let code = request.code;
        let response = self.call(request, timeout);
        let response = response.with_context(|| format!("failed to call request code {code}"))?;
        ensure!(
            response.code == response::SUCCESS,
            "request {code} failed with response code {}: {}",
            response.code,
            response.remark.unwrap_or_default()
        );
        Ok(response)
    }
}
