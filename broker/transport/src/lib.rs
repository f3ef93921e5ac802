//! TLS, and the connections between processes.

pub mod peer;
pub mod tls;
