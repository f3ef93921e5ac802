//! Provides mutual TLS between the processes of a cluster. Any certificate signed by the cluster's certificate
//! authority proves membership. Its names are not checked, because addresses change and the peer handshake that follows
//! identifies the process.
//!
//! In permissive mode a process dials with TLS and falls back to plaintext, so that a running cluster can enable TLS
//! one process at a time.
//!
//! Connections are long-lived, so a bad certificate would go unnoticed until the next election. A process therefore
//! verifies its own certificate whenever it loads it, as its peers will.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use flotilla_client::tls::files::{invalid_file, read_certificates};
use flotilla_client::tls::provider;
use flotilla_client::tls::verifier::chain_validity_fault;
use flotilla_client::tls::x509::Certificate;
use flotilla_config::{Tls, TlsMode};
use flotilla_process::clock::wall_ms;
use flotilla_process::metrics::Metrics;
use flotilla_process::tasks::TaskGroup;
use flotilla_process::timeouts::ShortTimeout;
use parking_lot::{Mutex, RwLock};
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::time_provider::TimeProvider;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;
use tracing::{info, warn};

use super::certificate::Reloader;
use super::expiry::{Expiry, ExpiryWatch, parse_all};
use super::halves::TlsHalf;
use super::key_pair::KeyPair;
use super::{HANDSHAKE, refuse};

/// Timeout for a peer's TLS handshake.
const PEER_HANDSHAKE_TIMEOUT: ShortTimeout = ShortTimeout(Duration::from_secs(2));
/// Minimum interval between warnings about one address, and the number of addresses tracked.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const WARNED_ADDRESSES_MAX: usize = 256;

/// A connection between processes, before it is split.
pub type PeerStream = Either<Box<TlsStream<TcpStream>>, TcpStream>;
/// The read half of a connection.
pub type ReadHalf = Either<TlsHalf, tokio::net::tcp::OwnedReadHalf>;
/// The write half of a connection.
pub type WriteHalf = Either<TlsHalf, tokio::net::tcp::OwnedWriteHalf>;

/// Returns the underlying socket of a connection.
pub fn socket(stream: &mut PeerStream) -> &mut TcpStream {
    match stream {
        Either::Left(tls) => tls.get_mut().0,
        Either::Right(plain) => plain,
    }
}

/// A process's TLS configuration for peer connections.
#[derive(Debug)]
pub struct PeerTls {
    mode: TlsMode,
    files: CertificateFiles,
    /// `None` while TLS is disabled.
    current: RwLock<Option<Arc<PeerIdentity>>>,
    warned: Mutex<HashMap<String, Instant>>,
    expiry: ExpiryWatch,
    /// The metrics of this process.
    pub metrics: Arc<Metrics>,
}

#[derive(Debug)]
struct CertificateFiles {
    certificate: PathBuf,
    key: PathBuf,
    authority: PathBuf,
}

/// The loaded contents of the files. Existing connections keep the version that they started with.
struct PeerIdentity {
    own: Arc<KeyPair>,
    authority: Vec<CertificateDer<'static>>,
    clock: Arc<NotBefore>,
    /// Why peers with the same authority would reject this process.
    fault: Option<CertificateFault>,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

#[derive(Debug, thiserror::Error)]
enum CertificateFault {
    /// Peers with another authority file may still accept the certificate.
    #[error(
        "no authority in {} signed the certificate; add its CA to that file on every process, and append any \
         intermediate certificates to this file",
        .0.display()
    )]
    UnknownIssuer(PathBuf),
    #[error("{0}")]
    Invalid(String),
}

impl std::fmt::Debug for PeerIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerIdentity").finish_non_exhaustive()
    }
}

impl PeerIdentity {
    fn report_expiry(&self, watch: &ExpiryWatch, mode: TlsMode) {
        let (mut chain, authority) = Expiry::of_chain(&self.own, "tls.peer_certificate", &self.authority);
        // A permissive process falls back to plaintext. An authority is never required to be valid: rustls ignores its dates.
        chain.is_required = mode == TlsMode::Enforcing;
        watch.set("peers", chain);
        if let Some(authority) = authority {
            watch.set("authority", authority);
        }
    }
}

impl CertificateFiles {
    fn read(&self) -> io::Result<PeerIdentity> {
        self.with_authority(Arc::new(KeyPair::read(&self.certificate, &self.key)?))
    }

    /// Reads only the authority.
    fn with_authority(&self, own: Arc<KeyPair>) -> io::Result<PeerIdentity> {
        let authority = read_certificates(&self.authority)?;
        let mut roots = RootCertStore::empty();
        for one in &authority {
            Certificate::parse(one).map_err(|error| invalid_file(&self.authority, error))?;
            roots
                .add(one.clone())
                .map_err(|error| invalid_file(&self.authority, error))?;
        }
        let roots = Arc::new(roots);
        let clock = Arc::new(NotBefore(AtomicI64::new(own.certificate.start)));
        let presented = Arc::new(SingleCertAndKey::from(own.certified.clone()));
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        let verifier = verifier.build().map_err(|error| invalid_file(&self.authority, error))?;
        let fault = self.fault(&own, &roots, verifier.as_ref(), clock.now());
        let server = ServerConfig::builder_with_details(provider(), clock.clone()).with_protocol_versions(&[&TLS13]);
        let mut server = server
            .map_err(io::Error::other)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(presented.clone());
        // Connections are long-lived, so disable resumption: a reconnecting peer presents its certificate again.
        server.send_tls13_tickets = 0;
        let algorithms = provider().signature_verification_algorithms;
        let client = ClientConfig::builder_with_details(provider(), clock.clone()).with_protocol_versions(&[&TLS13]);
        let mut client = client
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ClusterCaVerifier { roots, algorithms }))
            .with_client_cert_resolver(presented);
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        Ok(PeerIdentity {
            own,
            authority,
            clock,
            fault,
            acceptor: Arc::new(server).into(),
            connector: Arc::new(client).into(),
        })
    }

    /// Verifies this process's certificate as a server's and as a client's, and says why either fails.
    fn fault(
        &self,
        own: &KeyPair,
        roots: &RootCertStore,
        clients: &dyn ClientCertVerifier,
        now: UnixTime,
    ) -> Option<CertificateFault> {
        let (presented, intermediates) = own.certified.cert.split_first()?;
        let as_server = verify_server(presented, intermediates, roots, now);
        let as_client = clients.verify_client_cert(presented, intermediates, now);
        let (usage, error) = match (as_server, as_client) {
            (Err(error), _) => ("serverAuth", error),
            (_, Err(error)) => ("clientAuth", error),
            _ => return None,
        };
        let now = now.as_secs().try_into().unwrap_or(i64::MAX);
        if let Some(fault) = own.certificate.validity_fault(now) {
            return Some(CertificateFault::Invalid(fault));
        }
        if chain_validity_fault(&error).is_some() {
            for issuer in parse_all(intermediates) {
                if let Some(fault) = issuer.validity_fault(now) {
                    let name = issuer.common_name;
                    return Some(CertificateFault::Invalid(format!("intermediate CA {name:?}: {fault}")));
                }
            }
        }
        let authority = self.authority.display();
        let cause = match error {
            _ if own.certificate.is_version_1 => "peers do not accept an X.509 version 1 certificate".to_owned(),
            _ if own.certificate.is_authority => "peers do not accept a certificate that says CA:TRUE".to_owned(),
            Error::InvalidCertificate(CertificateError::InvalidPurposeContext { .. }) => {
                format!("the extended key usage of the certificate or its issuer lacks {usage}")
            }
            Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                return Some(CertificateFault::UnknownIssuer(self.authority.clone()));
            }
            Error::InvalidCertificate(
                CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
            ) => {
                return Some(CertificateFault::Invalid(
                    "the certificate's signature is of an unsupported type, such as SHA-1 or P-521; reissue it from a CA \
                     with an RSA, P-256, P-384 or Ed25519 key, using SHA-256"
                        .to_owned(),
                ));
            }
            other => format!("the certificate's chain fails verification against {authority} ({other})"),
        };
        Some(CertificateFault::Invalid(format!(
            "{cause}; reissue it with `openssl req -x509 -key {} -subj /CN=flotilla -days 365 -CA ca.crt -CAkey ca.key \
             -addext basicConstraints=critical,CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth -out peer.crt`",
            self.key.display()
        )))
    }
}

/// A time source that never precedes the start of this process's certificate, given in seconds since the Unix epoch. A
/// clock that is behind would otherwise reject every peer with a new certificate.
#[derive(Debug)]
struct NotBefore(AtomicI64);

impl NotBefore {
    fn now(&self) -> UnixTime {
        let start = Duration::from_secs(self.0.load(Ordering::Relaxed).try_into().unwrap_or_default());
        UnixTime::now().max(UnixTime::since_unix_epoch(start))
    }
}

impl TimeProvider for NotBefore {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.now())
    }
}

fn verify_server(
    presented: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
    now: UnixTime,
) -> Result<(), Error> {
    let presented = ParsedCertificate::try_from(presented)?;
    let known = provider().signature_verification_algorithms;
    verify_server_cert_signed_by_trust_anchor(&presented, roots, intermediates, now, known.all)
}

/// Accepts any certificate signed by the cluster's authority, regardless of its names.
#[derive(Debug)]
struct ClusterCaVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ClusterCaVerifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        verify_server(presented, intermediates, &self.roots, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// A TLS failure that is not caused by a certificate.
#[derive(Debug, thiserror::Error)]
enum TlsUnavailable {
    #[error("peer does not support TLS")]
    Unsupported,
    /// The peer may not support TLS, or may have exited.
    #[error("peer closed the connection before the TLS handshake: {0}")]
    HungUp(io::Error),
}

impl PeerTls {
    /// Loads the configuration. Fails if the certificate, key or authority is invalid.
    pub fn open(settings: &Tls, metrics: Arc<Metrics>) -> io::Result<Arc<Self>> {
        let files = CertificateFiles {
            certificate: settings.peer_certificate.clone(),
            key: settings.peer_key.clone(),
            authority: settings.peer_authority.clone(),
        };
        let current = match settings.peers {
            TlsMode::Disabled => None,
            TlsMode::Permissive | TlsMode::Enforcing => Some(Arc::new(files.read()?)),
        };
        let expiry = ExpiryWatch::new(metrics.clone());
        if let Some(identity) = &current {
            match &identity.fault {
                Some(reason @ CertificateFault::Invalid(_)) if settings.peers == TlsMode::Enforcing => {
                    return Err(invalid_file(&files.certificate, reason));
                }
                // The process can still work: it falls back to plaintext, or its peers trust another authority.
                Some(reason) => {
                    warn!(certificate = %files.certificate.display(), %reason, "peers may reject the peer TLS certificate");
                }
                None => {}
            }
            identity.report_expiry(&expiry, settings.peers);
        }
        Ok(Arc::new(Self {
            mode: settings.peers,
            files,
            current: RwLock::new(current),
            warned: Mutex::default(),
            expiry,
            metrics,
        }))
    }

    /// Without TLS.
    #[cfg(any(test, feature = "testing"))]
    pub fn disabled(metrics: Arc<Metrics>) -> Arc<Self> {
        Self::open(&Tls::default(), metrics).unwrap()
    }

    /// Spawns a task that reloads the files whenever they change.
    pub fn spawn_reloader(self: &Arc<Self>, tasks: &mut TaskGroup) {
        if self.mode != TlsMode::Disabled {
            let tls = self.clone();
            tasks.start(&Arc::new(()), Reloader::<true>(Arc::new(move || tls.reload())));
        }
    }

    /// Reloads the files if they have changed. Keeps the previous certificate if peers would reject the new one, and the
    /// previous authority if the new one does not cover that certificate either.
    pub fn reload(&self) -> io::Result<()> {
        let Some(known) = self.identity() else {
            return Ok(());
        };
        self.expiry.check();
        let outcome = self.reload_all(&known);
        // Peers may already present certificates of a new authority.
        if outcome.is_err()
            && let Ok(mixed) = self.files.with_authority(known.own.clone())
            && mixed.authority != known.authority
            && mixed.fault.is_none()
        {
            mixed
                .clock
                .0
                .fetch_max(known.clock.0.load(Ordering::Relaxed), Ordering::Relaxed);
            mixed.report_expiry(&self.expiry, self.mode);
            info!(authority = %self.files.authority.display(), "reloaded peer TLS authority");
            *self.current.write() = Some(Arc::new(mixed));
        }
        outcome
    }

    fn reload_all(&self, known: &PeerIdentity) -> io::Result<()> {
        let read = self.files.read()?;
        if read.own.certified.cert == known.own.certified.cert && read.authority == known.authority {
            // A renewal that was not valid yet may have been withdrawn.
            known.clock.0.store(known.own.certificate.start, Ordering::Relaxed);
            return Ok(());
        }
        // A process whose authority file has never covered its own certificate must still load renewals.
        let is_foreign = |identity: &PeerIdentity| matches!(identity.fault, Some(CertificateFault::UnknownIssuer(_)));
        if let Some(reason) = &read.fault
            && !(is_foreign(known) && is_foreign(&read))
        {
            return Err(invalid_file(&self.files.certificate, reason));
        }
        let (previous, next, now) = (&known.own.certificate, &read.own.certificate, wall_ms() / 1_000);
        let is_working = known.fault.is_none() && previous.validity_fault(now).is_none();
        if is_working && let Some(reason) = next.validity_fault(now) {
            // A later poll loads it once it is valid. If this machine's clock is merely behind, peers already present
            // certificates that are as new.
            if next.start < previous.end {
                known.clock.0.fetch_max(next.start, Ordering::Relaxed);
            }
            return Err(invalid_file(&self.files.certificate, reason));
        }
        read.report_expiry(&self.expiry, self.mode);
        info!(certificate = %self.files.certificate.display(), "reloaded peer TLS certificate");
        *self.current.write() = Some(Arc::new(read));
        Ok(())
    }

    fn identity(&self) -> Option<Arc<PeerIdentity>> {
        self.current.read().clone()
    }

    /// Returns true if outgoing connections try TLS first.
    pub fn is_enabled(&self) -> bool {
        self.mode != TlsMode::Disabled
    }

    /// Returns true if the mode allows this connection, and counts permitted plaintext connections.
    pub fn allows(&self, stream: &PeerStream) -> bool {
        match stream {
            Either::Left(_) => true,
            Either::Right(_) => {
                if self.mode == TlsMode::Permissive {
                    self.metrics.plain_connections.with_label_values(&["peer"]).inc();
                }
                self.mode != TlsMode::Enforcing
            }
        }
    }

    /// Waits for a peer's first byte, and performs the handshake if it starts one. The caller enforces the timeout.
    pub async fn accept(&self, stream: TcpStream, from: SocketAddr) -> io::Result<PeerStream> {
        let Some(identity) = self.identity() else {
            return Ok(Either::Right(stream));
        };
        let mut first = [0];
        // A dialler drops its surplus connection attempts unused. They do not count as plaintext connections.
        if stream.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first[0] != HANDSHAKE {
            return Ok(Either::Right(stream));
        }
        match identity.acceptor.accept(stream).into_fallible().await {
            Ok(stream) => Ok(Either::Left(Box::new(stream.into()))),
            // The peer disconnected.
            Err((error, _)) if rustls(&error).is_none() => Err(error),
            Err((error, stream)) => {
                if self.should_warn(&from.ip().to_string()) {
                    let reason = describe_error(&error);
                    warn!(%from, reason, "rejected peer without a valid certificate of this cluster");
                }
                self.metrics.peers_refused.with_label_values(&["certificate"]).inc();
                // Close gracefully: a reset would drop the alert.
                SockRef::from(&stream).set_linger(None)?;
                refuse(stream, &[]).await;
                Err(error)
            }
        }
    }

    /// Performs the TLS handshake on an outgoing connection, if TLS is enabled.
    pub async fn connect(&self, stream: TcpStream) -> io::Result<PeerStream> {
        let Some(identity) = self.identity() else {
            return Ok(Either::Right(stream));
        };
        let any = ServerName::try_from("flotilla").map_err(io::Error::other)?;
        let handshake = identity.connector.connect(any, stream);
        let error = match timeout(PEER_HANDSHAKE_TIMEOUT.get(), handshake).await? {
            Ok(stream) => return Ok(Either::Left(Box::new(TlsStream::from(stream)))),
            Err(error) => error,
        };
        match rustls(&error) {
            Some(Error::InvalidMessage(_)) => Err(io::Error::other(TlsUnavailable::Unsupported)),
            Some(_) => Err(error),
            None => Err(io::Error::new(error.kind(), TlsUnavailable::HungUp(error))),
        }
    }

    /// Returns true if `address` should be retried without TLS after this error. Logs certificate problems.
    pub fn should_fall_back(&self, address: &str, error: &io::Error) -> bool {
        let permissive = self.mode == TlsMode::Permissive;
        let is_notable = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            // While a cluster migrates to TLS, some peers do not support it yet.
            Some(TlsUnavailable::Unsupported) => !permissive,
            Some(TlsUnavailable::HungUp(_)) => false,
            None if rustls(error).is_some() => true,
            None => return false,
        };
        if is_notable && self.should_warn(address) {
            let reason = describe_error(error);
            warn!(
                address,
                reason,
                goes_on_without = permissive,
                "failed to establish TLS connection to peer"
            );
        }
        permissive
    }

    /// Returns true at most once per [`WARNING_INTERVAL`] for a subject, such as an address. Peers redial constantly.
    pub(crate) fn should_warn(&self, subject: &str) -> bool {
        let mut warned = self.warned.lock();
        if warned.get(subject).is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return false;
        }
        if warned.len() >= WARNED_ADDRESSES_MAX {
            warned.clear();
        }
        warned.insert(subject.to_owned(), Instant::now());
        true
    }
}

fn rustls(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Describes a TLS error in terms that an operator can act on.
fn describe_error(error: &io::Error) -> String {
    if let Some(fault) = rustls(error).and_then(chain_validity_fault) {
        return format!("rejected the peer's certificate: {fault}");
    }
    match rustls(error) {
        Some(Error::AlertReceived(AlertDescription::CertificateExpired)) => {
            "peer rejected this process's certificate chain as expired or not yet valid".to_owned()
        }
        Some(Error::AlertReceived(AlertDescription::UnknownCA)) => {
            "no authority in the peer's `tls.peer_authority` signed this process's certificate".to_owned()
        }
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            "no authority in `tls.peer_authority` signed the peer's certificate".to_owned()
        }
        Some(Error::AlertReceived(alert)) => format!("peer rejected this process's certificate ({alert:?})"),
        Some(Error::NoCertificatesPresented) => "peer presented no certificate".to_owned(),
        Some(Error::InvalidCertificate(why)) => {
            format!("peer certificate failed verification against the cluster's authority ({why})")
        }
        _ => error.to_string(),
    }
}

/// Splits a connection into its read and write halves.
pub fn split(stream: PeerStream) -> (ReadHalf, WriteHalf) {
    match stream {
        Either::Left(tls) => {
            let (read, write) = TlsHalf::pair(*tls);
            (Either::Left(read), Either::Left(write))
        }
        Either::Right(plain) => {
            let (read, write) = plain.into_split();
            (Either::Right(read), Either::Right(write))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_peer_is_described_with_a_date() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let (time, not_after) = (at(90_000), at(86_400));
        let error = Error::from(CertificateError::ExpiredContext { time, not_after });
        let text = describe_error(&io::Error::other(error));
        assert!(text.contains("expired at 1970-01-02 00:00:00 UTC;"), "{text}");
    }
}
