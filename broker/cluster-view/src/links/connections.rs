//! Keeps one connection to each address of a link's source.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flotilla_api::remoting::frame::RemotingCommand;
use flotilla_client::credentials::Credentials;
use flotilla_client::remoting::RemotingClient;
use flotilla_client::tls::files::read_certificates;
use flotilla_client::tls::verifier::{Names, client_config, handshake_error};
use flotilla_controller::link::LinkSettings;
use flotilla_process::dns;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a failed attempt to connect also fails the requests after it, so that they do not each wait for a timeout.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(200);
/// Maximum number of addresses of one source. Beyond it, all connections are made anew.
const ADDRESSES_MAX: usize = 1_024;
const SYSTEM_AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Why a request to the source of a link failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// Nothing was sent.
    #[error("the source is unreachable: {0}")]
    Unreachable(String),
    /// The source may have executed the request.
    #[error("the source did not respond: {0}")]
    NoResponse(String),
    #[error("the source refused with code {code}: {remark}")]
    Refused { code: i32, remark: String },
    #[error("the source sent an invalid response: {0}")]
    Invalid(String),
}

#[derive(Default)]
enum Connection {
    #[default]
    Closed,
    Open(Arc<RemotingClient>),
    Failed(Instant, String),
}

type Slot = Arc<tokio::sync::Mutex<Connection>>;

pub struct Connections {
    tls: Option<TlsConnector>,
    credentials: Option<Credentials>,
    by_address: Mutex<BTreeMap<String, Slot>>,
    connects: AtomicU64,
}

impl Connections {
    pub fn new(settings: &LinkSettings, credentials: Option<Credentials>) -> Result<Self, SourceError> {
        let tls = settings.tls.then(|| connector(settings.trust.as_deref())).transpose();
        let failed = |error| SourceError::Unreachable(format!("failed to load the certificates to trust: {error}"));
        Ok(Self {
            tls: tls.map_err(failed)?,
            credentials,
            by_address: Mutex::default(),
            connects: AtomicU64::new(0),
        })
    }

    pub fn connects(&self) -> u64 {
        self.connects.load(Ordering::SeqCst)
    }

    /// Sends a request and returns its response, whatever its code.
    pub async fn call(
        &self,
        address: &str,
        request: RemotingCommand,
        limit: Duration,
    ) -> Result<RemotingCommand, SourceError> {
        let slot = self.slot(address);
        let client = self.client(&slot, address).await?;
        let sender = client.clone();
        // In a task of its own: a caller that is cancelled in the middle of the write would corrupt the stream.
        let sent = tokio::spawn(async move { timeout(limit, sender.request(request, limit)).await });
        let reason = match sent.await {
            Ok(Ok(Ok(response))) => return Ok(response),
            Ok(Ok(Err(error))) => format!("{error:#}"),
            Ok(Err(_)) => format!("request timed out after {} ms", limit.as_millis()),
            Err(error) => error.to_string(),
        };
        // A connection to a host that lost power never closes by itself.
        if let Ok(mut connection) = slot.try_lock()
            && matches!(&*connection, Connection::Open(open) if Arc::ptr_eq(open, &client))
        {
            *connection = Connection::Closed;
        }
        Err(SourceError::NoResponse(format!("{address}: {reason}")))
    }

    fn slot(&self, address: &str) -> Slot {
        let mut by_address = self.by_address.lock();
        if let Some(slot) = by_address.get(address) {
            return slot.clone();
        }
        if by_address.len() >= ADDRESSES_MAX {
            by_address.clear();
        }
        by_address.entry(address.to_owned()).or_default().clone()
    }

    async fn client(&self, slot: &Slot, address: &str) -> Result<Arc<RemotingClient>, SourceError> {
        let mut connection = slot.lock().await;
        match &*connection {
            Connection::Open(client) if !client.is_closed() => return Ok(client.clone()),
            Connection::Failed(at, reason) if at.elapsed() < RECONNECT_BACKOFF => {
                return Err(SourceError::Unreachable(reason.clone()));
            }
            _ => {}
        }
        let connected = timeout(CONNECT_TIMEOUT, self.connect(address)).await;
        match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(client) => {
                let client = Arc::new(client);
                self.connects.fetch_add(1, Ordering::SeqCst);
                *connection = Connection::Open(client.clone());
                Ok(client)
            }
            Err(error) => {
                let reason = format!("failed to connect to {address}: {error}");
                *connection = Connection::Failed(Instant::now(), reason.clone());
                Err(SourceError::Unreachable(reason))
            }
        }
    }

    async fn connect(&self, address: &str) -> io::Result<RemotingClient> {
        let stream = dns::connect(address).await?;
        stream.set_nodelay(true)?;
        let (client_id, credentials) = ("flotilla@link".to_owned(), self.credentials.as_ref());
        let Some(tls) = &self.tls else {
            return Ok(RemotingClient::new(stream, client_id, credentials).without_tls("create the link with --tls"));
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        // The verifier's messages name the option of the other commands.
        let failed = |error| io::Error::other(handshake_error(error).to_string().replace("--trust", "--source-trust"));
        let stream = tls.connect(name, stream).await.map_err(failed)?;
        Ok(RemotingClient::new(stream, client_id, credentials))
    }
}

/// Brokers register IP addresses, which their certificates rarely name. So names are checked only against public
/// authorities, whose signature alone proves nothing.
fn connector(trust: Option<&str>) -> io::Result<TlsConnector> {
    let Some(pem) = trust else {
        let file = std::env::var_os("SSL_CERT_FILE").map_or_else(|| PathBuf::from(SYSTEM_AUTHORITIES), PathBuf::from);
        return Ok(TlsConnector::from(client_config(
            read_certificates(&file)?,
            Names::Checked,
        )?));
    };
    let trusted: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match trusted {
        Ok(trusted) if !trusted.is_empty() => Ok(TlsConnector::from(client_config(trusted, Names::Ignored)?)),
        _ => Err(io::Error::other("`trust` contains no certificate in PEM")),
    }
}
