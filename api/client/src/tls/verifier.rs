//! Verifies a server against the certificates given with `--trust`.
//!
//! The rules are those of rustls, with three additions for certificates made with plain `openssl` commands:
//!
//! * A server whose own certificate is trusted needs no chain, even if that certificate says `CA:TRUE`.
//! * An X.509 version 1 certificate is accepted if a trusted certificate signed it directly.
//! * Without alternative names, a certificate that a trusted one signed directly is valid for its common name, and one
//!   that is itself trusted is valid for any name.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
};

use super::provider;
use super::x509::{Certificate, utc};

/// Whether a server's certificate must be valid for the name that the client dialled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Names {
    Checked,
    Ignored,
}

/// Returns the configuration of a client that trusts these server or CA certificates.
pub fn client_config(trusted: Vec<CertificateDer<'static>>, names: Names) -> io::Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let verifier = TrustVerifier {
        trusted,
        roots,
        names,
        algorithms: provider().signature_verification_algorithms,
    };
    let config = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let config = config.map_err(io::Error::other)?.dangerous();
    let config = config.with_custom_certificate_verifier(Arc::new(verifier));
    Ok(Arc::new(config.with_no_client_auth()))
}

/// Removes the wrapping that rustls puts around the verifier's explanation, and explains a server without TLS.
pub fn handshake_error(error: io::Error) -> io::Error {
    let is_unanswered = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::Other(OtherError(reason))) => return io::Error::new(error.kind(), reason.to_string()),
        Some(other) => matches!(other, Error::InvalidMessage(_)),
        None => matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof),
    };
    if !is_unanswered {
        return error;
    }
    let advice =
        "if it has TLS disabled, connect without --trust; if it is a load balancer, check that a node is ready";
    let message = format!("the server did not answer the TLS handshake ({error}); {advice}");
    io::Error::new(error.kind(), message)
}

/// Describes a chain that is rejected because of the time. rustls does not say which certificate it means, and prints
/// Unix times.
pub fn chain_validity_fault(error: &Error) -> Option<String> {
    let (fault, at) = match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => ("expired at", not_after),
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
            ("is not valid before", not_before)
        }
        _ => return None,
    };
    let at = utc(at.as_secs().try_into().unwrap_or(i64::MAX));
    Some(format!(
        "a certificate of its chain {fault} {at}; replace that certificate, or correct this machine's clock"
    ))
}

#[derive(Debug)]
struct TrustVerifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    names: Names,
    algorithms: WebPkiSupportedAlgorithms,
}

impl TrustVerifier {
    fn is_signed_directly(&self, certificate: &Certificate) -> bool {
        let mut trusted = self.trusted.iter().filter_map(|one| Certificate::parse(one).ok());
        trusted.any(|authority| certificate.is_signed_by(&authority, self.algorithms.all))
    }
}

impl ServerCertVerifier for TrustVerifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = parse(presented)?;
        if let Some(fault) = certificate.validity_fault(now.as_secs().try_into().unwrap_or(i64::MAX)) {
            return Err(rejected(&fault));
        }
        let is_listed = self.trusted.iter().any(|one| one.as_ref() == presented.as_ref());
        if !is_listed {
            let verified = match certificate.is_version_1 {
                true if self.is_signed_directly(&certificate) => Ok(()),
                true => Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)),
                false => ParsedCertificate::try_from(presented).and_then(|parsed| {
                    let algorithms = self.algorithms.all;
                    verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)
                }),
            };
            verified.map_err(|error| chain_error(&certificate, error))?;
        }
        if self.names == Names::Ignored {
            return Ok(ServerCertVerified::assertion());
        }
        if certificate.has_alternative_names {
            verify_server_name(&ParsedCertificate::try_from(presented)?, name)?;
        } else if !is_listed {
            let (common_name, name) = (&certificate.common_name, name.to_str());
            if !(common_name.eq_ignore_ascii_case(&name) && self.is_signed_directly(&certificate)) {
                return Err(rejected(&format!(
                    "the certificate of {common_name:?} has no subjectAltName for {name}; use the name in the \
                     certificate, or pass the certificate itself to --trust"
                )));
            }
        }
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
        // rustls cannot extract the key from a version 1 certificate.
        let key = SubjectPublicKeyInfoDer::from(parse(certificate)?.public_key_info);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse(certificate: &[u8]) -> Result<Certificate, Error> {
    Certificate::parse(certificate).map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))
}

fn chain_error(certificate: &Certificate, error: Error) -> Error {
    match error {
        _ if certificate.is_authority => {
            rejected("it is a self-signed or CA certificate that is not in the --trust file; add it to that file")
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            rejected("it is not in the --trust file, and no certificate there signed it; add it or its CA to that file")
        }
        other => chain_validity_fault(&other).map_or(other, |fault| rejected(&fault)),
    }
}

fn rejected(reason: &str) -> Error {
    let reason = io::Error::other(format!("rejected the server's certificate: {reason}"));
    Error::Other(OtherError(Arc::new(reason)))
}
