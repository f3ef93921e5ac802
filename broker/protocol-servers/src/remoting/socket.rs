//! Wraps a client's socket, with or without TLS.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::sync::Arc;

use bytes::BufMut;
use flotilla_transport::tls::TlsSession;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio_rustls::rustls::ServerConfig;

/// A non-blocking client socket. Only [`Self::readable`] and [`Self::writable`] wait.
#[derive(Debug)]
pub struct ClientSocket {
    socket: TcpStream,
    tls: Option<Box<TlsSession>>,
}

impl ClientSocket {
    /// Wraps a socket, initially without TLS.
    pub fn new(socket: TcpStream) -> Self {
        Self { socket, tls: None }
    }

    /// Returns whether the connection uses TLS.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Switches to TLS. `first` holds the bytes of the handshake that were already read.
    pub fn begin_tls(&mut self, config: Arc<ServerConfig>, first: &[u8]) -> io::Result<()> {
        self.tls = Some(Box::new(TlsSession::begin(config, &self.socket, first)?));
        Ok(())
    }

    /// Returns whether the TLS handshake has timed out.
    pub fn is_handshake_overdue(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_handshake_overdue())
    }

    /// Waits until the socket is readable.
    pub async fn readable(&self) -> io::Result<()> {
        match &self.tls {
            Some(tls) if tls.has_received() => Ok(()),
            _ => self.socket.readable().await,
        }
    }

    /// Waits until the socket is writable.
    pub async fn writable(&self) -> io::Result<()> {
        self.socket.writable().await
    }

    /// Reads the available bytes. Returns 0 at the end of the stream.
    pub fn read(&mut self, buffer: &mut impl BufMut) -> io::Result<usize> {
        match &mut self.tls {
            None => read_plain(&self.socket, buffer),
            Some(tls) => tls.read(&self.socket, buffer),
        }
    }

    /// Writes as much as the socket accepts now. After `WouldBlock` the caller must retry with the same bytes.
    pub fn write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match (&mut self.tls, slices) {
            // `send` takes a shorter path through the kernel than `writev`.
            (None, [one]) => self.socket.try_write(one),
            (None, _) => self.socket.try_write_vectored(slices),
            (Some(tls), _) => tls.write(&self.socket, slices),
        }
    }

    /// Returns whether TLS has records of its own to send: see [`Self::flush_tls`].
    pub fn has_pending_tls_output(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Sends the pending TLS records.
    pub fn flush_tls(&mut self) -> io::Result<()> {
        self.tls.as_mut().map_or(Ok(0), |tls| tls.send(&self.socket)).map(drop)
    }

    /// Returns whether received bytes are still unread. Queries the kernel, because the runtime may not have seen them
    /// yet.
    pub fn has_unread_bytes(&self) -> bool {
        let mut byte = [MaybeUninit::uninit()];
        self.tls.as_ref().is_some_and(|tls| tls.has_received())
            || SockRef::from(&self.socket).peek(&mut byte).is_ok_and(|bytes| bytes > 0)
    }

    /// Returns whether the kernel has sent all written bytes.
    pub fn has_sent_all(&self) -> bool {
        // With this mark a socket is writable only while it holds no unsent byte.
        let marked = SockRef::from(&self.socket).set_tcp_notsent_lowat(1);
        let mut fds = [PollFd::new(&self.socket, PollFlags::OUT)];
        marked.is_ok() && poll(&mut fds, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// Arranges an orderly close instead of a reset, so that all written bytes arrive.
    pub fn close_gracefully(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.end(&self.socket);
        }
        let _ = SockRef::from(&self.socket).set_linger(None);
    }
}

/// Reads without TLS. A short read has drained the socket, so it clears the runtime's readiness and saves an empty
/// read.
fn read_plain(socket: &TcpStream, buffer: &mut impl BufMut) -> io::Result<usize> {
    let offered = buffer.chunk_mut().len();
    let mut read = 0;
    // The runtime clears only the readiness from before this call, not that of bytes that arrived meanwhile.
    let filled = socket.try_io(Interest::READABLE, || {
        read = socket.try_read_buf(buffer)?;
        match read {
            1.. if read < offered => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(read),
        }
    });
    if read > 0 { Ok(read) } else { filled }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// A wire, and its client, which reads nothing.
    async fn connected() -> (ClientSocket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let wire = ClientSocket::new(listener.accept().await.unwrap().0);
        wire.writable().await.unwrap();
        (wire, client)
    }

    #[tokio::test]
    async fn has_sent_all_is_false_when_the_client_buffer_is_full() {
        let (mut wire, _client) = connected().await;
        wire.write(&[IoSlice::new(b"short")]).unwrap();
        assert!(wire.has_sent_all());

        let (mut wire, _client) = connected().await;
        while wire.write(&[IoSlice::new(&[0; 16 << 10])]).is_ok() {}
        assert!(!wire.has_sent_all());
    }
}
