//! Reads certificate files and verifies servers. The commands, the load generator and the servers share this code, so
//! they accept the same files.

pub mod files;
pub mod verifier;
pub mod x509;

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// Returns the cryptography of all TLS connections.
#[expect(
    deprecated,
    reason = "the other provider takes minutes to compile, and no client needs it yet"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
