//! Loads a certificate chain with its private key, and says why they cannot be used.

use std::io;
use std::path::Path;
use std::sync::Arc;

use flotilla_client::tls::files::{invalid_file, read_certificates, read_key};
use flotilla_client::tls::provider;
use flotilla_client::tls::x509::Certificate;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::sign::CertifiedKey;

/// Object identifiers in DER, as they occur in private keys.
const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
const P256: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const P384: &[u8] = b"\x06\x05\x2b\x81\x04\x00\x22";
const EXPLICIT_CURVE: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x01\x01";
const UNSUPPORTED: [(&[u8], &str); 6] = [
    (b"\x06\x05\x2b\x81\x04\x00\x23", "P-521"),
    (b"\x06\x05\x2b\x81\x04\x00\x0a", "secp256k1"),
    (b"\x06\x08\x2a\x81\x1c\xcf\x55\x01\x82\x2d", "SM2"),
    (b"\x06\x03\x2b\x65\x71", "Ed448"),
    (b"\x06\x07\x2a\x86\x48\xce\x38\x04\x01", "DSA"),
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "RSA-PSS"),
];

/// What a process presents in a handshake.
#[derive(Debug)]
pub struct KeyPair {
    pub certified: Arc<CertifiedKey>,
    /// The first certificate of the chain, which belongs to the key.
    pub certificate: Certificate,
}

impl KeyPair {
    /// Reads a chain and its key. The key's certificate may be anywhere in the chain.
    pub fn read(certificate: &Path, key: &Path) -> io::Result<Self> {
        let mut chain = read_certificates(certificate)?;
        let secret = read_key(key)?;
        let signer = provider().key_provider.load_private_key(secret.clone_key());
        let signer = signer.map_err(|_| invalid_file(key, explain_unusable(&secret, key)))?;
        let public_key = signer.public_key().map(|info| info.to_vec());
        let mut fault = invalid_file(key, format!("not the key of {}", certificate.display()));
        for at in 0..chain.len() {
            match Certificate::parse(&chain[at]) {
                Ok(parsed) if Some(&parsed.public_key_info) == public_key.as_ref() => {
                    chain[..=at].rotate_right(1);
                    return Ok(Self {
                        certified: Arc::new(CertifiedKey::new(chain, signer)),
                        certificate: parsed,
                    });
                }
                Ok(_) => {}
                Err(error) => fault = invalid_file(certificate, format!("certificate {} is damaged: {error}", at + 1)),
            }
        }
        Err(fault)
    }
}

/// Says why rustls rejected a key; its own error is the same for every cause.
fn explain_unusable(key: &PrivateKeyDer<'_>, path: &Path) -> String {
    let has = |id: &[u8]| key.secret_der().windows(id.len()).any(|window| window == id);
    let cause = if let Some((_, name)) = UNSUPPORTED.iter().find(|entry| has(entry.0)) {
        format!("{name} keys are not supported")
    } else if has(RSA) || matches!(key, PrivateKeyDer::Pkcs1(_)) {
        "an RSA key must have 2048, 3072 or 4096 bits and an exponent of at least 65537".to_owned()
    } else if has(P256) || has(P384) || has(EXPLICIT_CURVE) {
        return format!(
            "an EC key must name its curve and include its public key; convert it with `openssl ec -in {} -param_enc \
             named_curve -out tls.key`",
            path.display()
        );
    } else {
        "the key is damaged or of an unsupported type".to_owned()
    };
    format!(
        "{cause}; get a certificate for an RSA, P-256, P-384 or Ed25519 key, such as one from `openssl genpkey \
         -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out tls.key`"
    )
}
