//! Non-blocking TLS for a socket that the caller's own event loop drives. Like the socket, it reads and writes as much
//! as it can and never waits.

use std::io::{self, BufRead, IoSlice, Read, Write};
use std::sync::Arc;
use std::time::Instant;

use bytes::BufMut;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio_rustls::rustls::{ServerConfig, ServerConnection};

use super::HANDSHAKE_TIMEOUT;

/// Maximum socket reads per call, for fairness. Each is a few KiB.
const READS_MAX: usize = 16;

#[derive(Debug)]
pub struct TlsSession {
    tls: ServerConnection,
    begun: Instant,
    /// Decrypted bytes that have not been read yet.
    received: usize,
    /// Whether the client has closed its write side.
    ended: bool,
    /// Plaintext bytes that are encrypted but not yet reported as written. They are reported as they leave, so that the
    /// caller knows how much is queued for the client.
    taken: usize,
}

/// Adapts a socket to the `Read` and `Write` traits that rustls needs.
struct NonBlockingSocket<'a>(&'a TcpStream);

impl Read for NonBlockingSocket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for NonBlockingSocket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TlsSession {
    /// Starts a session on a connection from which `first` has already been read.
    pub fn begin(config: Arc<ServerConfig>, socket: &TcpStream, mut first: &[u8]) -> io::Result<Self> {
        let mut session = Self {
            tls: ServerConnection::new(config).map_err(io::Error::other)?,
            begun: Instant::now(),
            received: 0,
            ended: false,
            taken: 0,
        };
        while !first.is_empty() {
            session.tls.read_tls(&mut first)?;
            session.process(socket)?;
        }
        Ok(session)
    }

    /// Returns true if the handshake has timed out.
    pub fn is_handshake_overdue(&self) -> bool {
        self.tls.is_handshaking() && self.begun.elapsed() > HANDSHAKE_TIMEOUT
    }

    /// Returns true if [`Self::read`] can return without reading from the socket.
    pub fn has_received(&self) -> bool {
        self.received > 0 || self.ended
    }

    /// Returns true if the session has pending TLS output.
    pub fn wants_write(&self) -> bool {
        self.tls.wants_write()
    }

    /// Reads the available plaintext. Returns 0 at the end of the stream.
    pub fn read(&mut self, socket: &TcpStream, buffer: &mut impl BufMut) -> io::Result<usize> {
        let before = buffer.remaining_mut();
        for _ in 0..READS_MAX {
            self.drain_plaintext(buffer)?;
            if self.ended || !buffer.has_remaining_mut() {
                break;
            }
            let received = match self.tls.read_tls(&mut NonBlockingSocket(socket)) {
                // Tolerate a missing `close_notify`: the framing detects truncation.
                Ok(0) => {
                    self.ended = true;
                    Ok(())
                }
                Ok(_) => self.process(socket),
                Err(error) => Err(error),
            };
            match received {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // Return the bytes read so far; the next call hits the error again.
                Err(_) if buffer.remaining_mut() < before => break,
                Err(error) => return Err(error),
            }
        }
        self.drain_plaintext(buffer)?;
        match before - buffer.remaining_mut() {
            0 if !self.ended => Err(io::ErrorKind::WouldBlock.into()),
            read => Ok(read),
        }
    }

    fn drain_plaintext(&mut self, buffer: &mut impl BufMut) -> io::Result<()> {
        while self.received > 0 && buffer.has_remaining_mut() {
            let mut reader = self.tls.reader();
            let bytes = reader.fill_buf()?;
            let count = bytes.len().min(buffer.remaining_mut());
            buffer.put_slice(&bytes[..count]);
            reader.consume(count);
            self.received -= count;
        }
        Ok(())
    }

    /// Decrypts the received records and advances the handshake.
    fn process(&mut self, socket: &TcpStream) -> io::Result<()> {
        let processed = self.tls.process_new_packets();
        if processed.is_err() {
            // Send the alert and close gracefully, because a reset would drop it.
            let _ = SockRef::from(socket).set_linger(None);
            let _ = self.send(socket);
        }
        let state = processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        self.received = state.plaintext_bytes_to_read();
        self.ended |= state.peer_has_closed();
        self.send(socket)?;
        Ok(())
    }

    /// Sends as much encrypted data as the socket accepts, and returns the number of bytes sent.
    pub fn send(&mut self, socket: &TcpStream) -> io::Result<usize> {
        let mut sent = 0;
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut NonBlockingSocket(socket)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => sent += written,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(sent)
    }

    /// Writes as much as the socket accepts. After `WouldBlock`, the caller must retry with the same bytes.
    pub fn write(&mut self, socket: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.taken == 0 {
            self.taken = self.tls.writer().write_vectored(slices)?;
        }
        let sent = self.send(socket)?;
        // Ciphertext is longer than plaintext, so report the last plaintext byte only once all ciphertext has left.
        let written = match self.tls.wants_write() {
            true => sent.min(self.taken.saturating_sub(1)),
            false => self.taken,
        };
        self.taken -= written;
        match written {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            written => Ok(written),
        }
    }

    /// Sends `close_notify`. Call it after all data has been sent.
    pub fn end(&mut self, socket: &TcpStream) {
        self.tls.send_close_notify();
        // A client that misses it sees the connection close.
        let _ = self.send(socket);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use flotilla_config::Settings;
    use flotilla_process::metrics::Metrics;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;
    use tokio_rustls::rustls::pki_types::pem::PemObject;
    use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
    use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

    use super::super::certificate::ServerCertificate;
    use super::*;

    const ASKED_BYTES: usize = 200_000;
    const RESPONSE_BYTES: usize = 3_000_000;

    fn pattern(length: usize) -> Vec<u8> {
        (0..length).map(|number| (number % 251) as u8).collect()
    }

    /// Configurations of a server with a certificate of its own, and of a client that trusts it.
    fn configs() -> (Arc<ServerConfig>, Arc<ClientConfig>) {
        let directory = tempfile::tempdir().unwrap();
        let settings = Settings {
            data: directory.path().to_owned(),
            ..Settings::default()
        };
        let server =
            Arc::new(ServerCertificate::open(&settings, Arc::new(Metrics::new())).unwrap()).server_config(None);
        let mut trusted = RootCertStore::empty();
        let own = CertificateDer::from_pem_file(directory.path().join("certificate.pem"));
        trusted.add(own.unwrap()).unwrap();
        let client = ClientConfig::builder_with_provider(server.crypto_provider().clone());
        let client = client.with_safe_default_protocol_versions().unwrap();
        let client = client.with_root_certificates(trusted).with_no_client_auth();
        (server, Arc::new(client))
    }

    /// The client asks at length, reads nothing until the server is `blocked`, then all of a long answer, and takes leave.
    fn ask(config: Arc<ClientConfig>, address: std::net::SocketAddr, blocked: &mpsc::Receiver<()>) {
        let socket = std::net::TcpStream::connect(address).unwrap();
        // Else the systems at both ends take all of the answer.
        SockRef::from(&socket).set_recv_buffer_size(16 * 1024).unwrap();
        let tls = ClientConnection::new(config, ServerName::try_from("localhost").unwrap()).unwrap();
        let mut client = StreamOwned::new(tls, socket);
        client.write_all(&pattern(ASKED_BYTES)).unwrap();
        blocked.recv().unwrap();
        let mut response = vec![0; RESPONSE_BYTES];
        client.read_exact(&mut response).unwrap();
        assert!(response == pattern(RESPONSE_BYTES));
        client.conn.send_close_notify();
        client.flush().unwrap();
        assert_eq!(client.read(&mut response).unwrap(), 0, "the server takes leave, too");
    }

    #[tokio::test]
    async fn large_request_and_response_transfer_under_backpressure() {
        let (server, client) = configs();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (report_blocked, blocked) = mpsc::channel();
        let client = thread::spawn(move || ask(client, address, &blocked));
        let (mut socket, _) = listener.accept().await.unwrap();
        SockRef::from(&socket).set_send_buffer_size(16 * 1024).unwrap();
        let mut first = [0; 100];
        let count = socket.read(&mut first).await.unwrap();
        let mut session = TlsSession::begin(server, &socket, &first[..count]).unwrap();

        let mut asked = Vec::new();
        let mut read = async |session: &mut TlsSession| {
            loop {
                if !session.has_received() {
                    socket.readable().await.unwrap();
                }
                match session.read(&socket, &mut (&mut asked).limit(10_000)) {
                    Ok(read) => return (read, asked.len()),
                    Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
                }
            }
        };
        while read(&mut session).await.1 < ASKED_BYTES {}
        let (response, mut sent, mut waits) = (pattern(RESPONSE_BYTES), 0, 0);
        while sent < RESPONSE_BYTES {
            let (one, other) = response[sent..].split_at((RESPONSE_BYTES - sent).min(1_000));
            match session.write(&socket, &[IoSlice::new(one), IoSlice::new(other)]) {
                Ok(written) => sent += written,
                Err(error) => {
                    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
                    waits += 1;
                    report_blocked.send(()).unwrap();
                    socket.writable().await.unwrap();
                }
            }
        }
        assert!(waits > 0, "the client was never slow");
        assert!(!session.wants_write(), "all of it has left");
        assert_eq!(read(&mut session).await, (0, ASKED_BYTES));
        assert!(asked == pattern(ASKED_BYTES));
        session.end(&socket);
        drop(socket);
        tokio::task::spawn_blocking(|| client.join().unwrap()).await.unwrap();
    }
}
