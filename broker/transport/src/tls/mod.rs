//! Provides TLS on all client ports: remoting, name server, gRPC and HTTP. See [`peers`] for TLS between processes.
//!
//! A connection's first byte shows whether the client uses TLS, and [`TlsMode`] decides whether that is allowed. All
//! ports present the same [`ServerCertificate`]. The remoting port drives its own I/O through a [`TlsSession`]; the
//! others use a [`ClientStream`].
//!
//! Handshakes have a timeout, and rustls buffers at most tens of KiB per connection.

#[cfg(test)]
pub(crate) mod authority_for_test;
mod certificate;
pub mod client;
mod expiry;
mod halves;
mod key_pair;
pub mod peers;
mod session;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use certificate::ServerCertificate;
use prometheus::IntCounter;
pub use session::TlsSession;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use flotilla_config::{Settings, TlsMode};
use flotilla_process::metrics::Metrics;
use flotilla_process::tasks::TaskGroup;
use flotilla_process::timeouts::ShortTimeout;

/// Timeout for a client's handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// Time and byte limits for draining a rejected client's input.
const DRAIN_TIMEOUT: ShortTimeout = ShortTimeout(Duration::from_secs(1));
const DRAIN_BYTES_MAX: u64 = 64 * 1024;
/// First byte of a connection with TLS.
const HANDSHAKE: u8 = 0x16;

/// A client connection, with or without TLS.
pub type ClientStream = Either<TlsStream<TcpStream>, TcpStream>;

/// A process's TLS configuration for clients.
#[derive(Debug)]
pub struct ClientTls {
    mode: TlsMode,
    certificate: Option<Arc<ServerCertificate>>,
    metrics: Arc<Metrics>,
}

/// The TLS configuration for the ports of one protocol.
#[derive(Clone, Debug)]
pub struct PortTls {
    mode: TlsMode,
    config: Option<Arc<ServerConfig>>,
    plain: IntCounter,
}

/// A client listener or stream with the TLS configuration of its port.
pub struct WithTls<S> {
    pub socket: S,
    pub tls: PortTls,
}

impl ClientTls {
    /// Loads the configuration. Fails if the certificate or key is invalid.
    pub fn open(settings: &Settings, metrics: Arc<Metrics>) -> io::Result<Self> {
        let mode = settings.tls.mode;
        let certificate = match mode {
            TlsMode::Disabled => None,
            TlsMode::Permissive | TlsMode::Enforcing => {
                Some(Arc::new(ServerCertificate::open(settings, metrics.clone())?))
            }
        };
        Ok(Self {
            mode,
            certificate,
            metrics,
        })
    }

    /// Spawns a task that reloads the certificate whenever it changes.
    pub fn spawn_reloader(&self, tasks: &mut TaskGroup) {
        if let Some(certificate) = self.certificate.clone() {
            let reload = Arc::new(move || certificate.reload());
            tasks.start(&Arc::new(()), certificate::Reloader::<false>(reload));
        }
    }

    /// Returns the configuration for the remoting protocol, which has no ALPN name.
    pub fn remoting(&self) -> PortTls {
        self.port("remoting", None)
    }

    /// Returns the configuration for gRPC.
    pub fn grpc(&self) -> PortTls {
        self.port("grpc", Some("h2"))
    }

    /// Returns the configuration for HTTP.
    pub fn http(&self) -> PortTls {
        self.port("http", Some("http/1.1"))
    }

    fn port(&self, name: &str, protocol: Option<&str>) -> PortTls {
        let config = |certificate: &Arc<ServerCertificate>| certificate.clone().server_config(protocol);
        PortTls {
            mode: self.mode,
            config: self.certificate.as_ref().map(config),
            plain: self.metrics.plain_connections.with_label_values(&[name]),
        }
    }
}

impl PortTls {
    /// Classifies a connection by its first byte. Returns the server configuration for TLS, `None` for plaintext, or an
    /// error if the mode does not allow the connection.
    pub fn negotiate(&self, first: u8) -> Result<Option<Arc<ServerConfig>>, &'static str> {
        match (first, &self.config) {
            (HANDSHAKE, None) => Err("TLS is disabled"),
            (HANDSHAKE, Some(config)) => Ok(Some(config.clone())),
            _ if self.mode == TlsMode::Enforcing => Err("clients have to use TLS"),
            _ => {
                self.plain.inc();
                Ok(None)
            }
        }
    }

    /// Waits for a client's first byte, and performs the handshake if it starts one. Returns `None` if the client
    /// disconnected first. A plaintext client is sent `refusal` if TLS is required.
    pub async fn accept(&self, stream: TcpStream, refusal: &[u8]) -> io::Result<Option<ClientStream>> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Ok(None);
        }
        match self.negotiate(first[0]) {
            Ok(None) => Ok(Some(Either::Right(stream))),
            Ok(Some(config)) => {
                let handshake = timeout(
                    HANDSHAKE_TIMEOUT,
                    tokio_rustls::TlsAcceptor::from(config).accept(stream),
                );
                Ok(Some(Either::Left(handshake.await??)))
            }
            Err(reason) => {
                if first[0] != HANDSHAKE {
                    refuse(stream, refusal).await;
                }
                Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
            }
        }
    }
}

/// Sends the refusal and briefly drains the client's input. Unread bytes would reset the connection, and the client
/// might miss the response.
async fn refuse(mut stream: TcpStream, refusal: &[u8]) {
    let exchange = async {
        stream.write_all(refusal).await?;
        stream.shutdown().await?;
        let mut rest = AsyncReadExt::take(&mut stream, DRAIN_BYTES_MAX);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await
    };
    let _ = timeout(DRAIN_TIMEOUT.get(), exchange).await;
}
