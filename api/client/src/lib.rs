//! A small client of the remoting protocol, with the credentials and TLS options that all commands share.

pub mod blocking;
pub mod credentials;
pub mod remoting;
pub mod tls;
pub mod trust;
