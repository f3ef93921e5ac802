//! Loads and reloads the server certificate for TLS clients: the configured one, or a self-signed one. A self-signed
//! certificate is stored on disk, so that clients still trust it after a restart.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, net};

use anyhow::Context;
use flotilla_client::tls::files::invalid_file;
use flotilla_client::tls::provider;
use flotilla_client::tls::x509::Certificate;
use flotilla_config::Settings;
use flotilla_process::clock::wall_ms;
use flotilla_process::metrics::Metrics;
use flotilla_process::runner::{Next, Outcome, Schedule, Task};
use flotilla_raft_store::blocking;
use parking_lot::RwLock;
use rcgen::{CertificateParams, DistinguishedName, DnType};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tracing::{info, warn};

use super::expiry::{Expiry, ExpiryWatch};
use super::key_pair::KeyPair;

/// Interval between checks of the files for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// File in the data directory with the self-signed certificate and its key.
const SELF_SIGNED_FILE: &str = "certificate.pem";

/// The current server certificate. New handshakes use the latest one; existing connections keep theirs.
#[derive(Debug)]
pub struct ServerCertificate {
    certificate: PathBuf,
    key: PathBuf,
    current: RwLock<KeyPair>,
    expiry: ExpiryWatch,
}

impl ServerCertificate {
    /// Loads the configured certificate, or else the self-signed one.
    pub fn open(settings: &Settings, metrics: Arc<Metrics>) -> io::Result<Self> {
        let given = &settings.tls;
        let (certificate, key) = match given.certificate.as_os_str().is_empty() {
            false => (given.certificate.clone(), given.key.clone()),
            true => {
                let own = settings.data.join(SELF_SIGNED_FILE);
                ensure_self_signed(&own, &settings.node, &names(settings))?;
                (own.clone(), own)
            }
        };
        let current = KeyPair::read(&certificate, &key)?;
        let expiry = ExpiryWatch::new(metrics);
        report(&certificate, &current, &expiry);
        Ok(Self {
            certificate,
            key,
            current: RwLock::new(current),
            expiry,
        })
    }

    /// Returns a server configuration that always presents the current certificate.
    pub(super) fn server_config(self: Arc<Self>, protocol: Option<&str>) -> Arc<ServerConfig> {
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default protocol versions");
        let mut config = config.with_no_client_auth().with_cert_resolver(self);
        config.alpn_protocols = protocol
            .map(|protocol| protocol.as_bytes().to_vec())
            .into_iter()
            .collect();
        Arc::new(config)
    }

    /// Loads the files if they have changed. A certificate that clients accept is never replaced by one that they reject.
    pub(super) fn reload(&self) -> io::Result<()> {
        self.expiry.check();
        let found = KeyPair::read(&self.certificate, &self.key)?;
        if found.certified.cert == self.current.read().certified.cert {
            return Ok(());
        }
        let is_working = fault(&self.current.read().certificate).is_none();
        if is_working && let Some(reason) = fault(&found.certificate) {
            return Err(invalid_file(&self.certificate, reason));
        }
        info!(certificate = %self.certificate.display(), "reloaded client TLS certificate");
        report(&self.certificate, &found, &self.expiry);
        *self.current.write() = found;
        Ok(())
    }
}

/// Says why clients that verify this certificate would reject it now.
fn fault(certificate: &Certificate) -> Option<String> {
    match certificate.excludes_servers {
        true => Some("the certificate's extended key usage lacks serverAuth; reissue it with that usage".to_owned()),
        false => certificate.validity_fault(wall_ms() / 1_000),
    }
}

/// Exports the expiry of a newly loaded certificate, and warns if it has a fault.
fn report(path: &Path, loaded: &KeyPair, expiry: &ExpiryWatch) {
    expiry.set("clients", Expiry::of_chain(loaded, "tls.certificate", &[]).0);
    if let Some(reason) = fault(&loaded.certificate) {
        warn!(certificate = %path.display(), reason, "clients that verify the TLS certificate will reject it");
    }
}

impl ResolvesServerCert for ServerCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.read().certified.clone())
    }
}

/// Reloads a certificate, by calling the function. `IS_PEER` selects the peer or the client certificate.
pub(super) struct Reloader<const IS_PEER: bool>(pub Arc<dyn Fn() -> io::Result<()> + Send + Sync>);

impl<const IS_PEER: bool> Task<()> for Reloader<IS_PEER> {
    const SCHEDULE: Schedule = Schedule::every(
        POLL_INTERVAL,
        if IS_PEER {
            "peer-certificate"
        } else {
            "client-certificate"
        },
    )
    .delayed();

    async fn round(&mut self, _: &Arc<()>) -> Outcome {
        let reload = self.0.clone();
        // The disk may stall.
        let reloaded = blocking::spawn(move || reload()).await?;
        reloaded.context("failed to reload TLS certificate; keeping the previous one")?;
        Ok(Next::Interval)
    }
}

/// Returns the names under which clients may reach this node.
fn names(settings: &Settings) -> Vec<String> {
    let mut names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    let addresses = [
        settings.advertised_host(),
        settings.client_address(0).0,
        settings.grpc_address(0).0,
    ];
    let addresses = addresses.into_iter().chain([settings.node.clone()]);
    for name in addresses.filter(|name| {
        !name
            .parse::<net::IpAddr>()
            .is_ok_and(|address| address.is_unspecified())
    }) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// Generates a self-signed certificate for these names, unless an intact one exists.
fn ensure_self_signed(path: &Path, node: &str, names: &[String]) -> io::Result<()> {
    // Compare host names only: in some networks addresses change on every restart, and clients would have to trust a
    // new certificate each time.
    let is_name = |name: &&String| name.parse::<net::IpAddr>().is_err();
    let host_names: Vec<&str> = names.iter().filter(is_name).map(String::as_str).collect();
    let first_line = format!("for {}\n", host_names.join(" "));
    if fs::read_to_string(path).is_ok_and(|text| text.starts_with(&first_line)) && KeyPair::read(path, path).is_ok() {
        return Ok(());
    }
    let mut params = CertificateParams::new(names).map_err(io::Error::other)?;
    // Clients may trust several nodes' certificates, and some look them up by the name of their subject.
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, node);
    let key = rcgen::KeyPair::generate().map_err(io::Error::other)?;
    let certificate = params.self_signed(&key).map_err(io::Error::other)?;
    let text = first_line + &certificate.pem() + &key.serialize_pem();
    let temporary = path.with_extension("new");
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    fn settings(directory: &Path) -> Settings {
        Settings {
            data: directory.to_owned(),
            advertise: "n1.example.net".to_owned(),
            ..Settings::default()
        }
    }

    #[test]
    fn self_signed_certificate_is_reused_unless_damaged_or_host_changes() {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings(directory.path());
        let text = |settings: &Settings| {
            ServerCertificate::open(settings, Arc::new(Metrics::new())).unwrap();
            fs::read_to_string(directory.path().join(SELF_SIGNED_FILE)).unwrap()
        };
        let first = text(&settings);
        assert!(first.starts_with("for localhost n1.example.net n1\n"), "{first}");
        assert_eq!(text(&settings), first);
        fs::write(directory.path().join(SELF_SIGNED_FILE), &first[..first.len() / 2]).unwrap();
        assert!(
            text(&settings).contains("END PRIVATE KEY"),
            "a damaged one is made anew"
        );
        settings.advertise = "n2.example.net".to_owned();
        assert!(text(&settings).contains("n2.example.net"), "for another name");
    }

    fn pem(label: &str, der: &[u8]) -> String {
        format!(
            "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
            STANDARD.encode(der)
        )
    }

    /// The key of an elliptic curve within PKCS#8, which is its form SEC1.
    fn sec1(pkcs8: &[u8]) -> Vec<u8> {
        let key = yasna::parse_der(pkcs8, |key| {
            key.read_sequence(|fields| {
                fields.next().read_der()?;
                fields.next().read_der()?;
                let key = fields.next().read_bytes();
                while fields.read_optional(|rest| rest.read_der())?.is_some() {}
                key
            })
        });
        key.unwrap()
    }

    #[test]
    fn pkcs8_sec1_and_pkcs1_keys_load_and_invalid_keys_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let (certificate, key) = (directory.path().join("tls.crt"), directory.path().join("tls.key"));
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        fs::write(&certificate, made.cert.pem()).unwrap();
        let pkcs8 = made.signing_key.serialize_der();
        let parameters = pem("EC PARAMETERS", &[6, 8, 42, 134, 72, 206, 61, 3, 1, 7]);
        for text in [
            pem("PRIVATE KEY", &pkcs8),
            parameters + &pem("EC PRIVATE KEY", &sec1(&pkcs8)),
        ] {
            fs::write(&key, text).unwrap();
            let end = KeyPair::read(&certificate, &key).unwrap().certificate.end;
            assert_eq!(end, 67_090_118_400, "rcgen's end of the year 4095");
        }
        let pkcs1 = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tls/rsa_for_tests.pem");
        KeyPair::read(&pkcs1, &pkcs1).unwrap();

        let error = KeyPair::read(&certificate, &pkcs1).unwrap_err().to_string();
        assert!(error.contains("not the key of") && error.contains("tls.crt"), "{error}");
        fs::write(&key, pem("ENCRYPTED PRIVATE KEY", &pkcs8)).unwrap();
        let error = KeyPair::read(&certificate, &key).unwrap_err().to_string();
        assert!(error.contains("password"), "{error}");
        let error = KeyPair::read(&key, &pkcs1).unwrap_err().to_string();
        assert!(error.contains("no certificate"), "{error}");
        let error = KeyPair::read(&directory.path().join("none.pem"), &key)
            .unwrap_err()
            .to_string();
        assert!(error.contains("none.pem"), "{error}");
    }

    #[test]
    fn changed_certificate_is_reloaded_once_key_matches() {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings(directory.path());
        settings.tls.certificate = directory.path().join("tls.crt");
        settings.tls.key = directory.path().join("tls.key");
        let make = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let [first, second] = [make(), make()];
        fs::write(&settings.tls.certificate, first.cert.pem()).unwrap();
        fs::write(&settings.tls.key, first.signing_key.serialize_pem()).unwrap();
        let certificate = ServerCertificate::open(&settings, Arc::new(Metrics::new())).unwrap();
        let shown = || certificate.current.read().certified.cert[0].clone();

        fs::write(&settings.tls.certificate, second.cert.pem()).unwrap();
        certificate.reload().unwrap_err();
        assert_eq!(shown(), *first.cert.der());
        fs::write(&settings.tls.key, second.signing_key.serialize_pem()).unwrap();
        certificate.reload().unwrap();
        assert_eq!(shown(), *second.cert.der());
    }

    #[test]
    fn a_working_certificate_is_not_replaced_by_one_that_clients_reject() {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings(directory.path());
        let file = directory.path().join("tls.pem");
        (settings.tls.certificate, settings.tls.key) = (file.clone(), file.clone());
        let write = |start: i32, end: i32, usage: rcgen::ExtendedKeyUsagePurpose| {
            let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
            params.not_before = rcgen::date_time_ymd(start, 1, 1);
            params.not_after = rcgen::date_time_ymd(end, 1, 1);
            params.extended_key_usages = vec![usage];
            let key = rcgen::KeyPair::generate().unwrap();
            let made = params.self_signed(&key).unwrap();
            fs::write(&file, made.pem() + key.serialize_pem().as_str()).unwrap();
            made.der().clone()
        };
        use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        // A process starts with an expired certificate, because many clients verify nothing.
        write(2000, 2001, ServerAuth);
        let certificate = ServerCertificate::open(&settings, Arc::new(Metrics::new())).unwrap();
        let working = write(2000, 3000, ServerAuth);
        certificate.reload().unwrap();
        for (start, end, usage, cause) in [
            (2000, 2001, ServerAuth, "expired at 2001-01-01 00:00:00 UTC"),
            (2900, 3000, ServerAuth, "not valid before 2900-01-01"),
            (2000, 3000, ClientAuth, "lacks serverAuth"),
        ] {
            write(start, end, usage);
            let error = certificate.reload().unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
            assert_eq!(certificate.current.read().certified.cert[0], working);
        }
    }
}
