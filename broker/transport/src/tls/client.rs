//! Client-side TLS for the CLI commands.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use flotilla_client::tls::files::read_certificates;
use flotilla_client::tls::verifier::{Names, client_config, handshake_error};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};
use ureq::Agent;
use ureq::config::Config;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectProxyConnector, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, TcpConnector,
    Transport, TransportAdapter,
};

/// Returns the name that servers' certificates must have instead of the address, for certificates with only public names.
pub fn trusted_name() -> Option<String> {
    std::env::var("FLOTILLA_TRUST_NAME")
        .ok()
        .filter(|name| !name.is_empty())
}

/// Performs a TLS handshake with `server` (`host:port`), whose certificate or CA must be in the file `trusted`.
pub async fn connect(stream: TcpStream, server: &str, trusted: &Path) -> io::Result<TlsStream<TcpStream>> {
    let host = server.rsplit_once(':').map_or(server, |(host, _)| host);
    let name = server_name(trusted_name().as_deref().unwrap_or(host))?;
    let connector = TlsConnector::from(trusting(trusted)?);
    connector.connect(name, stream).await.map_err(handshake_error)
}

/// Returns an HTTP client that verifies servers as [`connect`] does, under `name` instead of the URL's host if given.
pub fn http_agent(config: Config, trusted: &Path, name: Option<String>) -> io::Result<Agent> {
    let connector = ().chain(ConnectProxyConnector::default());
    let connector = connector.chain(TcpConnector::default());
    let connector = connector.chain(HttpsConnector(trusting(trusted)?, name));
    Ok(Agent::with_parts(config, connector, DefaultResolver::default()))
}

fn trusting(trusted: &Path) -> io::Result<Arc<ClientConfig>> {
    client_config(read_certificates(trusted)?, Names::Checked)
}

fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)
}

/// Adds TLS to the connections of `https://` requests. ureq's own connector accepts no custom verifier.
#[derive(Debug)]
struct HttpsConnector(Arc<ClientConfig>, Option<String>);

impl<In: Transport> Connector<In> for HttpsConnector {
    type Out = Either<In, HttpsTransport>;

    fn connect(&self, details: &ConnectionDetails<'_>, plain: Option<In>) -> Result<Option<Self::Out>, ureq::Error> {
        let plain = match plain {
            Some(plain) if details.needs_tls() => plain,
            other => return Ok(other.map(Either::A)),
        };
        let name = server_name(self.1.as_deref().or(details.uri.host()).unwrap_or_default())?;
        let mut session = ClientConnection::new(self.0.clone(), name).map_err(io::Error::other)?;
        let plain: Box<dyn Transport> = Box::new(plain);
        let mut socket = TransportAdapter::new(plain, details.current_time.clone());
        socket.set_timeout(details.timeout);
        session.complete_io(&mut socket).map_err(handshake_error)?;
        Ok(Some(Either::B(HttpsTransport {
            buffers: LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size()),
            stream: StreamOwned::new(session, socket),
        })))
    }
}

struct HttpsTransport {
    buffers: LazyBuffers,
    stream: StreamOwned<ClientConnection, TransportAdapter>,
}

impl std::fmt::Debug for HttpsTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpsTransport").finish_non_exhaustive()
    }
}

impl Transport for HttpsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, length: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..length])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let length = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(length);
        Ok(length > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}
