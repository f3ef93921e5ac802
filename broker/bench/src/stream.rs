//! Blocking and async connections that use TLS if [`crate::trust`] is configured.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::net::TcpStream;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use flotilla_client::blocking::{self, BlockingClient, Socket};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConnection;
use tokio_util::either::Either;

use crate::credentials::signer;
use crate::trust;

const READ_BYTES: usize = 64 * 1024;

/// A blocking connection. One thread may read from a clone while another writes.
#[derive(Debug, Clone)]
pub(crate) struct BlockingStream {
    /// Exposed for setting timeouts.
    pub(crate) socket: Arc<TcpStream>,
    session: Option<Arc<Mutex<ClientConnection>>>,
    /// Received bytes; those from `begin` on are not decrypted yet.
    received: Vec<u8>,
    begin: usize,
}

impl BlockingStream {
    /// Connects within `timeout`, which also applies to each write.
    pub(crate) fn connect(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let socket = blocking::connect(address, timeout)?;
        let session = match trust::tls() {
            None => None,
            Some(config) => {
                let begun = ClientConnection::new(config, trust::placeholder_name()?);
                let mut session = begun.map_err(io::Error::other)?;
                // No limit is needed: every write is sent immediately.
                session.set_buffer_limit(None);
                socket.set_read_timeout(Some(timeout))?;
                while session.is_handshaking() {
                    session.complete_io(&mut &socket)?;
                }
                Some(Arc::new(Mutex::new(session)))
            }
        };
        Ok(Self {
            socket: Arc::new(socket),
            session,
            received: Vec::new(),
            begin: 0,
        })
    }
}

impl Socket for BlockingStream {
    fn tcp(&self) -> &TcpStream {
        &self.socket
    }
}

/// For setup requests, and for modes that need no event loop.
pub(crate) type RemotingClient = BlockingClient<BlockingStream>;

pub(crate) fn connect_remoting(address: SocketAddr, timeout: Duration) -> io::Result<RemotingClient> {
    Ok(BlockingClient::new(
        BlockingStream::connect(address, timeout)?,
        signer().cloned(),
    ))
}

impl Read for BlockingStream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let Some(session) = &self.session else {
            return (&*self.socket).read(out);
        };
        loop {
            {
                let mut session = session.lock().unwrap_or_else(PoisonError::into_inner);
                while self.begin < self.received.len() {
                    match session.reader().read(out) {
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        read => return read,
                    }
                    self.begin += session.read_tls(&mut &self.received[self.begin..])?;
                    session.process_new_packets().map_err(io::Error::other)?;
                }
                match session.reader().read(out) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    read => return read,
                }
            }
            self.received.resize(READ_BYTES, 0);
            let read = (&*self.socket).read(&mut self.received);
            self.begin = 0;
            self.received.truncate(*read.as_ref().unwrap_or(&0));
            if read? == 0 {
                return Ok(0);
            }
        }
    }
}

impl Write for BlockingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(session) = &self.session else {
            return (&*self.socket).write(bytes);
        };
        let mut encrypted = Vec::with_capacity(bytes.len() + 1024);
        {
            let mut session = session.lock().unwrap_or_else(PoisonError::into_inner);
            session.writer().write_all(bytes)?;
            while session.wants_write() {
                session.write_tls(&mut encrypted)?;
            }
        }
        (&*self.socket).write_all(&encrypted)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An async connection.
pub(crate) type AsyncStream = Either<TlsStream<tokio::net::TcpStream>, tokio::net::TcpStream>;

/// Opens an async connection.
pub(crate) async fn connect(address: SocketAddr) -> io::Result<AsyncStream> {
    let stream = tokio::net::TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(match trust::tls() {
        None => Either::Right(stream),
        Some(config) => Either::Left(
            TlsConnector::from(config)
                .connect(trust::placeholder_name()?, stream)
                .await?,
        ),
    })
}
