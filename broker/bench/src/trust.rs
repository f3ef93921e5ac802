//! Holds the TLS configuration for all connections of the load generator.

use std::io;
use std::sync::{Arc, OnceLock};

use flotilla_client::tls::files::read_certificates;
use flotilla_client::tls::verifier::{Names, client_config};
use flotilla_client::trust::Trust;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};

static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Enables TLS for all connections of this process, if a certificate file is configured.
pub(crate) fn enable_tls(trust: &Trust) -> anyhow::Result<()> {
    let Some(file) = trust.file() else { return Ok(()) };
    enable_tls_with(read_certificates(file)?)
}

/// Enables TLS for all connections of this process, trusting the given certificates.
pub(crate) fn enable_tls_with(trusted: Vec<CertificateDer<'static>>) -> anyhow::Result<()> {
    // Routes contain IP addresses, which certificates rarely list.
    let config = client_config(trusted, Names::Ignored)?;
    CONFIG.get_or_init(|| config);
    Ok(())
}

/// Returns the process-wide TLS configuration, or `None` if TLS is disabled.
pub(crate) fn tls() -> Option<Arc<ClientConfig>> {
    CONFIG.get().cloned()
}

/// Returns a placeholder server name; the verifier ignores names.
pub(crate) fn placeholder_name() -> io::Result<ServerName<'static>> {
    ServerName::try_from("flotilla").map_err(io::Error::other)
}
